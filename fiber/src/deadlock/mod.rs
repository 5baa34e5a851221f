//! Reports a process in which nothing can ever run again. The watchdog calls it when it goes idle.
//!
//! A report must never be wrong, so it needs all of these, in two observations that are equal:
//! - Every fiber waits without a timeout for something that only this process can do. So a wait
//!   that a descriptor can end must have the [`WaitKind`] of one.
//! - No event callback is pending, and the program handles no signal that could arrive.
//! - Every other thread waits without a timeout at a futex (`threads.rs`).
//! - No futex lies in memory that another process can share.
//!
//! Nothing has run between equal observations, so all of this was true at one moment. Fibers that
//! wait for each other while the rest of the process lives are left to `cycles.rs`.
//!
//! An idle process stays idle: one look a second after its last work ends the matter, unless only a
//! thread could still wake the fibers. Then the time to the next look doubles.

mod cycles;
mod holders;
mod threads;

pub(crate) use cycles::CycleFinder;
pub(crate) use threads::is_runnable;

use crate::fiber::{Current, Inner, WaitKind};
use crate::scheduler::Shared;
use crate::{dump, metrics, sys, watchdog};
use core::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};
use threads::Threads;

const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(24 * 3600);
/// Looking at a million fibers takes long. It may use one part in this many of a CPU.
const COST_FACTOR: u32 = 200;

pub(crate) struct Detector {
    /// The next look; `None` if only the run of a fiber can make one useful.
    due: Option<Instant>,
    delay: Duration,
    /// The cost of the last look allows no other before this.
    rested: Instant,
    /// The sum of the workers' switches at the last call.
    switches: u64,
    /// The last observation, if its fibers were stuck.
    suspect: Option<Observation>,
    is_reported: bool,
}

struct Observation {
    fibers: Vec<StuckFiber>,
    /// `None` if a thread or a signal could wake one of them.
    threads: Option<Threads>,
}

struct StuckFiber {
    id: u64,
    /// The run in which it began to wait.
    since_run: u64,
    /// Its runs, if a timer ends its wait only so that it tries again.
    polls: Option<u64>,
    futex: Option<usize>,
}

impl Detector {
    pub(crate) fn new() -> Self {
        let (delay, rested) = (DELAY_MIN, Instant::now());
        Self { due: None, delay, rested, switches: 0, suspect: None, is_reported: false }
    }

    /// Looks for a deadlock if that is due. Returns the time after which it needs another call.
    pub(crate) fn check(&mut self) -> Option<Duration> {
        let (schedulers, now) = (metrics::schedulers(), Instant::now());
        let workers = schedulers.iter().flat_map(|shared| &shared.workers);
        let switches = workers.map(|worker| worker.switches.load(Ordering::Relaxed)).sum();
        if core::mem::replace(&mut self.switches, switches) != switches {
            let soon = self.rested.max(now + DELAY_MIN);
            self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
        }
        if self.due? <= now {
            let cpu_time = || watchdog::thread_cpu_time(sys::thread_id());
            let before = cpu_time();
            let is_settled = self.look(&schedulers);
            self.rested = now + cpu_time().saturating_sub(before) * COST_FACTOR;
            self.due = (!is_settled).then(|| self.rested.max(now + self.delay));
        }
        Some(self.due?.saturating_duration_since(Instant::now()))
    }

    /// Returns true if only the run of a fiber can change the result.
    fn look(&mut self, schedulers: &[Arc<Shared>]) -> bool {
        let earlier = self.suspect.take();
        let Some(mut now) = Observation::of_fibers(schedulers) else {
            self.delay = DELAY_MIN;
            return true;
        };
        let earlier = earlier.filter(|earlier| earlier.has_fibers_of(&now));
        self.is_reported &= earlier.is_some();
        if !self.is_reported {
            now.threads = Threads::stuck(schedulers, now.fibers.iter().filter_map(|it| it.futex));
        }
        match earlier {
            None => self.delay = DELAY_MIN,
            Some(_) if now.threads.is_none() => self.delay = DELAY_MAX.min(2 * self.delay),
            Some(earlier) if earlier.threads != now.threads => self.delay = DELAY_MIN,
            // A poll may still find a release that came before the earlier observation.
            Some(earlier) if !earlier.is_before_polls_of(&now) => now = earlier,
            Some(_) => {
                // A worker may have run a fiber while this thread read about the threads.
                let last = Observation::of_fibers(schedulers);
                self.is_reported = last.is_some_and(|last| last.has_fibers_of(&now));
                now.threads.iter().filter(|_| self.is_reported).for_each(report);
            }
        }
        self.suspect = Some(now);
        self.is_reported
    }
}

