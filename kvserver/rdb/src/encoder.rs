//! Encodes one value. It uses the plain encodings, which Redis compacts as it loads them. Scripts
//! on replicas see these bytes, so the same elements must give the same output in every release.

use std::mem::take;

use crate::array;
use crate::code::*;
use crate::packed::Listpack;
use crate::stream::halves;
use crate::writer::finish_payload;
use crate::{ArrayPart, Element, Format, Kind, ModuleValue, Producers, StreamId};

/// Redis's default limits for a node of a stream.
const NODE_ENTRIES_MAX: i64 = 100;
const NODE_BYTES_MAX: usize = 4096;

pub(crate) fn put_length(out: &mut Vec<u8>, length: u64) {
    let bytes = length.to_be_bytes();
    match length {
        0..0x40 => out.push(bytes[7]),
        0x40..0x4000 => out.extend([0x40 | bytes[6], bytes[7]]),
        0x4000..=0xffff_ffff => out.extend([0x80].iter().chain(&bytes[4..])),
        _ => out.extend([0x81].iter().chain(&bytes)),
    }
}

pub(crate) fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(crate) fn put_id(out: &mut Vec<u8>, id: StreamId) {
    halves(id).into_iter().for_each(|half| put_length(out, half));
}

/// Encoded items, which the format prefixes with their number.
#[derive(Debug, Default)]
struct Counted {
    count: u64,
    bytes: Vec<u8>,
}

impl Counted {
    fn add(&mut self) -> &mut Vec<u8> {
        self.count += 1;
        &mut self.bytes
    }

    fn move_to(&mut self, out: &mut Vec<u8>) {
        put_length(out, self.count);
        out.extend(take(self).bytes);
    }
}

/// Collects the elements of one value.
///
/// ```
/// use squall_rdb::{Element, Encoder, Kind, Payload};
///
/// let mut scores = Encoder::new(Kind::SortedSet);
/// scores.push(Element::Scored { member: b"ada", score: 1.5 });
/// let bytes = scores.take_payload();
/// assert_eq!(Payload::new(&bytes, 1 << 20)?.kind()?, Kind::SortedSet);
/// # Ok::<(), squall_rdb::Error>(())
/// ```
#[derive(Debug)]
pub struct Encoder {
    /// `None` for an array, and for the value of a module.
    kind: Option<Kind>,
    module_value: Option<ModuleValue>,
    /// Of an array.
    next_index: u64,
    items: Counted,
    /// The encoded length and the expiry of each field of a hash.
    fields: Vec<(usize, Option<u64>)>,
    stream: Stream,
}

impl Encoder {
    /// Starts an empty value.
    pub fn new(kind: Kind) -> Self {
        Self { kind: Some(kind), ..Self::new_array() }
    }

    /// Starts an empty array, for [`Encoder::push_part`].
    pub fn new_array() -> Self {
        let (items, fields, stream) = Default::default();
        Self { kind: None, module_value: None, next_index: 0, items, fields, stream }
    }

    /// Takes a whole JSON document or Bloom filter.
    #[doc(hidden)]
    pub fn of_module(value: ModuleValue) -> Self {
        Self { module_value: Some(value), ..Self::new_array() }
    }

    /// Adds a part of an array. Each later payload repeats the next index.
    pub fn push_part(&mut self, part: ArrayPart<'_>) {
        match part {
            ArrayPart::NextIndex(index) => self.next_index = index,
            ArrayPart::Value { index, value } => array::put_value(self.items.add(), index, value),
        }
    }

    pub(crate) fn is_array(&self) -> bool {
        self.kind.is_none() && self.module_value.is_none()
    }

    /// Starts a stream in the layout of Redis 8.8, which has producers and released entries. Only
    /// [`Encoder::take_payload`] supports it, and earlier servers refuse that payload.
    pub fn stream_with(producers: Producers) -> Self {
        let stream = Stream { producers: Some(producers), ..Stream::default() };
        Self { stream, ..Self::new(Kind::Stream) }
    }

