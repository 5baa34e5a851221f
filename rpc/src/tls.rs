//! TLS over the same blocking sockets, for connections that leave the machine.
//!
//! Owns certificates and the encryption of a byte stream, for all ports of a node. No task waits
//! for the socket while it holds the TLS state, so reads and writes stay concurrent.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
};

pub use crate::expiry::Expiry;
use crate::sync::Mutex;

const INPUT_BYTES: usize = 16 * 1024;

/// Why the operator's certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants and fields")]
pub enum TlsError {
    #[error("{}: no {what} in PEM form can be read: {source}", path.display())]
    File { path: PathBuf, what: &'static str, source: pem::Error },
    #[error("{} cannot be used: {problem}", path.display())]
    Unusable { path: PathBuf, problem: String },
}

impl TlsError {
    /// Returns the file at fault.
    pub fn path(&self) -> &Path {
        match self {
            TlsError::File { path, .. } | TlsError::Unusable { path, .. } => path,
        }
    }
}

/// The local certificate, and the CA that signs the peers' certificates.
#[derive(Clone)]
pub struct Tls {
    with_client_auth: Arc<ServerConfig>,
    without_client_auth: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    names: BTreeMap<IpAddr, String>,
    expiry: Option<Expiry>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Tls")
    }
}

/// Which clients a server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Clients with a certificate from the CA.
    Members,
    /// All clients. The application must authenticate them.
    Anybody,
}

impl Tls {
    /// Loads PEM files.
    ///
    /// # Errors
    /// [`TlsError`], with the file at fault.
    ///
    /// # Blocking
    /// Suspends the fiber while it reads the files.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Tls, TlsError> {
        let certificates = read_certificates(certificate)?;
        let private_key = PrivateKeyDer::from_pem_file(key).map_err(|source| TlsError::File {
            path: key.to_owned(),
            what: "private key",
            source,
        })?;
        let authorities = read_certificates(authority)?;
        let expiry = Expiry::of(&certificates, &authorities);
        let mut roots = RootCertStore::empty();
        for root in authorities {
            roots.add(root).map_err(|error| unusable(authority, &error))?;
        }
        let roots = Arc::new(roots);
        #[expect(deprecated, reason = "post-quantum key exchange needs a C++ toolchain")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let members =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| unusable(authority, &error))?;
        let server = || {
            ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()
                .map_err(|error| unusable(certificate, &error))
        };
        let with_client_auth = server()?
            .with_client_cert_verifier(members)
            .with_single_cert(certificates.clone(), private_key.clone_key())
            .map_err(|error| unusable(certificate, &error))?;
        let without_client_auth = server()?
            .with_no_client_auth()
            .with_single_cert(certificates.clone(), private_key.clone_key())
            .map_err(|error| unusable(certificate, &error))?;
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(certificate, &error))?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates, private_key)
            .map_err(|error| unusable(certificate, &error))?;
        Ok(Tls {
            with_client_auth: Arc::new(with_client_auth),
            without_client_auth: Arc::new(without_client_auth),
            client: Arc::new(client),
            names: BTreeMap::new(),
            expiry,
        })
    }

    /// Returns when the loaded certificates expire; `None` if their dates cannot be read.
    pub fn expiry(&self) -> Option<Expiry> {
        self.expiry
    }

    /// Expects the server at `ip` to have a certificate for `name`, not for its address.
    #[must_use]
    pub fn with_name(mut self, ip: IpAddr, name: &str) -> Tls {
        self.names.insert(ip, name.to_owned());
        self
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let failed = |source| TlsError::File { path: path.to_owned(), what: "certificate", source };
    let found: Vec<_> =
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(failed)?;
    if found.is_empty() { Err(failed(pem::Error::NoItemsFound)) } else { Ok(found) }
}

fn unusable(path: &Path, problem: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unusable { path: path.to_owned(), problem: problem.to_string() }
}

/// A plain or encrypted connection. One task may read while another writes.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    /// Boxed: it takes more than a kilobyte, which a plain connection should not pay.
    session: OnceLock<Box<Session>>,
}

/// The holder of `connection` never waits for the peer. Lock order: `output`, then `connection`.
#[derive(Debug)]
struct Session {
    connection: Mutex<Connection>,
    input: Mutex<Input>,
    output: Mutex<Output>,
}

/// Received ciphertext.
#[derive(Debug)]
struct Input {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    has_ended: bool,
}

/// Unsent ciphertext.
#[derive(Debug, Default)]
struct Output {
    bytes: Vec<u8>,
    sent: usize,
}

impl Stream {
    /// Wraps a socket, without encryption so far.
    pub fn new(socket: TcpStream) -> Stream {
        Stream { socket, session: OnceLock::new() }
    }

