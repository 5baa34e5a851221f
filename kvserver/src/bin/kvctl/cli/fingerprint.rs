//! Compares values by their `DUMP` payloads, whose encoding and order differ between servers.

use std::hash::{DefaultHasher, Hash, Hasher};

use squall_rdb::{Element, Error, Kind, Payload};

/// A hash of what commands can see of a value, except the times of consumers and deliveries. It is
/// valid within this process. The default is that of an absent key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(u64);

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Fingerprint {
    /// Omits the fields that have expired at `now_ms`, a Unix time.
    pub fn of(payload: &Payload, now_ms: u64) -> Result<Self, Error> {
        if payload.is_array() {
            return Self::of_array(payload);
        }
        let kind = payload.kind()?;
        // A sum does not depend on the order. Where that matters, an element has its place.
        let mut sum = 0_u64;
        let mut rank = 0_u64;
        let (mut added, mut group, mut consumer) = (0, 0, 0);
        payload.read_value(|element| {
            rank += u64::from(kind == Kind::List);
            let part = match element {
                Element::Bytes(bytes) => hash((rank, bytes)),
                // The addition turns -0 into 0.
                Element::Scored { member, score } => hash((member, (score + 0.0).to_bits())),
                Element::Field { expiry_ms: Some(at_ms), .. } if at_ms <= now_ms => return Ok(()),
                Element::Field { name, value, expiry_ms } => hash((name, value, expiry_ms)),
                Element::Entry { id, fields } => hash((id, fields)),
                // An export deletes what the cluster has trimmed from the middle of a stream, which
                // raises the highest deleted id.
                Element::Counters { last_id, entries_added, .. } => {
                    added = entries_added;
                    hash((last_id, entries_added))
                }
                Element::Group { name, last_id, entries_read } => {
                    // Redis 8 limits the count so.
                    group = hash((name, last_id, entries_read.map(|read| read.min(added))));
                    group
                }
                Element::Consumer { name, .. } => {
                    consumer = hash((group, name));
                    // It stands for the entries that `XNACK` has released, and may outlive them.
                    if name.is_empty() {
                        return Ok(());
                    }
                    consumer
                }
                Element::Pending { id, deliveries, .. } => hash((consumer, id, deliveries)),
            };
            sum = sum.wrapping_add(hash((kind as u8, part)));
            Ok::<_, Error>(())
        })?;
        Ok(Self(sum))
    }

    fn of_array(payload: &Payload) -> Result<Self, Error> {
        let mut sum = 0_u64;
        payload.read_array(|part| {
            sum = sum.wrapping_add(hash(part));
            Ok::<_, Error>(())
        })?;
        Ok(Self(sum))
    }
}

#[cfg(test)]
mod tests {
    use squall_rdb::Encoder;

    use super::*;

    fn of(kind: Kind, elements: &[Element]) -> Fingerprint {
        let mut encoder = Encoder::new(kind);
        elements.iter().for_each(|element| encoder.push(*element));
        Fingerprint::of(&Payload::new(&encoder.take_payload(), u64::MAX).unwrap(), 10).unwrap()
    }

    #[test]
    fn order_matters_only_in_a_list() {
        let [a, b] = [b"a", b"b"].map(|bytes| Element::Bytes(bytes));
        assert_eq!(of(Kind::Set, &[a, b]), of(Kind::Set, &[b, a]));
        assert_ne!(of(Kind::List, &[a, b]), of(Kind::List, &[b, a]));
        assert_ne!(of(Kind::Set, &[a]), of(Kind::String, &[a]));
    }

    #[test]
    fn expired_fields_are_absent() {
        let field = |at_ms| Element::Field { name: b"a", value: b"1", expiry_ms: Some(at_ms) };
        assert_eq!(of(Kind::Hash, &[field(10)]), Fingerprint::default());
        assert_ne!(of(Kind::Hash, &[field(11)]), of(Kind::Hash, &[field(12)]));
    }
}
