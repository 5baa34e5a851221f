//! A TCP connection with timeouts against silent or stuck peers. Used by client and server.

use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::CloseReason;
use crate::tls::{Admission, NameField, Stream, Tls, is_timeout};

/// A connection, shared by its reader task, its writer task and its owner.
#[derive(Debug, Clone)]
pub(crate) struct TimedStream {
    stream: Arc<Stream>,
    idle_timeout: Duration,
    /// Replaces `idle_timeout` while set.
    read_deadline: Option<Instant>,
}

impl TimedStream {
    pub(crate) fn new(
        stream: TcpStream,
        idle_timeout: Duration,
        write_stall_timeout: Duration,
    ) -> Result<TimedStream, CloseReason> {
        let stream = TimedStream {
            stream: Arc::new(Stream::new(stream)),
            idle_timeout,
            read_deadline: None,
        };
        // The writer already batches frames, so Nagle's algorithm would only add delay.
        stream.stream.socket().set_nodelay(true).map_err(io_reason)?;
        stream.stream.socket().set_write_timeout(Some(write_stall_timeout)).map_err(io_reason)?;
        stream.read_with_idle_timeout()?;
        Ok(stream)
    }

    /// Runs the server's TLS handshake, if TLS is configured.
    ///
    /// # Blocking
    /// Until the handshake ends, or `deadline`.
    pub(crate) fn accept(&self, tls: Option<&Tls>, deadline: Instant) -> Result<(), CloseReason> {
        self.encrypt(tls, |tls| self.stream.accept(tls, Admission::Members, deadline))
    }

    /// Runs the client's TLS handshake, if TLS is configured.
    ///
    /// # Blocking
    /// Until the handshake ends, or `deadline`.
    pub(crate) fn connect(
        &self,
        tls: Option<&Tls>,
        peer: IpAddr,
        deadline: Instant,
    ) -> Result<(), CloseReason> {
        self.encrypt(tls, |tls| self.stream.connect(tls, peer, deadline))
    }

    fn encrypt(
        &self,
        tls: Option<&Tls>,
        handshake: impl FnOnce(&Tls) -> io::Result<()>,
    ) -> Result<(), CloseReason> {
        let Some(tls) = tls else { return Ok(()) };
        handshake(tls).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => CloseReason::HandshakeTimeout,
            // The peer has left, perhaps because it was killed. One that objects sends an alert.
            io::ErrorKind::UnexpectedEof => CloseReason::PeerClosed,
            io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::NotConnected => io_reason(error),
            _ => {
                let peer = self
                    .stream
                    .socket()
                    .peer_addr()
                    .map_or_else(|_| "a peer".into(), |peer| peer.to_string());
                log::info!("rpc: no encrypted connection with {peer}: {error}");
                CloseReason::Tls
            }
        })?;
        self.read_with_idle_timeout()
    }

    /// Returns the common name in the peer's certificate.
    pub(crate) fn peer_name(&self) -> Option<Vec<u8>> {
        self.stream.peer_names(NameField::CommonName).pop()
    }

    /// Ends the connection; reads and writes in progress return immediately.
    pub(crate) fn shutdown(&self) {
        // Fails only when it is not connected any more.
        let _ = self.stream.socket().shutdown(Shutdown::Both);
    }

    pub(crate) fn read_until(&mut self, deadline: Instant) {
        self.read_deadline = Some(deadline);
    }

    pub(crate) fn end_read_deadline(&mut self) -> Result<(), CloseReason> {
        self.read_deadline = None;
        self.read_with_idle_timeout()
    }

    fn read_with_idle_timeout(&self) -> Result<(), CloseReason> {
        self.stream.socket().set_read_timeout(Some(self.idle_timeout)).map_err(io_reason)
    }
}

impl Read for TimedStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Some(deadline) = self.read_deadline {
            // The socket's timeout restarts with each byte, which a trickling peer could exploit.
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.stream.socket().set_read_timeout(Some(left))?;
        }
        (&*self.stream).read(into)
    }
}

fn io_reason(error: io::Error) -> CloseReason {
    CloseReason::Io(error.kind())
}

/// Writes all `parts` with vectored writes, and returns the number of system calls.
pub(crate) fn write_all(stream: &TimedStream, parts: &[&[u8]]) -> Result<usize, CloseReason> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    // Also drops leading empty parts: a write of nothing returns 0, as one to a dead socket would.
    IoSlice::advance_slices(&mut rest, 0);
    let mut writes = 0;
    while !rest.is_empty() {
        writes += 1;
        match (&*stream.stream).write_vectored(rest) {
            Ok(0) => return Err(CloseReason::Io(io::ErrorKind::WriteZero)),
            Ok(n) => IoSlice::advance_slices(&mut rest, n),
            Err(error) => match error.kind() {
                io::ErrorKind::Interrupted => {}
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                    return Err(CloseReason::WriteStalled);
                }
                kind => return Err(CloseReason::Io(kind)),
            },
        }
    }
    match (&*stream.stream).flush() {
        Ok(()) => Ok(writes),
        Err(error) if is_timeout(&error) => Err(CloseReason::WriteStalled),
        Err(error) => Err(io_reason(error)),
    }
}
