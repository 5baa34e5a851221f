//! Estimates how long a restart would replay the log, from the time that the applier has needed.
//!
//! The size of the log does not bound that time: a short command can compute for seconds.

use std::time::Duration;

/// The replay that is always acceptable.
const LIMIT_MIN: Duration = Duration::from_secs(2);
/// The limit grows with the state, at a fraction of the rate at which snapshots are written.
/// Otherwise a busy member with a large state would write one snapshot after another.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 16 << 20;

/// The time spent on the entries since the last snapshot began.
#[derive(Default)]
pub(super) struct ReplayTime {
    spent: Duration,
    is_reported: bool,
}

impl ReplayTime {
    /// Returns true once, when a snapshot becomes due. `snapshot_bytes` is the last one's size.
    pub fn add(&mut self, time: Duration, snapshot_bytes: u64) -> bool {
        self.spent += time;
        let limit = LIMIT_MIN.max(Duration::from_secs(snapshot_bytes / SNAPSHOT_BYTES_PER_SECOND));
        self.spent >= limit && !std::mem::replace(&mut self.is_reported, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_due_once_and_later_for_a_large_state() {
        for (snapshot_bytes, seconds) in [(0, 2), (1 << 30, 64)] {
            let mut time = ReplayTime::default();
            let due = (1..200).filter(|_| time.add(Duration::from_secs(1), snapshot_bytes));
            assert_eq!(Vec::from_iter(due), [seconds]);
        }
    }
}
