//! The cursor and options of `SCAN`, `SSCAN`, `HSCAN` and `ZSCAN`.

use crate::command::prelude::*;
use crate::store::types::Typed;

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
        self.pattern.is_none_or(|pattern| glob_matches(pattern, member))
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
pub fn scan<T: Typed>(args: &[Bytes], page: fn(&T, &Scan) -> (u64, Frame)) -> Parsed<impl Query> {
    // Redis checks the cursor before the key, and the options after it.
    parse_cursor(&args[2])?;
    Ok(move |db: Reader| {
        let Some(collection) = db.find::<T>(&args[1])? else {
            return Ok(array!["0", Frame::EMPTY]);
        };
        let scan = Scan::parse(&args[2..], Some(T::TYPE))?;
        let is_known = scan.with_values || T::TYPE == Type::Hash || db.store.has_safeguards();
        ensure!(is_known, SYNTAX_ERROR);
        db.store.work.add_elements(scan.count.min(collection.len()));
        let (cursor, items) = page(&collection, &scan);
        Ok(array![cursor.to_string(), items])
    })
}
