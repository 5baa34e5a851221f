//! `XGROUP`, and the lookup of a consumer group.

use squall_api::features::REDIS_8;

use super::id::parse_id;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::{Group, Id};

const NO_STREAM: Frame = Frame::error(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

/// Finds the group of a command such as `XPENDING key group`.
pub fn find_group<'a>(stream: &'a Stream, key: &[u8], name: &[u8]) -> Parsed<&'a Group> {
    stream.group(name).ok_or_else(|| {
        error!("NOGROUP No such key '{}' or consumer group '{}'", text(key), text(name))
    })
}

/// Finds the group of `XGROUP subcommand key group` or `XINFO subcommand key group`.
pub fn group_of_subcommand<'a>(stream: &'a Stream, args: &[Bytes]) -> Parsed<&'a Group> {
    let key = &args[2];
    let name = &args[3];
    stream.group(name).ok_or_else(|| {
        error!("NOGROUP No such consumer group '{}' for key name '{}'", text(name), text(key))
    })
}

pub fn subcommand_syntax_error(args: &[Bytes]) -> Frame {
    error!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
        text(&args[1]),
        &*keyword(&args[0])
    )
}

/// As [`Writer::edit`], for a change that may create a consumer in `group`. That has its own event.
pub fn edit_as_consumer<R>(
    db: &mut Writer,
    key: &[u8],
    group: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut Stream) -> R,
) -> Parsed<R> {
    let consumers = |stream: &Stream| stream.group(group).map(|group| group.consumers().size());
    let mut has_new_consumer = false;
    let result = db.edit(key, event, |stream| {
        let before = consumers(stream);
        let result = change(stream);
        has_new_consumer = consumers(stream) > before;
        result
    })?;
    if has_new_consumer {
        db.store.notify(key, Event::of(Type::Stream, "xgroup-createconsumer"));
    }
    Ok(result)
}

/// Makes a subcommand of `XGROUP` for a stream that must exist. `change` also gets log time.
fn edit_existing(
    args: &[Bytes],
    event: &'static str,
    change: impl FnOnce(&mut Stream, u64) -> Outcome,
) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        ensure!(db.read().record(&args[2]).is_some(), NO_STREAM);
        let now_ms = db.now_ms;
        db.edit(&args[2], event, |stream| change(stream, now_ms))?
    })
}

/// The options of `XGROUP CREATE` and `XGROUP SETID`.
#[derive(Clone, Copy, Default)]
struct GroupOptions {
    makes_stream: bool,
    /// `None` if it is unknown, which a client writes as -1.
    entries_read: Option<u64>,
}

impl GroupOptions {
    fn parse(args: &[Bytes], known: &[&str]) -> Parsed<Self> {
        let mut parsed = Self::default();
        let mut options = Options(&args[5..]);
        while !options.rest().is_empty() {
            match options.any_flag(known) {
                Some("MKSTREAM") => parsed.makes_stream = true,
                Some("ENTRIESREAD") if !options.rest().is_empty() => {
                    let count = options.integer()?;
                    ensure!(count >= -1, "ERR value for ENTRIESREAD must be positive or -1");
                    parsed.entries_read = count.try_into().ok();
                }
                _ => return Err(subcommand_syntax_error(args)),
            }
        }
        Ok(parsed)
    }

    fn position(self, stream: &mut Stream, group: &[u8], last_id: Id, level: u32) {
        let read_max = if level >= REDIS_8 { stream.counters().entries_added } else { u64::MAX };
        let group = stream.group_mut(group);
        group.last_id = last_id;
        group.entries_read = self.entries_read.map(|read| read.min(read_max));
    }
}

/// Parses an id, or `$` for the stream's last one.
fn parse_last_id(stream: &Stream, argument: &[u8]) -> Parsed<Id> {
    if argument == b"$" { Ok(stream.counters().last_id) } else { parse_id(argument) }
}

/// `XGROUP CREATE key group <id|$> [MKSTREAM] [ENTRIESREAD entries-read]`
pub fn xgroup_create(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[2];
    let name = &args[3];
    let options = GroupOptions::parse(args, &["MKSTREAM", "ENTRIESREAD"])?;
    Ok(move |db: &mut Writer| {
        ensure!(options.makes_stream || db.read().record(key).is_some(), NO_STREAM);
        let level = db.store.level();
        db.edit(key, "xgroup-create", |stream: &mut Stream| {
            let last_id = parse_last_id(stream, &args[4])?;
            ensure!(stream.group(name).is_none(), "BUSYGROUP Consumer Group name already exists");
            options.position(stream, name, last_id, level);
            Ok(Frame::OK)
        })?
    })
}

/// `XGROUP SETID key group <id|$> [ENTRIESREAD entries-read]`
pub fn xgroup_setid(args: &[Bytes], level: u32) -> Parsed<impl Update> {
    let options = GroupOptions::parse(args, &["ENTRIESREAD"])?;
    edit_existing(args, "xgroup-setid", move |stream, _| {
        group_of_subcommand(stream, args)?;
        let last_id = match &*args[4] {
            b"-" => Id::MIN,
            b"+" => Id::MAX,
            id => parse_last_id(stream, id)?,
        };
        options.position(stream, &args[3], last_id, level);
        Ok(Frame::OK)
    })
}

/// `XGROUP DESTROY key group`
pub fn xgroup_destroy(args: &[Bytes]) -> Parsed<impl Update> {
    edit_existing(args, "xgroup-destroy", |stream, _| Ok(stream.remove_group(&args[3]).into()))
}

// `group_mut` counts as a change of the stream, so the next two look for the consumer first.

/// `XGROUP CREATECONSUMER key group consumer`
pub fn xgroup_createconsumer(args: &[Bytes]) -> Parsed<impl Update> {
    let consumer = &*args[4];
    edit_existing(args, "xgroup-createconsumer", move |stream, now_ms| {
        if group_of_subcommand(stream, args)?.consumers().contains_key(consumer) {
            return Ok(false.into());
        }
        Ok(stream.group_mut(&args[3]).touch(consumer, now_ms).into())
    })
}

/// `XGROUP DELCONSUMER key group consumer`. It replies with the consumer's pending entries.
pub fn xgroup_delconsumer(args: &[Bytes]) -> Parsed<impl Update> {
    let consumer = &*args[4];
    edit_existing(args, "xgroup-delconsumer", move |stream, _| {
        if !group_of_subcommand(stream, args)?.consumers().contains_key(consumer) {
            return Ok(Frame::Integer(0));
        }
        Ok(stream.group_mut(&args[3]).remove_consumer(consumer).into())
    })
}
