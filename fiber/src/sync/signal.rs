//! An event count: waits for a condition that other code changes and then announces.
//!
//! A waiter reads the version, tests its condition, and sleeps only if the version is the same. A
//! change that the test has missed is announced after the read, so no wake-up is lost.

use super::error::WaitError;
use super::shim::SpinLock;
use super::wait::{End, Node, Queue, Reason, Ticket, WaitLimit, wait, wake_all};

pub(crate) struct Signal {
    state: SpinLock<State>,
}

struct State {
    version: u64,
    /// The version that each waiter has seen, so that waiters that return cannot prolong `notify`.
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
        if state.queue.is_empty() {
            return;
        }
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

    /// Queues a `select`'s node, whose payload is `seen`. Returns false instead after a change.
    ///
    /// # Safety
    /// As [`Queue::push`]; withdraw by [`Signal::withdraw`].
    pub(super) unsafe fn enqueue(
        &self,
        seen: u64,
        node: &Node<u64>,
        ticket: &Ticket,
        index: usize,
    ) -> bool {
        let mut state = self.state.lock();
        let must_wait = state.version == seen;
        if must_wait {
            // SAFETY: by the contract.
            unsafe { state.queue.push(End::Back, node, ticket, index) };
        }
        must_wait
    }

    /// # Safety
    /// The node has been in no other queue since it was pushed.
    pub(super) unsafe fn withdraw(&self, node: &Node<u64>) {
        // SAFETY: by the contract.
        unsafe { self.state.lock().queue.remove(node) };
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
