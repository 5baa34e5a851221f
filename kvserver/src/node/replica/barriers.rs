//! Empty reads, which wake a replica's applier or wait for it.
//!
//! A replay or the load of a snapshot may take no job for an hour. The tier's wake-ups and a
//! follower's reads are frequent, so their barriers must not pile up in the applier's queue.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_raft::core::types::Index;

use super::{Query, RaftGroup};
use crate::node::oneshot;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct Barriers {
    wake_up: Tracked,
    /// The last one whose wait has timed out.
    abandoned: Tracked,
}

/// A barrier, by the token that it holds while it is in the queue.
#[derive(Default)]
struct Tracked(Mutex<Weak<()>>);

impl Tracked {
    fn is_queued(&self) -> bool {
        self.0.lock().strong_count() > 0
    }

    fn set(&self, token: &Arc<()>) {
        *self.0.lock() = Arc::downgrade(token);
    }
}

impl Barriers {
    /// Gives the applier a job, unless it has yet to take the last one.
    pub fn wake(&self, group: &impl Applier) {
        if !self.wake_up.is_queued() {
            let token = Arc::default();
            self.wake_up.set(&token);
            group.enqueue(0, move |_| drop(token));
        }
    }

    /// Returns whether the applier reaches `index` by `deadline`.
    pub fn wait(&self, group: &impl Applier, index: Index, deadline: Instant) -> bool {
        // Read indexes rise, so this rarely adds a wait, and only on a node that already lags.
        while self.abandoned.is_queued() {
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                return false;
            }
            std::thread::sleep(time_left.min(POLL_INTERVAL));
        }
        let ((sender, result), token) = (oneshot::pair(), Arc::default());
        let held = Arc::clone(&token);
        group.enqueue(index, move |has_passed| {
            drop(held);
            sender.send(has_passed);
        });
        result.wait_until(deadline).unwrap_or_else(|| {
            self.abandoned.set(&token);
            false
        })
    }
}

/// Where barriers wait.
pub(crate) trait Applier {
    /// Calls `reply` once `index` is applied, or with `false` if the group stops.
    fn enqueue(&self, index: Index, reply: impl FnOnce(bool) + Send + 'static);
}

impl Applier for RaftGroup {
    fn enqueue(&self, index: Index, reply: impl FnOnce(bool) + Send + 'static) {
        self.read_at(index, Query::barrier(), move |read| reply(read.is_ok()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Queue = Mutex<Vec<Box<dyn FnOnce(bool) + Send>>>;

    impl Applier for Queue {
        fn enqueue(&self, _: Index, reply: impl FnOnce(bool) + Send + 'static) {
            self.lock().push(Box::new(reply));
        }
    }

    #[test]
    fn busy_applier_gets_one_barrier_of_each_kind_until_it_takes_them() {
        let (barriers, queue) = (Barriers::default(), Queue::default());
        for _ in 0..2 {
            for index in 1..10 {
                barriers.wake(&queue);
                assert!(!barriers.wait(&queue, index, Instant::now()));
            }
            assert_eq!(queue.lock().len(), 2);
            queue.lock().drain(..).for_each(|reply| reply(true));
        }
    }

    /// Replies at once.
    struct Idle {
        is_running: bool,
    }

    impl Applier for Idle {
        fn enqueue(&self, _: Index, reply: impl FnOnce(bool) + Send + 'static) {
            reply(self.is_running);
        }
    }

    #[test]
    fn wait_behind_an_abandoned_barrier_gets_its_own_result() {
        for is_running in [true, false] {
            let (barriers, queue) = (Barriers::default(), Queue::default());
            assert!(!barriers.wait(&queue, 1, Instant::now()));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::thread::sleep(3 * POLL_INTERVAL);
                    queue.lock().drain(..).for_each(|reply| reply(true));
                });
                let deadline = Instant::now() + Duration::from_secs(60);
                assert_eq!(barriers.wait(&Idle { is_running }, 2, deadline), is_running);
                assert!(queue.lock().is_empty());
            });
        }
    }
}
