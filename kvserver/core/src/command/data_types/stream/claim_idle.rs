//! The option `CLAIM` of `XREADGROUP`: entries that have been pending for long precede new ones.

use super::read::ReadOptions;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::{Entry, Group, Id, Pending};

/// Replies with an entry and its history, as a read with `CLAIM` does.
pub fn entry_with_history(entry: Entry, idle_ms: u64, deliveries: u64) -> Frame {
    array![entry.id, Frame::bulks(entry.fields()), idle_ms, deliveries]
}

/// Estimates by how much claiming lets a group grow: each entry gets the consumer's name.
pub fn growth_bytes(group: &Group, read: &ReadOptions, now_ms: u64) -> usize {
    let Some(idle_ms) = read.claim_idle_ms else { return 0 };
    let is_idle = |pending: &Pending| group.is_idle(pending, idle_ms, now_ms);
    let grows = |pending: &Pending| pending.consumer.len() < read.consumer.len();
    let entries = if group.is_ordered_by_delivery() {
        group.in_delivery_order().take_while(is_idle).take(read.count).filter(grows).count()
    } else {
        let idle = group.pending_in(Id::MIN..=Id::MAX, None).filter(is_idle);
        idle.filter(grows).take(read.count).count()
    };
    if entries == 0 { 0 } else { group.growth_bytes(read.consumer, entries) }
}

/// Gives the consumer the longest idle entries, and returns them. Those that the stream no longer
/// has stay as they are. Counts the inspected entries in `visited`.
pub fn claim_idle(
    stream: &mut Stream,
    read: &ReadOptions,
    now_ms: u64,
    visited: &mut usize,
) -> Vec<Frame> {
    let Some(idle_ms) = read.claim_idle_ms else { return Vec::new() };
    // `group_mut` counts as a change of the stream.
    if stream.group(read.group).is_some_and(|group| !group.is_ordered_by_delivery()) {
        stream.group_mut(read.group).order_by_delivery();
    }
    let Some(group) = stream.group(read.group) else { return Vec::new() };
    let (claimed, entries): (Vec<(Id, u64)>, Vec<Frame>) = group
        .in_delivery_order()
        .inspect(|_| *visited += 1)
        .take_while(|pending| group.is_idle(pending, idle_ms, now_ms))
        .filter_map(|Pending { id, delivered_ms, deliveries, .. }| {
            let idle_ms = now_ms.saturating_sub(delivered_ms);
            let entry = entry_with_history(stream.get(id)?, idle_ms, deliveries);
            Some(((id, deliveries.saturating_add(1)), entry))
        })
        .take(read.count)
        .unzip();
    if !claimed.is_empty() {
        let consumer = read.consumer;
        let group = stream.group_mut(read.group);
        group.touch(consumer, now_ms);
        group.mark_active(consumer, now_ms);
        for (id, deliveries) in paced(claimed) {
            group.assign(Pending { id, delivered_ms: now_ms, deliveries, consumer });
        }
    }
    entries
}

/// Returns the log time at which the next entry of any of the streams becomes idle.
pub fn next_idle_ms(db: Reader, read: &ReadOptions) -> Option<u64> {
    let idle_ms = read.claim_idle_ms?;
    let next_of = |key: &Bytes| {
        let stream = db.find::<Stream>(key).ok()??;
        let mut pending = stream.group(read.group)?.in_delivery_order();
        let next = pending.find(|pending| stream.get(pending.id).is_some())?;
        // Another key may be due already, and it is tried next.
        Some(next.delivered_ms.saturating_add(idle_ms).max(db.now_ms + 1))
    };
    paced(read.keys).filter_map(next_of).min()
}