impl Observation {
    /// Returns `None` unless there are fibers, and all are stuck.
    fn of_fibers(schedulers: &[Arc<Shared>]) -> Option<Self> {
        let mut fibers = Vec::new();
        for shared in schedulers {
            let has_timeout = shared.workers.iter().any(|worker| {
                worker.timers.lock().iter().any(|(_, waker)| !waker.fiber().is_polling())
            });
            // These checks are cheap, and usually end the look.
            let is_free = |fiber: &Inner| StuckFiber::of(fiber).is_none();
            if has_timeout || shared.registry.has_guards() || shared.registry.any(is_free) {
                return None;
            }
            let timers = dump::deadlines(shared);
            for fiber in &shared.registry.all() {
                let polls = timers.contains_key(&fiber.id).then(|| fiber.trace.runs());
                fibers.push(StuckFiber { polls, ..StuckFiber::of(fiber)? });
            }
        }
        (!fibers.is_empty()).then_some(Self { fibers, threads: None })
    }

    fn has_fibers_of(&self, other: &Self) -> bool {
        let wait = |fiber: &StuckFiber| (fiber.id, fiber.since_run);
        self.fibers.iter().map(wait).eq(other.fibers.iter().map(wait))
    }

    fn is_before_polls_of(&self, later: &Self) -> bool {
        self.fibers.iter().zip(&later.fibers).all(|(a, b)| a.polls.is_none() || a.polls < b.polls)
    }
}

impl StuckFiber {
    fn of(fiber: &Inner) -> Option<Self> {
        use WaitKind as Kind;
        let (kind, detail) = fiber.waits_for();
        let is_internal = match kind {
            Kind::None | Kind::Sleep | Kind::Readable | Kind::Writable | Kind::Poll => false,
            Kind::Park | Kind::Join | Kind::Futex | Kind::Lock | Kind::Condvar | Kind::Once => true,
            Kind::Semaphore | Kind::Barrier | Kind::WaitGroup => true,
            Kind::Send | Kind::Receive | Kind::Select => true,
            // The thread that makes the call decides.
            Kind::Blocking => true,
        };
        (is_internal && fiber.trace.is_suspended()).then(|| Self {
            id: fiber.id,
            since_run: fiber.waits_since_run(),
            polls: None,
            futex: (kind == Kind::Futex).then_some(detail as usize),
        })
    }
}

fn report(threads: &Threads) {
    let mut dump = dump::dump();
    // Both would be the times of a poll.
    for fiber in dump.fibers.iter_mut().filter(|fiber| fiber.deadline_in.is_some()) {
        (fiber.deadline_in, fiber.waiting_for) = (None, None);
    }
    crate::warning!(
        "deadlock: every fiber and thread waits, and no timer, descriptor or signal can wake one. \
         Look for locks that are taken in different orders, and for a channel that stays open\n\
         {threads}{}",
        dump.to_string().trim_end()
    );
}

impl Inner {
    fn is_polling(&self) -> bool {
        self.polling_since_run.load(Ordering::Relaxed) != 0
    }

    /// Returns the run in which a suspended fiber began to wait.
    fn waits_since_run(&self) -> u64 {
        match self.polling_since_run.load(Ordering::Relaxed) {
            0 => self.trace.runs(),
            run => run,
        }
    }
}

impl Current<'_> {
    /// Marks the fiber's timers until the guard drops: they only make it try again for an object of
    /// this process, so they do not rule out a deadlock.
    #[doc(hidden)]
    pub fn begin_polling(self) -> impl Sized {
        let fiber = self.inner();
        fiber.polling_since_run.store(fiber.trace.runs(), Ordering::Relaxed);
        Polling(fiber)
    }
}

struct Polling<'a>(&'a Inner);

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.polling_since_run.store(0, Ordering::Relaxed);
    }
}
