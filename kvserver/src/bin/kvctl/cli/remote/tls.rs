//! The certificates for a `rediss://` URL. Unlike a member, a client needs none of its own.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

#[derive(Clone, Default, clap::Args)]
pub struct TlsOptions {
    /// The CA that has signed the certificate of a rediss:// server; by default the system's CAs.
    #[arg(long, value_name = "FILE", global = true)]
    pub cacert: Option<PathBuf>,
    /// The client's certificate, if a rediss:// server requires one.
    #[arg(long, value_name = "FILE", global = true, requires = "private_key")]
    pub cert: Option<PathBuf>,
    /// The private key of --cert.
    #[arg(long = "key", value_name = "FILE", global = true, requires = "cert")]
    pub private_key: Option<PathBuf>,
    /// The name in the certificate of a rediss:// server; by default the URL's host.
    #[arg(long, value_name = "NAME", global = true)]
    pub sni: Option<String>,
}

impl TlsOptions {
    pub fn is_empty(&self) -> bool {
        self.cacert.is_none() && self.cert.is_none() && self.sni.is_none()
    }

    /// Reads the files.
    pub(super) fn client_config(&self) -> Result<Arc<ClientConfig>> {
        #[expect(deprecated, reason = "post-quantum key exchange needs a C++ toolchain")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots()?);
        let (Some(certificate), Some(key)) = (&self.cert, &self.private_key) else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let private_key = PrivateKeyDer::from_pem_file(key)
            .with_context(|| format!("cannot read a private key from {}", key.display()))?;
        let config = builder
            .with_client_auth_cert(read_certificates(certificate)?, private_key)
            .with_context(|| format!("cannot use {}", certificate.display()))?;
        Ok(Arc::new(config))
    }

    fn roots(&self) -> Result<RootCertStore> {
        let certificates = match &self.cacert {
            Some(file) => read_certificates(file)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        ensure!(!roots.is_empty(), "there is no usable CA; name a file with --cacert");
        Ok(roots)
    }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let certificates: Vec<_> = CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot read certificates from {}", file.display()))?;
    ensure!(!certificates.is_empty(), "{} has no certificate in PEM form", file.display());
    Ok(certificates)
}
