//! Lists and counts the keys of a database, and selects, swaps and empties databases.

use super::key::type_name;
use crate::command::data_types::collection::Scan;
use crate::command::prelude::*;
use crate::store::hash::{POSITION_BITS, SLOTS, position_in_slot, slot_of};

/// Matching this many bytes of a key against one byte of a pattern has a cost of 1.
const MATCHED_BYTES_PER_COST: usize = 256;
/// A longer pattern can be slow on one long key, which the average size of records hides.
const SHORT_PATTERN_BYTES_MAX: usize = 64;

/// A position has 48 bits, and a cursor is its upper 31. So it is exact in a Java `int`, and in the
/// 14 digits that Lua prints.
const CURSOR_BITS: u32 = 31;
const OMITTED_BITS: u32 = POSITION_BITS - CURSOR_BITS;

/// Returns how many expired records a search may have to skip.
pub fn skipped_max(db: Reader) -> usize {
    let has_expired = db.database.next_expiry_ms().is_some_and(|at_ms| at_ms <= db.now_ms);
    if has_expired { db.database.expiring_len() } else { 0 }
}

pub fn is_long_scan(db: Reader, scan: &Scan) -> bool {
    let records = db.database.stored_len();
    let average_bytes = db.database.bytes() as usize / records.max(1);
    // Matching can take the product of the lengths of pattern and key.
    let pattern_bytes = scan.pattern.map_or(0, <[u8]>::len);
    let record_cost = 1 + pattern_bytes * (1 + average_bytes / MATCHED_BYTES_PER_COST);
    let cost = scan.count.min(records).saturating_mul(record_cost);
    cost >= LONG_COST || pattern_bytes > SHORT_PATTERN_BYTES_MAX
}

fn position_of(cursor: u64, omitted_bits: u32) -> u64 {
    let is_whole = cursor >> CURSOR_BITS > 0;
    if is_whole { cursor } else { cursor << omitted_bits }
}

/// Returns the slot in which a `SCAN` continues; 0 for a malformed one.
pub fn scanned_slot(args: &[Bytes]) -> u16 {
    let cursor = Scan::parse(&args[1..], None).map_or(0, |scan| scan.cursor);
    slot_of(position_of(cursor, OMITTED_BITS)).min(SLOTS - 1) as u16
}

/// Returns the cursor with which a `SCAN` begins at `slot`.
pub fn cursor_of_slot(slot: u16) -> u64 {
    position_in_slot(slot.into(), 0) >> OMITTED_BITS
}

/// Returns where a scan continues after a page. At the end of a partition, that is the next one.
pub fn next_position(db: Reader, after_page: u64) -> u64 {
    let next_slot = usize::from(db.store.placement.partition.scope.slots().1) + 1;
    match after_page {
        0 if next_slot < SLOTS => position_in_slot(next_slot, 0),
        position => position,
    }
}

/// Returns the next cursor and the keys.
fn page(db: Reader, scan: &Scan) -> (u64, Frame) {
    offload_if(is_long_scan(db, scan), || {
        // Below feature level 6 a cursor is a whole position. A scan from then can continue.
        let omitted_bits = if db.store.follows_redis_8() { OMITTED_BITS } else { 0 };
        let start = position_of(scan.cursor, omitted_bits);
        let page =
            db.database.scan_coarsely(start, omitted_bits, scan.count, scan.pattern, db.now_ms);
        let has_type =
            |key: &&Bytes| scan.type_name.is_none_or(|wanted| is(wanted, type_name(db, key)));
        let cursor = next_position(db, page.cursor);
        (cursor >> omitted_bits, Frame::bulks(page.keys.iter().filter(has_type)))
    })
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub fn scan(args: &[Bytes]) -> Parsed<impl Query> {
    let scan = Scan::parse(&args[1..], None)?;
    Ok(move |db: Reader| {
        db.store.work.add_elements(scan.count.min(db.database.stored_len()));
        let (cursor, keys) = page(db, &scan);
        Ok(array![cursor.to_string(), keys])
    })
}

/// `KEYS pattern`
pub fn keys(args: &[Bytes]) -> Parsed<impl Query> {
    let scan = Scan { count: usize::MAX, pattern: Some(&args[1]), ..Scan::default() };
    Ok(move |db: Reader| {
        let (_, keys) = page(db, &scan);
        Ok(keys)
    })
}

/// `DBSIZE`
pub fn dbsize(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let len = offload_if(skipped_max(db) >= LONG_COST, || db.database.len(db.now_ms));
        Ok(len.into())
    })
}

/// `RANDOMKEY`
pub fn randomkey(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        // Members of an earlier release choose by the time.
        let seed = if db.store.has_types() { db.random.0 } else { db.now_ms };
        let is_long = skipped_max(db) >= LONG_COST;
        Ok(offload_if(is_long, || db.database.random_key(seed, db.now_ms)).into())
    })
}

/// `SELECT index` within a transaction or a script
pub fn select(args: &[Bytes]) -> Parsed<impl Update> {
    let index = database_index(&args[1])?;
    Ok(move |db: &mut Writer| {
        db.store.select(index);
        Ok(Frame::OK)
    })
}

/// `SWAPDB index1 index2`
pub fn swapdb(args: &[Bytes]) -> Parsed<impl Update> {
    let is_int = |index: &[u8]| parse_integer(index).is_some_and(|n| i32::try_from(n).is_ok());
    ensure!(is_int(&args[1]), "ERR invalid first DB index");
    ensure!(is_int(&args[2]), "ERR invalid second DB index");
    let first = database_index(&args[1])?;
    let second = database_index(&args[2])?;
    Ok(move |db: &mut Writer| {
        if first != second {
            db.store.swap(first, second);
        }
        Ok(Frame::OK)
    })
}

/// The databases that a flush empties.
#[derive(Clone, Copy)]
pub enum Scope {
    Selected,
    All,
}

/// `FLUSHDB [ASYNC|SYNC]` and `FLUSHALL [ASYNC|SYNC]`. Memory is freed in steps either way.
pub fn flush(args: &[Bytes], scope: Scope) -> Parsed<impl Update> {
    let mut options = Options(&args[1..]);
    options.any_flag(&["ASYNC", "SYNC"]);
    options.end()?;
    Ok(move |db: &mut Writer| {
        match scope {
            Scope::Selected => db.store.clear_selected(),
            Scope::All => db.store.clear(),
        }
        Ok(Frame::OK)
    })
}