    /// Adds an element. The output is valid only if the elements fit the kind, and are in order.
    pub fn push(&mut self, element: Element<'_>) {
        let Self { items, stream, .. } = self;
        match element {
            Element::Bytes(bytes) => put_string(items.add(), bytes),
            Element::Scored { member, score } => {
                put_string(items.add(), member);
                items.bytes.extend(score.to_le_bytes());
            }
            Element::Field { name, value, expiry_ms } => {
                let start = items.bytes.len();
                put_string(items.add(), name);
                put_string(&mut items.bytes, value);
                self.fields.push((items.bytes.len() - start, expiry_ms));
            }
            Element::Entry { id, fields } => stream.add_entry(id, fields),
            Element::Counters { last_id, max_deleted_id, entries_added } => {
                (stream.last_id, stream.max_deleted_id) = (last_id, max_deleted_id);
                stream.entries_added = entries_added;
            }
            Element::Group { name, last_id, entries_read } => {
                stream.end_group();
                put_string(&mut stream.group, name);
                put_id(&mut stream.group, last_id);
                put_length(&mut stream.group, entries_read.unwrap_or(u64::MAX));
            }
            Element::Consumer { name, seen_ms } => {
                stream.end_consumer();
                stream.begin_consumer(name, seen_ms);
            }
            Element::Pending { id, delivered_ms, deliveries } => {
                let is_released = stream.consumer.is_empty();
                let ids =
                    if is_released { &mut stream.released } else { &mut stream.consumer_pending };
                ids.add().extend(id.to_be_bytes());
                let out = stream.group_pending.add();
                out.extend(id.to_be_bytes().into_iter().chain(delivered_ms.to_le_bytes()));
                put_length(out, deliveries);
            }
        }
    }

    /// Returns the elements since the last call as a payload for `RESTORE`: of Redis 7.0, of 7.4 if
    /// a field expires, or of 8.8 for an array. A stream's next payload repeats its counters, group
    /// and consumer.
    pub fn take_payload(&mut self) -> Vec<u8> {
        if self.stream.producers.is_some() {
            return self.stream.take_later_payload();
        }
        let format = self.earliest_expiry_ms().map_or(Format::Redis70, |_| Format::Redis74);
        let mut out = vec![0];
        out[0] = self.move_to(&mut out, format);
        finish_payload(&mut out, if self.is_array() { ARRAYS_VERSION } else { format.version() });
        out
    }

    pub(crate) fn earliest_expiry_ms(&self) -> Option<u64> {
        self.fields.iter().filter_map(|(_, expiry_ms)| *expiry_ms).min()
    }

    /// Returns the number of the encoding.
    pub(crate) fn move_to(&mut self, out: &mut Vec<u8>, format: Format) -> u8 {
        if let Some(earliest_ms) = self.earliest_expiry_ms() {
            return self.move_expiring_to(out, format == Format::Valkey9, earliest_ms);
        }
        self.fields.clear();
        if let Some(value) = &self.module_value {
            value.encode(out);
            return MODULE;
        }
        let Some(kind) = self.kind else {
            let Counted { count, bytes } = take(&mut self.items);
            put_length(out, count);
            array::put_next_index(out, self.next_index);
            out.extend(bytes);
            return ARRAY;
        };
        match kind {
            Kind::String => out.extend(take(&mut self.items).bytes),
            Kind::Stream => self.stream.move_to(out),
            _ => self.items.move_to(out),
        }
        [STRING, LIST, SET, ZSET, HASH, STREAM_2][kind as usize]
    }

    fn move_expiring_to(&mut self, out: &mut Vec<u8>, is_valkey: bool, earliest_ms: u64) -> u8 {
        let (items, mut start) = (take(&mut self.items), 0);
        if !is_valkey {
            out.extend(earliest_ms.to_le_bytes());
        }
        put_length(out, items.count);
        for (length, expiry_ms) in self.fields.drain(..) {
            if !is_valkey {
                put_length(out, expiry_ms.map_or(0, |ms| (ms - earliest_ms).saturating_add(1)));
            }
            out.extend_from_slice(&items.bytes[start..][..length]);
            if is_valkey {
                out.extend(expiry_ms.unwrap_or(u64::MAX).to_le_bytes());
            }
            start += length;
        }
        if is_valkey { HASH_ABSOLUTE_TTL } else { HASH_RELATIVE_TTL }
    }
}

