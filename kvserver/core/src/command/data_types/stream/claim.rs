//! `XCLAIM` and `XAUTOCLAIM`: a consumer takes over the pending entries of others.

use squall_api::features::DELIVERIES;

use super::group::{edit_as_consumer, find_group};
use super::id::{parse_id, parse_start};
use crate::command::data_types::collection::TOO_LARGE;
use crate::command::prelude::*;
use crate::store::types::Stream;
use crate::store::types::stream::{Id, Pending};

const AUTOCLAIM_DEFAULT_COUNT: usize = 100;
/// Redis's bound, below which its buffer of ids cannot overflow.
const AUTOCLAIM_COUNT_MAX: i64 = i64::MAX / 16;
/// How many pending entries `XAUTOCLAIM` inspects for each one that it may claim.
const ATTEMPTS_PER_ENTRY: usize = 10;

/// The arguments that both commands have, and the options of `XCLAIM`.
#[derive(Default)]
struct Claim<'a> {
    key: &'a [u8],
    group: &'a [u8],
    consumer: &'a [u8],
    idle_ms_min: u64,
    /// From `IDLE` or `TIME`, in log time.
    delivered_ms: Option<u64>,
    /// `RETRYCOUNT`
    deliveries: Option<u64>,
    /// `LASTID`
    last_id: Option<Id>,
    /// `FORCE`: also claims entries that are not pending.
    is_forced: bool,
    /// `JUSTID`: the reply has no fields, so the claim does not count as a delivery.
    just_id: bool,
}

/// The replies for the entries that a claim has handled.
#[derive(Default)]
struct Handled {
    claimed: Vec<Frame>,
    /// Pending, but no longer in the stream.
    deleted: Vec<Frame>,
}

impl<'a> Claim<'a> {
    /// Parses `command key group consumer min-idle-time`.
    fn parse(args: &'a [Bytes]) -> Parsed<Self> {
        let idle_ms = parse_integer(&args[4]).ok_or_else(|| {
            error!("ERR Invalid min-idle-time argument for {}", &*keyword(&args[0]))
        })?;
        Ok(Self {
            key: &args[1],
            group: &args[2],
            consumer: &args[3],
            idle_ms_min: idle_ms.max(0) as u64,
            ..Self::default()
        })
    }

    /// Parses the options of `XCLAIM`. A time or a count that is out of range counts as absent.
    fn parse_options(&mut self, db: Reader, args: &[Bytes]) -> Parsed<()> {
        let mut options = Options(args);
        while let Ok(option) = options.value() {
            let word = &*keyword(option);
            let has_value = !options.rest().is_empty();
            let invalid = |_| error!("ERR Invalid {word} option argument for XCLAIM");
            match word {
                "FORCE" => self.is_forced = true,
                "JUSTID" => self.just_id = true,
                "IDLE" if has_value => {
                    let idle_ms = options.integer().map_err(invalid)?;
                    self.delivered_ms = db.now_ms.checked_sub(idle_ms as u64);
                }
                "TIME" if has_value => {
                    let unix_ms = options.integer().map_err(invalid)?;
                    let log_ms = u64::try_from(unix_ms.saturating_add(db.store.skew_ms())).ok();
                    // The entry must not look as if its read was undone.
                    let earliest_ms =
                        Pending::UNDELIVERED + u64::from(db.store.level() >= DELIVERIES);
                    self.delivered_ms = log_ms.map(|log_ms| log_ms.max(earliest_ms));
                }
                "RETRYCOUNT" if has_value => {
                    self.deliveries = options.integer().map_err(invalid)?.try_into().ok();
                }
                "LASTID" if has_value => self.last_id = Some(parse_id(options.value()?)?),
                _ => return Err(error!("ERR Unrecognized XCLAIM option '{}'", text(option))),
            }
        }
        Ok(())
    }

    /// Refuses to claim these entries if that takes too much memory. They may repeat.
    fn check_memory(&self, db: &Writer, ids: &[Id]) -> Parsed<()> {
        // The change itself reports a wrong type or an absent group.
        let Ok(stream) = db.read().get::<Stream>(self.key) else { return Ok(()) };
        let Some(group) = stream.group(self.group) else { return Ok(()) };
        let mut growing_entries = 0;
        let mut reply_bytes = 0;
        for entry in paced(ids).filter_map(|id| stream.get(*id)) {
            // A pending entry holds its consumer's name.
            let grows = match group.pending(entry.id) {
                Some(pending) => pending.consumer.len() < self.consumer.len(),
                None => self.is_forced,
            };
            growing_entries += usize::from(grows);
            if !self.just_id {
                reply_bytes += entry.bytes();
            }
        }
        ensure!(!db.read().is_excessive(reply_bytes.saturating_sub(stream.bytes())), TOO_LARGE);
        let has_effect = !ids.is_empty() || db.store.follows_redis_8();
        let added_bytes =
            if has_effect { group.growth_bytes(self.consumer, growing_entries) } else { 0 };
        db.check_reserve(added_bytes)
    }

