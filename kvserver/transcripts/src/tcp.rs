//! The clients of a server that listens on a port.

use std::any::Any;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use squall_resp::{Frame, Protocol};

use crate::{NoReply, Server};

/// Only keeps a broken test from hanging.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A [`Server`] behind a port. Each client connects at its first use.
pub struct Connections {
    address: SocketAddr,
    protocol: Protocol,
    clients: BTreeMap<usize, Client>,
    /// Declared after `clients`, so that they disconnect first.
    _server: Box<dyn Any>,
}

impl Connections {
    /// Keeps `server` until the section ends. Dropping it should stop the server.
    pub fn new(address: SocketAddr, protocol: Protocol, server: impl Any) -> Self {
        Self { address, protocol, clients: BTreeMap::new(), _server: Box::new(server) }
    }

    fn client(&mut self, number: usize) -> &mut Client {
        self.clients.entry(number).or_insert_with(|| Client::connect(self.address, self.protocol))
    }
}

impl Server for Connections {
    fn send(&mut self, client: usize, arguments: Vec<Bytes>) {
        self.client(client).send(&arguments);
    }

    fn receive(&mut self, client: usize) -> Result<Frame, NoReply> {
        self.client(client).receive()
    }

    fn sleep(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn port(&self) -> Option<u16> {
        Some(self.address.port())
    }
}

struct Client {
    stream: TcpStream,
    /// Received, and not yet decoded.
    input: Vec<u8>,
}

impl Client {
    fn connect(address: SocketAddr, protocol: Protocol) -> Self {
        let stream = TcpStream::connect(address).expect("the server listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
        stream.set_nodelay(true).expect("the socket is a TCP socket");
        let mut client = Self { stream, input: Vec::new() };
        if protocol == Protocol::Resp3 {
            client.send(&["HELLO".into(), "3".into()]);
            let reply = client.receive();
            assert!(matches!(reply, Ok(Frame::Map(_))), "HELLO 3 got {reply:?}");
        }
        client
    }

    fn send(&mut self, arguments: &[Bytes]) {
        let mut request = Vec::new();
        Frame::bulks(arguments).encode(Protocol::Resp2, &mut request);
        // `receive` reports a closed connection.
        let _ = self.stream.write_all(&request);
    }

    fn receive(&mut self) -> Result<Frame, NoReply> {
        loop {
            let mut rest = Bytes::copy_from_slice(&self.input);
            if let Ok(frame) = Frame::decode(&mut rest) {
                self.input = rest.into();
                return Ok(frame);
            }
            let mut buffer = [0; 16 << 10];
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(NoReply::Closed),
                Ok(length) => self.input.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(NoReply::TimedOut);
                }
                Err(_) => return Err(NoReply::Closed),
            }
        }
    }
}
