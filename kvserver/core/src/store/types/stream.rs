//! A stream: entries by id, and consumer groups with their pending entries.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::{Contents, Direction, Sink, Tree, split_u64};
use crate::codec::{self, Varint};

/// The memory accounted to a group or a consumer, without its name.
const NAMED_BYTES: usize = 128;
/// The id, the time and the count of a pending entry.
const PENDING_BYTES: usize = 32;

/// Milliseconds in the upper half, a sequence number in the lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub u128);

impl Id {
    pub const MIN: Id = Id(0);
    pub const MAX: Id = Id(u128::MAX);

    pub fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    fn key(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    fn take(input: &mut &[u8]) -> Option<Id> {
        Some(Id(u128::from_be_bytes(input.split_off(..16)?.try_into().ok()?)))
    }

    fn of(mut entry: &[u8]) -> Id {
        Id::take(&mut entry).unwrap_or_default()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms(), self.0 as u64)
    }
}

/// Returns the ranks of these ids in a tree whose entries begin with one.
fn ranks(tree: &Tree, ids: RangeInclusive<Id>) -> Range<usize> {
    tree.seek(&ids.start().key()).0
        ..ids.end().next().map_or(tree.len(), |end| tree.seek(&end.key()).0)
}

#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub(crate) id: Id,
    fields: &'a [u8],
}

impl<'a> Entry<'a> {
    fn new(mut entry: &'a [u8]) -> Self {
        Self { id: Id::take(&mut entry).unwrap_or_default(), fields: entry }
    }

    pub fn bytes(self) -> usize {
        self.fields.len()
    }

    /// Returns names and values in turn.
    pub fn fields(mut self) -> impl Iterator<Item = &'a [u8]> {
        core::iter::from_fn(move || codec::take_slice(&mut self.fields))
    }
}

/// Counters that outlive deleted entries.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    pub last_id: Id,
    pub max_deleted_id: Id,
    pub entries_added: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Stream {
    entries: Tree,
    counters: Counters,
    groups: BTreeMap<Arc<[u8]>, Arc<Group>>,
    edits: u64,
}

impl Stream {
    pub fn counters(&self) -> Counters {
        self.counters
    }

    pub fn set_counters(&mut self, counters: Counters) {
        self.edits += 1;
        self.counters = counters;
    }

    /// Appends an entry whose id is above the last one.
    pub fn add(&mut self, id: Id, fields: &[Bytes]) {
        let mut encoded = Vec::new();
        fields.iter().for_each(|field| codec::put_bytes(&mut encoded, field));
        self.entries.push(&[&id.key(), &encoded]);
        self.counters.last_id = id;
        self.counters.entries_added = self.counters.entries_added.saturating_add(1);
    }

    /// Returns whether the entry existed.
    pub fn delete(&mut self, id: Id) -> bool {
        let existed = self.entries.remove_sorted(&id.key());
        if existed {
            self.counters.max_deleted_id = self.counters.max_deleted_id.max(id);
        }
        existed
    }

    /// Removes the oldest `count` entries.
    pub fn trim(&mut self, count: usize) {
        self.entries.remove(0..count);
    }

    pub fn count_below(&self, id: Id) -> usize {
        self.entries.seek(&id.key()).0
    }

