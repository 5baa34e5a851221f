//! A stream: entries by id, and consumer groups with their pending entries.

mod group;
mod groups;
mod id;
mod named;
mod producers;
mod progress;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;

pub(crate) use self::group::{Group, Pending};
use self::groups::Groups;
pub(crate) use self::id::Id;
use self::id::ranks;
pub(crate) use self::producers::{Message, Producers, Retention};
use super::{Contents, Direction, Sink, Tree};
use crate::codec::{self, Varint};

// The tags of the sections that may end an encoding, from feature level 6 on.
const PRODUCERS_SECTION: u8 = 1;
const DELIVERY_ORDER_SECTION: u8 = 2;
const ACTIVITY_SECTION: u8 = 3;

#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) id: Id,
    /// Each after its length.
    fields: &'a [u8],
}

impl<'a> Entry<'a> {
    fn decode(mut entry: &'a [u8]) -> Self {
        let id = Id::take(&mut entry).unwrap_or_default();
        Self { id, fields: entry }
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
pub(crate) struct Counters {
    /// The next entry needs a higher id.
    pub last_id: Id,
    /// Of `XDEL`; trimming does not raise it.
    pub max_deleted_id: Id,
    pub entries_added: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    /// Each is an id, then the fields. Invariant: sorted.
    entries: Tree,
    counters: Counters,
    groups: Groups,
    /// `None` until a client uses them.
    producers: Option<Box<Producers>>,
    /// Counts the changes outside `entries`.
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
        for field in fields {
            codec::put_bytes(&mut encoded, field);
        }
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

    /// Removes an entry as trimming does, but from any position.
    pub fn trim_entry(&mut self, id: Id) {
        self.entries.remove_sorted(&id.key());
    }

    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// Returns the producers for a change.
    pub fn producers_mut(&mut self) -> &mut Producers {
        self.edits += 1;
        self.producers.get_or_insert_default()
    }

    /// Frees some of the messages that have expired at this Unix time.
    pub fn purge_producers(&mut self, unix_ms: u64) {
        if self.producers.is_some() {
            self.producers_mut().purge(unix_ms);
        }
    }

    /// Whether a group has yet to read or to acknowledge an entry.
    pub fn is_referenced(&self, id: Id) -> bool {
        self.groups().any(|(_, group)| id > group.last_id || group.pending(id).is_some())
    }

    /// Removes the pending entries with these ids from all groups.
    pub fn remove_references(&mut self, ids: RangeInclusive<Id>) {
        for (name, group) in &self.groups.by_name().clone() {
            let pending = group.pending_in(ids.clone(), None).map(|pending| pending.id);
            // An entry that was deleted earlier is not among those that a range removes.
            let is_meant = |id: &Id| ids.start() == id || self.entries.find(&id.key()).is_ok();
            for id in Vec::from_iter(pending.filter(is_meant)) {
                self.group_mut(name).acknowledge(id);
            }
        }
    }

    pub fn count_below(&self, id: Id) -> usize {
        self.entries.count_below(&id.key())
    }

    pub fn get(&self, id: Id) -> Option<Entry<'_>> {
        self.entries.find(&id.key()).ok().map(|(_, fields)| Entry { id, fields })
    }

    pub fn first(&self) -> Option<Entry<'_>> {
        self.entries.get(0).map(Entry::decode)
    }

    pub fn last(&self) -> Option<Entry<'_>> {
        self.entries.last().map(Entry::decode)
    }

    pub fn range(
        &self,
        ids: RangeInclusive<Id>,
        direction: Direction,
    ) -> impl Iterator<Item = Entry<'_>> {
        self.entries.range(ranks(&self.entries, ids), direction).map(Entry::decode)
    }

    /// Returns all entries that `other` lacks, and some that it has, by id.
    pub fn unshared<'a>(&'a self, other: &Self) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        self.entries.unshared(&other.entries).map(Entry::decode)
    }

    /// Returns the entries with a higher id.
    pub fn after(&self, id: Id) -> impl Iterator<Item = Entry<'_>> {
        id.next().into_iter().flat_map(|next| self.range(next..=Id::MAX, Direction::Forward))
    }

    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.by_name().iter().map(|(name, group)| (&**name, group))
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.by_name().get(name)
    }

    /// Returns the size of the names of groups and consumers, which [`Contents::bytes`] omits.
    pub fn name_bytes(&self) -> usize {
        self.groups.size().name_bytes
    }

    /// Returns a group for a change; creates it if it is absent.
    pub fn group_mut(&mut self, name: &[u8]) -> &mut Group {
        self.edits += 1;
        self.groups.open(name)
    }

    /// Returns whether the group existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let existed = self.groups.remove(name);
        if existed {
            self.edits += 1;
        }
        existed
    }
}

impl Contents for Stream {
    fn new(_seed: u64) -> Self {
        Self::default()
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn bytes(&self) -> usize {
        let group_bytes = self.groups.size().bytes;
        self.entries.bytes() + group_bytes + self.producers().map_or(0, Producers::bytes)
    }

    fn edits(&self) -> u64 {
        self.edits + self.entries.edits()
    }

    fn encode(&self, out: &mut Sink<'_>) {
        self.entries.encode(out);
        out(&self.counters.last_id.key());
        out(&self.counters.max_deleted_id.key());
        out(&Varint::new(self.counters.entries_added));
        let groups = self.groups.by_name();
        named::encode(groups, out, Group::encode);
        if let Some(producers) = &self.producers {
            out(&[PRODUCERS_SECTION]);
            producers.encode(out);
        }
        if groups.values().any(|group| group.by_delivery.len() > 0) {
            out(&[DELIVERY_ORDER_SECTION]);
            groups.values().for_each(|group| group.by_delivery.encode(out));
        }
        if groups.values().any(|group| group.has_activity()) {
            out(&[ACTIVITY_SECTION]);
            groups.values().for_each(|group| group.encode_activity(out));
        }
    }

    fn decode(input: &mut &[u8], _seed: u64) -> Option<Self> {
        let entries = Tree::decode(input)?;
        let counters = Counters {
            last_id: Id::take(input)?,
            max_deleted_id: Id::take(input)?,
            entries_added: codec::take_varint(input)?,
        };
        let groups = named::decode(input, Group::decode)?.into();
        let mut stream = Self { entries, counters, groups, ..Self::default() };
        while let Some(tag) = input.split_off_first() {
            match *tag {
                PRODUCERS_SECTION => stream.producers = Some(Box::new(Producers::decode(input)?)),
                DELIVERY_ORDER_SECTION => stream.groups.change_all(|group| {
                    group.by_delivery = Tree::decode(input)?;
                    Some(())
                })?,
                ACTIVITY_SECTION => {
                    stream.groups.change_all(|group| group.decode_activity(input))?
                }
                _ => return None,
            }
        }
        Some(stream)
    }
}
