//! What one user consumes on this node, and what was refused. The user's connections share it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::store::users::{Limit, User};

use crate::lock;

#[derive(Default)]
pub(super) struct Meter {
    /// Of requests, and of bytes.
    buckets: Mutex<[LeakyBucket; 2]>,
    /// By the name of a limit, or the reason in `ACL LOG`.
    pub refusals: Mutex<BTreeMap<&'static str, u64>>,
}

/// Holds one second's allowance. A large request or reply overfills it, and is paid off later.
#[derive(Default)]
struct LeakyBucket {
    level: f64,
    drained_at: Option<Instant>,
}

impl LeakyBucket {
    fn has_space(&mut self, per_second: u64, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.drained_at.replace(now).unwrap_or(now));
        let left = self.level - elapsed.as_secs_f64() * per_second as f64;
        self.level = if per_second == 0 { 0.0 } else { left.max(0.0) };
        per_second == 0 || self.level + 1.0 <= per_second as f64
    }
}

impl Meter {
    pub fn count_refusal(&self, reason: &'static str) {
        *lock(&self.refusals).entry(reason).or_default() += 1;
    }

    /// Counts a refusal and returns its reply.
    pub fn refuse(&self, user: &User, limit: Limit) -> Frame {
        self.count_refusal(limit.name());
        let (name, value) = (limit.name(), user.limit(limit).unwrap_or(0));
        error!("LIMIT user '{}' is at its limit {name}={value} on this node", text(&user.name))
    }

    /// Takes a number of requests and of bytes from the user's allowance, or neither.
    pub fn take(&self, user: &User, amounts: [usize; 2]) -> Parsed<()> {
        let (mut buckets, now) = (lock(&self.buckets), Instant::now());
        for (bucket, limit) in buckets.iter_mut().zip([Limit::Requests, Limit::Bytes]) {
            ensure!(
                bucket.has_space(user.limit(limit).unwrap_or(0), now),
                self.refuse(user, limit)
            );
        }
        buckets.iter_mut().zip(amounts).for_each(|(bucket, amount)| bucket.level += amount as f64);
        Ok(())
    }

    pub fn charge_reply(&self, bytes: usize) {
        lock(&self.buckets)[1].level += bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn bucket_admits_one_burst_and_then_its_rate() {
        let (mut bucket, start, mut admitted) = (LeakyBucket::default(), Instant::now(), 0);
        for ms in 0..=10_005 {
            if bucket.has_space(100, start + Duration::from_millis(ms)) {
                bucket.level += 1.0;
                admitted += 1;
            }
        }
        assert_eq!(admitted, 100 + 10 * 100);
    }
}
