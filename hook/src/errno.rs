//! errno values, and conversions to and from C's convention of -1 and errno.

use crate::real;
use core::ffi::{c_int, c_long};
use squall_fiber::Interrupt;

/// An errno value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Errno(pub i32);

#[allow(missing_docs, reason = "the constants are those of errno(3)")]
impl Errno {
    pub const AGAIN: Errno = Errno(libc::EAGAIN);
    pub const BADF: Errno = Errno(libc::EBADF);
    pub const CANCELED: Errno = Errno(libc::ECANCELED);
    pub const INTR: Errno = Errno(libc::EINTR);
    pub const INVAL: Errno = Errno(libc::EINVAL);
    pub const INPROGRESS: Errno = Errno(libc::EINPROGRESS);
    pub const ALREADY: Errno = Errno(libc::EALREADY);
    pub const ISCONN: Errno = Errno(libc::EISCONN);
    pub const TIMEDOUT: Errno = Errno(libc::ETIMEDOUT);
    pub const OPNOTSUPP: Errno = Errno(libc::EOPNOTSUPP);
    pub const NOTSOCK: Errno = Errno(libc::ENOTSOCK);

    /// Returns the error of a call whose fiber is interrupted.
    pub fn of_interrupt(interrupt: Interrupt) -> Errno {
        match interrupt {
            Interrupt::Cancelled => Errno::CANCELED,
            Interrupt::DeadlineExceeded => Errno::TIMEDOUT,
        }
    }

    /// Returns the caller's current errno.
    pub fn last() -> Errno {
        Errno(real::errno())
    }
}

/// The result of an operating-system call.
pub type Result<T> = core::result::Result<T, Errno>;

pub(crate) fn check(result: isize) -> Result<usize> {
    usize::try_from(result).map_err(|_| Errno::last())
}

pub(crate) fn check_int(result: c_int) -> Result<c_int> {
    if result < 0 { Err(Errno::last()) } else { Ok(result) }
}

pub(crate) fn return_int(result: Result<c_int>) -> c_int {
    result.unwrap_or_else(|errno| {
        real::set_errno(errno.0);
        -1
    })
}

pub(crate) fn return_size(result: Result<usize>) -> isize {
    match result {
        Ok(size) => size as isize,
        Err(errno) => {
            real::set_errno(errno.0);
            -1
        }
    }
}

pub(crate) fn return_long(result: Result<usize>) -> c_long {
    return_size(result) as c_long
}
