//! Compares values by their `DUMP` payloads, whose encoding and order differ between servers.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Value;
use squall_rdb::{Element, Error, Kind, ModuleValue, Payload};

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
        if payload.has_module_value() {
            return Ok(Self(match payload.read_module_value()? {
                ModuleValue::Document(text) => hash(text),
                ModuleValue::Filter(filter) => hash((filter.header.to_chunk(), filter.bits)),
            }));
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

/// Whether both payloads have documents, and those have the same values. Their texts differ between
/// servers, and Redis reads some floats with an error in their last bits.
pub fn are_equal_documents(left: &Payload, right: &Payload) -> bool {
    let parse = |payload: &Payload| match payload.read_module_value() {
        Ok(ModuleValue::Document(text)) => serde_json::from_slice(&text).ok(),
        _ => None,
    };
    parse(left).zip(parse(right)).is_some_and(|(left, right)| are_equal(&left, &right))
}

fn are_equal(left: &Value, right: &Value) -> bool {
    const ERROR_BITS_MAX: u64 = 4;
    let float_bits = |value: &Value| value.as_f64().filter(|_| value.is_f64()).map(f64::to_bits);
    match (left, right) {
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| are_equal(a, b))
        }
        (Value::Object(left), Value::Object(right)) => {
            let has_equal = |(name, own)| right.get(name).is_some_and(|it| are_equal(own, it));
            left.len() == right.len() && left.iter().all(has_equal)
        }
        _ => match float_bits(left).zip(float_bits(right)) {
            Some((left, right)) => left.abs_diff(right) <= ERROR_BITS_MAX,
            None => left == right,
        },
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
    fn documents_may_differ_only_in_their_form_and_the_last_bits_of_floats() {
        let are_equal = |texts: [&str; 2]| {
            let value = |text: &str| ModuleValue::Document(text.into());
            let dumps = texts.map(|text| Encoder::of_module(value(text)).take_payload());
            let [left, right] = dumps.each_ref().map(|dump| Payload::new(dump, u64::MAX).unwrap());
            are_equal_documents(&left, &right)
        };
        assert!(are_equal([r#"{"a":[0.30000000000000004]}"#, r#"{"\u0061":[3e-1]}"#]));
        for texts in
            [["1", "1.0"], ["0.3", "0.300000000001"], ["[1]", "[1,1]"], ["{}", r#"{"a":1}"#]]
        {
            assert!(!are_equal(texts), "{texts:?}");
        }
    }

    #[test]
    fn expired_fields_are_absent() {
        let field = |at_ms| Element::Field { name: b"a", value: b"1", expiry_ms: Some(at_ms) };
        assert_eq!(of(Kind::Hash, &[field(10)]), Fingerprint::default());
        assert_ne!(of(Kind::Hash, &[field(11)]), of(Kind::Hash, &[field(12)]));
    }
}
