//! Where the keys are among a command's arguments, as in Redis's key specifications.

use core::ops::Range;

use super::prelude::*;

/// A group of keys.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// The argument at which the search begins. The command's name is argument 0.
    pub start: usize,
    pub search: Search,
    /// The words of Redis's key specifications, such as `RW insert`.
    pub access: &'static str,
}

/// Where a group of keys is, from the argument [`KeySpec::start`] on.
#[derive(Clone, Copy, Debug)]
pub enum Search {
    /// Up to `last`, which counts from the end if it is negative.
    Range { last: i64, step: usize },
    /// After their number.
    Counted,
    /// After their number, each with a value.
    CountedPairs,
    /// One, after this keyword.
    After(&'static str),
    /// The first half of what follows `STREAMS`.
    Streams,
    /// That argument, or all after the option `KEYS`.
    Migrate,
}

impl KeySpec {
    /// Returns the indexes of the keys in `args`, which may be malformed.
    pub fn positions(&self, args: &[Bytes]) -> impl Iterator<Item = usize> + use<> {
        let (span, step) = match self.search {
            Search::Range { last, step } => (ranks(self.start as i64, last, args.len()), step),
            Search::Counted => (counted_keys(args, self.start, 1), 1),
            Search::CountedPairs => (counted_keys(args, self.start, 2), 2),
            Search::After(keyword) => (key_after(args, self.start, keyword), 1),
            Search::Streams => (stream_keys(args), 1),
            Search::Migrate => (super::migrate::key_positions(args), 1),
        };
        (span.start..span.end.min(args.len())).step_by(step)
    }

    /// Whether the keyword that it finds may be an option's value, as in `SORT a STORE store ASC`.
    pub(crate) fn is_ambiguous(&self, args: &[Bytes]) -> bool {
        let takes_value = |word| ["BY", "GET", "STORE", "STOREDIST"].iter().any(|it| is(word, it));
        matches!(self.search, Search::After(_))
            && self.positions(args).any(|at| at >= self.start + 2 && takes_value(&args[at - 2]))
    }
}

const NO_KEYS: Range<usize> = 0..0;

fn counted_keys(args: &[Bytes], count_at: usize, step: usize) -> Range<usize> {
    let first = count_at + 1;
    match args.get(count_at).map(count) {
        Some(Ok(keys)) if keys <= (args.len() - first).div_ceil(step) => first..first + keys * step,
        // A call that counts more keys than it has is invalid, and uses none.
        _ => NO_KEYS,
    }
}

/// The last occurrence of the keyword counts.
fn key_after(args: &[Bytes], start: usize, keyword: &str) -> Range<usize> {
    let key_at = (start + 1..args.len()).rfind(|at| is(&args[at - 1], keyword));
    key_at.map_or(NO_KEYS, |at| at..at + 1)
}

fn stream_keys(args: &[Bytes]) -> Range<usize> {
    let mut at = 1;
    while let Some(word) = args.get(at)
        && !is(word, "STREAMS")
    {
        // A group or a consumer may be named like the keyword.
        at += if is(word, "GROUP") { 3 } else { 1 };
    }
    let first = at + 1;
    let keys_and_ids = args.len().saturating_sub(first);
    first..first + keys_and_ids / 2
}
