//! TLS over the same blocking sockets, for connections that leave the machine.
//!
//! Owns the certificates and the encryption of a byte stream; knows nothing of frames. The one thing that blocks is the socket: nobody waits for
//! the peer while he holds the encryption's state, so a connection is read and written at the same time as without it.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
};

/// What is read from the socket at once.
const INPUT_BYTES: usize = 16 * 1024;

/// Why the certificates cannot be used. All are for the operator to mend.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or does not hold what it should.
    #[error("{}: no {what} in PEM form can be read: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What it should hold.
        what: &'static str,
        /// What is wrong.
        source: pem::Error,
    },
    /// The files do not go together.
    #[error("{} cannot be used: {problem}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// Why.
        problem: String,
    },
}

impl TlsError {
    /// The file at fault.
    pub fn path(&self) -> &Path {
        match self {
            TlsError::File { path, .. } | TlsError::Unusable { path, .. } => path,
        }
    }
}

/// A certificate of one's own, and the authority that vouches for the others'.
#[derive(Clone)]
pub struct Tls {
    for_members: Arc<ServerConfig>,
    for_anybody: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    names: BTreeMap<IpAddr, String>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Tls")
    }
}

/// From whom a server takes connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// From who has a certificate of the authority's.
    Members,
    /// From anybody; who it is must be found out in another way.
    Anybody,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// [`TlsError`], with the file at fault.
    ///
    /// # Blocking
    /// On the files.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Tls, TlsError> {
        let certificates = read_certificates(certificate)?;
        let private_key = PrivateKeyDer::from_pem_file(key).map_err(|source| TlsError::File {
            path: key.to_owned(),
            what: "private key",
            source,
        })?;
        let mut roots = RootCertStore::empty();
        for root in read_certificates(authority)? {
            roots.add(root).map_err(|error| unusable(authority, &error))?;
        }
        let roots = Arc::new(roots);
        #[expect(
            deprecated,
            reason = "no key exchange is safe from quantum computers yet; the one that is takes a C++ toolchain"
        )]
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
        let for_members = server()?
            .with_client_cert_verifier(members)
            .with_single_cert(certificates.clone(), private_key.clone_key())
            .map_err(|error| unusable(certificate, &error))?;
        let for_anybody = server()?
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
            for_members: Arc::new(for_members),
            for_anybody: Arc::new(for_anybody),
            client: Arc::new(client),
            names: BTreeMap::new(),
        })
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

/// A connection, encrypted once both ends have agreed on that. Reading and writing may go on at the same time, each by one activity.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    /// Boxed: it takes more than a kilobyte, which a plain connection should not pay.
    session: OnceLock<Box<Session>>,
}

/// Invariant: who holds `connection` does not wait for the peer. `output` is locked before it.
#[derive(Debug)]
struct Session {
    connection: Mutex<Connection>,
    input: Mutex<Input>,
    output: Mutex<Output>,
}

/// What has arrived and is not decrypted yet.
#[derive(Debug)]
struct Input {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    has_ended: bool,
}

/// What is encrypted and not sent yet.
#[derive(Debug, Default)]
struct Output {
    bytes: Vec<u8>,
    sent: usize,
}

impl Stream {
    /// A connection that is not encrypted yet.
    pub fn new(socket: TcpStream) -> Stream {
        Stream { socket, session: OnceLock::new() }
    }

    /// The socket, for its settings and addresses.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Encrypts a connection that was accepted, before anything else is said on it.
    ///
    /// # Errors
    /// Those of the socket; [`io::ErrorKind::InvalidData`] if the peer does not speak TLS, or has no certificate that it needs.
    ///
    /// # Blocking
    /// Until the two have agreed, or `deadline`.
    pub fn accept(&self, tls: &Tls, admission: Admission, deadline: Instant) -> io::Result<()> {
        let config = match admission {
            Admission::Members => &tls.for_members,
            Admission::Anybody => &tls.for_anybody,
        };
        let connection = ServerConnection::new(Arc::clone(config)).map_err(io::Error::other)?;
        self.agree(connection.into(), deadline)
    }

    /// Encrypts a connection that was made to `peer`, whose certificate must be for that address.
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
        self.agree(connection.into(), deadline)
    }

    fn agree(&self, mut connection: Connection, deadline: Instant) -> io::Result<()> {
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

    /// Whether bytes that [`Write::write`] has taken wait for the socket to take them: [`Write::flush`] tries again.
    pub fn has_unsent(&self) -> bool {
        self.session.get().is_some_and(|session| !lock(&session.output).bytes.is_empty())
    }

    /// Tells the peer that nothing more will be sent.
    ///
    /// # Errors
    /// Those of the socket: most likely the peer has left.
    pub fn end(&self) -> io::Result<()> {
        if let Some(session) = self.session.get() {
            let mut output = lock(&session.output);
            {
                let mut connection = lock(&session.connection);
                connection.send_close_notify();
                connection.write_tls(&mut output.bytes)?;
            }
            output.send(&self.socket)?;
        }
        self.socket.shutdown(Shutdown::Write)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

impl Read for &Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(session) = self.session.get() else { return (&self.socket).read(into) };
        let mut input = lock(&session.input);
        loop {
            {
                let mut connection = lock(&session.connection);
                match connection.reader().read(into) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    // A peer that leaves without a word. All that is spoken here says how long it is, so nothing can be cut off unnoticed.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                    result => return result,
                }
                if input.start < input.end || input.has_ended {
                    // What one call takes is decrypted and read before the next: more would not be kept.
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
            (*start, *has_ended) = (0, *end == 0);
        }
    }
}

impl Write for &Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Once bytes are encrypted they must be sent in order, so they count as written though the socket may not have taken them all: see
    /// [`Stream::has_unsent`].
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(session) = self.session.get() else { return (&self.socket).write_vectored(parts) };
        let mut output = lock(&session.output);
        output.send(&self.socket)?;
        let taken = {
            let mut connection = lock(&session.connection);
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
        self.session.get().map_or(Ok(()), |session| lock(&session.output).send(&self.socket))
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

/// A socket whose reads end at one moment, however slowly the peer sends.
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
