//! A reusable barrier.

use super::error::WaitError;
use super::shim::{SpinLock, constructor};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake_all};
use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use std::time::Duration;

struct State {
    /// Waiters of the current round.
    arrived: usize,
    round: u64,
    /// Each waiter's round. Waiters of the last round may remain when the next has begun.
    queue: Queue<u64>,
}

/// Lets a number of fibers or threads wait for each other.
///
/// ```
/// use squall_fiber::sync::Barrier;
/// use std::sync::Arc;
///
/// let barrier = Arc::new(Barrier::new(3));
/// let fibers: Vec<_> = (0..3)
///     .map(|_| {
///         let barrier = Arc::clone(&barrier);
///         squall_fiber::spawn(move || barrier.wait().unwrap().is_leader())
///     })
///     .collect();
/// let leaders =
///     fibers.into_iter().filter_map(|fiber| fiber.join().unwrap().then_some(())).count();
/// assert_eq!(leaders, 1);
/// ```
pub struct Barrier {
    size: usize,
    state: SpinLock<State>,
}

/// The result of [`Barrier::wait`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BarrierWaitResult {
    is_leader: bool,
}

impl BarrierWaitResult {
    /// Whether the caller arrived last in its round.
    pub fn is_leader(self) -> bool {
        self.is_leader
    }
}

impl Barrier {
    constructor! {
        /// Creates a barrier for `size` parties; 0 counts as 1.
        pub fn new(size: usize) -> Self {
            Self { size, state: SpinLock::new(State { arrived: 0, round: 0, queue: Queue::new() }) }
        }
    }

    /// Waits for the others of this round.
    ///
    /// # Errors
    /// What interrupted the wait. The caller then does not count as arrived.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread, unless the caller arrives last.
    pub fn wait(&self) -> Result<BarrierWaitResult, Interrupt> {
        self.arrive(WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)
    }

    /// As [`Barrier::wait`], for at most `timeout`.
    ///
    /// # Errors
    /// On timeout or interruption. The caller then does not count as arrived.
    ///
    /// # Blocking
    /// As [`Barrier::wait`].
    pub fn wait_timeout(&self, timeout: Duration) -> Result<BarrierWaitResult, WaitError> {
        self.arrive(WaitLimit::at_most(timeout))
    }

    fn arrive(&self, limit: WaitLimit) -> Result<BarrierWaitResult, WaitError> {
        let mut state = self.state.lock();
        let round = state.round;
        if state.arrived + 1 >= self.size {
            state.arrived = 0;
            state.round += 1;
            // Includes waiters of the last round that its leader has not woken yet.
            wake_all(&self.state, state, |state| state.queue.grant_if(|of| *of <= round, |_| ()));
            return Ok(BarrierWaitResult { is_leader: true });
        }
        state.arrived += 1;
        let reason = Reason::new(WaitKind::Barrier, self);
        let place = (End::Back, round);
        match wait(&self.state, state, |state| &mut state.queue, place, (reason, limit), || ()) {
            Ok(_) => Ok(BarrierWaitResult { is_leader: false }),
            // The round is complete, but its leader has not woken this waiter yet.
            Err(withdrawn) if withdrawn.guard.round != round => {
                Ok(BarrierWaitResult { is_leader: false })
            }
            Err(mut withdrawn) => {
                withdrawn.guard.arrived -= 1;
                Err(withdrawn.error)
            }
        }
    }
}

impl_debug!(Barrier, |this| size: this.size);
