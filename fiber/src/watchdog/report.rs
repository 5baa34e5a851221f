//! Writes the warning about a long turn, with a backtrace, and another at its end.
//!
//! A sample and the names of its functions can take half a second, and a fiber may hold the
//! logger's lock. So other threads write, while the watchdog continues to relieve the workers.

use crate::backtrace::Backtrace;
use crate::probe::{self, SampleResult};
use crate::scheduler::Shared;
use crate::worker::Worker;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

static INCIDENTS: AtomicU64 = AtomicU64::new(0);
/// One report is written at a time.
static IS_WRITING: AtomicBool = AtomicBool::new(false);

pub(crate) fn incidents() -> u64 {
    INCIDENTS.load(Ordering::Relaxed)
}

pub(super) fn count_incident(worker: &Worker) {
    INCIDENTS.fetch_add(1, Ordering::Relaxed);
    worker.stats.incidents.fetch_add(1, Ordering::Relaxed);
}

/// Calls `write` on a new thread, if the system gives one.
pub(crate) fn aside(write: impl Fn() + Clone + Send + 'static) {
    if thread::Builder::new().name("squall-report".into()).spawn(write.clone()).is_err() {
        write();
    }
}

#[derive(Clone, Copy)]
pub(super) struct LongTurn {
    pub(super) worker: usize,
    /// The worker's count of switches.
    pub(super) number: u64,
    pub(super) thread_id: i32,
    pub(super) time: Duration,
    pub(super) cpu: Duration,
    pub(super) is_counted: bool,
}

pub(super) struct Report {
    worker: usize,
    /// The fiber, as the warning names it. `None` if the sample has missed the turn.
    outcome: Arc<OnceLock<Option<String>>>,
}

impl Report {
    pub(super) fn may_begin() -> bool {
        !IS_WRITING.load(Ordering::Relaxed)
    }

    pub(super) fn begin(shared: &Arc<Shared>, turn: LongTurn) -> Self {
        IS_WRITING.store(true, Ordering::Relaxed);
        let outcome = Arc::new(OnceLock::new());
        let (shared, result) = (Arc::clone(shared), Arc::clone(&outcome));
        let write = move || {
            result.get_or_init(|| turn.warn(&shared));
            IS_WRITING.store(false, Ordering::Relaxed);
        };
        aside(write);
        Self { worker: turn.worker, outcome }
    }

    pub(super) fn has_missed(&mut self) -> bool {
        self.outcome.get() == Some(&None)
    }

    pub(super) fn is_written(&self) -> bool {
        matches!(self.outcome.get(), Some(Some(_)))
    }

    /// Reports that the turn has ended. Returns false if that must wait for the first warning.
    pub(super) fn end(&self, time: Duration) -> bool {
        let Some(outcome) = self.outcome.get() else { return false };
        if let Some(fiber) = outcome.clone() {
            let (worker, ms) = (self.worker, time.as_millis());
            aside(move || {
                crate::warning!("{fiber} released worker {worker}'s thread after {ms} ms")
            });
        }
        true
    }
}

impl LongTurn {
    /// Returns the fiber's description, unless the turn has ended or the thread does not respond.
    fn warn(&self, shared: &Shared) -> Option<String> {
        let worker = &shared.workers[self.worker];
        let SampleResult::Fiber(running) = probe::sample(self.thread_id) else { return None };
        let is_present = worker.switches.load(Ordering::Relaxed) == self.number;
        let consequence = match worker.stalls().iter().find(|stall| stall.turn == self.number) {
            Some(_) => "the worker continues on another thread",
            None if is_present => "the worker's other fibers wait",
            None => return None,
        };
        let name = running.name().map_or_else(String::new, |name| format!(" '{name}'"));
        let fiber = format!("fiber {}{name}", running.fiber);
        if !self.is_counted {
            count_incident(worker);
        }
        crate::warning!(
            "{fiber} blocks worker {}'s thread: {} ms without a switch, {} ms of CPU time; \
             {consequence}\n{}",
            self.worker,
            self.time.as_millis(),
            self.cpu.as_millis(),
            Backtrace::new(&running.chain, true).to_string().trim_end()
        );
        Some(fiber)
    }
}
