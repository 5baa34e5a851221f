//! Converts between the store's values and the elements of `squall_rdb`, for `DUMP`, `RESTORE`,
//! imports and exports. The store has log time, and elements have Unix time.

use alloc::borrow::ToOwned;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_rdb::{ArrayPart, Element, Encoder, Kind, ModuleValue, Payload, Producers};

use super::record::Value;
use super::types::stream::{Counters, Group, Id, Message, Pending, Retention};
use super::types::{
    Array, Bloom, Collection, Direction, Hash, Json, List, Set, SortedSet, Stream, Type, Typed,
};
use super::{Event, Record, Store, WrongType};

/// The event of a key that `RESTORE` or an import has set.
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
    /// For the sum of all elements.
    bytes_max: u64,
    /// The last group of a stream so far. The consumers that follow are its own.
    group: Vec<u8>,
    /// The last consumer so far. The pending entries that follow are its own.
    consumer: Vec<u8>,
    /// That consumer stands for the entries that `XNACK` has released.
    releases: bool,
    /// From feature level 6 on, a stream has producers and released entries.
    has_later_streams: bool,
}

impl Loader {
    pub fn new(store: &Store, now_ms: u64, bytes_max: u64) -> Self {
        Self {
            now_ms,
            skew_ms: store.skew_ms(),
            bytes_max,
            group: Vec::new(),
            consumer: Vec::new(),
            releases: false,
            has_later_streams: store.has_safeguards(),
        }
    }

    pub fn load(mut self, payload: Payload, collection: &mut impl Load) -> Result<(), LoadError> {
        let bytes_max = self.bytes_max;
        let mut bytes = 0;
        let producers = payload.read_value_and_producers(|element| {
            bytes += element.size() as u64;
            if let Element::Consumer { .. } | Element::Pending { .. } = element {
                // The stream copies these names for each of them.
                bytes += (self.group.len() + self.consumer.len()) as u64;
            }
            if bytes > bytes_max {
                return Err(LoadError::TooLarge { bytes, bytes_max });
            }
            collection.load(element, &mut self)
        })?;
        if let Some(producers) = producers.filter(|_| self.has_later_streams) {
            // The stream copies the name of a producer for each of its messages.
            let copies = producers.messages.iter().map(|(name, own)| name.len() * own.len());
            bytes += copies.sum::<usize>() as u64;
            if bytes > bytes_max {
                return Err(LoadError::TooLarge { bytes, bytes_max });
            }
            collection.load_producers(&producers, &self)?;
        }
        // A collection without elements does not exist.
        if bytes == 0 { Err(LoadError::Malformed) } else { Ok(()) }
    }

    pub fn load_array(self, payload: Payload, array: &mut Array) -> Result<(), LoadError> {
        let bytes_max = self.bytes_max;
        let mut bytes = 0;
        payload.read_array(|part| {
            bytes += part.size() as u64;
            if bytes > bytes_max {
                return Err(LoadError::TooLarge { bytes, bytes_max });
            }
            match part {
                ArrayPart::NextIndex(index) => array.seek(index),
                ArrayPart::Value { index, value } => refuse_repeated(array.set(index, value))?,
                _ => return Err(LoadError::Malformed),
            }
            Ok(())
        })
    }

    fn log_time_ms(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add_signed(self.skew_ms).min(i64::MAX as u64)
    }
}

/// A collection that takes the elements of a payload.
pub(crate) trait Load: Typed {
    /// Refuses an element that is of another type, repeated or out of order.
    fn load(&mut self, element: Element, loader: &mut Loader) -> Result<(), LoadError>;

    /// Only a stream has them.
    fn load_producers(&mut self, _: &Producers, _: &Loader) -> Result<(), LoadError> {
        Err(LoadError::Malformed)
    }
}

fn refuse_repeated(is_new: bool) -> Result<(), LoadError> {
    if is_new { Ok(()) } else { Err(LoadError::Malformed) }
}

impl Load for List {
    fn load(&mut self, element: Element, _: &mut Loader) -> Result<(), LoadError> {
        let Element::Bytes(bytes) = element else { return Err(LoadError::Malformed) };
        self.push(&[bytes]);
        Ok(())
    }
}

impl Load for Set {
    fn load(&mut self, element: Element, _: &mut Loader) -> Result<(), LoadError> {
        let Element::Bytes(member) = element else { return Err(LoadError::Malformed) };
        refuse_repeated(self.add(member))
    }
}

impl Load for SortedSet {
    fn load(&mut self, element: Element, _: &mut Loader) -> Result<(), LoadError> {
        let Element::Scored { member, score } = element else { return Err(LoadError::Malformed) };
        let old = self.score(member);
        self.set(member, old, score);
        refuse_repeated(old.is_none())
    }
}

