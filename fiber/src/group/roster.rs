//! Counts a group's running members, queues those above the limit, and waits for the last one.
//!
//! Each running member has a [`Seat`]. A member that ends passes its seat to the first queued one,
//! so the queue is empty unless all seats are taken.

use crate::ambient::Heritage;
use crate::fiber::WaitKind;
use crate::handle::Builder;
use crate::heap;
use crate::lock::Lock;
use crate::region::Inheritance;
use crate::scheduler::Scheduler;
use crate::sync::{Reason, Signal, WaitError, WaitLimit};
use crate::token::CancellationToken;
use core::any::Any;
use core::panic::AssertUnwindSafe;
use core::sync::atomic::{AtomicBool, Ordering};
use std::panic::catch_unwind;
use std::sync::Arc;
use std::time::Instant;

/// A member's code. It may borrow until [`Roster::wait_for_all`] returns.
pub(super) type Job = Box<dyn FnOnce() + Send>;
pub(super) type Panic = Box<dyn Any + Send>;

pub(super) struct Roster {
    inheritance: Inheritance,
    running_max: usize,
    /// Where a plain thread starts members, if not in the default scheduler.
    for_threads: Option<&'static Scheduler>,
    /// The fiber that runs the group's body; `None` for a plain thread.
    owner: Option<u64>,
    /// The group has failed or has cancelled itself, so its outcome does not depend on more work.
    is_stopped: AtomicBool,
    state: Lock<State>,
    seat_freed: Signal,
}

struct State {
    running: usize,
    queued: heap::Queue<(Builder, Job)>,
    first_panic: Option<Panic>,
}

fn caller() -> Option<u64> {
    crate::with_current(|current| current.map(|current| current.id()))
}

impl Roster {
    pub(super) fn new(
        inheritance: Inheritance,
        running_max: usize,
        for_threads: Option<&'static Scheduler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            inheritance,
            running_max,
            for_threads,
            owner: caller(),
            is_stopped: AtomicBool::new(false),
            state: Lock::new(State { running: 0, queued: heap::Queue::new(), first_panic: None }),
            seat_freed: Signal::new(),
        })
    }

    pub(super) fn token(&self) -> &CancellationToken {
        &self.inheritance.token
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.inheritance.deadline
    }

    pub(super) fn running(&self) -> usize {
        self.state.lock().running
    }

    /// Cancels the group. Returns true for the first call.
    pub(super) fn stop(&self) -> bool {
        let is_first = !self.is_stopped.swap(true, Ordering::AcqRel);
        self.token().cancel();
        is_first
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Calls `f`. If it panics, keeps the payload and stops the group.
    pub(super) fn catch<T>(&self, f: impl FnOnce() -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(f)).map_err(|panic| self.note_panic(panic)).ok()
    }

    fn note_panic(&self, panic: Panic) {
        let mut state = self.state.lock();
        if state.first_panic.is_none() {
            state.first_panic = Some(panic);
        }
        drop(state);
        self.stop();
    }

    /// Takes a seat if one is free.
    pub(super) fn try_seat(self: &Arc<Self>) -> Option<Seat> {
        self.seat_in(&mut self.state.lock())
    }

    fn seat_in(self: &Arc<Self>, state: &mut State) -> Option<Seat> {
        (state.running < self.running_max).then(|| {
            state.running += 1;
            Seat(Arc::clone(self))
        })
    }

    /// Starts a member. At the limit the owner waits, which slows down its source of work. Other
    /// callers queue the member, because they may hold the seats. An interrupted owner may queue
    /// one, so that it gets to a call that reports the interruption.
    pub(super) fn admit(self: &Arc<Self>, builder: Builder, job: Job) {
        if self.is_stopped() {
            return;
        }
        if caller() == self.owner {
            let seat = self.wait(WaitLimit::INTERRUPTIBLE, || self.try_seat()).ok().or_else(|| {
                let has_queue = !self.state.lock().queued.is_empty();
                has_queue.then(|| self.wait_without_limit(|| self.try_seat()))
            });
            if let Some(seat) = seat {
                return seat.start(builder, job);
            }
        }
        // Another member may spawn it.
        let builder = Builder { heritage: Heritage::Fixed(builder.heritage.resolve()), ..builder };
        let mut state = self.state.lock();
        match self.seat_in(&mut state) {
            Some(seat) => {
                drop(state);
                seat.start(builder, job);
            }
            None => state.queued.push_back((builder, job)),
        }
    }

    /// Waits until every job has been dropped. Returns the first panic.
    pub(super) fn wait_for_all(&self) -> Option<Panic> {
        self.wait_without_limit(|| (self.running() == 0).then_some(()));
        self.state.lock().first_panic.take()
    }

    /// Repeats `attempt` when the last member ends, and when one ends at the limit.
    pub(super) fn wait<T>(
        &self,
        limit: WaitLimit,
        attempt: impl FnMut() -> Option<T>,
    ) -> Result<T, WaitError> {
        self.seat_freed.until(Reason::new(WaitKind::WaitGroup, self), limit, attempt)
    }

    fn wait_without_limit<T>(&self, attempt: impl FnMut() -> Option<T>) -> T {
        self.wait(WaitLimit::ENDLESS, attempt).expect("a wait without a limit does not fail")
    }
}

/// The right to run one member.
pub(super) struct Seat(Arc<Roster>);

/// The fields drop in this order also if the fiber cannot start: the job must go first.
struct Seated {
    job: Job,
    seat: Seat,
}

impl Seated {
    fn run(self) {
        let roster = &self.seat.0;
        roster.catch(|| roster.inheritance.apply(self.job));
    }
}

impl Seat {
    /// Runs the job in a new fiber, or drops it if the group has stopped.
    pub(super) fn start(self, builder: Builder, job: Job) {
        let seated = Seated { job, seat: self };
        if seated.seat.0.is_stopped() {
            return;
        }
        match seated.seat.0.for_threads.filter(|_| !crate::in_fiber()) {
            Some(scheduler) => scheduler.spawn(builder, move || seated.run()),
            None => builder.spawn(move || seated.run()),
        };
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let roster = &self.0;
        loop {
            let mut state = roster.state.lock();
            let Some((builder, job)) = state.queued.pop_front() else {
                let is_awaited = state.running == 1 || state.running == roster.running_max;
                state.running -= 1;
                drop(state);
                if is_awaited {
                    roster.seat_freed.notify();
                }
                return;
            };
            drop(state);
            if !roster.is_stopped() {
                return Seat(Arc::clone(roster)).start(builder, job);
            }
            roster.catch(|| drop(job));
        }
    }
}
