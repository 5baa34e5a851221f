//! Undoes a blocking command whose client has left. Clients cannot send these commands.
//!
//! Only the client's node can see that a connection has closed, and by then the cluster may have
//! served it. So a blocking command that takes something replies with a *receipt*: the start of the
//! call that puts it back. The connection removes the receipt, and submits that call if it cannot
//! deliver the reply (`resp/blocking.rs`).
//!
//! None of these commands is refused for memory or disk space: each restores what was there.

use squall_resp::format_double;

use super::collection::{self, Queue};
use super::context::Blocking;
use super::list::{PUSH_EVENTS, positions};
use super::prelude::*;
use super::stream::{Read, id};
use super::{Call, Spec};
use crate::store::Fingerprint;
use crate::store::types::Direction;
use crate::store::types::stream::{Group, Id, Pending};
use crate::store::types::{End, List, SortedSet, Stream};

/// Stands for no expiry in a receipt.
const NO_EXPIRY: u64 = 0;

/// Wraps a reply with its receipt. Like [`PENDING`](super::PENDING), no command replies so.
pub(crate) fn attach_receipt(reply: Frame, receipt: Option<Call>) -> Frame {
    let Some(Call { spec, args, .. }) = receipt else { return reply };
    let head = [reply, u64::from(spec.number).into()];
    Frame::Push(head.into_iter().chain(args.into_iter().skip(1).map(Frame::Bulk)).collect())
}

/// Returns the reply for the client, and the call that undoes it, if it has taken anything.
pub fn detach_receipt(wrapped: Frame) -> (Frame, Option<Call>) {
    let Frame::Push(parts) = wrapped else { return (wrapped, None) };
    let mut parts = parts.into_iter();
    let reply = parts.next().unwrap_or(Frame::NilArray);
    let Some(Frame::Integer(number)) = parts.next() else { return (reply, None) };
    let Some(spec) = Spec::numbered(number as u64) else { return (reply, None) };
    let mut args = vec![Bytes::from_static(spec.word.as_bytes())];
    parts.for_each(|part| collect_strings(&part, &mut args));
    // The receipt does not repeat the elements. An array has the key before them.
    match &reply {
        _ if spec.name == "unread" => {}
        Frame::Array(items) => {
            items.iter().skip(1).for_each(|item| collect_strings(item, &mut args))
        }
        element => collect_strings(element, &mut args),
    }
    (reply, Call::new(spec, args).ok())
}

fn collect_strings(frame: &Frame, strings: &mut Vec<Bytes>) {
    match frame {
        Frame::Bulk(bytes) => strings.push(bytes.clone()),
        Frame::Double(score) => strings.push(format_double(*score).as_bytes().to_vec().into()),
        Frame::Array(items) => paced(items).for_each(|item| collect_strings(item, strings)),
        _ => {}
    }
}

fn issues_receipts(db: &Writer) -> bool {
    db.store.has_safeguards() && !matches!(db.blocking, Blocking::Never)
}

fn fingerprint(database: usize, key: &[u8], element: &[u8]) -> Fingerprint {
    crc32c::crc32c_append(crc32c::crc32c_append(database as u32, key), element)
}

