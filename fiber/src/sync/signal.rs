//! An event count: waits for a condition that other code changes and then announces.
//!
//! A waiter reads the version, tests its condition, and sleeps only if the version is the same. A
//! change that the test has missed is announced after the read, so no wake-up is lost.

use super::error::WaitError;
use super::shim::SpinLock;
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake_all};

pub(crate) struct Signal {
    state: SpinLock<State>,
}

struct State {
    version: u64,
    /// The version that each waiter has seen, so that one that returns is not woken twice.
    queue: Queue<u64>,
}

impl Signal {
    pub(crate) fn new() -> Self {
        Self { state: SpinLock::new(State { version: 0, queue: Queue::new() }) }
    }

    /// Wakes all waiters. Called after the change.
    pub(crate) fn notify(&self) {
        let mut state = self.state.lock();
        state.version += 1;
        let version = state.version;
        wake_all(&self.state, state, |state| state.queue.grant_if(|seen| *seen < version, |_| ()));
    }

    /// Calls `attempt`, and again after each notification, until it returns a value.
    pub(crate) fn until<T>(
        &self,
        reason: Reason,
        limit: WaitLimit,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> Result<T, WaitError> {
        loop {
            let seen = self.version();
            if let Some(value) = attempt() {
                return Ok(value);
            }
            self.wait_past(seen, reason, limit)?;
        }
    }

    pub(super) fn version(&self) -> u64 {
        self.state.lock().version
    }

    fn wait_past(&self, seen: u64, reason: Reason, limit: WaitLimit) -> Result<(), WaitError> {
        let state = self.state.lock();
        if state.version != seen {
            return Ok(());
        }
        let place = (End::Back, seen);
        wait(&self.state, state, |state| &mut state.queue, place, (reason, limit), || ())
            .map(|_| ())
            .map_err(|withdrawn| withdrawn.error)
    }
}
