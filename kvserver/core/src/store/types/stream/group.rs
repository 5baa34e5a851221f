//! A consumer group: its consumers, and the entries that they have not acknowledged.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::id::{Id, ranks};
use super::named::{self, Named};
use super::{Contents, Direction, Sink, Tree};
use crate::codec::{self, Varint};
use crate::store::types::{join_u64, split_u64};

/// The memory accounted to a group or a consumer, without its name.
const NAMED_BYTES: usize = 128;
/// The id, the time and the count of a pending entry.
const PENDING_BYTES: usize = 32;

/// Marks the stored time of a released entry. The other bits then give its place among those.
const RELEASED: u64 = 1 << 63;

/// Returns what stands for a stored pending entry in [`Group::by_delivery`].
fn delivery_key(mut entry: &[u8]) -> Vec<u8> {
    let id = Id::take(&mut entry).unwrap_or_default();
    let (time, _) = split_u64(entry);
    join_u64(time ^ RELEASED, &id.key())
}

/// Returns the memory accounted to pending entries of this size: half as much again, for the
/// consumers' copies of their ids.
fn with_consumer_copies(pending_bytes: usize) -> usize {
    pending_bytes * 3 / 2
}

/// An entry that was delivered and not acknowledged. One that `XNACK` has *released* has no owner;
/// its time is 0, and its consumer is empty.
#[derive(Clone, Copy)]
pub(crate) struct Pending<'a> {
    pub id: Id,
    /// In log time.
    pub delivered_ms: u64,
    pub deliveries: u64,
    pub consumer: &'a [u8],
}

impl<'a> Pending<'a> {
    /// The `deliveries` and `delivered_ms` of an entry that has reached no client.
    pub const UNDELIVERED: u64 = 0;

    fn decode(mut entry: &'a [u8]) -> Self {
        let id = Id::take(&mut entry).unwrap_or_default();
        let (time, rest) = split_u64(entry);
        let delivered_ms = if time & RELEASED == 0 { time } else { 0 };
        let (deliveries, consumer) = split_u64(rest);
        Self { id, delivered_ms, deliveries, consumer }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    /// When it last tried to read or claim, in log time.
    pub seen_ms: u64,
    /// When it last got a pending entry, in log time. Always `None` below feature level 6.
    pub active_ms: Option<u64>,
    /// Invariant: the ids of the group's pending entries that name this consumer, sorted.
    pending: Tree,
}

impl Consumer {
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// Of the last entry that was delivered.
    pub last_id: Id,
    /// `None` if deletions have made the count unknown.
    pub entries_read: Option<u64>,
    /// Each entry has the fields of a [`Pending`], in their order. Invariant: sorted.
    pending: Tree,
    /// The released entries in their order, then the others by the time of their delivery. Most
    /// groups never need it. Invariant: sorted, and either empty or complete.
    pub(super) by_delivery: Tree,
    consumers: Named<Consumer>,
    /// Invariant: the size of the names in `consumers`.
    name_bytes: usize,
}

impl Group {
    pub fn consumers(&self) -> &Named<Consumer> {
        &self.consumers
    }

    /// Updates a consumer's `seen_ms`, and returns whether the consumer is new.
    pub fn touch(&mut self, consumer: &[u8], now_ms: u64) -> bool {
        if let Some(known) = self.consumers.get_mut(consumer) {
            known.seen_ms = now_ms;
            return false;
        }
        let new = Consumer { seen_ms: now_ms, ..Consumer::default() };
        self.consumers.insert_mut(consumer.into(), new);
        self.name_bytes += consumer.len();
        true
    }

    /// Updates the `active_ms` of a known consumer.
    pub fn mark_active(&mut self, consumer: &[u8], now_ms: u64) {
        if let Some(consumer) = self.consumers.get_mut(consumer) {
            consumer.active_ms = Some(now_ms);
        }
    }

    pub(super) fn has_activity(&self) -> bool {
        self.consumers.values().any(|consumer| consumer.active_ms.is_some())
    }

