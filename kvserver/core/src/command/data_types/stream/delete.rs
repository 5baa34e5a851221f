//! Deletes entries by id, with or without regard to the groups that refer to them.

use super::id::parse_ids;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::Id;

const NOT_FOUND: Frame = Frame::Integer(-1);
const DELETED: Frame = Frame::Integer(1);
const STILL_REFERENCED: Frame = Frame::Integer(2);

/// What the removal of an entry does about the groups.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum References {
    /// `KEEPREF`: it stays pending.
    #[default]
    Keep,
    /// `DELREF`: it is no longer pending in any group.
    Delete,
    /// `ACKED`: it is removed only if all groups have read and acknowledged it.
    Respect,
}

impl References {
    /// Takes the next option if it is one of these.
    pub fn take(options: &mut Options) -> Option<Self> {
        Some(match options.any_flag(&["KEEPREF", "DELREF", "ACKED"])? {
            "KEEPREF" => Self::Keep,
            "DELREF" => Self::Delete,
            _ => Self::Respect,
        })
    }

    /// Prepares the removal of an entry, and returns whether it may follow.
    fn release(self, stream: &mut Stream, id: Id) -> bool {
        if self == Self::Delete {
            stream.remove_references(id..=id);
        }
        self != Self::Respect || !stream.is_referenced(id)
    }
}

/// `XDEL key id ...`
pub fn xdel(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        if db.read().find::<Stream>(&args[1])?.is_none() {
            return Ok(Frame::Integer(0));
        }
        let ids = parse_ids(&args[2..])?;
        db.edit(&args[1], "xdel", |stream: &mut Stream| {
            count_changes(ids, |id| stream.delete(id)).into()
        })
    })
}

/// Parses `[KEEPREF|DELREF|ACKED] IDS count id ...`, in any order.
fn parse_options(args: &[Bytes]) -> Parsed<(References, &[Bytes])> {
    let mut references = None;
    let mut ids = None;
    let mut options = Options(args);
    while !options.rest().is_empty() {
        if options.flag("IDS") {
            let count =
                at_least(1, options.value()?, "ERR Number of IDs must be a positive integer")?;
            ids = Some(options.values(count).map_err(|_| {
                Frame::error("ERR The `numids` parameter must match the number of arguments")
            })?);
        } else {
            ensure!(references.is_none(), SYNTAX_ERROR);
            references = Some(References::take(&mut options).ok_or(SYNTAX_ERROR)?);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(Frame::error("ERR IDS option is required"))?))
}

/// Runs `XDELEX`, or with a group `XACKDEL`. The reply has a number for each id.
fn delete_each(db: &mut Writer, key: &[u8], group: Option<&Bytes>, options: &[Bytes]) -> Outcome {
    let stream = db.read().find::<Stream>(key)?;
    let groups = stream
        .filter(|stream| group.is_none_or(|name| stream.group(name).is_some()))
        .map(|stream| stream.groups().len());
    let (references, ids) = parse_options(options)?;
    let Some(groups) = groups else { return Ok(Frame::array(ids.iter().map(|_| NOT_FOUND))) };
    let ids = parse_ids(ids)?;
    let cost = if references == References::Keep { 0 } else { ids.len().saturating_mul(groups) };
    db.store.work.add_elements(cost);

    let delete = |stream: &mut Stream, id: Id| {
        if let Some(name) = group {
            // `group_mut` counts as a change of the stream.
            if stream.group(name).and_then(|group| group.pending(id)).is_none() {
                return NOT_FOUND;
            }
            stream.group_mut(name).acknowledge(id);
        }
        if !references.release(stream, id) {
            STILL_REFERENCED
        } else if stream.delete(id) || group.is_some() {
            DELETED
        } else {
            NOT_FOUND
        }
    };
    let event = if group.is_some() { "xackdel" } else { "xdelex" };
    let (reply, has_deleted) = db.edit(key, event, |stream: &mut Stream| {
        let len = stream.len();
        let replies = ids.into_iter().map(|id| delete(stream, id));
        let reply = offload_if(cost >= LONG_COST, || Frame::array(replies));
        (reply, stream.len() < len)
    })?;
    if has_deleted {
        db.store.notify(key, Event::of(Type::Stream, "xdel"));
    }
    Ok(reply)
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS count id ...`
pub fn xdelex(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| delete_each(db, &args[1], None, &args[2..]))
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS count id ...`
pub fn xackdel(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| delete_each(db, &args[1], Some(&args[2]), &args[3..]))
}
