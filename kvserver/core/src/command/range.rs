//! `RANGE` and `PREFIX`: keys in the order of their bytes.

use core::ops::Bound;

use super::prelude::*;
use crate::store::{Database, prefix_end};

/// The default of `LIMIT`.
const RANGE_LIMIT: usize = 1000;
/// A page ends once it exceeds this size.
const RANGE_BYTES: usize = 1024 * 1024;

/// The args of `RANGE` and `PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range<'a> {
    /// The first key, or the last if `reverse`.
    from: Bound<&'a [u8]>,
    /// The last key, or the first if `reverse`.
    to: RangeEnd<'a>,
    limit: usize,
    reverse: bool,
    keys_only: bool,
    versions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum RangeEnd<'a> {
    At(Bound<&'a [u8]>),
    /// With the last key that has this prefix.
    Prefix(&'a [u8]),
}

impl Range<'_> {
    /// Replies with the `from` of the next page (nil after the last), and the items.
    fn run(&self, database: &Database, now_ms: u64) -> Frame {
        let end;
        let to = match self.to {
            RangeEnd::At(to) => to,
            RangeEnd::Prefix(prefix) => {
                end = prefix_end(prefix);
                end.as_deref().map_or(Bound::Unbounded, Bound::Excluded)
            }
        };
        if self.reverse {
            self.page(database.range(to, self.from, now_ms).rev())
        } else {
            self.page(database.range(self.from, to, now_ms))
        }
    }

    fn page<'s>(&self, records: impl Iterator<Item = &'s Record>) -> Frame {
        let (mut found, mut count, mut bytes) = (Vec::new(), 0, 0);
        let mut last: Option<&Record> = None;
        for record in records {
            if count == self.limit || bytes > RANGE_BYTES {
                let next = [&b"("[..], last.map_or(&[], Record::key)].concat();
                return Frame::Array(vec![Frame::bulk(next), Frame::Array(found)]);
            }
            count += 1;
            found.push(record.key().into());
            bytes += record.key().len();
            if !self.keys_only {
                found.push((record.value_type() == Type::String).then(|| record.to_value()).into());
                bytes += record.value_slice().len();
            }
            if self.versions {
                found.push(Frame::Integer(record.version() as i64));
            }
            last = Some(record);
        }
        Frame::Array(vec![Frame::Nil, Frame::Array(found)])
    }
}

/// The bounds are those of `ZRANGE … BYLEX`.
pub(super) fn range(args: &[Bytes]) -> Parsed<impl Query> {
    let (from, to) = (bound(&args[1])?, bound(&args[2])?);
    parse(from, RangeEnd::At(to), &args[3..])
}

pub(super) fn prefix(args: &[Bytes]) -> Parsed<impl Query> {
    let prefix = &args[1];
    parse(Bound::Included(prefix), RangeEnd::Prefix(prefix), &args[2..])
}

fn parse<'a>(from: Bound<&'a [u8]>, to: RangeEnd<'a>, args: &'a [Bytes]) -> Parsed<impl Query> {
    let is_prefix = matches!(to, RangeEnd::Prefix(_));
    let mut range =
        Range { from, to, limit: RANGE_LIMIT, reverse: false, keys_only: false, versions: false };
    let mut options = Options(args);
    while let Some(option) = options.keyword() {
        match &*option {
            "KEYSONLY" => range.keys_only = true,
            "WITHVERSIONS" => range.versions = true,
            "REV" if !is_prefix => range.reverse = true,
            "FROM" if is_prefix => {
                let from = bound(options.value()?)?;
                let begins_before = |prefix: &[u8]| match from {
                    Bound::Included(from) | Bound::Excluded(from) => from < prefix,
                    Bound::Unbounded => true,
                };
                // Never before the prefix.
                if !matches!(range.to, RangeEnd::Prefix(prefix) if begins_before(prefix)) {
                    range.from = from;
                }
            }
            "LIMIT" => {
                range.limit = options.integer()?.max(0) as usize;
                ensure!(range.limit > 0, "ERR LIMIT must be positive");
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(move |db: Reader| {
        let is_long = range.limit.saturating_add(super::key::skipped_max(db)) >= LONG_COST;
        Ok(offload_if(is_long, || range.run(db.database, db.now_ms)))
    })
}

/// Parses `-` or `+` (unbounded), `[key` (inclusive) or `(key` (exclusive).
fn bound(argument: &[u8]) -> Result<Bound<&[u8]>, Frame> {
    match argument {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', key @ ..] => Ok(Bound::Included(key)),
        [b'(', key @ ..] => Ok(Bound::Excluded(key)),
        _ => Err(Frame::error(
            "ERR a bound of a range is - or + for no bound, [key for the key and what follows, or \
             (key for what follows it",
        )),
    }
}
