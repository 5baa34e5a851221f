//! Reads from X.509 certificates when they expire. `tls.rs` calls it; rustls verifies them.

use std::time::{SystemTime, UNIX_EPOCH};

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use rustls::pki_types::CertificateDer;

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
        let [chain, roots] =
            [chain, roots].map(|list| Vec::from_iter(list.iter().filter_map(|der| read(der))));
        // During a change of the CA the file has several, and those that signed nothing may expire.
        let signs = |root: &Fields| chain.iter().any(|link| link.issuer == root.subject);
        Some(Expiry {
            certificate: chain.iter().map(|link| link.not_after).min()?,
            authority: roots.iter().max_by_key(|root| (signs(root), root.not_after))?.not_after,
        })
    }
}

struct Fields<'a> {
    issuer: &'a [u8],
    subject: &'a [u8],
    not_after: SystemTime,
}

/// Follows RFC 5280, section 4.1.
fn read(certificate: &[u8]) -> Option<Fields<'_>> {
    let signed = *children(AnyRef::from_der(certificate).ok()?)?.first()?;
    // This leaves out the optional version and the serial number.
    let mut fields = children(signed)?;
    fields.retain(|field| field.tag() == Tag::Sequence);
    let [_algorithm, issuer, validity, subject, ..] = fields[..] else { return None };
    let not_after = *children(validity)?.get(1)?;
    let since_epoch = match not_after.tag() {
        Tag::UtcTime => not_after.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => not_after.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    let not_after = UNIX_EPOCH + since_epoch;
    Some(Fields { issuer: issuer.value(), subject: subject.value(), not_after })
}

fn children(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(sequence.value()).ok()?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| AnyRef::decode(&mut reader).ok()))
        .collect()
}
