//! `RANGE` and `PREFIX`: keys in the order of their bytes.

use std::ops::Bound;

use super::prelude::*;
use crate::store::{Database, prefix_end};

/// The default of `LIMIT`.
const RANGE_LIMIT: usize = 1000;
/// A page ends once it exceeds this size.
const RANGE_BYTES: usize = 1024 * 1024;

/// The arguments of `RANGE` and `PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range<'a> {
    /// The first key, or the last if `reverse`.
    from: Bound<&'a [u8]>,
    /// The last key, or the first if `reverse`.
    to: RangeEnd<'a>,
    limit: usize,
    reverse: bool,
    with_values: bool,
    with_versions: bool,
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
            found.push(Frame::Bulk(Bytes::copy_from_slice(record.key())));
            bytes += record.key().len();
            if self.with_values {
                found.push((record.value_type() == Type::String).then(|| record.to_value()).into());
                bytes += record.value_slice().len();
            }
            if self.with_versions {
                found.push(Frame::Integer(record.version() as i64));
            }
            last = Some(record);
        }
        Frame::Array(vec![Frame::Nil, Frame::Array(found)])
    }
}

/// The bounds are those of `ZRANGE … BYLEX`.
pub(super) fn range(arguments: &[Bytes]) -> Parsed<impl Query> {
    let (from, to) = (bound(&arguments[1])?, bound(&arguments[2])?);
    range_options(Range::new(from, RangeEnd::At(to)), &arguments[3..], false)
}

pub(super) fn prefix(arguments: &[Bytes]) -> Parsed<impl Query> {
    let prefix = &arguments[1];
    range_options(
        Range::new(Bound::Included(prefix), RangeEnd::Prefix(prefix)),
        &arguments[2..],
        true,
    )
}

impl<'a> Range<'a> {
    fn new(from: Bound<&'a [u8]>, to: RangeEnd<'a>) -> Self {
        Self {
            from,
            to,
            limit: RANGE_LIMIT,
            reverse: false,
            with_values: true,
            with_versions: false,
        }
    }
}

fn range_options<'a>(
    mut range: Range<'a>,
    options: &'a [Bytes],
    is_prefix: bool,
) -> Parsed<impl Query> {
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"KEYSONLY" => range.with_values = false,
            b"WITHVERSIONS" => range.with_versions = true,
            b"REV" if !is_prefix => range.reverse = true,
            b"FROM" if is_prefix => {
                let from = bound(options.next().ok_or(SYNTAX_ERROR)?)?;
                let begins_before = |prefix: &[u8]| match from {
                    Bound::Included(from) | Bound::Excluded(from) => from < prefix,
                    Bound::Unbounded => true,
                };
                // Never before the prefix.
                if !matches!(range.to, RangeEnd::Prefix(prefix) if begins_before(prefix)) {
                    range.from = from;
                }
            }
            b"LIMIT" => {
                let limit = integer(options.next().ok_or(SYNTAX_ERROR)?)?;
                range.limit = usize::try_from(limit)
                    .ok()
                    .filter(|limit| *limit > 0)
                    .ok_or(Frame::error("ERR LIMIT must be positive"))?;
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
            "ERR a bound of a range is - or + for no bound, [key for the key and what follows, or (key for what follows it",
        )),
    }
}
