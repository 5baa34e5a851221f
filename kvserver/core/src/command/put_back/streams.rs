//! Undoes an `XREADGROUP`: its entries count as never delivered.

use squall_api::features::DELIVERIES;

use super::issues_receipts;
use crate::command::data_types::stream::{ReadOptions, parse_id};
use crate::command::prelude::*;
use crate::command::{Call, Internal};
use crate::store::types::stream::{Group, Id, Pending};
use crate::store::types::{Direction, Stream};

/// Adds to the receipt that `XREADGROUP` has moved its group from `after` to `last` in the stream
/// of `key`.
pub(crate) fn add_read_to_receipt(
    db: &mut Writer,
    read: &ReadOptions,
    key: &[u8],
    after: Id,
    last: Id,
) {
    if issues_receipts(db) {
        add_range(db.receipt.get_or_insert_with(|| empty_receipt(read)), key, after, last);
    }
}

pub(super) fn empty_receipt(read: &ReadOptions) -> Call {
    let names = [read.group, read.consumer].map(Bytes::copy_from_slice).into_iter();
    let option = if read.is_unacknowledged { "NOACK" } else { "" };
    Call::internal(Internal::Unread, names.chain([option.into()]))
}

pub(super) fn add_range(receipt: &mut Call, key: &[u8], after: Id, last: Id) {
    receipt.args.push(Bytes::copy_from_slice(key));
    receipt.args.extend([after, last].map(|id| Bytes::from(id.to_string())));
}

/// `unread group consumer <NOACK|""> key after last ...`
///
/// A group reads in order, so it can move back only over the entries that it delivered last. The
/// others stay pending as never delivered. From feature level 7 on the next reads get them first.
pub fn unread(args: &[Bytes]) -> Parsed<impl Update> {
    let reader =
        GroupReader { group: &args[1], consumer: &args[2], is_unacknowledged: args[3] == "NOACK" };
    let mut ranges = Vec::new();
    for [key, after, last] in args[4..].as_chunks().0 {
        ranges.push((key, parse_id(after)?, parse_id(last)?));
    }
    Ok(move |db: &mut Writer| {
        let (now_ms, level) = (db.now_ms, db.store.level());
        for (key, after, last) in ranges {
            // A key that has another type by now does not concern the other streams.
            _ = db.edit(key, "xgroup-setid", |stream: &mut Stream| {
                let marked = reader.mark_undelivered(stream, after, last, now_ms);
                move_back(stream, reader.group);
                let stays = |group: &Group| marked.iter().any(|id| group.pending(*id).is_some());
                if level >= DELIVERIES && stream.group(reader.group).is_some_and(stays) {
                    // The reads find them by that order.
                    stream.group_mut(reader.group).order_by_delivery();
                }
            });
        }
        Ok(Frame::OK)
    })
}

/// The consumer whose `XREADGROUP` is undone.
struct GroupReader<'a> {
    group: &'a Bytes,
    consumer: &'a Bytes,
    /// It has read with `NOACK`, which leaves no pending entries.
    is_unacknowledged: bool,
}

impl GroupReader<'_> {
    /// Marks the entries behind `after` and up to `last` that no client has handled since the read,
    /// and returns them.
    fn mark_undelivered(&self, stream: &mut Stream, after: Id, last: Id, now_ms: u64) -> Vec<Id> {
        let consumer = self.consumer;
        let Some(group) = stream.group(self.group) else { return Vec::new() };
        let is_untouched = |id: &Id| match group.pending(*id) {
            Some(pending) => {
                pending.consumer == consumer
                    && pending.deliveries == 1
                    && !group.is_released(&pending)
            }
            None => self.is_unacknowledged,
        };
        let read = stream.after(after).map(|entry| entry.id).take_while(|id| *id <= last);
        let undelivered: Vec<Id> = read.filter(is_untouched).collect();
        let group = stream.group_mut(self.group);
        group.touch(consumer, now_ms);
        let (delivered_ms, deliveries) = (Pending::UNDELIVERED, Pending::UNDELIVERED);
        for id in paced(&undelivered).copied() {
            group.assign(Pending { id, delivered_ms, deliveries, consumer });
        }
        undelivered
    }
}

/// Moves a group back over its last entries that were never delivered.
fn move_back(stream: &mut Stream, name: &[u8]) {
    for _ in paced(0_usize..) {
        let Some(group @ &Group { last_id, .. }) = stream.group(name) else { return };
        if !group.pending(last_id).is_some_and(|pending| group.is_undelivered(&pending)) {
            return;
        }
        let previous =
            stream.range(Id::MIN..=last_id, Direction::Reverse).find(|entry| entry.id < last_id);
        let previous = previous.map_or(Id::MIN, |entry| entry.id);
        let group = stream.group_mut(name);
        group.acknowledge(last_id);
        group.last_id = previous;
        group.entries_read = group.entries_read.and_then(|read| read.checked_sub(1));
    }
}
