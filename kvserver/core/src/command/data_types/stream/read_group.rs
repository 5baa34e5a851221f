//! `XREADGROUP`: delivers entries to a consumer.
//!
//! It checks all streams before it changes one: an error would lose what is delivered already.

use squall_api::features::{DELIVERIES, REDIS_8};
use squall_raft_core::bugs::{Bug, planted};

use super::claim_idle::{self, claim_idle, entry_with_history, next_idle_ms};
use super::group::edit_as_consumer;
use super::id::parse_id;
use super::read::{ReadOptions, ReadReply};
use crate::command::prelude::*;
use crate::command::put_back;
use crate::store::types::Stream;
use crate::store::types::stream::{Entry, Group, Id, Pending};

fn meaningless_id(id: &str) -> Frame {
    error!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history \
         of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} \
         ID would just return an empty result set."
    )
}

/// What a consumer wants from one stream.
#[derive(Clone, Copy)]
enum Wanted {
    /// `>`: entries that the group has not delivered.
    New,
    /// Its own pending entries after this id.
    PendingAfter(Id),
}

impl Wanted {
    fn parse(db: Reader, argument: &[u8]) -> Parsed<Self> {
        match argument {
            b">" => Ok(Wanted::New),
            b"$" => Err(meaningless_id("$")),
            b"+" if db.store.has_safeguards() => Err(meaningless_id("+")),
            id => parse_id(id).map(Wanted::PendingAfter),
        }
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [CLAIM min-idle-time] [NOACK]
/// STREAMS key ... id ...`
pub fn xreadgroup(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    let read = ReadOptions::parse(args, level)?;
    Ok(move |db: &mut Writer| {
        let mut reply = ReadReply::default();
        for (key, wanted) in check_streams(db, &read)? {
            if reply.is_excessive(db.read()) {
                break;
            }
            if let Some(entries) = deliver(db, &read, key, wanted)? {
                reply.add(key, entries);
            }
        }
        if reply.is_empty() {
            db.wait(args, read.keys, Type::Stream, read.timeout_ms);
            db.retry_wait_at(|db| next_idle_ms(db, &read));
        }
        Ok(reply.into_frame(db.protocol))
    })
}

/// Checks groups, ids and memory, and returns what is wanted from each key.
fn check_streams<'a>(db: &Writer, read: &ReadOptions<'a>) -> Parsed<Vec<(&'a Bytes, Wanted)>> {
    let mut streams = Vec::new();
    let mut added_bytes = 0_usize;
    for (key, id) in read.streams().filter(|(key, _)| db.tries(key)) {
        if db.is_woken() && !db.store.follows_redis_8() {
            check_still_exists(db.read(), key, read.group)?;
        }
        let stream = db.read().get::<Stream>(key)?;
        let group = stream.group(read.group).ok_or_else(|| {
            error!(
                "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
                text(key),
                text(read.group)
            )
        })?;
        let wanted = Wanted::parse(db.read(), id)?;
        added_bytes = added_bytes.saturating_add(growth_bytes(db, &stream, group, read, wanted));
        if let Wanted::New = wanted {
            added_bytes =
                added_bytes.saturating_add(claim_idle::growth_bytes(group, read, db.now_ms));
        }
        streams.push((key, wanted));
    }
    db.check_reserve(added_bytes)?;
    Ok(streams)
}

/// In Redis 7.0, a client that has waited gets other errors than one that has just arrived.
fn check_still_exists(db: Reader, key: &[u8], group: &[u8]) -> Parsed<()> {
    let Ok(Some(stream)) = db.find::<Stream>(key) else {
        return Err(Frame::error("UNBLOCKED the stream key no longer exists"));
    };
    ensure!(
        stream.group(group).is_some(),
        "NOGROUP the consumer group this client was blocked on no longer exists"
    );
    Ok(())
}

/// Whether a read creates its consumer and counts as seen also if it finds nothing. That of a
/// waiting client does not: the change would wake the client again.
fn counts_attempt(db: &Writer) -> bool {
    db.store.follows_redis_8() && !db.is_woken()
}

/// Estimates by how much a read lets its group grow.
fn growth_bytes(
    db: &Writer,
    stream: &Stream,
    group: &Group,
    read: &ReadOptions,
    wanted: Wanted,
) -> usize {
    if let Wanted::PendingAfter(_) = wanted {
        return group.growth_bytes(read.consumer, 0);
    }
    let unread = group.last_id.next().map_or(0, |next| stream.len() - stream.count_below(next));
    if unread == 0 && !counts_attempt(db) {
        return 0;
    }
    let newly_pending = if read.is_unacknowledged { 0 } else { unread.min(read.count) };
    group.growth_bytes(read.consumer, newly_pending)
}

/// Returns the entries from one stream, or `None` if the reply leaves that stream out.
fn deliver(
    db: &mut Writer,
    read: &ReadOptions,
    key: &[u8],
    wanted: Wanted,
) -> Parsed<Option<Frame>> {
    let now_ms = db.now_ms;
    let last_id = |stream: &Stream| stream.group(read.group).map(|group| group.last_id);
    let (level, counts_attempt) = (db.store.level(), counts_attempt(db));
    let (mut moved, mut returned) = (None, Vec::new());
    let mut visited = 0;
    let entries = edit_as_consumer(db, key, read.group, "xreadgroup", |stream| {
        let before = last_id(stream);
        if counts_attempt {
            stream.group_mut(read.group).touch(read.consumer, now_ms);
        }
        let entries = match wanted {
            Wanted::New => {
                let mut entries = claim_idle(stream, read, now_ms, &mut visited);
                if level >= DELIVERIES {
                    returned = deliver_returned(stream, read, now_ms, &mut entries);
                }
                let rest = ReadOptions { count: read.count - entries.len(), ..*read };
                entries.extend(deliver_new(stream, &rest, now_ms, level).into_iter().flatten());
                (!entries.is_empty()).then_some(Frame::Array(entries))
            }
            Wanted::PendingAfter(after) => Some(deliver_pending(stream, read, after, now_ms)),
        };
        moved = before.zip(last_id(stream));
        entries
    })?;
    db.store.work.add_elements(visited);
    for id in returned {
        put_back::add_read_to_receipt(db, read, key, id.previous().unwrap_or(Id::MIN), id);
    }
    if let Some((before, last)) = moved
        && before < last
    {
        put_back::add_read_to_receipt(db, read, key, before, last);
    }
    Ok(entries)
}

/// Adds the entries whose read was undone after later ones were delivered, and returns their ids.
fn deliver_returned(
    stream: &mut Stream,
    read: &ReadOptions,
    now_ms: u64,
    entries: &mut Vec<Frame>,
) -> Vec<Id> {
    let first = |stream: &Stream| stream.group(read.group)?.undelivered().next();
    let (consumer, mut delivered) = (read.consumer, Vec::new());
    for _ in paced(0_usize..) {
        let Some(id) = first(stream).filter(|_| entries.len() < read.count) else { break };
        let reply = stream.get(id).map(|entry| first_delivery(entry, read));
        let group = stream.group_mut(read.group);
        group.touch(consumer, now_ms);
        if reply.is_some() && !read.is_unacknowledged {
            group.mark_active(consumer, now_ms);
            group.assign(Pending { id, delivered_ms: now_ms, deliveries: 1, consumer });
        } else {
            group.acknowledge(id);
        }
        delivered.extend(reply.is_some().then_some(id));
        entries.extend(reply);
    }
    delivered
}

fn first_delivery(entry: Entry, read: &ReadOptions) -> Frame {
    match read.claim_idle_ms {
        Some(_) => entry_with_history(entry, 0, 0),
        None => entry.into(),
    }
}

/// Delivers the entries that the group has not read. Without any it changes nothing.
fn deliver_new(
    stream: &mut Stream,
    read: &ReadOptions,
    now_ms: u64,
    level: u32,
) -> Option<Vec<Frame>> {
    let group = stream.group(read.group)?;
    let reply = |entry| first_delivery(entry, read);
    let (ids, entries): (Vec<Id>, Vec<Frame>) =
        stream.after(group.last_id).take(read.count).map(|entry| (entry.id, reply(entry))).unzip();
    let last_id = *ids.last()?;
    let entries_read = stream.count_read(group, paced(&ids).copied(), level);

    let consumer = read.consumer;
    let group = stream.group_mut(read.group);
    group.last_id = if planted(Bug::GroupStopsAtFirstEntry) { ids[0] } else { last_id };
    group.entries_read = entries_read;
    group.touch(consumer, now_ms);
    if level >= REDIS_8 && !read.is_unacknowledged {
        group.mark_active(consumer, now_ms);
    }
    for id in paced(ids) {
        if !read.is_unacknowledged {
            group.assign(Pending { id, delivered_ms: now_ms, deliveries: 1, consumer });
        }
    }
    Some(entries)
}

/// Delivers the consumer's pending entries again. A deleted one appears with nil for its fields.
fn deliver_pending(stream: &mut Stream, read: &ReadOptions, after: Id, now_ms: u64) -> Frame {
    let consumer = read.consumer;
    let group = stream.group_mut(read.group);
    group.touch(consumer, now_ms);
    let pending: Vec<(Id, u64)> = group
        .pending_in(after..=Id::MAX, Some(consumer))
        .filter(|pending| pending.id > after)
        .take(read.count)
        .map(|pending| (pending.id, pending.deliveries.saturating_add(1)))
        .collect();
    let mut entries = Vec::with_capacity(pending.len());
    for (id, deliveries) in paced(pending) {
        let Some(entry) = stream.get(id) else {
            entries.push(array![id, Frame::NilArray]);
            continue;
        };
        entries.push(entry.into());
        let delivered = Pending { id, delivered_ms: now_ms, deliveries, consumer };
        stream.group_mut(read.group).assign(delivered);
    }
    Frame::Array(entries)
}
