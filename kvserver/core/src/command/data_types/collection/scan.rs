//! The cursor and options of `SCAN`, `SSCAN`, `HSCAN` and `ZSCAN`.
//!
//! The cursor of a collection is the hash of a member. It is the same for a small collection, which
//! stores no hashes, so a scan survives any growth.

use core::ops::Range;

use super::Compact;
use crate::command::prelude::*;
use crate::store::types::{Hash, Set, SortedSet, member_hash};

const DEFAULT_COUNT: usize = 10;

/// The arguments of one step of a scan.
#[derive(Default)]
pub struct Scan<'a> {
    pub cursor: u64,
    /// How many elements to inspect, at least 1. Fewer may match.
    pub count: usize,
    pub pattern: Option<&'a [u8]>,
    pub type_name: Option<&'a [u8]>,
    pub with_values: bool,
    /// Scores are printed as in Redis 8.
    pub has_short_scores: bool,
    /// The part of a small collection that is on this page.
    pub window: Option<Window>,
}

/// The members whose hashes are in a range.
pub struct Window {
    seed: u64,
    hashes: Range<u64>,
}

impl Window {
    const END: u64 = u64::MAX;

    /// Selects about `scan.count` members from the cursor on.
    fn new<'a>(seed: u64, members: impl Iterator<Item = &'a [u8]>, scan: &Scan) -> Self {
        let hashes = members.map(|member| u64::from(member_hash(seed, member)));
        let mut ahead: Vec<u64> = hashes.filter(|hash| *hash >= scan.cursor).collect();
        ahead.sort_unstable();
        // A cursor cannot point between the members of one hash.
        ahead.dedup();
        Self { seed, hashes: scan.cursor..ahead.get(scan.count).copied().unwrap_or(Self::END) }
    }

    fn contains(&self, member: &[u8]) -> bool {
        self.hashes.contains(&member_hash(self.seed, member).into())
    }

    fn next_cursor(&self) -> u64 {
        if self.hashes.end == Self::END { 0 } else { self.hashes.end }
    }
}

/// A collection with a command that scans it.
pub trait Scanned: Compact {
    /// Returns the members of a small collection: one that does not store them by their hashes.
    fn unhashed_members(&self) -> Option<impl Iterator<Item = &[u8]>>;
}

impl Scanned for Set {
    fn unhashed_members(&self) -> Option<impl Iterator<Item = &[u8]>> {
        (!self.is_hashed()).then(|| self.members())
    }
}

impl Scanned for Hash {
    fn unhashed_members(&self) -> Option<impl Iterator<Item = &[u8]>> {
        (!self.is_hashed()).then(|| self.iter().map(|(field, _)| field))
    }
}

impl Scanned for SortedSet {
    fn unhashed_members(&self) -> Option<impl Iterator<Item = &[u8]>> {
        (!self.is_indexed()).then(|| self.iter().map(|(member, _)| member))
    }
}

impl<'a> Scan<'a> {
    /// Parses `cursor [option ...]`, for a collection of this type or, without one, for keys.
    pub fn parse(args: &'a [Bytes], scanned: Option<Type>) -> Parsed<Self> {
        let cursor = parse_cursor(&args[0])?;
        let mut scan = Self { cursor, count: DEFAULT_COUNT, with_values: true, ..Self::default() };
        let mut options = Options(&args[1..]);
        while let Some(option) = options.keyword() {
            match &*option {
                "MATCH" => scan.pattern = Some(options.value()?),
                "COUNT" => {
                    let count = options.integer()?;
                    ensure!(count > 0, SYNTAX_ERROR);
                    scan.count = count as usize;
                }
                "TYPE" if scanned.is_none() => scan.type_name = Some(options.value()?),
                "NOVALUES" if scanned == Some(Type::Hash) => scan.with_values = false,
                "NOSCORES" if scanned == Some(Type::SortedSet) => scan.with_values = false,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(scan)
    }

    pub fn matches(&self, member: &[u8]) -> bool {
        self.window.as_ref().is_none_or(|window| window.contains(member))
            && self.pattern.is_none_or(|pattern| glob_matches(pattern, member))
    }

    /// As in Redis, a collection with a compact encoding is one page, and no other is.
    fn fit_to_encoding(&mut self, db: Reader, collection: &impl Scanned) {
        // One that has shrunk during the scan would repeat the earlier pages.
        if self.cursor == 0 && collection.compact_encoding(db).is_some() {
            self.count = usize::MAX;
        } else if let Some(members) = collection.unhashed_members() {
            db.store.work.add_elements(collection.len());
            let members = paced(members).inspect(|member| db.store.work.add_bytes(member.len()));
            self.window = Some(Window::new(db.store.seed(), members, self));
        }
    }
}

/// Accepts what C's `strtoul` accepts.
fn parse_cursor(argument: &[u8]) -> Parsed<u64> {
    let text = text(argument);
    let cursor = match text.strip_prefix('-') {
        Some(digits) => digits.parse().map(u64::wrapping_neg),
        None if text.is_empty() => Ok(0),
        None => text.parse(),
    };
    cursor.map_err(|_| Frame::error("ERR invalid cursor"))
}

/// Makes the command `key cursor [option ...]`. `page` returns the next cursor and the items.
pub fn scan<T: Scanned>(args: &[Bytes], page: fn(&T, &Scan) -> (u64, Frame)) -> Parsed<impl Query> {
    // Redis checks the cursor before the key, and the options after it.
    parse_cursor(&args[2])?;
    Ok(move |db: Reader| {
        let Some(collection) = db.find::<T>(&args[1])? else {
            return Ok(array!["0", Frame::EMPTY]);
        };
        let mut scan = Scan::parse(&args[2..], Some(T::TYPE))?;
        let is_known = scan.with_values || T::TYPE == Type::Hash || db.store.has_safeguards();
        ensure!(is_known, SYNTAX_ERROR);
        if db.store.follows_redis_8() {
            scan.fit_to_encoding(db, &*collection);
            scan.has_short_scores = true;
        }
        db.store.work.add_elements(scan.count.min(collection.len()));
        let (cursor, items) = page(&collection, &scan);
        let cursor = scan.window.as_ref().map_or(cursor, Window::next_cursor);
        Ok(array![cursor.to_string(), items])
    })
}
