//! `XINFO`: describes a stream, its groups and their consumers.

use super::group::{group_of_subcommand, subcommand_syntax_error};
use super::idempotence::describe_producers;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::{Group, Id, Pending};

const FULL_DEFAULT_COUNT: usize = 10;
/// The time of a consumer that has never been active.
const NEVER: Frame = Frame::Integer(-1);

/// `XINFO GROUPS key`
pub fn xinfo_groups(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let stream = db.find::<Stream>(&args[2])?.ok_or(NO_SUCH_KEY)?;
        Ok(Frame::array(stream.groups().map(|(name, group)| {
            Frame::fields([
                ("name", name.into()),
                ("consumers", group.consumers().size().into()),
                ("pending", group.pending_len().into()),
                ("last-delivered-id", group.last_id.into()),
                ("entries-read", group.entries_read.into()),
                ("lag", stream.lag(group, db.store.level()).into()),
            ])
        })))
    })
}

/// `XINFO CONSUMERS key group`
pub fn xinfo_consumers(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let stream = db.find::<Stream>(&args[2])?.ok_or(NO_SUCH_KEY)?;
        let consumers = group_of_subcommand(&stream, args)?.consumers();
        Ok(Frame::array(consumers.iter().map(|(name, consumer)| {
            let since = |at_ms| db.now_ms.saturating_sub(at_ms).into();
            let mut fields = vec![
                ("name", Frame::bulk(name)),
                ("pending", consumer.pending_len().into()),
                ("idle", since(consumer.seen_ms)),
            ];
            if db.store.follows_redis_8() {
                fields.push(("inactive", consumer.active_ms.map_or(NEVER, since)));
            }
            Frame::fields(fields)
        })))
    })
}

enum Detail {
    Summary,
    /// Lists up to `count` entries of the stream, of each group and of each consumer.
    Full {
        count: usize,
    },
}

impl Detail {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        Ok(match &args[3..] {
            [] => Detail::Summary,
            [full] if is(full, "FULL") => Detail::Full { count: FULL_DEFAULT_COUNT },
            [full, option, count] if is(full, "FULL") && is(option, "COUNT") => {
                let count = usize::try_from(integer(count)?);
                Detail::Full { count: count.map_or(FULL_DEFAULT_COUNT, unlimited_if_zero) }
            }
            _ => return Err(subcommand_syntax_error(args)),
        })
    }
}

/// `XINFO STREAM key [FULL [COUNT count]]`
pub fn xinfo_stream(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let stream = db.find::<Stream>(&args[2])?.ok_or(NO_SUCH_KEY)?;
        let detail = Detail::parse(args)?;
        let counters = stream.counters();
        // There is no radix tree, but clients expect its size.
        let nodes = stream.len().div_ceil(db.setting(Setting::StreamNodeEntries).max(1));
        let mut fields = vec![
            ("length", stream.len().into()),
            ("radix-tree-keys", nodes.into()),
            ("radix-tree-nodes", (nodes + 1).into()),
            ("last-generated-id", counters.last_id.into()),
            ("max-deleted-entry-id", counters.max_deleted_id.into()),
            ("entries-added", counters.entries_added.into()),
            ("recorded-first-entry-id", stream.first().map_or(Id::MIN, |first| first.id).into()),
        ];
        if db.store.has_safeguards() {
            fields.extend(describe_producers(db, &stream));
        }
        match detail {
            Detail::Summary => fields.extend([
                ("groups", stream.groups().len().into()),
                ("first-entry", stream.first().into()),
                ("last-entry", stream.last().into()),
            ]),
            Detail::Full { count } => {
                let describe = |(name, group)| describe_group(db, &stream, name, group, count);
                fields.push(("entries", Frame::array(stream.after(Id::MIN).take(count))));
                fields.push(("groups", Frame::array(stream.groups().map(describe))));
            }
        }
        Ok(Frame::fields(fields))
    })
}

fn describe_group(db: Reader, stream: &Stream, name: &[u8], group: &Group, count: usize) -> Frame {
    let unix_ms = |pending: &Pending| {
        if group.is_released(pending) { 0 } else { db.store.to_unix_ms(pending.delivered_ms) }
    };
    let pending = group
        .pending_in(Id::MIN..=Id::MAX, None)
        .take(count)
        .map(|pending| array![pending.id, pending.consumer, unix_ms(&pending), pending.deliveries]);
    let consumers = group.consumers().iter().map(|(name, consumer)| {
        let pending = group
            .pending_in(Id::MIN..=Id::MAX, Some(name))
            .take(count)
            .map(|pending| array![pending.id, unix_ms(&pending), pending.deliveries]);
        let time = |at_ms| db.store.to_unix_ms(at_ms).into();
        let mut fields = vec![("name", Frame::bulk(name)), ("seen-time", time(consumer.seen_ms))];
        if db.store.follows_redis_8() {
            fields.push(("active-time", consumer.active_ms.map_or(NEVER, time)));
        }
        fields.push(("pel-count", consumer.pending_len().into()));
        fields.push(("pending", Frame::array(pending)));
        Frame::fields(fields)
    });
    let mut fields = vec![
        ("name", name.into()),
        ("last-delivered-id", group.last_id.into()),
        ("entries-read", group.entries_read.into()),
        ("lag", stream.lag(group, db.store.level()).into()),
        ("pel-count", group.pending_len().into()),
    ];
    if db.store.has_safeguards() {
        fields.push(("nacked-count", group.released_len().into()));
    }
    fields.extend([("pending", Frame::array(pending)), ("consumers", Frame::array(consumers))]);
    Frame::fields(fields)
}