impl Load for Hash {
    fn load(&mut self, element: Element, loader: &mut Loader) -> Result<(), LoadError> {
        let Element::Field { name, value, expiry_ms } = element else {
            return Err(LoadError::Malformed);
        };
        let expiry_ms = expiry_ms.map(|at_ms| loader.log_time_ms(at_ms));
        if expiry_ms.is_some_and(|at_ms| at_ms <= loader.now_ms) {
            return Ok(());
        }
        refuse_repeated(self.set(name, value, expiry_ms))
    }
}

impl Load for Stream {
    fn load(&mut self, element: Element, loader: &mut Loader) -> Result<(), LoadError> {
        let highest = self.last().map(|entry| entry.id);
        match element {
            Element::Entry { id, fields } if highest.is_none_or(|highest| highest < Id(id)) => {
                let fields = fields.iter().copied().map(Bytes::copy_from_slice);
                self.add(Id(id), &Vec::from_iter(fields));
            }
            Element::Counters { last_id, max_deleted_id, entries_added }
                if highest.is_none_or(|highest| highest <= Id(last_id)) =>
            {
                self.set_counters(Counters {
                    last_id: Id(last_id),
                    max_deleted_id: Id(max_deleted_id),
                    entries_added,
                });
            }
            Element::Group { name, last_id, entries_read } => {
                let group = self.group_mut(name);
                group.last_id = Id(last_id);
                group.entries_read = entries_read;
                name.clone_into(&mut loader.group);
            }
            Element::Consumer { name, seen_ms } => {
                loader.releases = loader.has_later_streams && name.is_empty() && seen_ms == 0;
                if !loader.releases {
                    let seen_ms = loader.log_time_ms(seen_ms);
                    let group = self.group_mut(&loader.group);
                    group.touch(name, seen_ms);
                    // Redis assumes the same for a payload without a time of activity.
                    if loader.has_later_streams {
                        group.mark_active(name, seen_ms);
                    }
                }
                name.clone_into(&mut loader.consumer);
            }
            Element::Pending { id, deliveries, .. } if loader.releases => {
                self.group_mut(&loader.group).release(Id(id), deliveries);
            }
            Element::Pending { id, delivered_ms, deliveries } => {
                self.group_mut(&loader.group).assign(Pending {
                    id: Id(id),
                    delivered_ms: loader.log_time_ms(delivered_ms),
                    deliveries,
                    consumer: &loader.consumer,
                });
            }
            _ => return Err(LoadError::Malformed),
        }
        Ok(())
    }

    fn load_producers(&mut self, loaded: &Producers, loader: &Loader) -> Result<(), LoadError> {
        let retention = Retention::new(loaded.duration_s, loaded.messages_max);
        let unix_ms = loader.now_ms.saturating_add_signed(loader.skew_ms.saturating_neg());
        let producers = self.producers_mut();
        producers.set_retention(retention.ok_or(LoadError::Malformed)?);
        producers.added = loaded.added;
        producers.duplicates = loaded.duplicates;
        for (producer, messages) in &loaded.messages {
            for (name, id) in messages {
                producers.remember(Message { producer, name }, Id(*id), Id(*id).ms(), unix_ms);
            }
        }
        Ok(())
    }
}

fn encode_array(array: &Array) -> Encoder {
    let mut out = Encoder::new_array();
    out.push_part(ArrayPart::NextIndex(array.next_index()));
    for (index, value) in array.iter() {
        out.push_part(ArrayPart::Value { index, value });
    }
    out
}

fn encode<'a>(kind: Kind, elements: impl IntoIterator<Item = Element<'a>>) -> Encoder {
    let mut out = Encoder::new(kind);
    for element in elements {
        out.push(element);
    }
    out
}

/// What the encoding of values needs of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dumper {
    seed: u64,
    skew_ms: i64,
}

impl Dumper {
    /// As [`Store::seed`].
    pub fn seed(self) -> u64 {
        self.seed
    }

    /// As [`Store::to_unix_ms`].
    pub fn to_unix_ms(self, log_time_ms: u64) -> u64 {
        log_time_ms.saturating_add_signed(self.skew_ms.saturating_neg())
    }

    /// Encodes a value without the fields that have expired.
    pub fn dump(&self, record: &Record, now_ms: u64) -> Result<Encoder, WrongType> {
        let seed = self.seed();
        Ok(match record.value_type() {
            Type::String => encode(Kind::String, [Element::Bytes(record.value_slice())]),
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
            Type::Hash => self.dump_hash(&*record.collection(seed)?, now_ms),
            Type::Array => encode_array(&*record.collection(seed)?),
            Type::Stream => self.dump_stream(&*record.collection(seed)?, None),
            Type::Json => Encoder::of_module(ModuleValue::Document(
                record.collection::<Json>(seed)?.to_text(),
            )),
            Type::Bloom => {
                let filter = record.collection::<Bloom>(seed)?;
                Encoder::of_module(ModuleValue::Filter(filter.as_ref().into()))
            }
        })
    }

