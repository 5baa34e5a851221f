//! Holds expiries back, so that only the source's `DEL` removes a key.
//!
//! A held time is in the distant future. `IMPORT RELEASE` turns it back into the real one.

use std::time::UNIX_EPOCH;

use squall_client::limits::HELD_EXPIRIES_MS;

/// 1978: in the past, but far enough from 0 that a corrected log time stays in the held range.
const HELD_MS_MIN: u64 = 1 << 38;

pub fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Moves an expiry into [`HELD_EXPIRIES_MS`]. It keeps the order of times, for `GT` and `LT`.
pub fn hold(at_ms: u64) -> u64 {
    let std::ops::Range { start, end } = HELD_EXPIRIES_MS;
    if at_ms >= end { at_ms } else { (start + at_ms.max(HELD_MS_MIN)).min(end - 1) }
}
