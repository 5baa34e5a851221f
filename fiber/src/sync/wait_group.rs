//! A wait group, as in Go.

use super::error::WaitError;
use super::shim::{AtomicUsize, Ordering, SpinLock};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake_all};
use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use std::sync::Arc;
use std::time::Duration;

struct Inner {
    /// Drops to 0 only under the lock, so that no waiter is missed.
    tasks: AtomicUsize,
    state: SpinLock<State>,
}

struct State {
    /// Sequence numbers, so that the last task wakes no waiter that arrives after its end.
    queue: Queue<u64>,
    /// The next sequence number.
    count: u64,
}

/// Waits until all its [`Task`]s are dropped, normally or by a panic.
///
/// ```
/// use squall_fiber::sync::WaitGroup;
///
/// let group = WaitGroup::new();
/// for _ in 0..10 {
///     let task = group.task();
///     squall_fiber::spawn(move || {
///         // Work; the task ends with the closure that owns it.
///         drop(task);
///     });
/// }
/// group.wait().unwrap();
/// assert_eq!(group.tasks(), 0);
/// ```
#[derive(Clone)]
pub struct WaitGroup {
    inner: Arc<Inner>,
}

impl WaitGroup {
    /// Creates a group without tasks.
    pub fn new() -> Self {
        let state = SpinLock::new(State { queue: Queue::new(), count: 0 });
        Self { inner: Arc::new(Inner { tasks: AtomicUsize::new(0), state }) }
    }

    /// Adds a task.
    ///
    /// # Blocking
    /// Never.
    pub fn task(&self) -> Task {
        self.inner.tasks.fetch_add(1, Ordering::Relaxed);
        Task { inner: Arc::clone(&self.inner) }
    }

    /// Counts the live tasks.
    pub fn tasks(&self) -> usize {
        self.inner.tasks.load(Ordering::Acquire)
    }

    /// Waits until there is no task, now or at some moment of the wait.
    ///
    /// # Errors
    /// What interrupted the wait.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread. Deadlocks if the caller holds a task.
    pub fn wait(&self) -> Result<(), Interrupt> {
        self.inner.wait(WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)
    }

    /// As [`WaitGroup::wait`], for at most `timeout`.
    ///
    /// # Errors
    /// Why the wait ended while there were tasks.
    ///
    /// # Blocking
    /// As [`WaitGroup::wait`].
    pub fn wait_timeout(&self, timeout: Duration) -> Result<(), WaitError> {
        self.inner.wait(WaitLimit::at_most(timeout))
    }
}

impl Inner {
    fn wait(&self, limit: WaitLimit) -> Result<(), WaitError> {
        let mut state = self.state.lock();
        if self.tasks.load(Ordering::Acquire) == 0 {
            return Ok(());
        }
        let number = state.count;
        state.count += 1;
        let reason = Reason::new(WaitKind::WaitGroup, self);
        let place = (End::Back, number);
        wait(&self.state, state, |state| &mut state.queue, place, (reason, limit), || ())
            .map(|_| ())
            .map_err(|withdrawn| withdrawn.error)
    }

    fn end_task(&self) {
        let not_the_last = |tasks| (tasks > 1).then(|| tasks - 1);
        if self.tasks.fetch_update(Ordering::AcqRel, Ordering::Relaxed, not_the_last).is_ok() {
            return;
        }
        let state = self.state.lock();
        if self.tasks.fetch_sub(1, Ordering::AcqRel) == 1 {
            let end = state.count;
            wake_all(&self.state, state, |state| {
                state.queue.grant_if(|number| *number < end, |_| ())
            });
        }
    }
}

impl Default for WaitGroup {
    fn default() -> Self {
        Self::new()
    }
}

impl_debug!(WaitGroup, |this| tasks: this.tasks());

/// Counts in its [`WaitGroup`] until it is dropped. A clone is one more task.
#[must_use = "the task ends as soon as this is dropped"]
pub struct Task {
    inner: Arc<Inner>,
}

impl Clone for Task {
    fn clone(&self) -> Self {
        self.inner.tasks.fetch_add(1, Ordering::Relaxed);
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.inner.end_task();
    }
}

impl_debug!(Task);
