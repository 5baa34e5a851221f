//! Reading, writing, polling and syncing any descriptor.

use super::time;
use crate::errno::{Errno, return_int, return_size};
use crate::os::{Buffer, BufferMut};
use crate::real;
use crate::real_os::disk::position;
use crate::real_os::interrupts::exchange;
use crate::real_os::sigmask::{self, Mask};
use core::ffi::{c_int, c_void};
use core::slice;
use libc::{iovec, nfds_t, off_t, pollfd, size_t, ssize_t, timespec};
use std::time::Duration;

/// Linux's `UIO_MAXIOV`.
pub(super) const VECTORS_MAX: c_int = 1024;

#[inline(always)]
fn before_read_in_thread(fd: c_int) {
    position::note_thread(fd);
    exchange::before_receive_in_thread(fd, 0);
}

hot_hooks!(
    fn read(fd: c_int, buffer: *mut c_void, length: size_t) -> ssize_t {
        |current, os| {
            // SAFETY: the caller passes a buffer of that length.
            let buffer = unsafe { BufferMut::new(buffer, length) };
            return_size(os.read(current, fd, &mut [buffer]))
        };
        || before_read_in_thread(fd)
    }

    fn write(fd: c_int, buffer: *const c_void, length: size_t) -> ssize_t {
        |current, os| {
            // SAFETY: the caller passes a buffer of that length.
            let buffer = unsafe { Buffer::new(buffer, length) };
            return_size(os.write(current, fd, &[buffer]))
        };
        || exchange::before_send(fd)
    }

    fn readv(fd: c_int, vectors: *const iovec, count: c_int) -> ssize_t {
        |current, os| {
            if vectors.is_null() || !(1..=VECTORS_MAX).contains(&count) {
                // SAFETY: the kernel validates the caller's arguments.
                return unsafe { real::readv(fd, vectors, count) };
            }
            // SAFETY: `BufferMut` has the layout of the caller's `count` vectors, which are only
            // read.
            let buffers =
                unsafe { slice::from_raw_parts_mut(vectors.cast_mut().cast(), count as usize) };
            return_size(os.read(current, fd, buffers))
        };
        || before_read_in_thread(fd)
    }

    fn writev(fd: c_int, vectors: *const iovec, count: c_int) -> ssize_t {
        |current, os| {
            if vectors.is_null() || !(1..=VECTORS_MAX).contains(&count) {
                // SAFETY: the kernel validates the caller's arguments.
                return unsafe { real::writev(fd, vectors, count) };
            }
            // SAFETY: the caller passes `count` vectors, and a Buffer has the layout of an iovec.
            let buffers = unsafe { slice::from_raw_parts(vectors.cast(), count as usize) };
            return_size(os.write(current, fd, buffers))
        };
        || exchange::before_send(fd)
    }
);

/// # Safety
/// `entries` points to `count` entries.
unsafe fn poll_in_fiber(
    current: squall_fiber::Current<'_>,
    os: &dyn crate::Os,
    entries: *mut pollfd,
    count: nfds_t,
    timeout: Option<Duration>,
    mask: Option<Mask>,
) -> c_int {
    let entries = match (entries.is_null(), count) {
        (_, 0) => &mut [],
        (true, _) => return return_int(Err(Errno(libc::EFAULT))),
        // Too large for a slice, and above any RLIMIT_NOFILE.
        (false, count) if count > (isize::MAX as nfds_t) / size_of::<pollfd>() as nfds_t => {
            return return_int(Err(Errno::INVAL));
        }
        // SAFETY: by the contract.
        (false, count) => unsafe { slice::from_raw_parts_mut(entries, count as usize) },
    };
    return_int(poll_with(current, os, entries, timeout, mask).map(|ready| ready as c_int))
}

/// Polls with `mask` if it differs from the thread's. A simulation has no signals.
pub(super) fn poll_with(
    current: squall_fiber::Current<'_>,
    os: &dyn crate::Os,
    entries: &mut [pollfd],
    timeout: Option<Duration>,
    mask: Option<Mask>,
) -> crate::Result<usize> {
    match mask.and_then(Mask::unless_current) {
        Some(mask) if os.world().is_none() => sigmask::poll(current, entries, timeout, mask),
        _ => os.poll(current, entries, timeout),
    }
}

fiber_hooks!(
    fn poll(entries: *mut pollfd, count: nfds_t, timeout_ms: c_int) -> c_int {
        |current, os| {
            let timeout = u64::try_from(timeout_ms).ok().map(Duration::from_millis);
            // SAFETY: the caller passes that many entries.
            unsafe { poll_in_fiber(current, os, entries, count, timeout, None) }
        }
    }

    fn ppoll(
        entries: *mut pollfd,
        count: nfds_t,
        timeout: *const timespec,
        mask: *const libc::sigset_t,
    ) -> c_int {
        |current, os| {
            // SAFETY: the caller passes null or a timespec.
            let timeout = match unsafe { time::timeout(timeout) } {
                Ok(timeout) => timeout,
                Err(errno) => return return_int(Err(errno)),
            };
            // SAFETY: the caller passes that many entries, and null or a mask.
            unsafe { poll_in_fiber(current, os, entries, count, timeout, Mask::new(mask)) }
        }
    }

    fn fsync(fd: c_int) -> c_int {
        |current, os| return_int(os.sync_file(current, fd, false).map(|()| 0))
    }

    fn fdatasync(fd: c_int) -> c_int {
        |current, os| return_int(os.sync_file(current, fd, true).map(|()| 0))
    }

    fn sendfile(out: c_int, input: c_int, offset: *mut off_t, count: size_t) -> ssize_t {
        |current, os| {
            // SAFETY: the caller passes null or an offset.
            let offset = unsafe { offset.as_mut() };
            return_size(os.send_file(current, out, input, offset, count))
        }
    }
);

aliases! {
    sendfile64 = sendfile(out: c_int, input: c_int, offset: *mut off_t, count: size_t) -> ssize_t;
}
