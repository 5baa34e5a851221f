//! TLS over the same blocking sockets, for connections that leave the machine.
//!
//! Owns the encryption of a byte stream, for all ports of a node. No task waits for the socket
//! while it holds the TLS state, so reads and writes stay concurrent.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::certificates::{Certificates, Loaded, Paths};
pub use crate::certificates::{TlsError, Watcher};
pub use crate::expiry::Expiry;
use crate::sync::Mutex;
use crate::x509::Fields;

const INPUT_BYTES: usize = 16 * 1024;
/// The first byte from a TLS client. No request of RPC, RESP or HTTP begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// The local certificate, and the CA that signs the peers' certificates.
///
/// Clones share the certificates, and follow changes of their files: a new connection reads them
/// again, at most once a second, unless a [`Watcher`] does.
#[derive(Clone)]
pub struct Tls {
    certificates: Arc<Certificates>,
    names: BTreeMap<IpAddr, String>,
    mode: Mode,
    user_auth: UserAuth,
}

/// What [`Stream::accept_user`] requests of a client, and which of its names count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct UserAuth {
    pub certificate: Demand,
    pub name: Option<NameField>,
}

/// Whether a client must present a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum Demand {
    /// The server requests none.
    #[default]
    No,
    /// The server verifies one that the client presents.
    Optional,
    Yes,
}

/// Where a certificate names its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum NameField {
    CommonName,
    /// The URIs among the subject's alternative names.
    Uri,
}