    pub fn get(&self, id: Id) -> Option<Entry<'_>> {
        self.entries.find(&id.key()).ok().map(|(_, fields)| Entry { id, fields })
    }

    pub fn first(&self) -> Option<Entry<'_>> {
        self.entries.get(0).map(Entry::new)
    }

    pub fn last(&self) -> Option<Entry<'_>> {
        self.entries.last().map(Entry::new)
    }

    pub fn range(
        &self,
        ids: RangeInclusive<Id>,
        direction: Direction,
    ) -> impl Iterator<Item = Entry<'_>> {
        self.entries.range(ranks(&self.entries, ids), direction).map(Entry::new)
    }

    pub fn after(&self, id: Id) -> impl Iterator<Item = Entry<'_>> {
        id.next().into_iter().flat_map(|next| self.range(next..=Id::MAX, Direction::Forward))
    }

    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(Arc::as_ref)
    }

    /// Returns the size of the names of groups and consumers, which [`Contents::bytes`] omits.
    pub fn name_bytes(&self) -> usize {
        self.groups.iter().map(|(name, group)| name.len() + group.name_bytes).sum()
    }

    /// Returns a group for a change; creates it if it is absent.
    pub fn group_mut(&mut self, name: &[u8]) -> &mut Group {
        self.edits += 1;
        Arc::make_mut(self.groups.entry(name.into()).or_default())
    }

    /// Returns whether the group existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        self.groups.remove(name).inspect(|_| self.edits += 1).is_some()
    }

    /// Whether an entry from `id` on may have been deleted from the middle.
    fn has_gap_from(&self, id: Id) -> bool {
        let deleted = self.counters.max_deleted_id;
        self.first().is_some_and(|first| first.id <= deleted && id <= deleted)
    }

    /// Returns how many entries were ever added up to `id`, if the counters determine that.
    fn added_up_to(&self, id: Id) -> Option<u64> {
        let Counters { last_id, entries_added, .. } = self.counters;
        if entries_added == 0 || id == last_id || (self.len() == 0 && id < last_id) {
            return Some(entries_added);
        }
        let first = self.first().filter(|first| id <= first.id && !self.has_gap_from(Id::MIN))?;
        Some(entries_added.saturating_sub(self.len() as u64) + u64::from(id == first.id))
    }

    /// Returns a group's count of read entries after it has read `id`, too.
    pub fn count_read(&self, read: Option<u64>, id: Id) -> Option<u64> {
        read.filter(|_| !self.has_gap_from(id))
            .map(|read| read.saturating_add(1))
            .or_else(|| self.added_up_to(id))
    }

    /// Returns how many entries a group has yet to read, if the counters determine that.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let added = self.counters.entries_added;
        let read = group.entries_read.filter(|_| added > 0 && !self.has_gap_from(group.last_id));
        Some(added.wrapping_sub(read.or_else(|| self.added_up_to(group.last_id))?) as i64)
    }
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy)]
pub(crate) struct Pending<'a> {
    pub id: Id,
    /// In log time.
    pub delivered_ms: u64,
    pub deliveries: u64,
    pub consumer: &'a [u8],
}

impl<'a> Pending<'a> {
    fn new(mut entry: &'a [u8]) -> Self {
        let id = Id::take(&mut entry).unwrap_or_default();
        let (delivered_ms, rest) = split_u64(entry);
        let (deliveries, consumer) = split_u64(rest);
        Self { id, delivered_ms, deliveries, consumer }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    /// In log time.
    pub seen_ms: u64,
    /// The ids of its pending entries.
    pending: Tree,
}

impl Consumer {
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Group {
    pub last_id: Id,
    pub entries_read: Option<u64>,
    pending: Tree,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
    /// Invariant: the size of the names in `consumers`.
    name_bytes: usize,
}

impl Group {
    pub fn consumers(&self) -> &BTreeMap<Arc<[u8]>, Consumer> {
        &self.consumers
    }

    /// Updates a consumer's `seen_ms`, and returns whether the consumer is new.
    pub fn touch(&mut self, consumer: &[u8], now_ms: u64) -> bool {
        let known = self.consumers.len();
        self.consumers.entry(consumer.into()).or_default().seen_ms = now_ms;
        let is_new = self.consumers.len() > known;
        self.name_bytes += if is_new { consumer.len() } else { 0 };
        is_new
    }

    /// Estimates by how much the group grows if a consumer gets `entries` more pending entries.
    pub fn growth_bytes(&self, consumer: &[u8], entries: usize) -> usize {
        let is_known = self.consumers.contains_key(consumer);
        let own = if is_known { 0 } else { NAMED_BYTES + consumer.len() };
        // Each pending entry has a copy of the name.
        entries.saturating_mul((PENDING_BYTES + consumer.len()) * 3 / 2).saturating_add(own)
    }

    /// Removes a consumer with its pending entries, and counts those.
    pub fn remove_consumer(&mut self, name: &[u8]) -> usize {
        let Some(consumer) = self.consumers.remove(name) else { return 0 };
        self.name_bytes -= name.len();
        consumer.pending.iter().filter(|id| self.pending.remove_sorted(id)).count()
    }

    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the lowest and the highest pending id.
    pub fn pending_bounds(&self) -> Option<(Id, Id)> {
        Some((Id::of(self.pending.get(0)?), Id::of(self.pending.last()?)))
    }

    pub fn pending(&self, id: Id) -> Option<Pending<'_>> {
        self.pending.seek(&id.key()).1.map(Pending::new).filter(|pending| pending.id == id)
    }

