//! Estimates what a command costs before it runs, so that a long one can leave the worker that
//! consensus runs on. The unit is a visit of one record, about a microsecond.
//!
//! The estimate decides where a command runs, never what it does. A command whose time is not
//! bounded by the size of its arguments needs a line in [`cost`].

use bytes::Bytes;

use super::{Action, Read, find, transaction};
use crate::resp::Reply;
use crate::store::Store;

/// Work from this cost on is too long for a fiber.
pub(crate) const LONG_COST: usize = 8192;
/// Copying or comparing this many bytes costs 1.
const BYTES_PER_UNIT: usize = 256;
/// Matching takes the product of the lengths of pattern and key.
const SHORT_PATTERN_BYTES_MAX: usize = 64;
/// A flush visits every bucket.
const FLUSH_COST: usize = 256;

/// Returns the cost of parsing, copying or encoding arguments.
pub(crate) fn size_cost(arguments: &[Bytes]) -> usize {
    arguments.iter().map(|argument| 1 + argument.len() / BYTES_PER_UNIT).sum()
}

/// Whether it takes long to parse, copy or encode these commands.
pub(crate) fn are_large(commands: &[Vec<Bytes>]) -> bool {
    commands.iter().map(|arguments| size_cost(arguments)).sum::<usize>() >= LONG_COST
}

/// Whether it may take long to decode a message of this size. An argument can be two bytes.
pub(crate) fn is_large_message(bytes: usize) -> bool {
    bytes >= 16 * LONG_COST
}

/// Returns the cost of executing a command on `store`.
pub(crate) fn cost(store: &Store, now_ms: u64, arguments: &[Bytes]) -> usize {
    let Ok(spec) = find(arguments) else { return 1 };
    let visits = match (spec.action, spec.name) {
        (Action::Read(parse), _) if spec.reads_all_keys() => read_cost(store, now_ms, parse(arguments)),
        (Action::Transaction, _) => transaction::parse(arguments).map_or(0, |parsed| {
            parsed.commands.iter().map(|command| cost(store, now_ms, command)).fold(0, usize::saturating_add)
        }),
        (_, "append") => {
            store.get(&arguments[1], now_ms).map_or(0, |record| record.value_slice().len() / BYTES_PER_UNIT)
        }
        (_, "flushall" | "flushdb") => FLUSH_COST,
        _ => 0,
    };
    visits.saturating_add(size_cost(arguments))
}

fn read_cost(store: &Store, now_ms: u64, read: Result<Read<'_>, Reply>) -> usize {
    let has_expired = store.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms);
    let skipped = if has_expired { store.expiring_len() } else { 0 };
    match read {
        Ok(Read::Keys(_)) => LONG_COST,
        Ok(Read::Scan { pattern: Some(pattern), .. }) if pattern.len() > SHORT_PATTERN_BYTES_MAX => LONG_COST,
        Ok(Read::Scan { count, pattern, .. }) => {
            let record_cost = 1 + store.bytes() as usize / store.stored_len().max(1) / BYTES_PER_UNIT;
            count.saturating_mul(1 + pattern.map_or(0, <[u8]>::len) * record_cost)
        }
        Ok(Read::Range(range)) => range.limit.saturating_add(skipped),
        _ => skipped,
    }
}
