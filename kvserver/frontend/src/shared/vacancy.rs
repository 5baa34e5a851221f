//! Lets other nodes skip this one when they publish, while it has no subscribers.
//!
//! The node promises to confirm no subscription for a short time. Until that ends, a publisher's
//! node knows the result of a message without sending it. A first subscriber waits for the end.

use std::time::{Duration, Instant};

/// How long a promise binds its giver.
const PROMISE: Duration = Duration::from_millis(20);
/// For how long after its request a node may rely on a promise. The rest allows for clock drift.
pub const VACANCY_RELIED_ON: Duration = Duration::from_millis(16);
/// A node whose subscribers come and go makes no promises, so that they do not wait.
const VACANT_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Vacancy {
    given_at: Option<Instant>,
    subscribed_at: Option<Instant>,
}

impl Vacancy {
    /// Makes a promise, unless a client has subscribed lately. The node must have no subscriber.
    pub(super) fn promise(&mut self, now: Instant) -> bool {
        let is_vacant = self.subscribed_at.is_none_or(|at| now >= at + VACANT_AFTER);
        if is_vacant {
            self.given_at = Some(now);
        }
        is_vacant
    }

    /// Announces a subscription, and returns how long it must wait.
    pub fn end(&mut self, now: Instant) -> Duration {
        self.subscribed_at = Some(now);
        self.given_at.map_or(Duration::ZERO, |at| (at + PROMISE).saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_outwait_the_promise_and_prevent_the_next() {
        let start = Instant::now();
        let mut vacancy = Vacancy::default();
        assert!(vacancy.promise(start));
        assert_eq!(vacancy.end(start + PROMISE / 4), PROMISE * 3 / 4);
        assert_eq!(vacancy.end(start + PROMISE / 2), PROMISE / 2);
        assert!(!vacancy.promise(start + VACANT_AFTER));
        assert_eq!(vacancy.end(start + VACANT_AFTER), Duration::ZERO);
        assert!(vacancy.promise(start + 2 * VACANT_AFTER));
    }
}