    pub(super) fn encode_activity(&self, out: &mut Sink<'_>) {
        for consumer in self.consumers.values() {
            out(&Varint::new(codec::optional(consumer.active_ms)));
        }
    }

    pub(super) fn decode_activity(&mut self, input: &mut &[u8]) -> Option<()> {
        for name in self.consumers.clone().keys() {
            self.consumers.get_mut(name)?.active_ms = codec::take_optional(input)?;
        }
        Some(())
    }

    /// Estimates by how much the group grows if a consumer gets `entries` more pending entries.
    pub fn growth_bytes(&self, consumer: &[u8], entries: usize) -> usize {
        let is_known = self.consumers.contains_key(consumer);
        let consumer_bytes = if is_known { 0 } else { NAMED_BYTES + consumer.len() };
        // Each pending entry has a copy of the name.
        let entry_bytes = with_consumer_copies(PENDING_BYTES + consumer.len());
        entries.saturating_mul(entry_bytes).saturating_add(consumer_bytes)
    }

    /// Removes a consumer with its pending entries, and counts those.
    pub fn remove_consumer(&mut self, name: &[u8]) -> usize {
        let Some(consumer) = self.consumers.get(name).cloned() else { return 0 };
        self.consumers.remove_mut(name);
        self.name_bytes -= name.len();
        let mut removed = 0;
        for id in consumer.pending.iter() {
            if self.acknowledge(Id::of(id)) {
                removed += 1;
            }
        }
        removed
    }

    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the lowest and the highest pending id.
    pub fn pending_bounds(&self) -> Option<(Id, Id)> {
        Some((Id::of(self.pending.get(0)?), Id::of(self.pending.last()?)))
    }

    pub fn pending(&self, id: Id) -> Option<Pending<'_>> {
        let (_, entry) = self.pending.seek(&id.key());
        entry.map(Pending::decode).filter(|pending| pending.id == id)
    }

