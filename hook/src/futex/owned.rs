//! Priority-inheritance futexes, whose word holds the owner's thread id.
//!
//! The kernel cannot serve those that fibers use. Under fiberize it does not know a fiber's id.
//! Elsewhere `gettid` returns the worker's, which other fibers share and which the fiber may leave.
//! So this file follows the kernel's protocol for the word, but lends no priority.
//!
//! Other threads may wait in the kernel, which refuses a plain wait for the same word. So waiters
//! here sleep on a counter of [`RELEASES`], which they read before the word. They poll a shared
//! futex, because another process cannot reach the counter.

use super::{ANY_BIT, Caller, on_thread, time_until, wait, wait_in_thread, wake};
use crate::errno::{Errno, Result};
use crate::kernel;
use core::ffi::c_int;
use core::sync::atomic::{AtomicU32, Ordering};
use libc::{FUTEX_OWNER_DIED, FUTEX_TID_MASK, FUTEX_WAITERS};
use squall_fiber::{in_fiber, is_forked_child};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The kernel's `PID_MAX_LIMIT`. Higher ids belong to fibers.
const THREAD_ID_END: u32 = 1 << 22;

/// Count the unlocks and notifications of the futexes that hash to each.
static RELEASES: [AtomicU32; 61] = [const { AtomicU32::new(0) }; 61];

pub(super) struct Owned<'a> {
    pub(super) word: &'a AtomicU32,
    pub(super) is_private: bool,
    pub(super) action: Action<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    Lock(Option<Instant>),
    TryLock,
    Unlock,
    /// `FUTEX_WAIT_REQUEUE_PI`: waits for a notification, then locks.
    Await {
        condition: &'a AtomicU32,
        expected: u32,
        deadline: Option<Instant>,
    },
    /// `FUTEX_CMP_REQUEUE_PI`.
    Notify {
        condition: &'a AtomicU32,
        expected: u32,
        count: usize,
    },
}

/// Serves the request. `unchanged` passes it to the kernel.
#[cold]
pub(super) fn serve(
    caller: Caller<'_>,
    request: Owned<'_>,
    unchanged: impl Fn() -> Result<usize>,
) -> Result<usize> {
    let has_fibers = cfg!(fiberize) || in_fiber() || has_scheduler();
    match request.action {
        Action::Unlock => request.unlock(unchanged),
        _ if !has_fibers => unchanged(),
        Action::Lock(deadline) => request.lock(caller, deadline, unchanged),
        Action::TryLock => match request.lock(caller, Some(Instant::now()), unchanged) {
            Err(Errno::TIMEDOUT) => Err(Errno::AGAIN),
            result => result,
        },
        Action::Await { condition, expected, deadline } => {
            if request.is_private {
                wait(caller, condition, expected, deadline, ANY_BIT)?;
            } else {
                on_thread(|| wait_in_thread(condition, 0, expected, time_until(deadline)))?;
            }
            // A repetition of the call would have missed the notification.
            squall_fiber::shield(|| request.lock_here(caller, deadline))
        }
        Action::Notify { condition, expected, .. }
            if condition.load(Ordering::SeqCst) != expected =>
        {
            Err(Errno::AGAIN)
        }
        Action::Notify { condition, count, .. } => {
            let (address, count) = (condition.as_ptr() as usize, count.min(c_int::MAX as usize));
            let woken = if request.is_private && !is_forked_child() {
                wake(address, count, ANY_BIT)
            } else {
                let flag = if request.is_private { libc::FUTEX_PRIVATE_FLAG } else { 0 };
                let arguments =
                    [address as _, (libc::FUTEX_WAKE | flag).into(), count as _, 0, 0, 0];
                // SAFETY: the address is only a key.
                unsafe { kernel::call(libc::SYS_futex, arguments) }
            };
            // The waiters are in the kernel's own `FUTEX_WAIT_REQUEUE_PI`.
            if woken == Err(Errno::INVAL) { unchanged() } else { woken }
        }
    }
}

