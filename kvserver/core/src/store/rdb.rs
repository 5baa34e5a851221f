//! Converts between the store's values and the elements of `squall_rdb`, for `DUMP`, `RESTORE`,
//! imports and exports. The store has log time, and elements have Unix time.

use alloc::borrow::ToOwned;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_rdb::{Element, Encoder, Kind, Payload};

use super::record::Value;
use super::types::stream::{Counters, Id, Pending};
use super::types::{Collection, Direction, Hash, List, Set, SortedSet, Stream, Type, Typed};
use super::{Event, Record, Store, WrongType};

pub(crate) const RESTORED: Event = Event::generic("restore");

/// Why a payload cannot become a value.
pub(crate) enum LoadError {
    Malformed,
    TooLarge { bytes: u64, bytes_max: u64 },
}

impl From<squall_rdb::Error> for LoadError {
    fn from(error: squall_rdb::Error) -> Self {
        match error.cause {
            squall_rdb::Cause::TooLarge { bytes, bytes_max } => Self::TooLarge { bytes, bytes_max },
            _ => Self::Malformed,
        }
    }
}

/// Adds the elements of one payload to a collection.
pub(crate) struct Loader {
    now_ms: u64,
    skew_ms: i64,
    bytes_max: u64,
    group: Vec<u8>,
    consumer: Vec<u8>,
}

impl Loader {
    pub fn new(store: &Store, now_ms: u64, bytes_max: u64) -> Self {
        let (group, consumer) = Default::default();
        Self { now_ms, skew_ms: store.skew_ms(), bytes_max, group, consumer }
    }

    pub fn load(mut self, payload: Payload, collection: &mut impl Load) -> Result<(), LoadError> {
        let (mut bytes, bytes_max) = (0, self.bytes_max);
        payload.read_value(|element| {
            bytes += element.size() as u64;
            if let Element::Consumer { .. } | Element::Pending { .. } = element {
                // The stream copies these names for each of them.
                bytes += (self.group.len() + self.consumer.len()) as u64;
            }
            if bytes > bytes_max {
                return Err(LoadError::TooLarge { bytes, bytes_max });
            }
            collection.load(element, &mut self).then_some(()).ok_or(LoadError::Malformed)
        })?;
        if bytes == 0 { Err(LoadError::Malformed) } else { Ok(()) }
    }

    fn log_time_ms(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add_signed(self.skew_ms).min(i64::MAX as u64)
    }
}

pub(crate) trait Load: Typed {
    /// Returns false for an element that is repeated or out of order.
    fn load(&mut self, element: Element, loader: &mut Loader) -> bool;
}

impl Load for List {
    fn load(&mut self, element: Element, _: &mut Loader) -> bool {
        let Element::Bytes(bytes) = element else { return false };
        self.push(&[bytes]);
        true
    }
}

impl Load for Set {
    fn load(&mut self, element: Element, _: &mut Loader) -> bool {
        matches!(element, Element::Bytes(member) if self.add(member))
    }
}

impl Load for SortedSet {
    fn load(&mut self, element: Element, _: &mut Loader) -> bool {
        let Element::Scored { member, score } = element else { return false };
        let old = self.score(member);
        self.set(member, old, score);
        old.is_none()
    }
}

impl Load for Hash {
    fn load(&mut self, element: Element, loader: &mut Loader) -> bool {
        let Element::Field { name, value, expiry_ms } = element else { return false };
        let expiry_ms = expiry_ms.map(|at_ms| loader.log_time_ms(at_ms));
        expiry_ms.is_some_and(|at_ms| at_ms <= loader.now_ms) || self.set(name, value, expiry_ms)
    }
}