    /// Claims one entry if it has been idle for long enough.
    fn take(&self, stream: &mut Stream, id: Id, now_ms: u64, handled: &mut Handled) {
        let Some(entry) = stream.get(id) else {
            if stream.group_mut(self.group).acknowledge(id) {
                handled.deleted.push(id.into());
            }
            return;
        };
        let Some(group) = stream.group(self.group) else { return };
        let delivered = match group.pending(id) {
            Some(pending) if group.is_idle(&pending, self.idle_ms_min, now_ms) => {
                pending.deliveries
            }
            None if self.is_forced => 1,
            _ => return,
        };
        handled.claimed.push(if self.just_id { id.into() } else { entry.into() });
        let counted = if self.just_id { delivered } else { delivered.saturating_add(1) };
        let group = stream.group_mut(self.group);
        group.touch(self.consumer, now_ms);
        group.assign(Pending {
            id,
            delivered_ms: self.delivered_ms.map_or(now_ms, |at_ms| at_ms.min(now_ms)),
            deliveries: self.deliveries.unwrap_or(counted),
            consumer: self.consumer,
        });
    }

    /// Creates the consumer, even if it has claimed nothing, and updates its times.
    fn record_attempt(&self, stream: &mut Stream, now_ms: u64, handled: &Handled) {
        let group = stream.group_mut(self.group);
        group.touch(self.consumer, now_ms);
        if !handled.claimed.is_empty() {
            group.mark_active(self.consumer, now_ms);
        }
    }

    /// Returns the first `count` pending ids from `start` on; none without the group.
    fn pending_ids(&self, db: Reader, start: Id, count: usize) -> Vec<Id> {
        let Ok(stream) = db.get::<Stream>(self.key) else { return Vec::new() };
        let Some(group) = stream.group(self.group) else { return Vec::new() };
        group.pending_in(start..=Id::MAX, None).take(count).map(|pending| pending.id).collect()
    }
}

/// `XCLAIM key group consumer min-idle-time id ... [IDLE ms] [TIME time-ms] [RETRYCOUNT count]
/// [FORCE] [JUSTID] [LASTID id]`
pub fn xclaim(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let group_last_id = find_group(&*db.read().get(&args[1])?, &args[1], &args[2])?.last_id;
        let mut claim = Claim::parse(args)?;
        // The options start at the first argument that is not an id.
        let ids: Vec<Id> = args[5..].iter().map_while(|id| parse_id(id).ok()).collect();
        claim.parse_options(db.read(), &args[5 + ids.len()..])?;
        claim.check_memory(db, &ids)?;
        let (now_ms, records_attempt) = (db.now_ms, db.store.follows_redis_8());
        edit_as_consumer(db, claim.key, claim.group, "xclaim", |stream| {
            if let Some(last_id) = claim.last_id
                && last_id > group_last_id
            {
                stream.group_mut(claim.group).last_id = last_id;
            }
            let mut handled = Handled::default();
            for id in ids {
                claim.take(stream, id, now_ms, &mut handled);
            }
            if records_attempt {
                claim.record_attempt(stream, now_ms, &handled);
            }
            Frame::Array(handled.claimed)
        })
    })
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub fn xautoclaim(args: &[Bytes]) -> Parsed<impl Update> {
    let mut claim = Claim::parse(args)?;
    let start = parse_start(&args[5])?;
    let mut count = AUTOCLAIM_DEFAULT_COUNT;
    let mut options = Options(&args[6..]);
    while let Some(option) = options.keyword() {
        match &*option {
            "COUNT" => match parse_integer(options.value()?) {
                Some(number @ 1..=AUTOCLAIM_COUNT_MAX) => count = number as usize,
                _ => return Err(Frame::error("ERR COUNT must be > 0")),
            },
            "JUSTID" => claim.just_id = true,
            _ => return Err(SYNTAX_ERROR),
        }
    }
    let attempts = count * ATTEMPTS_PER_ENTRY;
    Ok(move |db: &mut Writer| {
        // One more id is the next cursor.
        let ids = claim.pending_ids(db.read(), start, attempts + 1);
        claim.check_memory(db, &ids)?;
        let (now_ms, records_attempt) = (db.now_ms, db.store.follows_redis_8());
        edit_as_consumer(db, claim.key, claim.group, "xclaim", |stream| {
            find_group(stream, claim.key, claim.group)?;
            let mut handled = Handled::default();
            let mut cursor = Id::MIN;
            for (inspected, id) in paced(ids).enumerate() {
                if inspected == attempts || handled.claimed.len() + handled.deleted.len() == count {
                    cursor = id;
                    break;
                }
                claim.take(stream, id, now_ms, &mut handled);
            }
            if records_attempt {
                claim.record_attempt(stream, now_ms, &handled);
            }
            Ok(array![cursor, Frame::Array(handled.claimed), Frame::Array(handled.deleted)])
        })?
    })
}