impl Owned<'_> {
    fn owner(&self) -> u32 {
        self.word.load(Ordering::SeqCst) & FUTEX_TID_MASK
    }

    fn releases(&self) -> &'static AtomicU32 {
        &RELEASES[self.word.as_ptr() as usize / 4 % RELEASES.len()]
    }

    fn lock(
        &self,
        caller: Caller<'_>,
        deadline: Option<Instant>,
        unchanged: impl Fn() -> Result<usize>,
    ) -> Result<usize> {
        // The kernel would take a worker for the owner, so only those who need it take that risk.
        // SAFETY: no memory is involved.
        let is_real_time = || unsafe { libc::sched_getscheduler(0) } != libc::SCHED_OTHER;
        if !in_fiber() && (cfg!(fiberize) || !self.is_private || is_real_time()) {
            match unchanged() {
                Err(Errno(libc::ESRCH)) if !is_dead(self.owner()) => {}
                result => return result,
            }
        }
        self.lock_here(caller, deadline)
    }

    fn lock_here(&self, caller: Caller<'_>, deadline: Option<Instant>) -> Result<usize> {
        loop {
            let (releases, id) = (self.releases().load(Ordering::SeqCst), own_id());
            let take = |word: u32| match word & FUTEX_TID_MASK {
                0 => Some((word & (FUTEX_OWNER_DIED | FUTEX_WAITERS)) | id),
                _ => Some(word | FUTEX_WAITERS),
            };
            let (Ok(word) | Err(word)) =
                self.word.fetch_update(Ordering::SeqCst, Ordering::SeqCst, take);
            match word & FUTEX_TID_MASK {
                0 => return Ok(0),
                owner if owner == id && has_own_id() => return Err(Errno(libc::EDEADLK)),
                // The owner may have unlocked before it ended.
                owner if is_dead(owner) && self.owner() == owner => return Err(Errno(libc::ESRCH)),
                _ => {}
            }
            let now = Instant::now();
            let until = match deadline {
                Some(deadline) if deadline <= now => return Err(Errno::TIMEDOUT),
                _ if self.is_private => deadline,
                _ => deadline.into_iter().chain([now + POLL_INTERVAL]).min(),
            };
            if wait(caller, self.releases(), releases, until, ANY_BIT) == Err(Errno::CANCELED) {
                return Err(Errno::CANCELED);
            }
        }
    }

    fn unlock(&self, unchanged: impl Fn() -> Result<usize>) -> Result<usize> {
        match unchanged() {
            Err(Errno(libc::EPERM)) if self.is_held_by_caller() => {
                self.word.store(0, Ordering::SeqCst);
            }
            result => drop(result?),
        }
        let releases = self.releases();
        releases.fetch_add(1, Ordering::SeqCst);
        let (address, all) = (releases.as_ptr() as usize, c_int::MAX as usize);
        if is_forked_child() {
            // SAFETY: the address is only a key.
            unsafe { super::in_kernel(address, libc::FUTEX_WAKE, [all, 0, 0, 0]) }?;
        } else {
            wake(address, all, ANY_BIT)?;
        }
        Ok(0)
    }

    /// A fiber without an id of its own may have locked on any worker.
    fn is_held_by_caller(&self) -> bool {
        if has_own_id() { self.owner() == own_id() } else { self.owner() != 0 }
    }
}

/// Returns the id that the program sees. fiberize defines this function.
fn own_id() -> u32 {
    // SAFETY: no arguments.
    unsafe { libc::gettid() as u32 }
}

fn has_own_id() -> bool {
    cfg!(fiberize) || !in_fiber()
}

fn has_scheduler() -> bool {
    !is_forked_child() && !squall_fiber::metrics().schedulers.is_empty()
}

fn is_dead(owner: u32) -> bool {
    // SAFETY: no memory is involved.
    let policy =
        || unsafe { kernel::call(libc::SYS_sched_getscheduler, [owner.into(), 0, 0, 0, 0, 0]) };
    owner < THREAD_ID_END && policy() == Err(Errno(libc::ESRCH))
}