    fn dump_hash(&self, hash: &Hash, now_ms: u64) -> Encoder {
        let mut out = Encoder::new(Kind::Hash);
        for (name, value) in hash.iter() {
            let expiry_ms = hash.expiry_ms(name);
            if expiry_ms.is_none_or(|at_ms| at_ms > now_ms) {
                let expiry_ms = expiry_ms.map(|at_ms| self.to_unix_ms(at_ms));
                out.push(Element::Field { name, value, expiry_ms });
            }
        }
        out
    }

    /// Returns the reply of `DUMP`. Only a stream that needs it gets the layout of Redis 8.8.
    pub fn payload(&self, record: &Record, now_ms: u64) -> Result<Vec<u8>, WrongType> {
        let needs_later_layout = |stream: &&Stream| {
            stream.producers().is_some() || stream.groups().any(|(_, one)| one.released_len() > 0)
        };
        Ok(match record.large().and_then(Stream::of).filter(needs_later_layout) {
            Some(stream) => self.dump_stream(stream, Some(self.dump_producers(stream, now_ms))),
            None => self.dump(record, now_ms)?,
        }
        .take_payload())
    }

    fn dump_producers(&self, stream: &Stream, now_ms: u64) -> Producers {
        let mut out = Producers::default();
        let Some(producers) = stream.producers() else { return out };
        out.duration_s = producers.retention().seconds;
        out.messages_max = producers.retention().messages_max as u64;
        out.added = producers.added;
        out.duplicates = producers.duplicates;
        for (Message { producer, name }, id) in producers.messages(self.to_unix_ms(now_ms)) {
            let message = (name.to_vec(), id.0);
            match out.messages.last_mut() {
                Some((last, own)) if last == producer => own.push(message),
                _ => out.messages.push((producer.to_vec(), vec![message])),
            }
        }
        out
    }

    /// With `producers`, it has the layout of Redis 8.8.
    fn dump_stream(&self, stream: &Stream, producers: Option<Producers>) -> Encoder {
        let is_later_layout = producers.is_some();
        let mut out = producers.map_or_else(|| Encoder::new(Kind::Stream), Encoder::stream_with);
        for entry in stream.range(Id::MIN..=Id::MAX, Direction::Forward) {
            out.push(Element::Entry { id: entry.id.0, fields: &Vec::from_iter(entry.fields()) });
        }
        let counters = stream.counters();
        out.push(Element::Counters {
            last_id: counters.last_id.0,
            max_deleted_id: counters.max_deleted_id.0,
            entries_added: counters.entries_added,
        });
        for (name, group) in stream.groups() {
            out.push(Element::Group {
                name,
                last_id: group.last_id.0,
                entries_read: group.entries_read,
            });
            let has_nameless = group.consumers().contains_key(&b""[..]);
            if group.released_len() > 0 && (is_later_layout || !has_nameless) {
                out.push(Element::Consumer { name: b"", seen_ms: 0 });
                dump_released(group, &mut out);
            }
            for (name, consumer) in group.consumers() {
                out.push(Element::Consumer { name, seen_ms: self.to_unix_ms(consumer.seen_ms) });
                for pending in group.pending_in(Id::MIN..=Id::MAX, Some(name)) {
                    out.push(Element::Pending {
                        id: pending.id.0,
                        delivered_ms: self.to_unix_ms(pending.delivered_ms),
                        deliveries: pending.deliveries,
                    });
                }
                // An earlier layout cannot have that name twice.
                if name.is_empty() && !is_later_layout {
                    dump_released(group, &mut out);
                }
            }
        }
        out
    }
}

fn dump_released(group: &Group, out: &mut Encoder) {
    for Pending { id, deliveries, .. } in group.in_delivery_order().take(group.released_len()) {
        out.push(Element::Pending { id: id.0, delivered_ms: 0, deliveries });
    }
}

impl Store {
    pub(crate) fn dumper(&self) -> Dumper {
        Dumper { seed: self.seed(), skew_ms: self.skew_ms() }
    }

    /// Sets `key` to a collection that does not remove its key.
    pub(crate) fn set_restored(&mut self, key: &[u8], value: &Collection, expiry_ms: Option<u64>) {
        self.set_value(key, Value::Collection(value), expiry_ms, RESTORED);
    }
}
