//! The byte stream to a server: TCP, TLS or a Unix socket.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, ClientConnection, StreamOwned};
use socket2::SockRef;
use squall_rpc::tls::Stream;

use super::url::HostPort;

pub enum Socket {
    /// Plain, or encrypted with the certificates of the nodes' file.
    Tcp(Stream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
    Unix(UnixStream),
}

impl Socket {
    pub(super) fn tcp(address: &HostPort, timeout: Duration) -> io::Result<Self> {
        Ok(Self::Tcp(Stream::new(connect(address, timeout)?)))
    }

    pub(super) fn tls(
        address: &HostPort,
        name: &str,
        config: Arc<ClientConfig>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        let mut stream = connect(address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        while session.is_handshaking() {
            session.complete_io(&mut stream).map_err(explain_handshake)?;
        }
        Ok(Self::Tls(Box::new(StreamOwned::new(session, stream))))
    }

    pub(super) fn unix(path: &Path) -> io::Result<Self> {
        UnixStream::connect(path).map(Self::Unix)
    }

    /// Returns the descriptor, for options such as `set_read_timeout`.
    pub fn options(&self) -> SockRef<'_> {
        match self {
            Self::Tcp(stream) => stream.socket().into(),
            Self::Tls(stream) => (&stream.sock).into(),
            Self::Unix(stream) => stream.into(),
        }
    }
}

/// Connects to the first of the host's addresses that accepts.
fn connect(HostPort { host, port }: &HostPort, timeout: Duration) -> io::Result<TcpStream> {
    let mut last_error = ErrorKind::NotFound.into();
    for address in (host.as_str(), *port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns whether a read or write has reached its timeout.
pub fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn explain_handshake(error: io::Error) -> io::Error {
    let advice = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "; name the server's CA with --cacert"
        }
        Some(rustls::Error::InvalidMessage(_)) | None => "; a server without TLS needs redis://",
        Some(_) => "",
    };
    let cause = if is_timeout(&error) { ErrorKind::TimedOut.into() } else { error };
    // `BrokenPipe` is left to standard output, where it is no failure.
    let kind = match cause.kind() {
        ErrorKind::BrokenPipe => ErrorKind::ConnectionReset,
        kind => kind,
    };
    io::Error::new(kind, format!("the TLS handshake failed: {cause}{advice}"))
}

impl Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(into),
            Self::Tls(stream) => match stream.read(into) {
                // No close_notify. Replies carry lengths, so their reader detects truncation.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
                result => result,
            },
            Self::Unix(stream) => stream.read(into),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
            Self::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.flush(),
            Self::Tls(stream) => stream.flush(),
            Self::Unix(stream) => stream.flush(),
        }
    }
}
