//! The blocking pool, for calls without a non-blocking form: file sync, name lookup, thread join.
//!
//! A fiber submits a call and waits; its worker continues. Each kind of call has its own lane of
//! threads. A lane starts threads on demand up to a limit, and queues further calls. If none of its
//! calls returns for a while, the watchdog doubles its threads: the calls may wait for a queued
//! one.

use crate::context::with_current;
use crate::fiber::{WaitKind, Wake, Waker};
use crate::heap::Queue;
use crate::lock::{Guard, Lock};
use crate::metrics::BlockingMetrics;
use crate::{arch, sys};
use core::panic::AssertUnwindSafe;
use core::sync::atomic::{AtomicU32, Ordering};
use std::panic::{catch_unwind, resume_unwind};
use std::thread;
use std::time::{Duration, Instant};

/// The limit of a lane that makes progress: more than a disk or a resolver serves in parallel.
const THREADS_MAX: usize = 128;
const IDLE_TIME: Duration = Duration::from_secs(10);
const STALL_TIME: Duration = Duration::from_millis(50);

/// A kind of blocking call. Calls of one kind never queue behind those of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lane {
    /// Reads, writes and syncs of files.
    Disk,
    /// Name lookups.
    Names,
    /// Starts of child processes. These threads end only in a rest, when the process has no child:
    /// the kernel would send their children the parent-death signal.
    Spawn,
    /// Everything else, such as waits for other threads and processes.
    Other,
}

const LANES: [Lane; 4] = [Lane::Disk, Lane::Names, Lane::Spawn, Lane::Other];

pub(crate) struct Job {
    pub(crate) run: unsafe fn(*mut ()),
    pub(crate) data: *mut (),
    pub(crate) waker: Waker,
}

// SAFETY: `data` is a `Call` whose parts are `Send`. One thread uses it, once.
unsafe impl Send for Job {}

struct Pool {
    jobs: Queue<Job>,
    threads: usize,
    /// Calls that are admitted and have not returned.
    pending: usize,
    calls: u64,
    /// For how long calls have queued while none returned.
    stalled: Duration,
    /// The workers' mask, not the watchdog's: child processes inherit it from the pool's threads.
    signal_mask: u64,
}

static POOLS: [Lock<Pool>; LANES.len()] = [const {
    Lock::new(Pool {
        jobs: Queue::new(),
        threads: 0,
        pending: 0,
        calls: 0,
        stalled: Duration::ZERO,
        signal_mask: 0,
    })
}; LANES.len()];
/// Changes with every job, so that a thread that saw an empty queue misses no new job.
static WAKEUPS: [AtomicU32; LANES.len()] = [const { AtomicU32::new(0) }; LANES.len()];

/// One call, on the stack of the fiber that waits for it.
struct Call<F, R> {
    f: Option<F>,
    result: Option<thread::Result<R>>,
}

/// Runs `f` on the blocking pool. Outside a fiber and in a simulation, calls it directly.
///
/// The closure runs on a plain thread: hooks pass through, thread-locals are that thread's.
///
/// # Panics
/// With `f`'s own panic.
///
/// # Blocking
/// Suspends the fiber until `f` returns. Nothing interrupts the wait, because `f` may borrow.
pub fn run_blocking<F, R>(f: F) -> R
where
    F: FnOnce() -> R + Send,
    R: Send,
{
    Lane::Other.run(f)
}

/// Runs a computation: by [`run_blocking`] if `is_long`, else in place.
///
/// Nothing preempts a fiber that computes, so a long computation delays every fiber of its worker.
///
/// # Panics
/// With the panic of `work`.
///
/// # Blocking
/// If `is_long`, suspends the fiber until `work` returns.
pub fn offload_if<R: Send>(is_long: bool, work: impl FnOnce() -> R + Send) -> R {
    if is_long { run_blocking(work) } else { work() }
}

/// # Safety
/// `data` is a `Call<F, R>` whose fiber waits.
unsafe fn run_call<F: FnOnce() -> R, R>(data: *mut ()) {
    // SAFETY: by the contract.
    let call = unsafe { &mut *data.cast::<Call<F, R>>() };
    let f = call.f.take().expect("a job runs once");
    call.result = Some(catch_unwind(AssertUnwindSafe(f)));
}

