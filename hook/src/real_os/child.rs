//! Waiting for a child process to change its state.
//!
//! A pidfd becomes readable on exit, so a wait for one child's exit needs no pool thread. But every
//! wait also reports the stops of a traced child, which cause no event, and a child can start to be
//! traced at any time. So the fiber also checks at intervals. Once a fiber has called `ptrace`, all
//! waits use the pool, where the kernel reports each change at once.

use super::poll::is_ready;
use super::pool::interruptibly;
use super::wait::Backoff;
use super::{close, forget};
use crate::errno::{Errno, Result};
use crate::real;
use core::ffi::{c_int, c_long};
use core::sync::atomic::{AtomicBool, Ordering};
use libc::pid_t;
use squall_fiber::{Current, Wake, with_current};
use squall_iomanager::descriptor::{Direction, slot};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// The intervals of the checks double from the first to the second.
const CHECK_INTERVALS: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(500)];

static IS_TRACER: AtomicBool = AtomicBool::new(false);

/// Call once, before `main`.
pub(crate) fn watch_forks() {
    extern "C" fn before_fork() {
        // The thread that forks is the tracer after PTRACE_TRACEME, and the parent for __WNOTHREAD.
        with_current(|current| current.map(Current::stay_on_worker));
    }
    // Under fiberize the fiber forks on a carrier, and keeps that.
    if !cfg!(fiberize) {
        // SAFETY: the handler only stores. Fails only without memory; forks are then not noticed.
        unsafe { libc::pthread_atfork(Some(before_fork), None, None) };
    }
}

/// Call before `ptrace`, which the kernel accepts only from the thread that has attached.
pub(crate) fn note_tracer(current: Current<'_>) {
    IS_TRACER.store(true, Ordering::Relaxed);
    current.stay_on_worker();
}

/// Runs a call of the `waitpid` family in a fiber. `call(options)` returns 0 if no child has
/// changed state. `pid` is set if the call waits for one specific child.
///
/// # Safety
/// `call` makes one system call. Another thread may make it while the fiber waits.
pub(crate) unsafe fn wait_for(
    current: Current<'_>,
    pid: Option<pid_t>,
    options: c_int,
    call: impl Fn(c_int) -> Result<pid_t>,
) -> Result<pid_t> {
    // SAFETY: by the contract.
    super::interrupts::reap(|| unsafe { wait_interruptibly(current, pid, options, &call) })
}

/// # Safety
/// As [`wait_for`].
unsafe fn wait_interruptibly(
    current: Current<'_>,
    pid: Option<pid_t>,
    options: c_int,
    call: impl Fn(c_int) -> Result<pid_t>,
) -> Result<pid_t> {
    current.spend_budget();
    // The fiber's child may be that of the pool thread that has run `posix_spawn`.
    let ignored = if pid.is_some() && !cfg!(fiberize) { libc::__WNOTHREAD } else { 0 };
    let options = options & !ignored;
    let check = || call(options | libc::WNOHANG).map(|pid| (pid != 0).then_some(pid)).transpose();
    if let Some(result) = check().or(((options & libc::WNOHANG) != 0).then_some(Ok(0))) {
        return result;
    }
    if (options & libc::__WNOTHREAD) != 0 {
        // Only the worker's thread can make this call.
        let mut backoff = Backoff::up_to(Duration::from_millis(10));
        loop {
            backoff.sleep(current, None)?;
            if let Some(result) = check() {
                return result;
            }
        }
    }
    if let Some(pid) = pid
        && (options & (libc::WSTOPPED | libc::WCONTINUED)) == 0
        && !IS_TRACER.load(Ordering::Relaxed)
        && let Some(process) = open(pid)
    {
        let result = await_end(process, &check);
        let _ = close(process);
        if let Some(result) = result {
            return result;
        }
    }
    // SAFETY: by the contract.
    unsafe { interruptibly(current, || call(options)) }
}

/// `None` before Linux 5.3, without a free descriptor, and for a thread.
fn open(pid: pid_t) -> Option<RawFd> {
    // SAFETY: no memory is involved.
    let fd = unsafe { real::syscall(libc::SYS_pidfd_open, [pid as c_long, 0, 0, 0, 0, 0]) };
    (fd >= 0).then_some(fd as RawFd).inspect(|fd| forget(*fd))
}

/// Waits in the reactor until `check` has a result. Returns `None` if the reactor cannot help.
fn await_end(process: RawFd, check: &dyn Fn() -> Option<Result<pid_t>>) -> Option<Result<pid_t>> {
    let (slot, [mut interval, interval_max]) = (slot(process)?, CHECK_INTERVALS);
    loop {
        let seen_edges = slot.edges(Direction::Read);
        let has_ended = is_ready(process, Direction::Read);
        let result = check();
        // The parent of a child that has ended must still wait for another process that traces it.
        if result.is_some() || has_ended || IS_TRACER.load(Ordering::Relaxed) {
            return result;
        }
        match slot.wait(Direction::Read, seen_edges, Some(Instant::now() + interval)).ok()? {
            Wake::Cancelled => return Some(Err(Errno::CANCELED)),
            Wake::Expired => return Some(Err(Errno::TIMEDOUT)),
            Wake::Closed => return None,
            Wake::Ready | Wake::TimedOut => interval = interval_max.min(2 * interval),
        }
    }
}
