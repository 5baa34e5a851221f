//! A Redis client for tools and benchmarks: one connection, no retries.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use squall_resp::Frame;
use squall_resp::stream::{ReadError, StreamReader};
use squall_rpc::tls::{Stream, Tls};

use super::Reply;

/// The limit on one whole reply; above the largest possible value.
const REPLY_BYTES_MAX: u64 = 1 << 30;

/// A connection to a Redis server. For exactly-once writes use [`KvClient`](crate::KvClient).
///
/// # Errors
/// Methods return the socket's errors, and [`io::ErrorKind::InvalidData`] for a malformed reply. An
/// error reply from the server is `Ok`.
///
/// # Blocking
/// Each step of I/O suspends the calling fiber or thread for up to the timeout.
#[derive(Debug)]
pub struct RespClient {
    stream: BufReader<Stream>,
    /// The commands that were pushed and not yet flushed.
    out: Vec<u8>,
}

impl RespClient {
    /// Connects, with TLS and `AUTH` if given.
    ///
    /// # Errors
    /// [`io::ErrorKind::PermissionDenied`] if the server rejects the password.
    pub fn connect(
        address: SocketAddr,
        tls: Option<&Tls>,
        password: Option<&[u8]>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let stream = open_stream(address, tls, timeout)?;
        stream.socket().set_read_timeout(Some(timeout))?;
        let mut client = Self { stream: BufReader::new(stream), out: Vec::new() };
        if let Some(password) = password
            && let Reply::Error(text) = client.call(&[b"AUTH", password])?
        {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text.into_owned()));
        }
        Ok(client)
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, command: &[&[u8]]) -> io::Result<Reply> {
        self.push(command);
        self.flush()?;
        self.receive()
    }

    /// Adds a command to those that [`RespClient::flush`] sends.
    pub fn push(&mut self, command: &[&[u8]]) {
        encode_command(command, &mut self.out);
    }

    /// Sends the pushed commands.
    pub fn flush(&mut self) -> io::Result<()> {
        let result = self.stream.get_mut().write_all(&self.out);
        self.out.clear();
        result
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        receive_reply(&mut self.stream)
    }
}

pub fn open_stream(
    address: SocketAddr,
    tls: Option<&Tls>,
    timeout: Duration,
) -> io::Result<Stream> {
    let stream = Stream::new(TcpStream::connect_timeout(&address, timeout)?);
    stream.socket().set_nodelay(true)?;
    stream.socket().set_write_timeout(Some(timeout))?;
    if let Some(tls) = tls {
        stream.connect(tls, address.ip(), Instant::now() + timeout)?;
    }
    Ok(stream)
}

pub fn encode_command(command: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
    for argument in command {
        out.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

/// Reads one reply. A push becomes an array.
pub(crate) fn receive_reply(input: &mut impl BufRead) -> io::Result<Reply> {
    receive_frame(input).map(Reply::from)
}

pub fn receive_frame(input: &mut impl BufRead) -> io::Result<Frame> {
    match StreamReader::new(input).read_reply(REPLY_BYTES_MAX) {
        Ok(frame) => Ok(frame),
        Err(ReadError::Ended) => Err(io::ErrorKind::UnexpectedEof.into()),
        Err(ReadError::Malformed(error)) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        Err(ReadError::Io(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Reply> {
        receive_reply(&mut &bytes[..])
    }

    #[test]
    fn replies_of_every_kind() {
        let reply =
            read(b"*6\r\n+OK\r\n-ERR x\r\n:-3\r\n$3\r\na\r\n\r\n$-1\r\n*1\r\n_\r\n").unwrap();
        let nested = Reply::Array(vec![Reply::Nil]);
        let error = Reply::Error("ERR x".into());
        assert_eq!(
            reply,
            Reply::Array(vec![
                Reply::OK,
                error,
                Reply::Integer(-3),
                Reply::bulk("a\r\n"),
                Reply::Nil,
                nested
            ])
        );
    }

    #[test]
    fn malformed_replies_are_errors() {
        for bad in [&b"+OK"[..], b"?\r\n", b":x\r\n", b"$1\r\n", b"$200\r\n", b"*2\r\n:1\r\n", b""]
        {
            assert!(read(bad).is_err(), "{}", String::from_utf8_lossy(bad));
        }
        let nested = "*1\r\n".repeat(100) + ":1\r\n";
        assert_eq!(read(nested.as_bytes()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