    /// Returns all pending entries that differ from `other`, and some others.
    pub fn unshared_pending<'a>(
        &'a self,
        other: &Self,
    ) -> impl Iterator<Item = Pending<'a>> + use<'a> {
        self.pending.unshared(&other.pending).map(Pending::decode)
    }

    /// Returns the pending entries of one consumer, or of all.
    pub fn pending_in<'a>(
        &'a self,
        ids: RangeInclusive<Id>,
        consumer: Option<&[u8]>,
    ) -> impl Iterator<Item = Pending<'a>> + use<'a> {
        let tree = match consumer {
            Some(name) => self.consumers.get(name).map(|consumer| &consumer.pending),
            None => Some(&self.pending),
        };
        // An unknown consumer has none.
        let entries = tree.map(|tree| tree.range(ranks(tree, ids), Direction::Forward));
        entries.into_iter().flatten().filter_map(|entry| self.pending(Id::of(entry)))
    }

    /// Makes an entry pending for a known consumer, and for no other.
    pub fn assign(&mut self, Pending { id, delivered_ms, deliveries, consumer }: Pending<'_>) {
        let is_ordered = self.by_delivery.len() > 0;
        self.acknowledge(id);
        if let Some(owner) = self.consumers.get_mut(consumer) {
            owner.pending.insert_sorted(&id.key());
            self.insert(id, delivered_ms, deliveries, consumer);
            if is_ordered {
                self.by_delivery.insert_sorted(&join_u64(delivered_ms ^ RELEASED, &id.key()));
            }
        }
    }

    /// Makes an entry pending without an owner, behind those that were released before.
    pub fn release(&mut self, id: Id, deliveries: u64) {
        self.order_by_delivery();
        self.acknowledge(id);
        let last = self.released_len().checked_sub(1).and_then(|rank| self.by_delivery.get(rank));
        let place = last.map_or(0, |last| split_u64(last).0 + 1);
        self.insert(id, RELEASED | place, deliveries, b"");
        self.by_delivery.insert_sorted(&join_u64(place, &id.key()));
    }

    fn insert(&mut self, id: Id, time: u64, deliveries: u64, consumer: &[u8]) {
        let parts = [&id.key()[..], &time.to_be_bytes(), &deliveries.to_be_bytes(), consumer];
        self.pending.insert(self.pending.count_below(&id.key()), &parts);
    }

    pub fn is_released(&self, pending: &Pending) -> bool {
        let owns = |consumer: &Consumer| consumer.pending.find(&pending.id.key()).is_ok();
        pending.consumer.is_empty() && !self.consumers.get(pending.consumer).is_some_and(owns)
    }

    /// Whether an entry was released, or delivered at least `idle_ms` ago.
    pub fn is_idle(&self, pending: &Pending, idle_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(pending.delivered_ms) >= idle_ms || self.is_released(pending)
    }

    pub fn released_len(&self) -> usize {
        self.by_delivery.count_below(&RELEASED.to_be_bytes())
    }

    /// Whether [`Group::in_delivery_order`] has all pending entries.
    pub fn is_ordered_by_delivery(&self) -> bool {
        self.by_delivery.len() == self.pending.len()
    }

    pub fn order_by_delivery(&mut self) {
        if !self.is_ordered_by_delivery() {
            for entry in self.pending.iter() {
                self.by_delivery.insert_sorted(&delivery_key(entry));
            }
        }
    }

    /// Returns the released entries, then the others from the longest idle on.
    pub fn in_delivery_order(&self) -> impl Iterator<Item = Pending<'_>> {
        self.by_delivery.iter().filter_map(|key| self.pending(Id::of(split_u64(key).1)))
    }

    /// Whether the read of an entry was undone.
    pub fn is_undelivered(&self, pending: &Pending) -> bool {
        pending.deliveries == Pending::UNDELIVERED
            && pending.delivered_ms == Pending::UNDELIVERED
            && !self.is_released(pending)
    }

    /// Returns those entries in the order of their ids, if the group is ordered by delivery.
    pub fn undelivered(&self) -> impl Iterator<Item = Id> {
        let ranks =
            self.released_len()..self.by_delivery.count_below(&(RELEASED + 1).to_be_bytes());
        let oldest = self.by_delivery.range(ranks, Direction::Forward);
        let oldest = oldest.filter_map(|key| self.pending(Id::of(split_u64(key).1)));
        oldest.filter(|pending| self.is_undelivered(pending)).map(|pending| pending.id)
    }

    /// Returns whether the entry was pending.
    pub fn acknowledge(&mut self, id: Id) -> bool {
        let (rank, entry) = self.pending.seek(&id.key());
        let Some(pending) = entry.map(Pending::decode).filter(|pending| pending.id == id) else {
            return false;
        };
        if let Some(owner) = self.consumers.get_mut(pending.consumer) {
            owner.pending.remove_sorted(&id.key());
        }
        if let Some(entry) = entry.filter(|_| self.by_delivery.len() > 0) {
            self.by_delivery.remove_sorted(&delivery_key(entry));
        }
        self.pending.remove(rank..rank + 1);
        true
    }

    /// Returns the memory accounted to it, without any name.
    pub(super) fn bytes(&self) -> usize {
        with_consumer_copies(self.pending.bytes())
            + self.by_delivery.bytes()
            + NAMED_BYTES * (1 + self.consumers.size())
    }

    /// Returns the size of the names of its consumers.
    pub(super) fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    pub(super) fn encode(&self, out: &mut Sink<'_>) {
        out(&self.last_id.key());
        out(&Varint::new(codec::optional(self.entries_read)));
        self.pending.encode(out);
        named::encode(&self.consumers, out, |consumer, out| {
            out(&Varint::new(consumer.seen_ms));
            consumer.pending.encode(out);
        });
    }

    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        let last_id = Id::take(input)?;
        let entries_read = codec::take_optional(input)?;
        let pending = Tree::decode(input)?;
        let consumers = named::decode(input, |input| {
            let seen_ms = codec::take_varint(input)?;
            Some(Consumer { seen_ms, active_ms: None, pending: Tree::decode(input)? })
        })?;
        let name_bytes = consumers.keys().map(|name| name.len()).sum();
        Some(Self { last_id, entries_read, pending, consumers, name_bytes, ..Self::default() })
    }
}
