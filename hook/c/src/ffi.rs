//! The conventions that all exported functions share: errors, durations, handles and callbacks.

use core::ffi::{c_int, c_void};
use core::mem::{self, MaybeUninit};
use squall_fiber::sync::WaitError;
use squall_hook::{Errno, Result};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The program's `void *`, which the library only passes on.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Pointer(pub *mut c_void);

// SAFETY: the library never dereferences it.
unsafe impl Send for Pointer {}
// SAFETY: as above.
unsafe impl Sync for Pointer {}

/// A function of the program. It may throw a C++ exception.
pub type Function<T = ()> = extern "C-unwind" fn(Pointer) -> T;

/// A pointer to a result.
pub type Out<'a, T> = Option<&'a mut MaybeUninit<T>>;

/// Stores a result that the caller may decline with a null pointer.
pub fn store<T>(out: Out<'_, T>, value: T) {
    if let Some(out) = out {
        out.write(value);
    }
}

/// Returns 0 or an error number, as the pthread functions do.
pub fn status(body: impl FnOnce() -> Result<()>) -> c_int {
    body().map_or_else(|errno| errno.0, |()| 0)
}

pub fn io_errno(error: io::Error) -> Errno {
    Errno(error.raw_os_error().unwrap_or(match error.kind() {
        io::ErrorKind::AlreadyExists => libc::EEXIST,
        _ => libc::EIO,
    }))
}

pub fn wait_errno(error: WaitError) -> Errno {
    match error {
        WaitError::Cancelled => Errno::CANCELED,
        WaitError::TimedOut | WaitError::DeadlineExceeded => Errno::TIMEDOUT,
    }
}

/// Converts nanoseconds. A negative number is 0, because `end - now` must not mean "forever".
pub fn duration(ns: i64) -> Duration {
    match ns {
        i64::MAX => Duration::MAX,
        _ => Duration::from_nanos(ns.try_into().unwrap_or(0)),
    }
}

/// Keeps a handle's object for one call: a fiber that the call wakes may free the handle.
///
/// # Safety
/// `handle` is null, or comes from `Arc::into_raw` and is not freed.
pub unsafe fn retain<T>(handle: *const T) -> Result<Arc<T>> {
    // SAFETY: by the contract. The handle's own count is not dropped.
    let object = mem::ManuallyDrop::new(unsafe { consume(handle) }?);
    Ok(Arc::clone(&object))
}

/// Frees a handle, and returns its object.
///
/// # Safety
/// As [`retain`].
pub unsafe fn consume<T>(handle: *const T) -> Result<Arc<T>> {
    // SAFETY: by the contract.
    (!handle.is_null()).then(|| unsafe { Arc::from_raw(handle) }).ok_or(Errno::INVAL)
}
