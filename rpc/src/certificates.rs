//! A process's certificates: loads the files, and replaces what it has when they change.
//!
//! `tls.rs` takes the current set for each handshake, so open connections are not affected.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use crate::expiry::Expiry;
use crate::sync::Mutex;

/// Without a [`Watcher`], a new connection reads the files again after this time.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(1);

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

pub(crate) struct Paths {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authority: PathBuf,
    /// Further CAs, which sign only the certificates of an application's clients.
    pub client_authority: Option<PathBuf>,
}

/// The content of the files. Unlike their times, it also shows that a link has another target.
#[derive(PartialEq)]
struct Content {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: Vec<CertificateDer<'static>>,
    client_authorities: Option<Vec<CertificateDer<'static>>>,
}

impl Paths {
    fn read(&self) -> Result<Arc<Content>, TlsError> {
        let no_key =
            |source| TlsError::File { path: self.key.clone(), what: "private key", source };
        Ok(Arc::new(Content {
            chain: read_certificates(&self.certificate)?,
            key: PrivateKeyDer::from_pem_file(&self.key).map_err(no_key)?,
            authorities: read_certificates(&self.authority)?,
            client_authorities: self
                .client_authority
                .as_deref()
                .map(read_certificates)
                .transpose()?,
        }))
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

/// One version of the files, ready for handshakes.
pub(crate) struct Loaded {
    pub with_client_auth: Arc<ServerConfig>,
    pub without_client_auth: Arc<ServerConfig>,
    /// These two also trust the CAs of [`Paths::client_authority`].
    pub with_optional_user_auth: Arc<ServerConfig>,
    pub with_user_auth: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    pub expiry: Option<Expiry>,
    content: Arc<Content>,
    roots: Arc<RootCertStore>,
    members: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
}

impl Loaded {
    fn new(content: Arc<Content>, paths: &Paths) -> Result<Loaded, TlsError> {
        let Content { chain, key, authorities, client_authorities } = &*content;
        let bad_certificate = |error| match error {
            rustls::Error::InconsistentKeys(_) => {
                let problem = format!("it does not belong to the key in {}", paths.key.display());
                unusable(&paths.certificate, &problem)
            }
            error => unusable(&paths.certificate, &error),
        };
        let mut roots = RootCertStore::empty();
        for root in authorities {
            roots.add(root.clone()).map_err(|error| unusable(&paths.authority, &error))?;
        }
        let mut user_roots = roots.clone();
        let user_path = paths.client_authority.as_ref().unwrap_or(&paths.authority);
        for root in client_authorities.iter().flatten() {
            user_roots.add(root.clone()).map_err(|error| unusable(user_path, &error))?;
        }
        let roots = Arc::new(roots);
        #[expect(deprecated, reason = "post-quantum key exchange needs a C++ toolchain")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let members = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| unusable(&paths.authority, &error))?;
        let users =
            WebPkiClientVerifier::builder_with_provider(user_roots.into(), provider.clone());
        let optional_users = users.clone().allow_unauthenticated().build();
        let optional_users = optional_users.map_err(|error| unusable(user_path, &error))?;
        let users = users.build().map_err(|error| unusable(user_path, &error))?;
        let server = |clients: Arc<dyn ClientCertVerifier>| {
            let verifies_clients = clients.offer_client_auth();
            let mut config = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(clients)
                .with_single_cert(chain.clone(), key.clone_key())?;
            if verifies_clients {
                // A resumed session keeps its client's certificate, even after that has expired.
                config.session_storage = Arc::new(NoServerSessionStorage {});
                config.send_tls13_tickets = 0;
            }
            Ok(Arc::new(config))
        };
        let client = || {
            ClientConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots.clone())
                .with_client_auth_cert(chain.clone(), key.clone_key())
                .map(Arc::new)
        };
        Ok(Loaded {
            with_client_auth: server(members.clone()).map_err(bad_certificate)?,
            without_client_auth: server(WebPkiClientVerifier::no_client_auth())
                .map_err(bad_certificate)?,
            with_optional_user_auth: server(optional_users).map_err(bad_certificate)?,
            with_user_auth: server(users).map_err(bad_certificate)?,
            client: client().map_err(bad_certificate)?,
            expiry: Expiry::of(chain, authorities),
            content,
            roots,
            members,
            provider,
        })
    }

    /// Verifies the local certificate as a peer with the same CAs would, in both roles.
    pub fn verify(&self, paths: &Paths) -> Result<(), TlsError> {
        self.verify_member(&self.content.chain).map_err(|error| match error {
            rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => {
                let problem = format!("no CA in {} has signed it", paths.authority.display());
                unusable(&paths.certificate, &problem)
            }
            rustls::Error::InvalidCertificate(error) => unusable(&paths.certificate, &error),
            error => unusable(&paths.certificate, &error),
        })
    }

    /// Verifies a chain in both roles of a node: as a client and as a server.
    pub fn verify_member(&self, chain: &[CertificateDer]) -> Result<(), rustls::Error> {
        let (own, links) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let now = UnixTime::now();
        let algorithms = self.provider.signature_verification_algorithms.all;
        self.members.verify_client_cert(own, links, now)?;
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, links, now, algorithms)
    }

