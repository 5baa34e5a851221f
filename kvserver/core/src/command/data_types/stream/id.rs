//! The ids of stream entries, as arguments and as replies.

use core::ops::RangeInclusive;

use crate::command::prelude::*;
use crate::store::types::stream::{Entry, Id};

const INVALID_ID: Frame =
    Frame::error("ERR Invalid stream ID specified as stream command argument");
/// Redis parses an id in a buffer of 128 bytes.
const PART_BYTES_MAX: usize = 127;

impl From<Id> for Frame {
    fn from(id: Id) -> Frame {
        id.to_string().into()
    }
}

impl From<Entry<'_>> for Frame {
    fn from(entry: Entry) -> Frame {
        array![entry.id, Frame::bulks(entry.fields())]
    }
}

/// Parses the time or the sequence number of an id.
pub fn parse_part(digits: &[u8]) -> Parsed<u64> {
    ensure!(digits.len() <= PART_BYTES_MAX, INVALID_ID);
    text(digits).trim_start().parse().map_err(|_| INVALID_ID)
}

fn parse_with_default(argument: &[u8], default_sequence: u64) -> Parsed<Id> {
    Ok(match argument.iter().position(|byte| *byte == b'-') {
        Some(dash) => Id::new(parse_part(&argument[..dash])?, parse_part(&argument[dash + 1..])?),
        None => Id::new(parse_part(argument)?, default_sequence),
    })
}

/// Parses `ms-sequence`, or `ms` for the first id of that millisecond.
pub fn parse_id(argument: &[u8]) -> Parsed<Id> {
    parse_with_default(argument, 0)
}

pub fn parse_ids(args: &[Bytes]) -> Parsed<Vec<Id>> {
    args.iter().map(|argument| parse_id(argument)).collect()
}

/// Parses the first id of a range: also `-`, `+`, and `(id` to exclude it.
pub fn parse_start(argument: &[u8]) -> Parsed<Id> {
    match argument {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        [b'(', excluded @ ..] => {
            parse_id(excluded)?.next().ok_or(Frame::error("ERR invalid start ID for the interval"))
        }
        _ => parse_id(argument),
    }
}

/// Parses the last id of a range. Here `ms` stands for the last id of that millisecond.
fn parse_end(argument: &[u8]) -> Parsed<Id> {
    match argument {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        [b'(', excluded @ ..] => {
            let previous = parse_with_default(excluded, u64::MAX)?.0.checked_sub(1);
            previous.map(Id).ok_or(Frame::error("ERR invalid end ID for the interval"))
        }
        _ => parse_with_default(argument, u64::MAX),
    }
}

pub fn parse_range(start: &[u8], end: &[u8]) -> Parsed<RangeInclusive<Id>> {
    Ok(parse_start(start)?..=parse_end(end)?)
}
