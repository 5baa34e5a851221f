//! Reads fields of X.509 certificates, by RFC 5280, section 4.1. It verifies nothing: rustls does.
//! `expiry.rs` and `tls.rs` call it.

use std::time::{SystemTime, UNIX_EPOCH};

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, TagNumber, Tagged};

/// The encodings of the object identifiers 2.5.4.3 and 2.5.29.17.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
const DNS_NAME: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(2) };
const URI: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(6) };
const IP_ADDRESS: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(7) };

pub(crate) struct Fields<'a> {
    pub issuer: AnyRef<'a>,
    pub subject: AnyRef<'a>,
    validity: AnyRef<'a>,
    extensions: Option<AnyRef<'a>>,
}

impl<'a> Fields<'a> {
    pub fn read(certificate: &'a [u8]) -> Option<Self> {
        let signed = *children(AnyRef::from_der(certificate).ok()?)?.first()?;
        let mut fields = children(signed)?;
        let extensions = fields.iter().find(|field| field.tag() == EXTENSIONS).copied();
        // This leaves out the optional version and the serial number.
        fields.retain(|field| field.tag() == Tag::Sequence);
        let [_algorithm, issuer, validity, subject, ..] = fields[..] else { return None };
        Some(Self { issuer, subject, validity, extensions })
    }

    pub fn not_after(&self) -> Option<SystemTime> {
        let not_after = *children(self.validity)?.get(1)?;
        let since_epoch = match not_after.tag() {
            Tag::UtcTime => not_after.decode_as::<UtcTime>().ok()?.to_unix_duration(),
            _ => not_after.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
        };
        Some(UNIX_EPOCH + since_epoch)
    }

    /// Returns the subject's first common name, unless its encoding is other than UTF-8.
    pub fn common_name(&self) -> Option<&'a [u8]> {
        let attributes = children(self.subject)?.into_iter().filter_map(children).flatten();
        let name = value_of(COMMON_NAME, attributes)?;
        let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
        is_text.then(|| name.value())
    }

    /// Returns the URIs among the subject's alternative names.
    pub fn uris(&self) -> Option<Vec<&'a [u8]>> {
        let names = self.alternative_names()?;
        Some(names.into_iter().filter(|name| name.tag() == URI).map(AnyRef::value).collect())
    }

    pub fn names_host(&self) -> bool {
        let mut names = self.alternative_names().into_iter().flatten();
        names.any(|name| [DNS_NAME, IP_ADDRESS].contains(&name.tag()))
    }

    fn alternative_names(&self) -> Option<Vec<AnyRef<'a>>> {
        let extensions = children(*children(self.extensions?)?.first()?)?;
        let encoded = value_of(ALTERNATIVE_NAMES, extensions)?;
        children(AnyRef::from_der(encoded.value()).ok()?)
    }
}

/// Returns the last item of the first sequence that begins with `identifier`.
fn value_of<'a>(
    identifier: &[u8],
    sequences: impl IntoIterator<Item = AnyRef<'a>>,
) -> Option<AnyRef<'a>> {
    sequences.into_iter().find_map(|sequence| match children(sequence)?[..] {
        [first, .., last] if first.value() == identifier => Some(last),
        _ => None,
    })
}

fn children(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(sequence.value()).ok()?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| AnyRef::decode(&mut reader).ok()))
        .collect()
}
