//! Semaphores, with and without a name.

use super::layout::{SEMAPHORE_SHARED, has};
use super::table::{self, OTHER};
use super::{AbsTimeout, NEEDS_THREAD, Request, Scope, with_limit};
use crate::real;
use core::ffi::c_int;
use libc::sem_t;
use squall_fiber::Current;

/// A live semaphore.
#[derive(Clone, Copy)]
pub(crate) struct Semaphore(*mut sem_t);

impl Semaphore {
    /// # Safety
    /// The semaphore is valid while the value is used.
    #[inline(always)]
    pub(crate) unsafe fn new(semaphore: *mut sem_t) -> Self {
        Self(semaphore)
    }

    fn attempt(self) -> c_int {
        // SAFETY: by the contract of `new`.
        match to_error(unsafe { real::sem_trywait(self.0) }) {
            libc::EAGAIN => libc::EBUSY,
            result => result,
        }
    }
}

impl Request for Semaphore {
    #[inline(always)]
    fn scope(self) -> Scope {
        // SAFETY: by the contract of `new`.
        if unsafe { has(self.0.cast(), &SEMAPHORE_SHARED) } {
            Scope::Shared
        } else {
            Scope::Private
        }
    }

    #[inline(always)]
    fn in_glibc(self, limit: AbsTimeout) -> c_int {
        // SAFETY: by the contracts of `new` and `AbsTimeout::at`.
        to_error(unsafe { with_limit!(sem_wait sem_timedwait sem_clockwait(self.0, limit)) })
    }

    fn on_worker(self, current: Current<'_>, limit: AbsTimeout, may_leave: bool) -> c_int {
        if !limit.is_valid() {
            return libc::EINVAL;
        }
        match (self.attempt(), self.scope() == Scope::Shared) {
            (libc::EBUSY, true) if may_leave => NEEDS_THREAD,
            (libc::EBUSY, is_shared) => {
                table::wait(current, self.0 as usize, OTHER, is_shared, limit, || self.attempt())
            }
            (result, _) => result,
        }
    }
}

fn to_error(result: c_int) -> c_int {
    if result == 0 { 0 } else { real::errno() }
}

/// Converts an error number to the result of `sem_wait`. [`NEEDS_THREAD`] stays as it is.
pub(crate) fn to_result(error: c_int) -> c_int {
    if matches!(error, 0 | NEEDS_THREAD) {
        return error;
    }
    real::set_errno(error);
    -1
}
