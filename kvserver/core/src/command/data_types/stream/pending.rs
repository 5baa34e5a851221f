//! Lists and acknowledges the entries that a group has delivered.

use core::ops::RangeInclusive;

use super::group::find_group;
use super::id::{parse_ids, parse_range};
use crate::command::data_types::collection::edit;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::{Group, Id, Pending};

const RELEASED_IDLE: Frame = Frame::Integer(-1);

/// `XACK key group id ...`
pub fn xack(args: &[Bytes]) -> Parsed<impl Update> {
    let name = &args[2];
    edit(&args[1], "xack", move |stream: &mut Stream| {
        let Some(group) = stream.group(name) else { return Ok(Frame::Integer(0)) };
        let mut ids = parse_ids(&args[3..])?;
        // `group_mut` counts as a change of the stream.
        ids.retain(|id| group.pending(*id).is_some());
        Ok(count_changes(ids, |id| stream.group_mut(name).acknowledge(id)).into())
    })
}

/// The entries that the long form of `XPENDING` lists.
struct PendingFilter<'a> {
    idle_ms_min: u64,
    ids: RangeInclusive<Id>,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingFilter<'a> {
    /// Parses `[IDLE min-idle-time] start end count [consumer]`.
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        ensure!(matches!(args.len(), 3..=6), SYNTAX_ERROR);
        let mut options = Options(args);
        let idle_ms_min = if options.flag("IDLE") { options.integer()?.max(0) as u64 } else { 0 };
        let [start, end, count] = options.array()?;
        let count = integer(count)?.max(0) as usize;
        let ids = parse_range(start, end)?;
        Ok(Self { idle_ms_min, ids, count, consumer: options.rest().first().map(|name| &**name) })
    }

    fn list(self, group: &Group, now_ms: u64) -> Frame {
        let idle_ms = |pending: &Pending| {
            let idle_ms = now_ms.saturating_sub(pending.delivered_ms);
            if group.is_released(pending) { RELEASED_IDLE } else { idle_ms.into() }
        };
        let found = group
            .pending_in(self.ids, self.consumer)
            .filter(|pending| group.is_idle(pending, self.idle_ms_min, now_ms))
            .take(self.count);
        Frame::array(found.map(|pending| {
            array![pending.id, pending.consumer, idle_ms(&pending), pending.deliveries]
        }))
    }
}

/// Returns the number of pending entries, their first and last id, and how many each consumer has.
fn summary(group: &Group) -> Frame {
    let Some((first, last)) = group.pending_bounds() else {
        return array![0_i64, Frame::Nil, Frame::Nil, Frame::NilArray];
    };
    let owners = group
        .consumers()
        .iter()
        .filter(|(_, consumer)| consumer.pending_len() > 0)
        .map(|(name, consumer)| array![&**name, consumer.pending_len().to_string()]);
    array![group.pending_len(), first, last, Frame::array(owners)]
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub fn xpending(args: &[Bytes]) -> Parsed<impl Query> {
    let filter = if args.len() > 3 { Some(PendingFilter::parse(&args[3..])?) } else { None };
    Ok(move |db: Reader| {
        let stream = db.get::<Stream>(&args[1])?;
        let group = find_group(&stream, &args[1], &args[2])?;
        Ok(match filter {
            Some(filter) => filter.list(group, db.now_ms),
            None => summary(group),
        })
    })
}
