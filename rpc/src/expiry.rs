//! Reads from X.509 certificates when they expire. `tls.rs` calls it; rustls verifies them.

use std::time::SystemTime;

use rustls::pki_types::CertificateDer;

use crate::x509::Fields;

/// When the certificates of a [`Tls`](crate::tls::Tls) stop being valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The earliest time in the local certificate's chain.
    pub certificate: SystemTime,
    /// The time of the CA certificate in which that chain ends.
    pub authority: SystemTime,
}

impl Expiry {
    /// Returns `None` if either list has no certificate that can be read.
    pub(crate) fn of(chain: &[CertificateDer], roots: &[CertificateDer]) -> Option<Expiry> {
        let chain = Vec::from_iter(chain.iter().filter_map(|der| Fields::read(der)));
        let roots = roots.iter().filter_map(|der| Fields::read(der));
        // During a change of the CA the file has several, and those that signed nothing may expire.
        let signs = |root: &Fields| chain.iter().any(|link| link.issuer == root.subject);
        Some(Expiry {
            certificate: chain.iter().filter_map(|link| link.not_after()).min()?,
            authority: roots.filter_map(|root| Some((signs(&root), root.not_after()?))).max()?.1,
        })
    }
}
