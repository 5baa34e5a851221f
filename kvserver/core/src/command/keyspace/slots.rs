//! Counts and lists the keys of cluster slots. A database is ordered by slot, so a command visits
//! only the keys of its slots.

use core::cmp::Reverse;
use core::ops::RangeInclusive;

use super::database::{is_long_scan, next_position};
use super::key::type_name;
use crate::command::data_types::collection::Scan;
use crate::command::prelude::*;
use crate::store::hash::{SLOTS, key_slot, position_in_slot, slot_of};

const SLOT_STATS_DEFAULT: usize = 16;

/// Returns the live keys of a slot.
fn keys_in_slot<'a>(db: Reader<'a>, slot: usize) -> impl Iterator<Item = &'a [u8]> {
    let records = paced(db.database.records_in_slot(slot));
    records.filter(move |record| record.is_live(db.now_ms)).map(|record| record.key())
}

fn parse_slot(argument: &[u8]) -> Parsed<Option<usize>> {
    Ok(usize::try_from(integer(argument)?).ok().filter(|slot| *slot < SLOTS))
}

pub fn valid_slot(argument: &[u8]) -> Parsed<usize> {
    parse_slot(argument)?.ok_or(Frame::error("ERR Invalid slot"))
}

/// Returns the slot that a call with [`Reach::Slot`](crate::command::Reach) reads first, unless it
/// is malformed.
pub fn named_slot(name: &str, args: &[Bytes]) -> Option<u16> {
    let slot = match name {
        "clusterscan" => slot_of(SlotScan::parse(args).ok()?.start).min(SLOTS - 1),
        _ => valid_slot(&args[2]).ok()?,
    };
    Some(slot as u16)
}

/// `CLUSTER COUNTKEYSINSLOT slot`
pub fn count_keys(args: &[Bytes]) -> Parsed<impl Query> {
    let slot = valid_slot(&args[2])?;
    Ok(move |db: Reader| Ok(keys_in_slot(db, slot).count().into()))
}

/// `CLUSTER GETKEYSINSLOT slot count`
pub fn get_keys(args: &[Bytes]) -> Parsed<impl Query> {
    let (Some(slot), Ok(count)) = (parse_slot(&args[2])?, usize::try_from(integer(&args[3])?))
    else {
        return Err(Frame::error("ERR Invalid slot or number of keys"));
    };
    Ok(move |db: Reader| Ok(Frame::array(keys_in_slot(db, slot).take(count).map(Frame::bulk))))
}

/// The arguments of `CLUSTERSCAN`.
struct SlotScan {
    /// The position at which it continues.
    start: u64,
    slot: Option<usize>,
    /// Those that `SCAN` has, too.
    scan_args: Vec<Bytes>,
}

impl SlotScan {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let cursor: u64 = text(&args[1]).parse().map_err(|_| Frame::error("ERR Invalid cursor"))?;
        let mut scan_args = vec![args[1].clone()];
        let mut slot = None;
        for option in args[2..].chunks(2) {
            match option {
                [name, number] if is(name, "SLOT") => slot = Some(valid_slot(number)?),
                _ => scan_args.extend_from_slice(option),
            }
        }
        Scan::parse(&scan_args, None)?;
        let start = cursor.max(slot.map_or(0, |slot| position_in_slot(slot, 0)));
        Ok(Self { start, slot, scan_args })
    }
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
///
/// The cursor is opaque to clients. Any node serves it, so it needs no hash tag, and is a position.
pub fn scan(args: &[Bytes]) -> Parsed<impl Query> {
    let SlotScan { start, slot, scan_args } = SlotScan::parse(args)?;
    Ok(move |db: Reader| {
        let scan = Scan::parse(&scan_args, None)?;
        Ok(offload_if(is_long_scan(db, &scan), || {
            let page = db.database.scan(start, scan.count, scan.pattern, db.now_ms);
            let is_wanted = |key: &&Bytes| {
                slot.is_none_or(|slot| key_slot(key) == slot)
                    && scan.type_name.is_none_or(|wanted| is(wanted, type_name(db, key)))
            };
            let next = next_position(db, page.cursor);
            let has_left_slot = slot.is_some_and(|slot| slot_of(next) != slot);
            let next = if has_left_slot { 0 } else { next };
            array![next.to_string(), Frame::bulks(page.keys.iter().filter(is_wanted))]
        }))
    })
}