    /// Returns the pending entries of one consumer, or of all.
    pub fn pending_in<'a>(
        &'a self,
        ids: RangeInclusive<Id>,
        consumer: Option<&[u8]>,
    ) -> impl Iterator<Item = Pending<'a>> + use<'a> {
        let tree =
            consumer.map_or(Some(&self.pending), |name| Some(&self.consumers.get(name)?.pending));
        let entries = tree.map(|tree| tree.range(ranks(tree, ids), Direction::Forward));
        entries.into_iter().flatten().filter_map(|entry| self.pending(Id::of(entry)))
    }

    /// Makes an entry pending for a known consumer, and for no other.
    pub fn assign(&mut self, Pending { id, delivered_ms, deliveries, consumer }: Pending<'_>) {
        self.acknowledge(id);
        if let Some(owner) = self.consumers.get_mut(consumer) {
            owner.pending.insert_sorted(&id.key());
            let parts =
                [&id.key()[..], &delivered_ms.to_be_bytes(), &deliveries.to_be_bytes(), consumer];
            self.pending.insert(self.pending.seek(&id.key()).0, &parts);
        }
    }

    /// Returns whether the entry was pending.
    pub fn acknowledge(&mut self, id: Id) -> bool {
        let (rank, entry) = self.pending.seek(&id.key());
        let Some(pending) = entry.map(Pending::new).filter(|pending| pending.id == id) else {
            return false;
        };
        if let Some(owner) = self.consumers.get_mut(pending.consumer) {
            owner.pending.remove_sorted(&id.key());
        }
        self.pending.remove(rank..rank + 1);
        true
    }
}

fn encode_named<T>(
    all: &BTreeMap<Arc<[u8]>, T>,
    out: &mut Sink<'_>,
    encode: impl Fn(&T, &mut Sink<'_>),
) {
    out(&Varint::new(all.len() as u64));
    for (name, item) in all {
        out(&Varint::new(name.len() as u64));
        out(name);
        encode(item, out);
    }
}

fn decode_named<T>(
    input: &mut &[u8],
    decode: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<BTreeMap<Arc<[u8]>, T>> {
    (0..codec::take_varint(input)?)
        .map(|_| Some((codec::take_slice(input)?.into(), decode(input)?)))
        .collect()
}

impl Contents for Stream {
    fn new(_: u64) -> Self {
        Self::default()
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn bytes(&self) -> usize {
        let bytes = |group: &Arc<Group>| {
            group.pending.bytes() * 3 / 2 + NAMED_BYTES * (1 + group.consumers.len())
        };
        self.entries.bytes() + self.groups.values().map(bytes).sum::<usize>()
    }

    fn edits(&self) -> u64 {
        self.edits + self.entries.edits()
    }

    fn encode(&self, out: &mut Sink<'_>) {
        self.entries.encode(out);
        out(&self.counters.last_id.key());
        out(&self.counters.max_deleted_id.key());
        out(&Varint::new(self.counters.entries_added));
        encode_named(&self.groups, out, |group, out| {
            out(&group.last_id.key());
            out(&Varint::new(codec::optional(group.entries_read)));
            group.pending.encode(out);
            encode_named(&group.consumers, out, |consumer, out| {
                out(&Varint::new(consumer.seen_ms));
                consumer.pending.encode(out);
            });
        });
    }

    fn decode(input: &mut &[u8], _: u64) -> Option<Self> {
        let entries = Tree::decode(input)?;
        let (last_id, max_deleted_id) = (Id::take(input)?, Id::take(input)?);
        let counters =
            Counters { last_id, max_deleted_id, entries_added: codec::take_varint(input)? };
        let groups = decode_named(input, |input| {
            let last_id = Id::take(input)?;
            let entries_read = codec::take_varint(input)?.checked_sub(1);
            let pending = Tree::decode(input)?;
            let consumers = decode_named(input, |input| {
                let seen_ms = codec::take_varint(input)?;
                Some(Consumer { seen_ms, pending: Tree::decode(input)? })
            })?;
            let name_bytes = consumers.keys().map(|name| name.len()).sum();
            Some(Arc::new(Group { last_id, entries_read, pending, consumers, name_bytes }))
        })?;
        Some(Self { entries, counters, groups, edits: 0 })
    }
}
