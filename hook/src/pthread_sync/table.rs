//! How a fiber waits for a pthread object on its worker, and how a release wakes it.
//!
//! The fiber calls the `try` function and, if that fails, waits in the futex table under the
//! object's address. No wake-up is lost. The waiter announces itself and then tries again. The
//! releaser releases and then checks for announcements. Both write the object, so one sees the
//! other.
//!
//! Some releases pass no hook: those of a library bound to libc, or of a thread that entered
//! `pthread_cond_wait` before the first fiber waited. So at least one waiter polls the object: the
//! first, and any that was woken but lost the race. A poller that leaves wakes a successor.
//!
//! Where most releases pass no hook, all waiters poll at a fixed interval. That is the last resort
//! for a process-shared object, if the fiber can have no thread.

use super::{AbsTimeout, NEEDS_THREAD};
use crate::futex::{self, ANY_BIT};
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use squall_fiber::{Current, Wake, is_forked_child};
use std::time::{Duration, Instant};

/// The first polling interval. It doubles, because a missed release becomes less likely.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The polling interval for process-shared objects.
pub(super) const POLL_INTERVAL_SHARED: Duration = Duration::from_millis(1);

/// Counts fibers that wait in the table or are about to.
static WAITING: AtomicUsize = AtomicUsize::new(0);
/// Whether a fiber has ever waited for an object.
static FIBERS_WAIT: AtomicBool = AtomicBool::new(false);

/// The waiters that a release wakes.
#[derive(Clone, Copy)]
pub(crate) enum Next {
    One,
    /// The oldest waiter, or all readers if that is a reader.
    OneOrReaders,
    All,
}

/// Futex bits: readers of a read-write lock, and all other waiters.
pub(super) const READER: u32 = 1;
pub(super) const OTHER: u32 = 2;

/// Wakes the fibers that wait for an object. Call it after the release.
#[inline(always)]
pub(crate) fn released(address: usize, next: Next) {
    // On x86 the release, an atomic read-modify-write, is already a full barrier.
    #[cfg(not(target_arch = "x86_64"))]
    core::sync::atomic::fence(Ordering::SeqCst);
    if WAITING.load(Ordering::SeqCst) != 0 {
        wake_waiters(address, next);
    }
}

#[cold]
fn wake_waiters(address: usize, next: Next) {
    // A forked child has no waiters, and a thread of the parent may have held the table's lock.
    if is_forked_child() {
        return;
    }
    match next {
        Next::One => drop(futex::wake_fibers(address, 1, ANY_BIT)),
        Next::OneOrReaders => futex::wake_first_or_group(address, READER),
        Next::All => drop(futex::wake_fibers(address, usize::MAX, ANY_BIT)),
    }
}

/// Counts the caller in `WAITING` until dropped.
struct WaitCount;

impl WaitCount {
    fn new() -> Self {
        expect_fibers();
        WAITING.fetch_add(1, Ordering::SeqCst);
        Self
    }
}

impl Drop for WaitCount {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until `attempt` returns anything but `EBUSY`.
pub(super) fn wait(
    current: Current<'_>,
    address: usize,
    bits: u32,
    is_shared: bool,
    limit: AbsTimeout,
    mut attempt: impl FnMut() -> c_int,
) -> c_int {
    let deadline = match limit.deadline() {
        Ok(deadline) => deadline,
        Err(error) => return error,
    };
    let _count = WaitCount::new();
    let mut interval = if is_shared { POLL_INTERVAL_SHARED } else { POLL_INTERVAL };
    let _polling = (deadline.is_none() && !is_shared).then(|| current.begin_polling());
    let mut is_poller = false;
    loop {
        let mut result = libc::EBUSY;
        let is_over = || {
            result = attempt();
            result != libc::EBUSY
        };
        let until = |others_wait: bool| {
            is_poller |= !others_wait;
            if !is_poller {
                return deadline;
            }
            let next_poll = Instant::now() + interval;
            Some(deadline.map_or(next_poll, |deadline| deadline.min(next_poll)))
        };
        let wake = futex::wait_unless(current, address, bits, is_over, until);
        if wake.is_some_and(futex::is_interrupt) {
            wake_waiters(address, Next::OneOrReaders);
            return libc::ECANCELED;
        }
        if wake == Some(Wake::Ready) {
            is_poller = true;
            continue;
        }
        if wake == Some(Wake::TimedOut) {
            if deadline.is_none_or(|deadline| Instant::now() < deadline) {
                if !is_shared {
                    interval = (interval * 2).min(POLL_INTERVAL_MAX);
                }
                continue;
            }
            result = attempt();
        }
        let gave_up = result == libc::EBUSY;
        if is_shared || (is_poller && (gave_up || result == NEEDS_THREAD)) {
            wake_waiters(address, Next::OneOrReaders);
        }
        return if gave_up { libc::ETIMEDOUT } else { result };
    }
}

/// Makes threads release mutexes through the hooks from now on, also in condition waits.
pub(crate) fn expect_fibers() {
    if !fibers_wait() {
        FIBERS_WAIT.store(true, Ordering::Relaxed);
    }
}

/// Whether threads have to wait for condition variables in the queues of `condition.rs`.
#[inline]
pub(super) fn fibers_wait() -> bool {
    FIBERS_WAIT.load(Ordering::Relaxed)
}
