//! Empty reads, which wake a replica's applier or wait for it.
//!
//! A replay or the load of a snapshot may take no job for an hour. The tier's wake-ups, probes and
//! a follower's reads are frequent, so their barriers must not pile up in the applier's queue.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_raft::core::types::Index;

use super::{Query, RaftGroup};
use crate::node::oneshot;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What the applier must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Barrier {
    At(Index),
    /// All that was committed before. Only a leader that a majority confirms passes it.
    Linearizable,
}

impl Barrier {
    /// Returns whether this barrier cannot pass before `queued`.
    fn is_behind(self, queued: Self) -> bool {
        match (self, queued) {
            (Self::At(own), Self::At(other)) => other <= own,
            _ => self == queued,
        }
    }
}

/// A barrier holds the target of its weak reference while it is in the queue.
#[derive(Default)]
pub(crate) struct Barriers {
    wake_up: Mutex<Weak<WakeUp>>,
    /// Those whose wait has timed out.
    abandoned: Mutex<Vec<Weak<Barrier>>>,
}

impl Barriers {
    /// Gives the applier a job, unless it has yet to take the last one. Returns the job.
    pub fn wake(&self, group: &impl Applier) -> Arc<WakeUp> {
        let last = self.wake_up.lock().upgrade();
        last.filter(|job| job.is_queued()).unwrap_or_else(|| {
            let job = Arc::<WakeUp>::default();
            *self.wake_up.lock() = Arc::downgrade(&job);
            let held = Arc::clone(&job);
            group.enqueue(Barrier::At(0), move |has_run| _ = held.has_run.set(has_run));
            job
        })
    }

    /// Returns whether the applier passes `barrier` by `deadline`.
    pub fn wait(&self, group: &impl Applier, barrier: Barrier, deadline: Instant) -> bool {
        if !poll_until(deadline, || !self.is_behind_abandoned(barrier)) {
            return false;
        }
        let ((sender, result), held) = (oneshot::pair(), Arc::new(barrier));
        let queued = Arc::downgrade(&held);
        group.enqueue(barrier, move |has_passed| {
            drop(held);
            sender.send(has_passed);
        });
        result.wait_until(deadline).unwrap_or_else(|| {
            self.abandoned.lock().push(queued);
            false
        })
    }

    fn is_behind_abandoned(&self, barrier: Barrier) -> bool {
        let mut abandoned = self.abandoned.lock();
        abandoned.retain(|queued| queued.strong_count() > 0);
        abandoned.iter().filter_map(Weak::upgrade).any(|queued| barrier.is_behind(*queued))
    }
}

/// A job that does nothing.
#[derive(Default)]
pub(crate) struct WakeUp {
    /// `false` if the group has stopped first.
    has_run: OnceLock<bool>,
}

impl WakeUp {
    /// Returns whether any of `jobs` runs by `deadline`.
    pub fn wait_for_any(jobs: &[Arc<Self>], deadline: Instant) -> bool {
        let any_has_run = || jobs.iter().any(|job| job.has_run.get() == Some(&true));
        poll_until(deadline, || any_has_run() || !jobs.iter().any(|job| job.is_queued()));
        any_has_run()
    }

    fn is_queued(&self) -> bool {
        self.has_run.get().is_none()
    }
}

/// Returns whether `condition` holds by `deadline`.
fn poll_until(deadline: Instant, condition: impl Fn() -> bool) -> bool {
    while !condition() {
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() {
            return false;
        }
        std::thread::sleep(time_left.min(POLL_INTERVAL));
    }
    true
}

/// Where barriers wait.
pub(crate) trait Applier {
    /// Calls `reply` once `barrier` has passed, or with `false` if it never will.
    fn enqueue(&self, barrier: Barrier, reply: impl FnOnce(bool) + Send + 'static);
}

impl Applier for RaftGroup {
    fn enqueue(&self, barrier: Barrier, reply: impl FnOnce(bool) + Send + 'static) {
        let query = Query::barrier();
        match barrier {
            Barrier::At(index) => self.read_at(index, query, move |read| reply(read.is_ok())),
            Barrier::Linearizable => self.read_with(query, move |read| reply(read.is_ok())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Barrier::{At, Linearizable};
    use super::*;

    type Queue = Mutex<Vec<Box<dyn FnOnce(bool) + Send>>>;

    impl Applier for Queue {
        fn enqueue(&self, _: Barrier, reply: impl FnOnce(bool) + Send + 'static) {
            self.lock().push(Box::new(reply));
        }
    }

    /// Replies at once.
    struct Idle {
        is_running: bool,
    }

    impl Applier for Idle {
        fn enqueue(&self, _: Barrier, reply: impl FnOnce(bool) + Send + 'static) {
            reply(self.is_running);
        }
    }

    #[test]
    fn busy_applier_gets_one_barrier_of_each_kind_until_it_takes_them() {
        let (barriers, queue) = (Barriers::default(), Queue::default());
        for _ in 0..2 {
            for index in 1..10 {
                assert!(!WakeUp::wait_for_any(&[barriers.wake(&queue)], Instant::now()));
                assert!(!barriers.wait(&queue, At(index), Instant::now()));
                assert!(!barriers.wait(&queue, Linearizable, Instant::now()));
            }
            assert_eq!(queue.lock().len(), 3);
            queue.lock().drain(..).for_each(|reply| reply(true));
        }
    }

    #[test]
    fn abandoned_barrier_delays_only_those_that_cannot_pass_before_it() {
        for (abandoned, next, passes) in [
            (At(5), At(4), true),
            (At(5), At(5), false),
            (At(5), Linearizable, true),
            (Linearizable, At(5), true),
        ] {
            let (barriers, queue) = (Barriers::default(), Queue::default());
            assert!(!barriers.wait(&queue, abandoned, Instant::now()));
            let has_passed = barriers.wait(&Idle { is_running: true }, next, Instant::now());
            assert_eq!(has_passed, passes, "{next:?} after {abandoned:?}");
        }
    }

    #[test]
    fn wait_behind_an_abandoned_barrier_gets_its_own_result() {
        for is_running in [true, false] {
            let (barriers, queue) = (Barriers::default(), Queue::default());
            assert!(!barriers.wait(&queue, At(1), Instant::now()));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::thread::sleep(3 * POLL_INTERVAL);
                    queue.lock().drain(..).for_each(|reply| reply(true));
                });
                let deadline = Instant::now() + Duration::from_secs(60);
                assert_eq!(barriers.wait(&Idle { is_running }, At(2), deadline), is_running);
                assert!(queue.lock().is_empty());
            });
        }
    }

    #[test]
    fn wake_up_counts_only_if_it_runs_after_the_call() {
        let (barriers, queue) = (Barriers::default(), Queue::default());
        let _earlier = barriers.wake(&Idle { is_running: true });
        let jobs = [Barriers::default().wake(&Idle { is_running: false }), barriers.wake(&queue)];
        assert!(!WakeUp::wait_for_any(&jobs, Instant::now()));
        queue.lock().drain(..).for_each(|reply| reply(true));
        assert!(WakeUp::wait_for_any(&jobs, Instant::now()));
    }
}