    pub fn is_for(&self, host: &str) -> bool {
        match (ParsedCertificate::try_from(&self.content.chain[0]), ServerName::try_from(host)) {
            (Ok(own), Ok(name)) => verify_server_name(&own, &name).is_ok(),
            _ => false,
        }
    }
}

/// The current certificates, which all clones of a [`Tls`](crate::tls::Tls) share.
pub(crate) struct Certificates {
    pub paths: Paths,
    current: Mutex<Arc<Loaded>>,
    /// When a new connection reads the files again; `None` once a [`Watcher`] reads them.
    read_due: Mutex<Option<Instant>>,
}

impl Certificates {
    pub fn load(paths: Paths) -> Result<Certificates, TlsError> {
        let current = Mutex::new(Arc::new(Loaded::new(paths.read()?, &paths)?));
        let read_due = Mutex::new(Some(Instant::now() + UNWATCHED_INTERVAL));
        Ok(Certificates { paths, current, read_due })
    }

    pub fn current(&self) -> Arc<Loaded> {
        self.current.lock().clone()
    }

    /// Returns the set for a new connection. A client has no task that watches its files, but may
    /// run for longer than its certificate is valid.
    pub fn for_handshake(&self) -> Arc<Loaded> {
        let now = Instant::now();
        let mut read_due = self.read_due.lock();
        if read_due.is_some_and(|due| due <= now) {
            *read_due = Some(now + UNWATCHED_INTERVAL);
            drop(read_due);
            if let Err(error) = self.reload(None) {
                log::warn!("rpc: the former certificates stay in use: {error}");
            }
        }
        self.current()
    }

    pub fn reload(&self, host: Option<&str>) -> Result<bool, TlsError> {
        self.install(self.paths.read()?, host)
    }

    /// Returns whether `content` is new. It must pass each check that the current set passes.
    fn install(&self, content: Arc<Content>, host: Option<&str>) -> Result<bool, TlsError> {
        let old = self.current();
        if content == old.content {
            return Ok(false);
        }
        let new = Loaded::new(content, &self.paths)?;
        if old.verify(&self.paths).is_ok() {
            new.verify(&self.paths)?;
        }
        if let Some(host) = host.filter(|host| old.is_for(host) && !new.is_for(host)) {
            return Err(unusable(&self.paths.certificate, &format!("it is not for {host}")));
        }
        *self.current.lock() = Arc::new(new);
        Ok(true)
    }
}

/// Follows changes of a server's certificate files. [`Tls::watch`](crate::tls::Tls::watch)
/// creates it.
pub struct Watcher {
    certificates: Arc<Certificates>,
    host: String,
    /// What the previous poll has read; `None` if it has failed.
    seen: Option<Arc<Content>>,
    has_reported: bool,
}

impl Watcher {
    pub(crate) fn new(certificates: Arc<Certificates>, host: &str) -> Watcher {
        *certificates.read_due.lock() = None;
        let seen = Some(certificates.current().content.clone());
        Watcher { certificates, host: host.to_owned(), seen, has_reported: false }
    }

    /// Reloads the files if two polls in a row find the same new content, so that a writer has time
    /// to replace all three. Returns whether it did.
    ///
    /// # Errors
    /// As [`Tls::reload`](crate::tls::Tls::reload), but once for each content. Later polls try it
    /// again, because a certificate may not be valid yet.
    ///
    /// # Blocking
    /// Suspends the fiber while it reads the files.
    pub fn poll(&mut self) -> Result<bool, TlsError> {
        let content = self.certificates.paths.read();
        if content.as_ref().ok() != self.seen.as_ref() {
            self.seen = content.ok();
            self.has_reported = false;
            return Ok(false);
        }
        match content.and_then(|content| self.certificates.install(content, Some(&self.host))) {
            Err(_) if std::mem::replace(&mut self.has_reported, true) => Ok(false),
            result => result,
        }
    }
}

impl std::fmt::Debug for Watcher {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Watcher")
    }
}
