//! The keys for whose locks requests have lately waited longest at one leader. The root's
//! replica counts the waits at the client's node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_api::partitions::ContendedKey;

const KEYS_MAX: usize = 16;
/// A key's counts begin again after this long without a wait.
const CALM: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct Contention(BTreeMap<String, Waits>);

#[derive(Debug)]
struct Waits {
    count: u64,
    total: Duration,
    first_at: Instant,
    last_at: Instant,
}

impl Contention {
    /// Counts a wait that has ended now.
    pub fn add(&mut self, key: String, started: Instant) {
        let now = Instant::now();
        self.0.retain(|_, waits| now - waits.last_at < CALM);
        if self.0.len() >= KEYS_MAX && !self.0.contains_key(&key) {
            let oldest = self.0.values().map(|waits| waits.last_at).min();
            self.0.retain(|_, waits| Some(waits.last_at) != oldest);
        }
        let new = Waits { count: 0, total: Duration::ZERO, first_at: started, last_at: now };
        let waits = self.0.entry(key).or_insert(new);
        (waits.count, waits.total, waits.last_at) =
            (waits.count + 1, waits.total + (now - started), now);
    }

    pub fn worst(&self) -> Option<ContendedKey> {
        let recent = self.0.iter().filter(|(_, waits)| waits.last_at.elapsed() < CALM);
        recent.max_by_key(|(_, waits)| waits.total).map(|(key, waits)| ContendedKey {
            key: key.clone(),
            waits: waits.count,
            waited_ms: waits.total.as_millis() as u64,
            period_ms: (waits.last_at - waits.first_at).as_millis() as u64,
        })
    }
}
