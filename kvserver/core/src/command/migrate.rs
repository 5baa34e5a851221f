//! The syntax of `MIGRATE`, which the front end executes.

use core::ops::Range;

use super::prelude::*;

pub const KEY: usize = 3;
const FIRST_OPTION: usize = 6;

/// Returns each option with the positions of its values, which may be beyond the end. Execution,
/// key specifications and redaction share it, so they agree about a password such as `KEYS`.
pub fn options(args: &[Bytes]) -> impl Iterator<Item = (Keyword, Range<usize>)> {
    let mut next = FIRST_OPTION;
    core::iter::from_fn(move || {
        let option = keyword(args.get(next)?);
        let start = next + 1;
        next = match &*option {
            "AUTH" => start + 1,
            "AUTH2" => start + 2,
            "KEYS" => args.len(),
            _ => start,
        };
        Some((option, start..next))
    })
}

pub fn key_positions(args: &[Bytes]) -> Range<usize> {
    let listed = paced(options(args)).find(|(option, _)| &**option == "KEYS");
    listed.map_or(KEY..KEY + 1, |(_, keys)| keys)
}

/// Whether an argument follows `AUTH` or `AUTH2`, also where these are misplaced.
pub fn is_secret(args: &[Bytes], at: usize) -> bool {
    let follows = |distance, word| at >= distance && is(&args[at - distance], word);
    follows(1, "AUTH") || follows(1, "AUTH2") || follows(2, "AUTH2")
}
