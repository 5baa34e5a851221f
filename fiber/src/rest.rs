//! Ends the runtime's threads while no fiber needs them, and starts them again for the next one.
//!
//! The kernel allows some calls only in a process with one thread: a new user namespace, entering
//! a mount namespace. The schedulers keep their queues and drivers during a rest. For the hooks
//! and fiberize; the interface is not stable.
//!
//! A spawner first makes itself visible to the test for idleness, then calls [`end`]. [`begin`]
//! first announces itself, then tests. Both use a lock or sequentially consistent accesses, so one
//! of them sees the other.

use crate::{blocking, loan, metrics, stack_pool, sys, tls, watchdog};
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long the threads that are not joined may take to end.
const EXIT_TIME_MAX: Duration = Duration::from_secs(1);

/// Has the start of the current rest. Only threads that are not workers take it.
static GATE: Mutex<Option<Instant>> = Mutex::new(None);
/// Spawners must take the gate.
static IS_GATED: AtomicBool = AtomicBool::new(false);
/// Odd during a rest.
static EPOCH: AtomicU32 = AtomicU32::new(0);

/// Changes when a rest begins or ends.
pub fn epoch() -> u32 {
    EPOCH.load(Ordering::SeqCst)
}

/// Whether a thread of the runtime that has nothing to do must end.
pub fn is_on() -> bool {
    (epoch() & 1) == 1
}

/// Blocks the thread until a rest begins or has begun.
pub fn await_begin() {
    let seen = epoch();
    while (seen & 1) == 0 && epoch() == seen {
        sys::futex_wait(&EPOCH, seen, None);
    }
}

/// Whether no scheduler has a fiber or a work guard, and the process has no child. A child gets its
/// parent-death signal when the thread that has started it ends.
pub fn needs_no_threads() -> bool {
    metrics::schedulers().iter().all(|shared| shared.registry.is_idle()) && !has_children()
}

fn has_children() -> bool {
    let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL;
    let arguments = [libc::P_ALL.into(), 0, 0, options.into(), 0, 0];
    // SAFETY: the kernel accepts null for both results. The call reaps nothing.
    unsafe { sys::raw_syscall(libc::SYS_waitid, arguments) != (-libc::ECHILD).into() }
}

/// Begins a rest if `is_idle`, unless another thread begins or ends one. Returns whether one is on.
///
/// # Blocking
/// Blocks the thread until the workers and the watchdog have ended. The caller is not a fiber.
pub fn begin(is_idle: fn() -> bool) -> bool {
    let Ok(mut since) = GATE.try_lock() else { return false };
    if since.is_none() {
        IS_GATED.store(true, Ordering::SeqCst);
        if !is_idle() {
            IS_GATED.store(false, Ordering::SeqCst);
            return false;
        }
        *since = Some(Instant::now());
        EPOCH.fetch_add(1, Ordering::SeqCst);
        dismiss_all();
    }
    true
}

fn dismiss_all() {
    sys::futex_wake(&EPOCH, u32::MAX >> 1);
    metrics::schedulers().iter().for_each(|shared| shared.join_workers());
    watchdog::join();
    blocking::wake_all();
    loan::dismiss_spares();
    // The watchdog would do it later.
    stack_pool::release_all();
    tls::release_all();
}

/// Ends a rest, if there is one. The new threads inherit from the caller.
///
/// # Errors
/// If the system refuses a thread. The rest then continues.
#[inline]
pub fn end() -> io::Result<()> {
    #[cold]
    fn start_all() -> io::Result<()> {
        let mut since = GATE.lock().unwrap_or_else(PoisonError::into_inner);
        if since.is_some() {
            EPOCH.fetch_add(1, Ordering::SeqCst);
            let workers = || metrics::schedulers().iter().try_for_each(|it| it.start_workers());
            watchdog::start_thread().and_then(|()| workers()).inspect_err(|_| {
                EPOCH.fetch_add(1, Ordering::SeqCst);
                dismiss_all();
            })?;
            *since = None;
            IS_GATED.store(false, Ordering::SeqCst);
        }
        Ok(())
    }
    if IS_GATED.load(Ordering::SeqCst) { start_all() } else { Ok(()) }
}

/// Whether [`end`] may start threads.
#[inline]
pub fn is_gated() -> bool {
    IS_GATED.load(Ordering::SeqCst)
}

/// Repeats a call that other threads make fail, for as long as those may be the runtime's. `call`
/// returns whether it has failed in that way. `rest` calls [`begin`] if it should.
///
/// # Blocking
/// Blocks the thread for up to 1 s after the start of a rest. The caller is not a fiber.
pub fn retry_alone(rest: fn() -> bool, call: &mut dyn FnMut() -> bool) {
    let is_recent = |since: Instant| since.elapsed() < EXIT_TIME_MAX;
    let since = || *GATE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut pause = Duration::from_micros(50);
    while call()
        && !crate::child::is_forked_child()
        && crate::child::has_scheduler()
        // The second attempt follows a wait for the thread that had the gate.
        && (rest() || since().is_some() || rest())
        && since().is_some_and(is_recent)
    {
        sys::futex_wait(&AtomicU32::new(0), 0, Some(pause));
        pause = (2 * pause).min(EXIT_TIME_MAX / 100);
    }
}
