//! Undoes an `XREADGROUP`: its entries count as never delivered.

use super::issues_receipts;
use crate::command::data_types::stream::{ReadOptions, parse_id};
use crate::command::prelude::*;
use crate::command::{Call, Internal};
use crate::store::types::stream::{Group, Id, Pending};
use crate::store::types::{Direction, Stream};

/// The `deliveries` and `delivered_ms` of a pending entry that has reached no client.
const UNDELIVERED: u64 = 0;

/// Adds to the receipt that `XREADGROUP` has moved its group from `after` to `last` in the stream
/// of `key`.
pub(crate) fn add_read_to_receipt(
    db: &mut Writer,
    read: &ReadOptions,
    key: &[u8],
    after: Id,
    last: Id,
) {
    if !issues_receipts(db) {
        return;
    }
    let receipt = db.receipt.get_or_insert_with(|| {
        let names = [read.group, read.consumer].map(Bytes::copy_from_slice).into_iter();
        let option = if read.is_unacknowledged { "NOACK" } else { "" };
        Call::internal(Internal::Unread, names.chain([option.into()]))
    });
    receipt.args.push(Bytes::copy_from_slice(key));
    receipt.args.extend([after, last].map(|id| Bytes::from(id.to_string())));
}

/// `unread group consumer <NOACK|""> key after last ...`
///
/// A group reads in order, so it can move back only over the entries that it delivered last. The
/// others stay pending as never delivered, until the later ones come back or a client claims them.
pub fn unread(args: &[Bytes]) -> Parsed<impl Update> {
    let reader =
        GroupReader { group: &args[1], consumer: &args[2], is_unacknowledged: args[3] == "NOACK" };
    let mut ranges = Vec::new();
    for [key, after, last] in args[4..].as_chunks().0 {
        ranges.push((key, parse_id(after)?, parse_id(last)?));
    }
    Ok(move |db: &mut Writer| {
        let now_ms = db.now_ms;
        for (key, after, last) in ranges {
            // A key that has another type by now does not concern the other streams.
            _ = db.edit(key, "xgroup-setid", |stream: &mut Stream| {
                reader.mark_undelivered(stream, after, last, now_ms);
                move_back(stream, reader.group);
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
    /// Marks the entries behind `after` and up to `last` that no client has handled since the read.
    fn mark_undelivered(&self, stream: &mut Stream, after: Id, last: Id, now_ms: u64) {
        let consumer = self.consumer;
        let Some(group) = stream.group(self.group) else { return };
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
        for id in paced(undelivered) {
            let pending =
                Pending { id, delivered_ms: UNDELIVERED, deliveries: UNDELIVERED, consumer };
            group.assign(pending);
        }
    }
}

/// Moves a group back over its last entries that were never delivered.
fn move_back(stream: &mut Stream, name: &[u8]) {
    for _ in paced(0_usize..) {
        let Some(group @ &Group { last_id, .. }) = stream.group(name) else { return };
        let is_undelivered = |pending: Pending| {
            pending.deliveries == UNDELIVERED
                && pending.delivered_ms == UNDELIVERED
                && !group.is_released(&pending)
        };
        if !group.pending(last_id).is_some_and(is_undelivered) {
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
