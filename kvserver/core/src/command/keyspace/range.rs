//! `RANGE` and `PREFIX`: keys in the order of their bytes.

use core::ops::Bound;

use super::database::skipped_max;
use crate::command::prelude::*;
use crate::store::types::Direction;
use crate::store::{Database, prefix_end};

const DEFAULT_LIMIT: usize = 1000;
/// A page ends once it exceeds this size.
const PAGE_BYTES: usize = 1 << 20;

/// The arguments of `RANGE` and `PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range<'a> {
    /// The lowest key, or the highest if `is_reverse`.
    from: Bound<&'a [u8]>,
    to: RangeEnd<'a>,
    /// At least 1.
    limit: usize,
    is_reverse: bool,
    with_values: bool,
    with_versions: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeEnd<'a> {
    At(Bound<&'a [u8]>),
    /// With the last key that has this prefix.
    Prefix(&'a [u8]),
}

impl<'a> Range<'a> {
    fn parse(from: Bound<&'a [u8]>, to: RangeEnd<'a>, options: &'a [Bytes]) -> Parsed<Self> {
        let mut range = Self {
            from,
            to,
            limit: DEFAULT_LIMIT,
            is_reverse: false,
            with_values: true,
            with_versions: false,
        };
        let mut options = Options(options);
        while let Some(option) = options.keyword() {
            match (&*option, to) {
                ("KEYSONLY", _) => range.with_values = false,
                ("WITHVERSIONS", _) => range.with_versions = true,
                ("REV", RangeEnd::At(_)) => range.is_reverse = true,
                ("FROM", RangeEnd::Prefix(prefix)) => {
                    let from = parse_bound(options.value()?)?;
                    // A bound before the prefix would add keys that lack it.
                    if let Bound::Included(key) | Bound::Excluded(key) = from
                        && key >= prefix
                    {
                        range.from = from;
                    }
                }
                ("LIMIT", _) => {
                    let limit = options.integer()?;
                    ensure!(limit > 0, "ERR LIMIT must be positive");
                    range.limit = limit as usize;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(range)
    }

    fn command(self) -> impl Query {
        move |db: Reader| {
            let is_long = self.limit.saturating_add(skipped_max(db)) >= LONG_COST;
            offload_if(is_long, || self.reply(db))
        }
    }

    /// Replies with the `from` of the next page (nil after the last), and the items.
    fn reply(&self, db: Reader) -> Outcome {
        let mut items = Vec::new();
        let next = self.visit_page(db.database, db.now_ms, &mut |record| {
            items.push(record.key().into());
            if self.shows_value(record) {
                items.push(db.store.load(record)?.to_value().into());
            } else if self.with_values {
                items.push(Frame::Nil);
            }
            if self.with_versions {
                items.push(Frame::Integer(record.version() as i64));
            }
            Ok(())
        })?;
        Ok(array![next, Frame::Array(items)])
    }

    fn shows_value(&self, record: &Record) -> bool {
        self.with_values && record.value_type() == Type::String
    }

    /// Visits the records of the page, and returns the `from` of the next one.
    fn visit_page(
        &self,
        database: &Database,
        now_ms: u64,
        visit: &mut dyn FnMut(&Record) -> Parsed<()>,
    ) -> Outcome {
        let end;
        let to = match self.to {
            RangeEnd::At(to) => to,
            RangeEnd::Prefix(prefix) => {
                end = prefix_end(prefix);
                end.as_deref().map_or(Bound::Unbounded, Bound::Excluded)
            }
        };
        let (bounds, direction) = if self.is_reverse {
            ((to, self.from), Direction::Reverse)
        } else {
            ((self.from, to), Direction::Forward)
        };
        // Only one key can be empty. One more record shows whether there is another page.
        let count = self.limit.min(PAGE_BYTES + 2) + 1;
        database.read_range(bounds, direction, count, now_ms, |records| {
            let mut bytes = 0;
            let mut last_key: &[u8] = &[];
            for (count, record) in records.enumerate() {
                if count == self.limit || bytes > PAGE_BYTES {
                    return Ok([b"(", last_key].concat().into());
                }
                last_key = record.key();
                bytes += last_key.len() + if self.with_values { record.slice_len() } else { 0 };
                visit(record)?;
            }
            Ok(Frame::Nil)
        })
    }
}

/// Visits the records whose values a call of `RANGE` or `PREFIX` would reply with.
pub(crate) fn visit_values(
    args: &[Bytes],
    database: &Database,
    now_ms: u64,
    visit: &mut dyn FnMut(&Record),
) {
    let Some(range) = parse_either(args).ok().filter(|range| range.with_values) else { return };
    let _ = range.visit_page(database, now_ms, &mut |record| {
        if range.shows_value(record) {
            visit(record);
        }
        Ok(())
    });
}

/// Parses `-` or `+` (unbounded), `[key` (inclusive) or `(key` (exclusive), as `ZRANGE` does.
fn parse_bound(argument: &[u8]) -> Parsed<Bound<&[u8]>> {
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

fn parse_range(args: &[Bytes]) -> Parsed<Range<'_>> {
    let from = parse_bound(&args[1])?;
    let to = RangeEnd::At(parse_bound(&args[2])?);
    Range::parse(from, to, &args[3..])
}

fn parse_prefix(args: &[Bytes]) -> Parsed<Range<'_>> {
    let prefix = &args[1];
    Range::parse(Bound::Included(prefix), RangeEnd::Prefix(prefix), &args[2..])
}

fn parse_either(args: &[Bytes]) -> Parsed<Range<'_>> {
    if is(&args[0], "RANGE") { parse_range(args) } else { parse_prefix(args) }
}

/// `RANGE from to [REV] [LIMIT count] [KEYSONLY] [WITHVERSIONS]`
pub fn range(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(parse_range(args)?.command())
}

/// `PREFIX prefix [FROM bound] [LIMIT count] [KEYSONLY] [WITHVERSIONS]`
pub fn prefix(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(parse_prefix(args)?.command())
}

/// Merges the pages that several partitions have returned for `RANGE` or `PREFIX`.
pub fn merge_ranges(args: &[Bytes], pages: Vec<Frame>) -> Outcome {
    let range = parse_either(args)?;
    let order = |a: &Bytes, b: &Bytes| if range.is_reverse { b.cmp(a) } else { a.cmp(b) };
    let width = 1 + usize::from(range.with_values) + usize::from(range.with_versions);
    let mut rows: Vec<(Bytes, &[Frame])> = Vec::new();
    // The last key of the page that ends first. Beyond it, that partition's keys are missing.
    let mut end: Option<Bytes> = None;
    for page in &pages {
        let Frame::Array(page) = page else { continue };
        let [next, Frame::Array(items)] = &page[..] else { continue };
        rows.extend(items.chunks(width).filter_map(|row| match &row[0] {
            Frame::Bulk(key) => Some((key.clone(), row)),
            _ => None,
        }));
        let last = rows.last().filter(|_| *next != Frame::Nil).map(|(key, _)| key.clone());
        end = end.into_iter().chain(last).min_by(order);
    }
    offload_if(rows.len() >= LONG_COST, || rows.sort_by(|(a, _), (b, _)| order(a, b)));
    let mut items = Vec::new();
    let mut bytes = 0;
    for (count, (key, row)) in rows.iter().enumerate() {
        items.extend_from_slice(row);
        bytes += row.iter().map(Frame::encoded_bytes_min).sum::<usize>();
        let is_full = count + 1 == range.limit || bytes > PAGE_BYTES;
        if end.as_ref() == Some(key) || (is_full && count + 1 < rows.len()) {
            return Ok(array![[b"(", &key[..]].concat(), Frame::Array(items)]);
        }
    }
    Ok(array![Frame::Nil, Frame::Array(items)])
}
