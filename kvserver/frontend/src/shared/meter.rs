//! What one user consumes on this node, and what was refused. The user's connections share it.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;
use squall_kvserver_core::command::prelude::text;
use squall_kvserver_core::store::users::{Limit, User};
use squall_resp::{Frame, error};

#[derive(Default)]
pub struct Meter {
    buckets: Mutex<Buckets>,
    /// By the name of a limit, or the reason in `ACL LOG`.
    refusals: Mutex<BTreeMap<&'static str, u64>>,
}

/// What a call takes from its user's allowance.
pub struct Usage {
    pub requests: usize,
    pub bytes: usize,
}

#[derive(Default)]
struct Buckets {
    requests: LeakyBucket,
    /// Of requests and replies.
    bytes: LeakyBucket,
}

/// Holds one second's allowance. A large request or reply overfills it, and is paid off later.
#[derive(Default)]
struct LeakyBucket {
    /// As of `drained_at`.
    level: f64,
    drained_at: Option<Instant>,
}

impl LeakyBucket {
    /// Drains the bucket until `now`, and returns whether one more unit fits.
    fn admits(&mut self, per_second: Option<u64>, now: Instant) -> bool {
        let drained_at = self.drained_at.replace(now).unwrap_or(now);
        let Some(per_second) = per_second else {
            self.level = 0.0;
            return true;
        };
        let capacity = per_second as f64;
        let leaked = now.saturating_duration_since(drained_at).as_secs_f64() * capacity;
        self.level = (self.level - leaked).max(0.0);
        self.level + 1.0 <= capacity
    }
}

impl Meter {
    pub fn count_refusal(&self, reason: &'static str) {
        *self.refusals.lock().entry(reason).or_default() += 1;
    }

    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        self.refusals.lock().clone()
    }

    /// Counts a refusal and returns its reply.
    pub fn refuse(&self, user: &User, limit: Limit) -> Frame {
        let name = limit.name();
        let value = user.limit(limit).unwrap_or_default();
        self.count_refusal(name);
        error!("LIMIT user '{}' is at its limit {name}={value} on this node", text(&user.name))
    }

    /// Takes all of `usage` from the user's allowance, or nothing.
    pub fn charge_request(&self, user: &User, usage: Usage) -> Result<(), Frame> {
        let mut buckets = self.buckets.lock();
        let now = Instant::now();
        if !buckets.requests.admits(user.limit(Limit::Requests), now) {
            return Err(self.refuse(user, Limit::Requests));
        }
        if !buckets.bytes.admits(user.limit(Limit::Bytes), now) {
            return Err(self.refuse(user, Limit::Bytes));
        }
        buckets.requests.level += usage.requests as f64;
        buckets.bytes.level += usage.bytes as f64;
        Ok(())
    }

    pub fn charge_reply(&self, bytes: usize) {
        self.buckets.lock().bytes.level += bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn bucket_admits_one_burst_and_then_its_rate() {
        let mut bucket = LeakyBucket::default();
        let start = Instant::now();
        let mut admitted = 0;
        for ms in 0..=10_005 {
            if bucket.admits(Some(100), start + Duration::from_millis(ms)) {
                bucket.level += 1.0;
                admitted += 1;
            }
        }
        assert_eq!(admitted, 100 + 10 * 100);
    }
}