    /// Returns the socket, for its options and addresses.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Runs the server's TLS handshake. Must precede all other I/O.
    ///
    /// # Errors
    /// A socket error, or [`io::ErrorKind::InvalidData`] for a peer without TLS or certificate.
    ///
    /// # Blocking
    /// Suspends the fiber until the handshake ends, or `deadline`.
    pub fn accept(&self, tls: &Tls, admission: Admission, deadline: Instant) -> io::Result<()> {
        let config = match admission {
            Admission::Members => &tls.with_client_auth,
            Admission::Anybody => &tls.without_client_auth,
        };
        let connection = ServerConnection::new(Arc::clone(config)).map_err(io::Error::other)?;
        self.handshake(connection.into(), deadline)
    }

    /// Runs the client's TLS handshake. The certificate must be valid for `peer`.
    ///
    /// # Errors
    /// As [`Stream::accept`].
    ///
    /// # Blocking
    /// As [`Stream::accept`].
    pub fn connect(&self, tls: &Tls, peer: IpAddr, deadline: Instant) -> io::Result<()> {
        let name = match tls.names.get(&peer) {
            Some(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            None => ServerName::IpAddress(peer.into()),
        };
        let connection =
            ClientConnection::new(Arc::clone(&tls.client), name).map_err(io::Error::other)?;
        self.handshake(connection.into(), deadline)
    }

    fn handshake(&self, mut connection: Connection, deadline: Instant) -> io::Result<()> {
        let mut socket = UntilDeadline { socket: &self.socket, deadline };
        while connection.is_handshaking() || connection.wants_write() {
            connection.complete_io(&mut socket)?;
        }
        let input =
            Input { bytes: vec![0; INPUT_BYTES].into(), start: 0, end: 0, has_ended: false };
        let session = Session {
            connection: Mutex::new(connection),
            input: Mutex::new(input),
            output: Mutex::default(),
        };
        self.session
            .set(Box::new(session))
            .map_err(|_| io::Error::other("the connection is encrypted already"))
    }

    /// Returns whether written bytes are still buffered. [`Write::flush`] retries them.
    pub fn has_unsent(&self) -> bool {
        self.session.get().is_some_and(|session| !session.output.lock().bytes.is_empty())
    }

    /// Shuts down the sending direction.
    ///
    /// # Errors
    /// Those of the socket: most likely the peer has left.
    pub fn end(&self) -> io::Result<()> {
        if let Some(session) = self.session.get() {
            let mut output = session.output.lock();
            {
                let mut connection = session.connection.lock();
                connection.send_close_notify();
                connection.write_tls(&mut output.bytes)?;
            }
            output.send(&self.socket)?;
        }
        self.socket.shutdown(Shutdown::Write)
    }
}

pub(crate) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

impl Read for &Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(session) = self.session.get() else { return (&self.socket).read(into) };
        let mut input = session.input.lock();
        loop {
            {
                let mut connection = session.connection.lock();
                match connection.reader().read(into) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    // No close_notify. Our protocols carry lengths, so they detect truncation.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                    result => return result,
                }
                if input.start < input.end || input.has_ended {
                    // Drain after each `read_tls`: rustls buffers only a limited amount.
                    let mut arrived = &input.bytes[input.start..input.end];
                    let taken = connection.read_tls(&mut arrived)?;
                    input.start += taken;
                    connection
                        .process_new_packets()
                        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                    continue;
                }
            }
            let Input { bytes, start, end, has_ended } = &mut *input;
            *end = (&self.socket).read(bytes)?;
            *start = 0;
            *has_ended = *end == 0;
        }
    }
}

impl Write for &Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Encrypted bytes count as written even while buffered: see [`Stream::has_unsent`].
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(session) = self.session.get() else { return (&self.socket).write_vectored(parts) };
        let mut output = session.output.lock();
        output.send(&self.socket)?;
        let taken = {
            let mut connection = session.connection.lock();
            let taken = connection.writer().write_vectored(parts)?;
            while connection.wants_write() {
                connection.write_tls(&mut output.bytes)?;
            }
            taken
        };
        match output.send(&self.socket) {
            Err(error) if !is_timeout(&error) => Err(error),
            _ => Ok(taken),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.session.get().map_or(Ok(()), |session| session.output.lock().send(&self.socket))
    }
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        (&*self).read(into)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        (&*self).flush()
    }
}

impl Output {
    /// Sends everything. After an error the rest is sent by the next call.
    fn send(&mut self, mut socket: &TcpStream) -> io::Result<()> {
        while self.sent < self.bytes.len() {
            match socket.write(&self.bytes[self.sent..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => self.sent += sent,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Ok(())
    }
}

/// A socket whose reads share one deadline, however slowly the peer sends.
struct UntilDeadline<'a> {
    socket: &'a TcpStream,
    deadline: Instant,
}

impl Read for UntilDeadline<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left < Duration::from_millis(1) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.socket.set_read_timeout(Some(left))?;
        self.socket.read(into)
    }
}

impl Write for UntilDeadline<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
