//! Estimates of how long work takes, which decide whether it may run on a fiber.

use bytes::Bytes;

/// Work from this cost on is too long for a fiber. The unit is about a microsecond.
pub const LONG_COST: usize = 8192;

/// Copying or comparing this many bytes costs 1.
const BYTES_PER_UNIT: usize = 256;

/// Returns the cost of parsing, copying or encoding arguments. The unit is about a microsecond.
#[inline]
pub fn size_cost(args: &[Bytes]) -> usize {
    args.iter().map(|argument| 1 + argument.len() / BYTES_PER_UNIT).sum()
}

/// Whether it may take long to decode a message of this size. An argument can be two bytes.
#[inline]
pub fn is_large_message(bytes: usize) -> bool {
    bytes >= 16 * LONG_COST
}
