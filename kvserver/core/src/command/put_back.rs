//! Undoes a blocking command whose client has left. Clients cannot send these commands.
//!
//! Only the client's node can see that a connection has closed, and by then the cluster may have
//! served it. So a blocking command that takes something replies with a *receipt*: the start of the
//! call that puts it back (`receipt.rs`). The connection removes the receipt, and submits that call
//! if it cannot deliver the reply.
//!
//! None of these commands is refused for memory or disk space: each restores what was there.

use super::data_types::collection::Queue;
use super::data_types::list::{Search, end_keyword, push_event};
use super::data_types::stream::{ReadOptions, parse_id};
use super::prelude::*;
use super::{Call, Internal};
use crate::store::Fingerprint;
use crate::store::types::stream::{Group, Id, Pending};
use crate::store::types::{Direction, End, List, SortedSet, Stream};

/// Stands for no expiry in a receipt.
const NO_EXPIRY: u64 = 0;

/// The `deliveries` and `delivered_ms` of a pending entry that has reached no client.
const UNDELIVERED: u64 = 0;

fn issues_receipts(db: &Writer) -> bool {
    db.store.has_safeguards() && db.may_wait()
}

fn fingerprint(database: usize, key: &[u8], element: &[u8]) -> Fingerprint {
    crc32c::crc32c_append(crc32c::crc32c_append(database as u32, key), element)
}

/// Where a pop takes its elements.
pub(super) struct Place {
    key: Bytes,
    end: End,
    /// Orders the pops of one list: the store's revision when the elements were first taken.
    taken: u64,
    /// The key's, which ends with its last element. In log time.
    expiry_ms: Option<u64>,
}

impl Place {
    /// Returns the place of a pop that is about to run, if it needs a receipt.
    pub fn before_pop(db: &mut Writer, key: &Bytes, end: End) -> Option<Self> {
        if !issues_receipts(db) {
            return None;
        }
        let expiry_ms = db.read().record(key)?.expires_at_ms();
        let taken = Self::first_taken(db, key, end).unwrap_or(db.store.revision());
        // A slice would keep a whole log entry in the session table.
        Some(Self { key: Bytes::copy_from_slice(key), end, taken, expiry_ms })
    }

    /// An element that has come back keeps its rank if its next client leaves, too.
    fn first_taken(db: &mut Writer, key: &[u8], end: End) -> Option<u64> {
        db.store.put_backs.forget_old(db.now_ms);
        if db.store.put_backs.is_empty() {
            return None;
        }
        let list = db.read().find::<List>(key).ok()??;
        let element = list.get(end.ranks(1, list.len()).start)?;
        let element = fingerprint(db.store.selected_index(), key, element);
        db.store.put_backs.forget(element)
    }

    pub fn receipt_of_pop(self, of: Type) -> Call {
        let undo = if of == Type::List { Internal::Unpop } else { Internal::Unzpop };
        Call::internal(undo, self.encode())
    }

    pub fn receipt_of_move(self, destination: &[u8], end: End) -> Call {
        let destination = [Bytes::copy_from_slice(destination), end_keyword(end).into()];
        Call::internal(Internal::Unmove, self.encode().into_iter().chain(destination))
    }

    fn encode(self) -> [Bytes; 4] {
        let taken = self.taken.to_string().into();
        let expiry_ms = self.expiry_ms.unwrap_or(NO_EXPIRY).to_string().into();
        [self.key, end_keyword(self.end).into(), taken, expiry_ms]
    }

    /// Parses `key end taken expiry` after a command's name, and returns the other arguments, too.
    fn parse(args: &[Bytes]) -> Parsed<(Self, &[Bytes])> {
        let [_name, key, end, taken, expiry_ms, rest @ ..] = args else { return Err(SYNTAX_ERROR) };
        let place = Self {
            key: key.clone(),
            end: List::parse_end(end)?,
            taken: integer(taken)? as u64,
            expiry_ms: Some(integer(expiry_ms)? as u64).filter(|at_ms| *at_ms != NO_EXPIRY),
        };
        Ok((place, rest))
    }