/// Where a pop takes its elements.
pub(super) struct Place {
    key: Bytes,
    end: End,
    /// Orders the pops of one list.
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
        Call::internal(if of == Type::List { "unpop" } else { "unzpop" }, self.encode())
    }

    pub fn receipt_of_move(self, destination: &[u8], end: End) -> Call {
        let destination = [Bytes::copy_from_slice(destination), List::ENDS[end as usize].into()];
        Call::internal("unmove", self.encode().into_iter().chain(destination))
    }

    fn encode(self) -> [Bytes; 4] {
        let [taken, expiry_ms] =
            [self.taken, self.expiry_ms.unwrap_or(NO_EXPIRY)].map(|n| n.to_string().into());
        [self.key, List::ENDS[self.end as usize].into(), taken, expiry_ms]
    }

    /// Parses the four arguments after a command's name.
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        Ok(Self {
            key: args[1].clone(),
            end: collection::end(&args[2], List::ENDS)?,
            taken: integer(&args[3])? as u64,
            expiry_ms: Some(integer(&args[4])? as u64).filter(|at_ms| *at_ms != NO_EXPIRY),
        })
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
            db.edit(key, PUSH_EVENTS[*end as usize], |list: &mut List| {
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
    let place = Place::parse(args)?;
    Ok(move |db: &mut Writer| place.restore_list(db, &args[5..]))
}

/// `unmove PLACE destination end element`. An element that has left the destination is another
/// client's by now.
pub fn unmove(args: &[Bytes]) -> Parsed<impl Update> {
    let (place, end) = (Place::parse(args)?, collection::end(&args[6], List::ENDS)?);
    Ok(move |db: &mut Writer| {
        // Check the source's type before the element leaves the destination.
        db.read().find::<List>(&place.key)?;
        let was_there = db.edit(&args[5], "lrem", |list: &mut List| {
            let visited = Default::default();
            let rank = positions(list, &args[7], end == End::Right, usize::MAX, &visited).next();
            rank.inspect(|rank| list.remove(*rank..rank + 1)).is_some()
        })?;
        if was_there { place.restore_list(db, &args[7..]) } else { Ok(Frame::OK) }
    })
}

/// `unzpop PLACE member score ...`. A member that was added again keeps its newer score.
pub fn unzpop(args: &[Bytes]) -> Parsed<impl Update> {
    let place = Place::parse(args)?;
    let members = args[5..].as_chunks().0.iter();
    let members = members.map(|[member, score]| Some((member, parse_double(score)?)));
    let members: Vec<_> = members.collect::<Option<_>>().ok_or(SYNTAX_ERROR)?;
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

/// Notes that `XREADGROUP` has moved its group from `after` to `last` in the stream of `key`.
pub(super) fn note_read(db: &mut Writer, read: &Read, key: &[u8], [after, last]: [Id; 2]) {
    if !issues_receipts(db) {
        return;
    }
    let receipt = db.receipt.get_or_insert_with(|| {
        let names = read.names.iter().map(|name| Bytes::copy_from_slice(name));
        Call::internal(
            "unread",
            names.chain([if read.is_unacknowledged { "NOACK" } else { "" }.into()]),
        )
    });
    receipt.args.push(Bytes::copy_from_slice(key));
    receipt.args.extend([after, last].map(|id| Bytes::from(id.to_string())));
}

/// `unread group consumer <NOACK|""> key after last ...`
///
/// A group reads in order, so it can move back only over the entries that it delivered last. The
/// others stay pending as never delivered, until the later ones come back or a client claims them.
pub fn unread(args: &[Bytes]) -> Parsed<impl Update> {
    let (name, consumer, is_unacknowledged) = (&args[1], &args[2], args[3] == "NOACK");
    let ranges = args[4..].as_chunks().0.iter();
    let ranges = ranges.map(|[key, after, last]| Ok((key, id(after)?, id(last)?)));
    let ranges: Vec<_> = ranges.collect::<Parsed<_>>()?;
    Ok(move |db: &mut Writer| {
        let now_ms = db.now_ms;
        for (key, after, last) in ranges {
            // A key that has another type by now does not concern the other streams.
            _ = db.edit(key, "xgroup-setid", |stream: &mut Stream| {
                let Some(group) = stream.group(name) else { return };
                let is_untouched = |id: &Id| match group.pending(*id) {
                    Some(pending) => pending.consumer == consumer && pending.deliveries == 1,
                    None => is_unacknowledged,
                };
                let read = stream.after(after).map(|entry| entry.id).take_while(|id| *id <= last);
                let undelivered: Vec<Id> = read.filter(is_untouched).collect();
                let group = stream.group_mut(name);
                group.touch(consumer, now_ms);
                for id in paced(undelivered) {
                    group.assign(Pending { id, delivered_ms: 0, deliveries: 0, consumer });
                }
                move_back(stream, name);
            });
        }
        Ok(Frame::OK)
    })
}

/// Moves a group back over its last entries that were never delivered.
fn move_back(stream: &mut Stream, name: &[u8]) {
    let is_undelivered = |pending: Pending| (pending.deliveries, pending.delivered_ms) == (0, 0);
    for () in paced(core::iter::repeat(())) {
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