#[derive(Debug, Default)]
struct Node {
    base: StreamId,
    names: Vec<Vec<u8>>,
    count: i64,
    entries: Listpack,
}

#[derive(Debug, Default)]
struct Stream {
    nodes: Counted,
    node: Option<Node>,
    length: u64,
    first_id: Option<StreamId>,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    groups: Counted,
    /// The header of the open group, or empty.
    group: Vec<u8>,
    group_pending: Counted,
    consumers: Counted,
    /// The header of the open consumer, or empty.
    consumer: Vec<u8>,
    consumer_pending: Counted,
    /// `Some` in the layout of Redis 8.8.
    producers: Option<Producers>,
    /// In that layout, the ids of the open group's entries that have no consumer.
    released: Counted,
}

impl Stream {
    fn add_entry(&mut self, id: StreamId, fields: &[&[u8]]) {
        self.first_id.get_or_insert(id);
        (self.last_id, self.length) = (id, self.length + 1);
        self.entries_added = self.entries_added.saturating_add(1);
        let names = || fields.iter().step_by(2).copied();
        let node = self.node.get_or_insert_with(|| Node {
            base: id,
            names: names().map(Vec::from).collect(),
            ..Node::default()
        });
        let (shares_names, pairs) = (names().eq(&node.names), fields.len() as i64 / 2);
        let out = &mut node.entries;
        out.integer(if shares_names { ENTRY_SAME_FIELDS } else { 0 });
        for (half, base) in halves(id).into_iter().zip(halves(node.base)) {
            out.integer(half.wrapping_sub(base) as i64);
        }
        // An entry ends with the number of its other items.
        if shares_names {
            fields.iter().skip(1).step_by(2).for_each(|value| out.string(value));
            out.integer(3 + pairs);
        } else {
            out.integer(pairs);
            fields.iter().for_each(|item| out.string(item));
            out.integer(4 + 2 * pairs);
        }
        node.count += 1;
        if node.count == NODE_ENTRIES_MAX || out.bytes.len() >= NODE_BYTES_MAX {
            self.end_node();
        }
    }

    fn end_node(&mut self) {
        let Some(node) = self.node.take() else { return };
        let mut head = Listpack::default();
        [node.count, 0, node.names.len() as i64].into_iter().for_each(|count| head.integer(count));
        node.names.iter().for_each(|name| head.string(name));
        head.integer(0);
        let out = self.nodes.add();
        put_string(out, &node.base.to_be_bytes());
        put_string(out, &head.finish_with(&node.entries));
    }

    fn begin_consumer(&mut self, name: &[u8], seen_ms: u64) {
        let is_later_layout = self.producers.is_some();
        if is_later_layout && name.is_empty() && seen_ms == 0 {
            return;
        }
        put_string(&mut self.consumer, name);
        self.consumer.extend(seen_ms.to_le_bytes());
        if is_later_layout {
            // The time of its last delivery.
            self.consumer.extend(seen_ms.to_le_bytes());
        }
    }

    fn take_later_payload(&mut self) -> Vec<u8> {
        let mut out = vec![STREAM_5];
        self.move_to(&mut out);
        self.producers.iter().for_each(|producers| producers.write(&mut out));
        finish_payload(&mut out, STREAM_5_VERSION);
        out
    }

    fn end_consumer(&mut self) {
        if !self.consumer.is_empty() {
            let out = self.consumers.add();
            out.append(&mut self.consumer);
            self.consumer_pending.move_to(out);
        }
    }

    fn end_group(&mut self) {
        self.end_consumer();
        if !self.group.is_empty() {
            let out = self.groups.add();
            out.append(&mut self.group);
            self.group_pending.move_to(out);
            self.consumers.move_to(out);
            if self.producers.is_some() {
                self.released.move_to(out);
            }
        }
    }

    fn move_to(&mut self, out: &mut Vec<u8>) {
        let open = (self.group.clone(), self.consumer.clone());
        self.end_node();
        self.end_group();
        (self.group, self.consumer) = open;
        self.nodes.move_to(out);
        put_length(out, take(&mut self.length));
        for id in [self.last_id, self.first_id.take().unwrap_or(0), self.max_deleted_id] {
            put_id(out, id);
        }
        put_length(out, self.entries_added);
        self.groups.move_to(out);
    }
}
