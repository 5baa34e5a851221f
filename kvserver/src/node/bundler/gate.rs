//! The rule for when waiting requests may leave. Its owner has the lock.
//!
//! A departure has a fixed cost, so the requests that wait must be enough in relation to those in
//! flight.

use squall_fiber::sync::{Task, WaitGroup};

/// How many requests must wait, in relation to those in flight.
#[derive(Clone, Copy, Default)]
pub(super) enum Threshold {
    /// Clients that wait for their replies then form two or three large bundles.
    #[default]
    Half,
    /// They form two, because a wave costs a sync in each partition. A few clients do not wait for
    /// each other.
    AlmostAll,
}

#[derive(Default)]
pub(super) struct Gate {
    threshold: Threshold,
    /// The requests of the open bundles.
    waiting: usize,
    /// The requests of the bundles that run.
    in_flight: usize,
    /// The latest bundle was not the only request, so more are likely to come.
    had_company: bool,
    /// Present while tasks wait for the gate. They wake when this is dropped.
    listeners: Option<(WaitGroup, Task)>,
}

impl Gate {
    pub fn new(threshold: Threshold) -> Self {
        Self { threshold, ..Self::default() }
    }

    pub fn is_worthwhile(&self) -> bool {
        self.waiting
            >= match self.threshold {
                Threshold::Half => self.in_flight / 2,
                Threshold::AlmostAll => self.in_flight.saturating_sub(2),
            }
    }

    /// Whether a request that arrives now will probably have no company.
    pub fn is_quiet(&self) -> bool {
        !self.had_company && self.in_flight == 0 && self.waiting == 0
    }

    pub fn add_waiting(&mut self) {
        self.waiting += 1;
        self.wake_if_worthwhile();
    }

    /// Counts `requests` that have waited as in flight.
    pub fn begin_bundle(&mut self, requests: usize) {
        self.had_company = self.waiting + self.in_flight > 1;
        self.waiting -= requests;
        self.in_flight += requests;
    }

    pub fn end_bundle(&mut self, requests: usize) {
        self.in_flight -= requests;
        self.wake_if_worthwhile();
    }

    pub fn end_all_bundles(&mut self) {
        self.end_bundle(self.in_flight);
    }

    /// Returns what ends when the gate becomes worthwhile, or at [`Self::wake`].
    pub fn listen(&mut self) -> WaitGroup {
        self.listeners.get_or_insert_with(pending_event).0.clone()
    }

    pub fn wake(&mut self) {
        self.listeners = None;
    }

    fn wake_if_worthwhile(&mut self) {
        if self.is_worthwhile() {
            self.wake();
        }
    }

    #[cfg(test)]
    pub fn counts(&self) -> (usize, usize) {
        (self.waiting, self.in_flight)
    }
}

/// Returns an event that any number of tasks can wait for, and what causes it by its drop.
pub(super) fn pending_event() -> (WaitGroup, Task) {
    let event = WaitGroup::new();
    let cause = event.task();
    (event, cause)
}
