//! A scheduler's spare threads, which take the workers that fibers stall (`handoff.rs`).
//!
//! One spare starts with the workers, and the last idle one starts the next before it takes a
//! worker. So all inherit the affinity, namespaces and filters of the scheduler's creator.
//!
//! No thread ends before the scheduler stops or rests. Its end would cancel its calls in io_uring,
//! and would send its children their parent-death signal.

use super::Exit;
use crate::heap::Queue;
use crate::lock::Lock;
use crate::scheduler::Shared;
use crate::{asymmetric_fence, foreign, sys};
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::io;
use std::sync::Arc;

const THREADS_MAX_DEFAULT: usize = 256;
const THREADS_MAX_VARIABLE: &str = "SQUALL_SPARE_THREADS";

static THREADS_MAX: Lock<Option<usize>> = Lock::new(None);

/// Sets how many fibers of each scheduler may keep a thread while their workers continue on spare
/// threads. The default is `SQUALL_SPARE_THREADS`, or 256. It applies to schedulers that start
/// later.
///
/// Beyond the limit, a fiber that computes holds up its worker. With 0, the fibers of one worker
/// never run in parallel.
///
/// ```
/// squall_fiber::set_spare_threads(16);
/// ```
pub fn set_spare_threads(threads_max: usize) {
    *THREADS_MAX.lock() = Some(threads_max);
}

fn configured_max() -> usize {
    let chosen = *THREADS_MAX.lock();
    chosen.unwrap_or_else(|| match std::env::var(THREADS_MAX_VARIABLE) {
        Err(_) => THREADS_MAX_DEFAULT,
        Ok(value) => value.trim().parse().unwrap_or_else(|_| {
            crate::warning!("ignoring {THREADS_MAX_VARIABLE}={value}: not a number of threads");
            THREADS_MAX_DEFAULT
        }),
    })
}

/// Who has started a thread that runs workers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Scheduler,
    /// The thread that calls `stop`. It keeps its name.
    Program,
}

/// A turn that stalls its worker.
#[derive(PartialEq, Eq)]
struct Request {
    worker: usize,
    turn: u64,
}

pub(crate) struct Spares {
    threads_max: usize,
    /// Threads beside the first of each worker.
    started: AtomicUsize,
    /// Threads that have neither a worker nor a fiber.
    idle: AtomicUsize,
    /// At most one for each worker.
    requests: Lock<Queue<Request>>,
    /// The futex of the idle threads.
    wakeups: AtomicU32,
}

impl Spares {
    pub(crate) fn new(is_simulated: bool) -> Self {
        // fiberize has its own way to move a fiber.
        let is_possible = !is_simulated && !foreign::is_enabled() && asymmetric_fence::has_heavy();
        Self {
            threads_max: if is_possible { configured_max() } else { 0 },
            started: AtomicUsize::new(0),
            idle: AtomicUsize::new(0),
            requests: Lock::new(Queue::new()),
            wakeups: AtomicU32::new(0),
        }
    }

    pub(crate) fn has_idle(&self) -> bool {
        self.idle.load(Ordering::Relaxed) != 0
    }

    /// Makes an idle thread try to take the worker.
    pub(crate) fn request(&self, worker: usize, turn: u64) {
        {
            let mut requests = self.requests.lock();
            requests.retain(|request| request.worker != worker);
            requests.push_back(Request { worker, turn });
        }
        self.wake(1);
    }

    /// Makes the idle threads check whether the scheduler has finished.
    pub(crate) fn wake_all(&self) {
        if self.threads_max != 0 {
            self.wake(u32::MAX >> 1);
        }
    }

    fn wake(&self, threads: u32) {
        self.wakeups.fetch_add(1, Ordering::SeqCst);
        sys::futex_wake(&self.wakeups, threads);
    }

    /// Whether a thread that waits at this address is idle.
    pub(crate) fn is_idle_futex(&self, address: usize) -> bool {
        self.wakeups.as_ptr() as usize == address
    }
}

impl Shared {
    /// Starts the first spare, when no other runs.
    pub(crate) fn start_first_spare(self: &Arc<Self>) -> io::Result<()> {
        self.spares.started.store(0, Ordering::Relaxed);
        self.start_spare()
    }

    /// Starts a spare, unless the scheduler has its limit.
    fn start_spare(self: &Arc<Self>) -> io::Result<()> {
        let Spares { threads_max, started, idle, .. } = &self.spares;
        let add = |count| (count < *threads_max).then_some(count + 1);
        if started.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            return Ok(());
        }
        idle.fetch_add(1, Ordering::Relaxed);
        let stand_by = |shared: &Arc<Self>| {
            let first = shared.await_worker(Origin::Scheduler);
            first.inspect(|first| shared.run_workers(*first, Origin::Scheduler));
        };
        self.start_thread(self.thread_name("spare"), stand_by).inspect_err(|_| {
            idle.fetch_sub(1, Ordering::Relaxed);
            started.fetch_sub(1, Ordering::Relaxed);
        })
    }

    /// Runs the worker `first`, which is the caller's. After each stall the caller is a spare.
    pub(crate) fn run_workers(self: &Arc<Self>, first: usize, origin: Origin) {
        let (own_mask, mut next) = (sys::set_signal_mask(None), Some(first));
        while next.is_some_and(|index| self.workers[index].run(self) != Exit::Finished) {
            self.spares.idle.fetch_add(1, Ordering::Relaxed);
            next = self.await_worker(origin);
        }
        if origin == Origin::Program {
            sys::set_signal_mask(Some(own_mask));
        }
    }

    /// Waits as an idle spare. Returns the worker that it has taken, or `None` at the end.
    fn await_worker(self: &Arc<Self>, origin: Origin) -> Option<usize> {
        let spares = &self.spares;
        sys::block_program_signals();
        self.rename_thread(origin, "spare");
        loop {
            let wakeups = spares.wakeups.load(Ordering::SeqCst);
            let request = spares.requests.lock().pop_front();
            match request {
                Some(request) if self.serve(&request, origin) => return Some(request.worker),
                Some(_) => {}
                None if self.is_finished() => break,
                None => sys::futex_wait(&spares.wakeups, wakeups, None),
            }
        }
        spares.idle.fetch_sub(1, Ordering::Relaxed);
        None
    }

    /// Tries to take the worker. All that allocates comes first: one of the worker's fibers may
    /// hold the allocator's lock.
    fn serve(self: &Arc<Self>, request: &Request, origin: Origin) -> bool {
        let (worker, idle) = (&self.workers[request.worker], &self.spares.idle);
        if idle.fetch_sub(1, Ordering::Relaxed) == 1
            && let Err(error) = self.start_spare()
        {
            crate::warning!(
                "no spare thread: {error}. A fiber that computes may now hold up its worker"
            );
        }
        self.rename_thread(origin, request.worker);
        if !worker.take_over(request.turn) {
            self.rename_thread(origin, "spare");
            idle.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        sys::set_signal_mask(Some(worker.signal_mask()));
        true
    }

    fn rename_thread(&self, origin: Origin, role: impl core::fmt::Display) {
        if origin == Origin::Scheduler {
            sys::name_thread(&self.thread_name(role));
        }
    }
}