impl Load for Stream {
    fn load(&mut self, element: Element, loader: &mut Loader) -> bool {
        let highest = self.last().map(|entry| entry.id.0);
        match element {
            Element::Entry { id, fields } if highest < Some(id) => {
                let fields = fields.iter().copied().map(Bytes::copy_from_slice);
                self.add(Id(id), &Vec::from_iter(fields));
            }
            Element::Counters { last_id, max_deleted_id, entries_added }
                if highest <= Some(last_id) =>
            {
                let (last_id, max_deleted_id) = (Id(last_id), Id(max_deleted_id));
                self.set_counters(Counters { last_id, max_deleted_id, entries_added });
            }
            Element::Group { name, last_id, entries_read } => {
                let group = self.group_mut(name);
                (group.last_id, group.entries_read) = (Id(last_id), entries_read);
                name.clone_into(&mut loader.group);
            }
            Element::Consumer { name, seen_ms } => {
                self.group_mut(&loader.group).touch(name, loader.log_time_ms(seen_ms));
                name.clone_into(&mut loader.consumer);
            }
            Element::Pending { id, delivered_ms, deliveries } => {
                let (delivered_ms, consumer) = (loader.log_time_ms(delivered_ms), &loader.consumer);
                let pending = Pending { id: Id(id), delivered_ms, deliveries, consumer };
                self.group_mut(&loader.group).assign(pending);
            }
            _ => return false,
        }
        true
    }
}

impl Store {
    /// Encodes a value without the fields that have expired.
    #[doc(hidden)]
    pub fn dump(&self, record: &Record, now_ms: u64) -> Result<Encoder, WrongType> {
        fn encode<'a>(kind: Kind, elements: impl Iterator<Item = Element<'a>>) -> Encoder {
            let mut out = Encoder::new(kind);
            elements.for_each(|element| out.push(element));
            out
        }
        let seed = self.seed();
        Ok(match record.value_type() {
            Type::String => {
                encode(Kind::String, [Element::Bytes(record.value_slice())].into_iter())
            }
            Type::List => {
                encode(Kind::List, record.collection::<List>(seed)?.iter().map(Element::Bytes))
            }
            Type::Set => {
                encode(Kind::Set, record.collection::<Set>(seed)?.members().map(Element::Bytes))
            }
            Type::SortedSet => {
                let set = record.collection::<SortedSet>(seed)?;
                let scored = |(member, score)| Element::Scored { member, score };
                encode(Kind::SortedSet, set.iter().map(scored))
            }
            Type::Hash => {
                let hash = record.collection::<Hash>(seed)?;
                let fields = hash.iter().filter_map(|(name, value)| {
                    let at_ms = hash.expiry_ms(name);
                    let expiry_ms = at_ms.map(|at_ms| self.to_unix_ms(at_ms));
                    let is_live = at_ms.is_none_or(|at_ms| at_ms > now_ms);
                    is_live.then_some(Element::Field { name, value, expiry_ms })
                });
                encode(Kind::Hash, fields)
            }
            Type::Stream => self.dump_stream(&*record.collection(seed)?),
        })
    }

    fn dump_stream(&self, stream: &Stream) -> Encoder {
        let mut out = Encoder::new(Kind::Stream);
        for entry in stream.range(Id::MIN..=Id::MAX, Direction::Forward) {
            out.push(Element::Entry { id: entry.id.0, fields: &Vec::from_iter(entry.fields()) });
        }
        let Counters { last_id: Id(last_id), max_deleted_id, entries_added } = stream.counters();
        out.push(Element::Counters { last_id, max_deleted_id: max_deleted_id.0, entries_added });
        for (name, group) in stream.groups() {
            let (last_id, entries_read) = (group.last_id.0, group.entries_read);
            out.push(Element::Group { name, last_id, entries_read });
            for (name, consumer) in group.consumers() {
                out.push(Element::Consumer { name, seen_ms: self.to_unix_ms(consumer.seen_ms) });
                for pending in group.pending_in(Id::MIN..=Id::MAX, Some(name)) {
                    let (id, deliveries) = (pending.id.0, pending.deliveries);
                    let delivered_ms = self.to_unix_ms(pending.delivered_ms);
                    out.push(Element::Pending { id, delivered_ms, deliveries });
                }
            }
        }
        out
    }

    /// Sets `key` to a collection that does not remove its key.
    pub(crate) fn set_restored(&mut self, key: &[u8], value: &Collection, expiry_ms: Option<u64>) {
        self.set_value(key, Value::Collection(value), expiry_ms, RESTORED);
    }
}
