//! The measurement of `HOTKEYS`: which keys take the most time and traffic of this node's clients.
//!
//! While none runs, a batch costs one load. Memory is bounded, so the totals of keys that are used
//! too little to stay in the table are too low.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use squall_kvserver_core::command::{Call, Random};
use squall_kvserver_core::host::paced;
use squall_resp::Frame;

use super::command_log::request_bytes;
use crate::sync::{StdMutex, StdMutexGuard};
use crate::unix_time;

/// A full ranking drops the lighter half of its keys.
const RANKED_KEYS_MAX: usize = 4096;
/// Longer keys count by their start.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct HotKeys {
    /// Invariant: set while the session has not ended. The next batch corrects it otherwise.
    is_tracking: AtomicBool,
    /// Held across yields while a call with many keys is counted.
    session: StdMutex<Option<HotKeySession>>,
}

/// The options of `HOTKEYS START`.
pub(crate) struct HotKeyOptions {
    pub ranks_time: bool,
    pub ranks_bytes: bool,
    pub shown_keys: usize,
    pub duration: Option<Duration>,
    /// One in this many commands enters the rankings.
    pub sample_ratio: usize,
}

pub(crate) struct HotKeySession {
    pub options: HotKeyOptions,
    pub start: Reading,
    end: Option<Reading>,
    /// These two count all commands.
    pub total_us: u64,
    pub total_bytes: u64,
    pub by_time_us: Ranking,
    pub by_bytes: Ranking,
    random: Random,
}

/// The clocks of the process.
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    pub at: Instant,
    pub unix_time: Duration,
    pub user_ms: i64,
    pub system_ms: i64,
}

/// The heaviest keys, with their weights.
#[derive(Default)]
pub(crate) struct Ranking(BTreeMap<Vec<u8>, u64>);

impl HotKeys {
    #[inline]
    pub fn is_tracking(&self) -> bool {
        self.is_tracking.load(Relaxed)
    }

    /// Locks the session, after ending it if its time is over.
    pub fn lock(&self) -> StdMutexGuard<'_, Option<HotKeySession>> {
        let mut guard = self.session.lock();
        if let Some(session) = &mut *guard
            && let Some(duration) = session.options.duration
            && session.is_running()
            && session.start.at.elapsed() >= duration
        {
            session.end = Some(Reading { at: session.start.at + duration, ..Reading::now() });
        }
        self.is_tracking.store(guard.as_ref().is_some_and(HotKeySession::is_running), Relaxed);
        guard
    }

    /// Replaces a session that has ended. Returns false if one runs.
    pub fn start(&self, options: HotKeyOptions) -> bool {
        let mut session = self.lock();
        if self.is_tracking.swap(true, Relaxed) {
            return false;
        }
        *session = Some(HotKeySession {
            options,
            start: Reading::now(),
            end: None,
            total_us: 0,
            total_bytes: 0,
            by_time_us: Ranking::default(),
            by_bytes: Ranking::default(),
            random: Random(0),
        });
        true
    }

    /// Counts calls that took `took_us` together.
    #[cold]
    pub fn count(&self, calls: &[Call], replies: &[Frame], took_us: u64) {
        let mut session = self.lock();
        let Some(session) = session.as_mut().filter(|session| session.is_running()) else { return };
        for (call, reply) in paced(calls).zip(replies) {
            let bytes = request_bytes(call) + reply.encoded_bytes_min();
            session.count(call, took_us / calls.len() as u64, bytes as u64);
        }
    }
}

impl HotKeySession {
    pub fn is_running(&self) -> bool {
        self.end.is_none()
    }

    /// Returns the clocks at its end, or now.
    pub fn latest(&self) -> Reading {
        self.end.unwrap_or_else(Reading::now)
    }

    pub fn stop(&mut self) {
        self.end = Some(self.latest());
    }

    /// The keys of a call share its cost.
    fn count(&mut self, call: &Call, took_us: u64, bytes: u64) {
        self.total_us += took_us;
        self.total_bytes += bytes;
        if self.random.below(self.options.sample_ratio) != 0 {
            return;
        }
        let keys: Vec<_> = call.all().flat_map(Call::keys).collect();
        for key in paced(&keys) {
            if self.options.ranks_time {
                self.by_time_us.add(key, took_us / keys.len() as u64);
            }
            if self.options.ranks_bytes {
                self.by_bytes.add(key, bytes / keys.len() as u64);
            }
        }
    }
}

impl Reading {
    fn now() -> Self {
        let usage = getrusage(UsageWho::RUSAGE_SELF).ok();
        Self {
            at: Instant::now(),
            unix_time: unix_time(),
            user_ms: usage.map_or(0, |usage| usage.user_time().num_milliseconds()),
            system_ms: usage.map_or(0, |usage| usage.system_time().num_milliseconds()),
        }
    }
}

impl Ranking {
    fn add(&mut self, key: &[u8], weight: u64) {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        if let Some(total) = self.0.get_mut(key) {
            *total += weight;
            return;
        }
        if self.0.len() == RANKED_KEYS_MAX {
            let mut weights: Vec<u64> = self.0.values().copied().collect();
            let (_, &mut median, _) = weights.select_nth_unstable(RANKED_KEYS_MAX / 2);
            self.0.retain(|_, weight| *weight > median);
        }
        self.0.insert(key.to_vec(), weight);
    }

    /// Returns the heaviest keys, in descending order.
    pub fn top(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut keys: Vec<_> = self.0.iter().map(|(key, weight)| (&key[..], *weight)).collect();
        keys.sort_by_key(|(_, weight)| Reverse(*weight));
        keys.truncate(count);
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_key_stays_among_many_cold_ones() {
        let mut ranking = Ranking::default();
        for number in 0..50_000_u32 {
            ranking.add(&number.to_le_bytes(), 1);
            if number % 100 == 0 {
                ranking.add(b"hot", 1);
            }
        }
        assert!(ranking.0.len() <= RANKED_KEYS_MAX);
        assert_eq!(ranking.top(1), [(&b"hot"[..], 500)]);
    }
}