/// Which connections are encrypted. Peers in the same or in adjacent modes can connect, and so can
/// one in [`Mode::Allow`] and one without TLS. So they can change one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// Accepts connections with and without TLS, and connects without.
    Allow,
    /// Accepts connections with and without TLS, and connects with it.
    Prefer,
    /// All connections use TLS.
    Require,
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
        Tls::load_with_client_authority(certificate, key, authority, None)
    }

    /// As [`Tls::load`], with further CAs that only [`Stream::accept_user`] trusts.
    #[doc(hidden)]
    pub fn load_with_client_authority(
        certificate: &Path,
        key: &Path,
        authority: &Path,
        client_authority: Option<&Path>,
    ) -> Result<Tls, TlsError> {
        let certificates = Arc::new(Certificates::load(Paths {
            certificate: certificate.into(),
            key: key.into(),
            authority: authority.into(),
            client_authority: client_authority.map(Into::into),
        })?);
        let user_auth = UserAuth::default();
        Ok(Tls { certificates, names: BTreeMap::new(), mode: Mode::Require, user_auth })
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_user_auth(self, user_auth: UserAuth) -> Tls {
        Tls { user_auth, ..self }
    }

    #[doc(hidden)]
    pub fn user_auth(&self) -> UserAuth {
        self.user_auth
    }

    /// Reads the files again, for the new connections of all clones. Returns whether they have
    /// changed. `host` is the name or address at which peers reach this process.
    ///
    /// # Errors
    /// [`TlsError`] if the files cannot be loaded, or fail [`Tls::verify`] or [`Tls::is_for`]
    /// whereas the current certificates pass. Those then stay in use.
    ///
    /// # Blocking
    /// Suspends the fiber while it reads the files.
    pub fn reload(&self, host: &str) -> Result<bool, TlsError> {
        self.certificates.reload(Some(host))
    }

    /// Leaves it to the caller to poll for changes of the files. `host` is as in [`Tls::reload`].
    pub fn watch(&self, host: &str) -> Watcher {
        Watcher::new(self.certificates.clone(), host)
    }

    /// Checks that a peer with the same CAs would accept the local certificate now.
    ///
    /// # Errors
    /// [`TlsError::Unusable`] with the reason.
    pub fn verify(&self) -> Result<(), TlsError> {
        self.certificates.current().verify(&self.certificates.paths)
    }

    /// Returns whether the local certificate names `host`, a host name or an IP address.
    pub fn is_for(&self, host: &str) -> bool {
        self.certificates.current().is_for(host)
    }

    /// Returns when the loaded certificates expire; `None` if their dates cannot be read.
    pub fn expiry(&self) -> Option<Expiry> {
        self.certificates.current().expiry
    }

    /// Replaces the default, [`Mode::Require`].
    #[must_use]
    pub fn with_mode(self, mode: Mode) -> Tls {
        Tls { mode, ..self }
    }

    /// Expects the server at `ip` to have a certificate for `name`, not for its address.
    #[must_use]
    pub fn with_name(mut self, ip: IpAddr, name: &str) -> Tls {
        self.names.insert(ip, name.to_owned());
        self
    }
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

    /// Runs the server's TLS handshake, unless the [`Mode`] admits a client that begins none. Must
    /// precede all other I/O.
    ///
    /// # Errors
    /// A socket error, or [`io::ErrorKind::InvalidData`] for a peer without TLS or certificate.
    ///
    /// # Blocking
    /// Suspends the fiber until the handshake ends, or `deadline`.
    pub fn accept(&self, tls: &Tls, admission: Admission, deadline: Instant) -> io::Result<()> {
        self.accept_with(tls, deadline, |certificates| match admission {
            Admission::Members => &certificates.with_client_auth,
            Admission::Anybody => &certificates.without_client_auth,
        })
    }

    /// As [`Stream::accept`], for the clients that [`Tls::user_auth`] admits.
    #[doc(hidden)]
    pub fn accept_user(&self, tls: &Tls, deadline: Instant) -> io::Result<()> {
        self.accept_with(tls, deadline, |certificates| match tls.user_auth.certificate {
            Demand::No => &certificates.without_client_auth,
            Demand::Optional => &certificates.with_optional_user_auth,
            Demand::Yes => &certificates.with_user_auth,
        })
    }

    fn accept_with(
        &self,
        tls: &Tls,
        deadline: Instant,
        choose: impl FnOnce(&Loaded) -> &Arc<ServerConfig>,
    ) -> io::Result<()> {
        if tls.mode != Mode::Require && !self.is_handshake_next(deadline)? {
            return Ok(());
        }
        let config = Arc::clone(choose(&tls.certificates.for_handshake()));
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        self.handshake(connection.into(), deadline)
    }

    /// Returns the names in the certificate that the handshake has verified, if there was one.
    #[doc(hidden)]
    pub fn peer_names(&self, field: NameField) -> Vec<Vec<u8>> {
        let Some(session) = self.session.get() else { return Vec::new() };
        let connection = session.connection.lock();
        let own = connection.peer_certificates().and_then(<[_]>::first);
        let names = own.and_then(|own| Fields::read(own)).and_then(|fields| match field {
            NameField::CommonName => Some(vec![fields.common_name()?]),
            NameField::Uri => fields.uris(),
        });
        names.into_iter().flatten().map(Vec::from).collect()
    }

    /// Returns whether a node could run with the peer's certificate: it is from the cluster's CA,
    /// names a host, and is valid for a server too.
    #[doc(hidden)]
    pub fn has_node_certificate(&self, tls: &Tls) -> bool {
        let Some(session) = self.session.get() else { return false };
        let chain = session.connection.lock().peer_certificates().unwrap_or_default().to_vec();
        chain.first().and_then(|own| Fields::read(own)).is_some_and(|own| own.names_host())
            && tls.certificates.current().verify_member(&chain).is_ok()
    }

    /// Waits for the client's first byte. A silent client is plain, as an idle one of a pool is: a
    /// TLS client begins its handshake at once.
    fn is_handshake_next(&self, deadline: Instant) -> io::Result<bool> {
        let left = deadline.saturating_duration_since(Instant::now());
        self.socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        let mut first = [0];
        match self.socket.peek(&mut first) {
            Err(error) if !is_timeout(&error) => Err(error),
            _ => Ok(first == [HANDSHAKE_RECORD]),
        }
    }

    /// Runs the client's TLS handshake, except in [`Mode::Allow`]. The certificate must be valid
    /// for `peer`.
    ///
    /// # Errors
    /// As [`Stream::accept`].
    ///
    /// # Blocking
    /// As [`Stream::accept`].
    pub fn connect(&self, tls: &Tls, peer: IpAddr, deadline: Instant) -> io::Result<()> {
        if tls.mode == Mode::Allow {
            return Ok(());
        }
        let name = match tls.names.get(&peer) {
            Some(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            None => ServerName::IpAddress(peer.into()),
        };
        let config = tls.certificates.for_handshake().client.clone();
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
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
    /// The errors of the socket: most likely the peer has left.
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