    /// Runs `insert`. A key that this creates again gets its expiry, or stays absent after it.
    fn restore(&self, db: &mut Writer, insert: impl FnOnce(&mut Writer) -> Parsed<()>) -> Outcome {
        let expiry_ms = self.expiry_ms.filter(|_| db.read().record(&self.key).is_none());
        if expiry_ms.is_some_and(|at_ms| at_ms <= db.now_ms) {
            return Ok(Frame::OK);
        }
        insert(db)?;
        if expiry_ms.is_some() {
            db.store.set_expiry(&self.key, expiry_ms);
        }
        Ok(Frame::OK)
    }

    /// Inserts elements, in the order of their pop, behind those that were taken before them.
    fn restore_list(&self, db: &mut Writer, elements: &[Bytes]) -> Outcome {
        let Self { key, end, taken, .. } = self;
        let database = db.store.selected_index();
        let fingerprint = |element: &[u8]| fingerprint(database, key, element);
        self.restore(db, |db| {
            let list = db.read().get::<List>(key)?;
            let inwards = list.range(0..list.len(), end.inwards()).map(fingerprint);
            let ahead = db.store.put_backs.count_ahead(*taken, inwards);
            db.edit(key, push_event(*end), |list: &mut List| {
                for (depth, element) in paced((ahead..).zip(elements)) {
                    let rank = if *end == End::Left { depth } else { list.len() - depth };
                    list.insert(rank, &[element]);
                }
            })?;
            for element in paced(elements) {
                db.store.put_backs.remember(fingerprint(element), *taken, db.now_ms);
            }
            Ok(())
        })
    }
}

/// `unpop PLACE element ...`
pub fn unpop(args: &[Bytes]) -> Parsed<impl Update> {
    let (place, elements) = Place::parse(args)?;
    Ok(move |db: &mut Writer| place.restore_list(db, elements))
}

/// `unmove PLACE destination end element`. An element that has left the destination is another
/// client's by now.
pub fn unmove(args: &[Bytes]) -> Parsed<impl Update> {
    let (place, [destination, end, element]) = Place::parse(args)? else {
        return Err(SYNTAX_ERROR);
    };
    let end = List::parse_end(end)?;
    Ok(move |db: &mut Writer| {
        // Check the source's type before the element leaves the destination.
        db.read().find::<List>(&place.key)?;
        let was_there = db.edit(destination, "lrem", |list: &mut List| {
            let rank = Search::new(element, end).ranks_in(list).next();
            let Some(rank) = rank else { return false };
            list.remove(rank..rank + 1);
            true
        })?;
        if was_there {
            place.restore_list(db, core::slice::from_ref(element))
        } else {
            Ok(Frame::OK)
        }
    })
}

/// `unzpop PLACE member score ...`. A member that was added again keeps its newer score.
pub fn unzpop(args: &[Bytes]) -> Parsed<impl Update> {
    let (place, pairs) = Place::parse(args)?;
    let mut members = Vec::new();
    for [member, score] in pairs.as_chunks().0 {
        members.push((member, parse_double(score).ok_or(SYNTAX_ERROR)?));
    }
    Ok(move |db: &mut Writer| {
        place.restore(db, |db| {
            db.edit(&place.key, "zadd", |set: &mut SortedSet| {
                for (member, score) in paced(members) {
                    if set.score(member).is_none() {
                        set.set(member, None, score);
                    }
                }
            })
        })
    })
}

/// Adds to the receipt that `XREADGROUP` has moved its group from `after` to `last` in the stream
/// of `key`.
pub(super) fn note_read(db: &mut Writer, read: &ReadOptions, key: &[u8], [after, last]: [Id; 2]) {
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
            Some(pending) => pending.consumer == consumer && pending.deliveries == 1,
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
    let is_undelivered =
        |pending: Pending| pending.deliveries == UNDELIVERED && pending.delivered_ms == UNDELIVERED;
    for _ in paced(0_usize..) {
        let Some(group @ &Group { last_id, .. }) = stream.group(name) else { return };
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