impl Lane {
    /// Runs `f` as [`run_blocking`] does, on a thread of this lane.
    ///
    /// ```
    /// let fiber = squall_fiber::spawn(|| squall_fiber::Lane::Disk.run(|| std::fs::exists("/")));
    /// assert!(fiber.join().unwrap().unwrap());
    /// ```
    ///
    /// # Panics
    /// With `f`'s own panic.
    ///
    /// # Blocking
    /// Suspends the fiber until `f` has returned. Blocks the thread if the lane cannot get one.
    pub fn run<F: FnOnce() -> R + Send, R: Send>(self, f: F) -> R {
        with_current(|current| {
            current.map(crate::loan::give_back);
            // Before the wait begins: a new thread allocates, and the allocator may wait too.
            let Some(current) = current.filter(|current| current.can_free_worker() && self.admit())
            else {
                return f();
            };
            let wait = current.begin_wait(WaitKind::Blocking, 0);
            let mut call = Call { f: Some(f), result: None };
            self.submit(Job {
                run: run_call::<F, R>,
                data: (&raw mut call).cast(),
                waker: wait.waker(),
            });
            wait.block(None);
            call.result
                .expect("the wait ends when the result is there")
                .unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    fn pool(self) -> Guard<'static, Pool> {
        POOLS[self as usize].lock()
    }

    /// Counts a call, and starts a thread for it if needed. False if the lane has no thread.
    pub(crate) fn admit(self) -> bool {
        if crate::driver::is_simulated() {
            return false;
        }
        let mut pool = self.pool();
        pool.calls += 1;
        pool.pending += 1;
        if pool.threads >= pool.pending.min(THREADS_MAX) {
            return true;
        }
        pool.signal_mask = sys::set_signal_mask(None);
        drop(pool);
        self.start_thread();
        let mut pool = self.pool();
        pool.pending -= usize::from(pool.threads == 0);
        pool.threads != 0
    }

    fn start_thread(self) {
        self.pool().threads += 1;
        if thread::Builder::new()
            .name("squall-blocking".into())
            .spawn(move || self.serve())
            .is_err()
        {
            self.pool().threads -= 1;
        }
    }

    pub(crate) fn submit(self, job: Job) {
        self.pool().jobs.push_back(job);
        WAKEUPS[self as usize].fetch_add(1, Ordering::Release);
        sys::futex_wake(&WAKEUPS[self as usize], 1);
    }

    fn serve(self) {
        let signal_mask = self.pool().signal_mask;
        sys::set_signal_mask(Some(signal_mask));
        // The thread has inherited the mode of one fiber, and serves all.
        arch::FloatState::DEFAULT.install();
        while let Some(job) = self.next_job() {
            // SAFETY: `run` has made the job, and its fiber waits for the waker.
            unsafe { (job.run)(job.data) };
            let mut pool = self.pool();
            (pool.pending, pool.stalled) = (pool.pending - 1, Duration::ZERO);
            drop(pool);
            job.waker.wake(Wake::Ready);
        }
    }

    /// Waits for a job. `None` if the calling thread is to end.
    fn next_job(self) -> Option<Job> {
        let (wakeups, idle_since) = (&WAKEUPS[self as usize], Instant::now());
        let idle_time = (self != Lane::Spawn).then_some(IDLE_TIME);
        loop {
            let seen = wakeups.load(Ordering::Acquire);
            let mut pool = self.pool();
            if let Some(job) = pool.jobs.pop_front() {
                return Some(job);
            }
            let has_idled = idle_time.is_some_and(|time| idle_since.elapsed() >= time);
            if pool.threads > pool.pending && (has_idled || crate::rest::is_on()) {
                pool.threads -= 1;
                return None;
            }
            drop(pool);
            sys::futex_wait(wakeups, seen, idle_time);
        }
    }
}

impl Pool {
    /// Calls without a thread.
    fn backlog(&self) -> usize {
        self.pending.saturating_sub(self.threads)
    }
}

/// Makes the idle threads notice a rest.
pub(crate) fn wake_all() {
    for wakeups in &WAKEUPS {
        wakeups.fetch_add(1, Ordering::Release);
        sys::futex_wake(wakeups, u32::MAX >> 1);
    }
}

/// Whether a thread that waits at this futex is one of the pool's, without a call.
pub(crate) fn is_idle_futex(address: usize) -> bool {
    WAKEUPS.iter().any(|word| word.as_ptr() as usize == address)
}

/// Whether the watchdog must stay awake for the pool.
pub(crate) fn has_backlog() -> bool {
    LANES.iter().any(|lane| lane.pool().backlog() != 0)
}

/// Doubles the threads of each stalled lane. `elapsed`: the time from the watchdog's last call.
pub(crate) fn grow_stalled(elapsed: Duration) {
    for lane in LANES {
        let mut pool = lane.pool();
        pool.stalled = if pool.backlog() == 0 { Duration::ZERO } else { pool.stalled + elapsed };
        if pool.stalled >= STALL_TIME {
            pool.stalled = Duration::ZERO;
            let missing = pool.backlog().min(pool.threads.max(1));
            drop(pool);
            (0..missing).for_each(|_| lane.start_thread());
        }
    }
}

pub(crate) fn metrics() -> BlockingMetrics {
    LANES.iter().map(|lane| lane.pool()).fold(BlockingMetrics::default(), |sum, pool| {
        BlockingMetrics {
            queued: sum.queued + pool.jobs.len(),
            threads: sum.threads + pool.threads,
            calls: sum.calls + pool.calls,
        }
    })
}