/// The slots that `CLUSTER SLOT-STATS` reports.
enum Selection {
    Range(RangeInclusive<usize>),
    Fullest { limit: usize },
    Emptiest { limit: usize },
}

impl Selection {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        match (&*keyword(&args[0]), &args[1..]) {
            ("SLOTSRANGE", [first, last]) => Self::parse_range(first, last),
            ("ORDERBY", [metric, options @ ..]) => {
                ensure!(is(metric, "KEY-COUNT"), "ERR Unrecognized sort metric for ORDERBY.");
                Self::parse_order(Options(options))
            }
            _ => Err(SYNTAX_ERROR),
        }
    }

    fn parse_range(first: &[u8], last: &[u8]) -> Parsed<Self> {
        let (Ok(Some(first)), Ok(Some(last))) = (parse_slot(first), parse_slot(last)) else {
            return Err(Frame::error("ERR Invalid or out of range slot"));
        };
        ensure!(
            first <= last,
            "ERR Start slot number {first} is greater than end slot number {last}"
        );
        Ok(Self::Range(first..=last))
    }

    fn parse_order(mut options: Options) -> Parsed<Self> {
        let mut limit = SLOT_STATS_DEFAULT;
        let mut is_ascending = false;
        while let Some(option) = options.keyword() {
            match &*option {
                "LIMIT" => limit = usize::try_from(options.integer()?).unwrap_or(0),
                "ASC" => is_ascending = true,
                "DESC" => is_ascending = false,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        ensure!(
            (1..=SLOTS).contains(&limit),
            "ERR Limit has to lie in between 1 and {SLOTS} (maximum number of slots)."
        );
        Ok(if is_ascending { Self::Emptiest { limit } } else { Self::Fullest { limit } })
    }

    /// Returns each selected slot with the number of its keys.
    fn count(&self, db: Reader) -> Vec<(usize, usize)> {
        let (first, last) = db.store.placement.partition.scope.slots();
        let slots = (usize::from(first)..=usize::from(last)).filter(|slot| match self {
            Self::Range(range) => range.contains(slot),
            Self::Fullest { .. } | Self::Emptiest { .. } => true,
        });
        self.rank(slots.map(|slot| (slot, keys_in_slot(db, slot).count())).collect())
    }

    /// Orders and limits counts that ascend by slot.
    fn rank(&self, mut counts: Vec<(usize, usize)>) -> Vec<(usize, usize)> {
        match *self {
            Self::Range(_) => {}
            Self::Fullest { limit } => {
                counts.sort_by_key(|(_, keys)| Reverse(*keys));
                counts.truncate(limit);
            }
            Self::Emptiest { limit } => {
                counts.sort_by_key(|(_, keys)| *keys);
                counts.truncate(limit);
            }
        }
        counts
    }
}

/// `CLUSTER SLOT-STATS <SLOTSRANGE first last | ORDERBY KEY-COUNT [LIMIT limit] [ASC|DESC]>`
pub fn slot_stats(args: &[Bytes]) -> Parsed<impl Query> {
    let selection = Selection::parse(&args[2..])?;
    Ok(move |db: Reader| {
        let is_long = db.database.stored_len() >= LONG_COST;
        Ok(describe(offload_if(is_long, || selection.count(db))))
    })
}

fn describe(counts: Vec<(usize, usize)>) -> Frame {
    let row =
        |(slot, keys): (usize, usize)| array![slot, Frame::fields([("key-count", keys.into())])];
    Frame::array(counts.into_iter().map(row))
}

/// Makes one reply to `CLUSTER SLOT-STATS` of the rows of several partitions' replies.
pub fn merge_slot_stats(args: &[Bytes], rows: impl Iterator<Item = Frame>) -> Outcome {
    let count_of = |row: Frame| {
        let Frame::Array(row) = row else { return None };
        let [Frame::Integer(slot), Frame::Map(fields)] = &row[..] else { return None };
        let [(_, Frame::Integer(keys))] = fields[..] else { return None };
        Some((*slot as usize, keys as usize))
    };
    let mut counts = Vec::from_iter(rows.filter_map(count_of));
    counts.sort_unstable();
    Ok(describe(Selection::parse(&args[2..])?.rank(counts)))
}
