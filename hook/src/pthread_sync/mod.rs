//! pthread locks, condition variables and semaphores for fibers. Called by `symbols/pthread.rs`.
//!
//! glibc owns each object's state, and waits with raw system calls that no hook sees. A fiber would
//! block its worker there, and deadlock if the holder runs on the same worker. So it waits in the
//! futex table (`table.rs`), and the hook of the release wakes it.
//!
//! Other processes and the kernel know neither that table nor a fiber's thread id, and glibc does
//! not know that a fiber waits. Where that matters, the fiber calls glibc on a kernel thread
//! (`thread.rs`). [`acquire`] chooses between the two.

pub(crate) mod condition;
mod layout;
pub(crate) mod mutex;
pub(crate) mod once;
pub(crate) mod rwlock;
pub(crate) mod semaphore;
pub(crate) mod table;
pub(crate) mod thread;

pub(crate) use layout::find_attributes;

use crate::futex::deadline_on;
use crate::os::{in_fiber, takes_fiber_path};
use crate::real_os::pool::offload;
use core::ffi::c_int;
use libc::{clockid_t, timespec};
use squall_fiber::{Current, Lane};
use std::time::Instant;

/// The result of a call that must be repeated on a kernel thread. No pthread function returns it.
pub const NEEDS_THREAD: c_int = libc::EREMOTE;

#[derive(Clone, Copy)]
pub(crate) struct AbsTimeout(Option<(clockid_t, *const timespec)>);

impl AbsTimeout {
    pub(crate) const NONE: AbsTimeout = AbsTimeout(None);

    /// # Safety
    /// `time` points to a timespec for as long as the value is used.
    pub(crate) unsafe fn at(clock: clockid_t, time: *const timespec) -> Self {
        AbsTimeout(Some((clock, time)))
    }

    /// Some functions reject an invalid time even if they need not wait.
    fn is_valid(self) -> bool {
        // SAFETY: by the contract of `at`.
        self.0.is_none_or(|(_, time)| (0..1_000_000_000).contains(&unsafe { &*time }.tv_nsec))
    }

    fn deadline(self) -> Result<Option<Instant>, c_int> {
        let Some((clock, time)) = self.0 else { return Ok(None) };
        if !self.is_valid() {
            return Err(libc::EINVAL);
        }
        // SAFETY: by the contract of `at`.
        Ok(deadline_on(clock, unsafe { &*time }))
    }
}

/// Who must know about a use of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only this process.
    Private,
    /// Another process may end the wait.
    Shared,
    /// Another process or the kernel reads the owner's id.
    Owned,
}

/// A request for a live object. Each call returns 0 or an error number.
pub(crate) trait Request: Copy {
    fn scope(self) -> Scope;

    /// Waits as a thread does.
    fn in_glibc(self, limit: AbsTimeout) -> c_int;

    /// Waits in the table. With `may_leave` it can return [`NEEDS_THREAD`] instead.
    fn on_worker(self, current: Current<'_>, limit: AbsTimeout, may_leave: bool) -> c_int;

    /// Whether success makes the caller the object's one owner.
    fn makes_owner(self) -> bool {
        false
    }

    /// Takes over what another thread has acquired for the caller.
    fn adopt(self) {}
}

/// Serves a request of a fiber or a thread. Only under fiberize it returns [`NEEDS_THREAD`].
#[inline(always)]
pub(crate) fn acquire(request: impl Request, limit: AbsTimeout) -> c_int {
    let scope = request.scope();
    if scope != Scope::Private
        && let Some(result) = acquire_shared(request, scope, limit)
    {
        return result;
    }
    let on_worker = |current: Current<'_>, os: &dyn crate::Os| {
        spend_budget(current);
        // A simulation has no threads.
        request.on_worker(current, limit, os.world().is_none())
    };
    match takes_fiber_path().then(|| in_fiber(on_worker)).flatten() {
        None => request.in_glibc(limit),
        Some(NEEDS_THREAD) if !cfg!(fiberize) => acquire_elsewhere(request, limit),
        Some(result) => result,
    }
}

/// Returns `None` if the caller is to try on its worker.
#[cold]
fn acquire_shared(request: impl Request, scope: Scope, limit: AbsTimeout) -> Option<c_int> {
    let call = || request.in_glibc(limit);
    match scope {
        Scope::Owned if request.makes_owner() => thread::take_ownership(&call),
        Scope::Owned => thread::as_owner(&call),
        _ if thread::is_borrowed() => thread::wait(&call),
        _ => None,
    }
}

#[cold]
fn acquire_elsewhere(request: impl Request, limit: AbsTimeout) -> c_int {
    let call = || request.in_glibc(limit);
    thread::wait(&call).unwrap_or_else(|| {
        // SAFETY: the object stays valid while the caller waits, and `adopt` corrects its owner.
        let result = unsafe { offload(Lane::Other, || thread::despite_signals(&call)) };
        if result == 0 {
            request.adopt();
        }
        result
    })
}

/// Spends from the budget before a lock is taken, so that a loop that polls under a lock lets the
/// others run. Not on shared thread-locals: an allocator may be in the middle of using them.
#[inline(always)]
fn spend_budget(current: Current<'_>) {
    if current.has_private_tls() {
        current.spend_budget();
    }
}

/// Calls the variant of a glibc function that has the limit.
macro_rules! with_limit {
    ($plain:ident $timed:ident $clocked:ident($object:expr, $limit:expr)) => {
        match $limit.0 {
            None => real::$plain($object),
            Some((libc::CLOCK_REALTIME, time)) => real::$timed($object, time),
            Some((clock, time)) => real::$clocked($object, clock, time),
        }
    };
}
use with_limit;
