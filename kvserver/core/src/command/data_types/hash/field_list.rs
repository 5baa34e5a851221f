//! Parses `FIELDS count field ...`, and the times at which fields expire.

use crate::command::keyspace::expiry::{Deadline, Unit, invalid_time};
use crate::command::prelude::*;

/// Redis has 46 bits for it, but an import holds expiries back beyond those.
const EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

pub const COUNT_BELOW_ONE: &str = "ERR Parameter `numFields` should be greater than 0";
pub const REPEATED_LIST: Frame = Frame::error("ERR FIELDS keyword specified multiple times");

/// Parses a list that is all of `args`.
pub fn parse_fields(args: &[Bytes], level: u32) -> Parsed<&[Bytes]> {
    let mut options = Options(args);
    ensure!(
        options.flag("FIELDS"),
        "ERR Mandatory argument FIELDS is missing or not at the right position"
    );
    let invalid_count = if level >= SAFEGUARDS {
        "ERR Number of fields must be a positive integer"
    } else {
        COUNT_BELOW_ONE
    };
    let count = at_least(1, options.value()?, invalid_count)?;
    let fields = options.rest();
    ensure!(
        count == fields.len(),
        "ERR The `numfields` parameter must match the number of arguments"
    );
    Ok(fields)
}

/// Takes the count and the items of a list among options. Each item has `words` arguments.
pub fn take_fields<'a>(
    options: &mut Options<'a>,
    words: usize,
    invalid_count: &'static str,
) -> Parsed<&'a [Bytes]> {
    let count = at_least(1, options.value()?, invalid_count)?;
    ensure!(count <= i32::MAX as usize, Frame::error(invalid_count));
    options.values(count * words).map_err(|_| Frame::error("ERR wrong number of arguments"))
}

pub fn unknown_argument(argument: &[u8]) -> Frame {
    error!("ERR unknown argument: {}", text(argument))
}

/// Parses `amount`, an argument of the command `args`.
pub fn parse_deadline<'a>(args: &'a [Bytes], amount: &[u8], unit: Unit) -> Parsed<Deadline<'a>> {
    ensure!(integer(amount)? >= 0, "ERR invalid expire time, must be >= 0");
    Deadline::parse(args, amount, unit, 0..)
}

/// Returns a deadline of the command `args` in log time.
pub fn resolve(db: Reader, args: &[Bytes], deadline: Deadline) -> Parsed<u64> {
    let at_ms = deadline.resolve(db)?;
    ensure!(at_ms <= EXPIRY_MS_MAX, invalid_time(args));
    Ok(at_ms)
}
