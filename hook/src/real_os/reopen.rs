//! Non-blocking calls on files without `RWF_NOWAIT`: FIFOs, terminals, and pipes before Linux 6.4.
//!
//! O_NONBLOCK belongs to the open file, which other processes may share (make's job server does).
//! So the call goes to a second open file for the same pipe or terminal. For `file.rs`.

use super::nonblock;
use super::pool::interruptibly;
use crate::errno::{Errno, Result};
use crate::kernel;
use core::ffi::{c_int, c_long};
use squall_fiber::Current;
use std::io::Write;
use std::os::fd::RawFd;

/// Makes `call` on a file that has polled ready, so that it neither blocks the worker nor changes
/// the file's flags.
///
/// # Safety
/// `call` makes one system call. Another thread may make it while the fiber waits.
///
/// # Errors
/// `EAGAIN` if the file is not ready any more; those of the call.
pub(super) unsafe fn attempt(
    current: Current<'_>,
    fd: RawFd,
    call: impl Fn(RawFd) -> Result<usize>,
) -> Result<usize> {
    let flags = nonblock::flags(fd)?;
    if (flags & libc::O_NONBLOCK) != 0 {
        return call(fd);
    }
    match reopen(fd, flags) {
        Ok(second) => {
            let result = call(second);
            // SAFETY: this function owns the descriptor.
            let _ = unsafe { kernel::call(libc::SYS_close, [second.into(), 0, 0, 0, 0, 0]) };
            result
        }
        // A FIFO without a reader: the call fails immediately, and SIGPIPE is for this thread.
        Err(Errno(libc::ENXIO)) => call(fd),
        // SAFETY: by the contract.
        Err(_) => unsafe { interruptibly(current, || call(fd)) },
    }
}

fn reopen(fd: RawFd, flags: c_int) -> Result<RawFd> {
    const PSEUDO_TERMINAL_MAJORS: core::ops::RangeInclusive<u32> = 136..=143;
    let status = super::kind::status(fd).ok_or(Errno::OPNOTSUPP)?;
    // Opening another device may create something new. O_DIRECT is the packet mode of a pipe.
    let is_same_file = match status.st_mode & libc::S_IFMT {
        libc::S_IFIFO => (flags & libc::O_DIRECT) == 0,
        libc::S_IFCHR => PSEUDO_TERMINAL_MAJORS.contains(&libc::major(status.st_rdev)),
        _ => false,
    };
    let mut path = [0u8; 40];
    if !is_same_file || write!(&mut path[..], "/proc/thread-self/fd/{fd}").is_err() {
        return Err(Errno::OPNOTSUPP);
    }
    let flags = (flags & libc::O_ACCMODE) | libc::O_NONBLOCK | libc::O_CLOEXEC | libc::O_NOCTTY;
    let arguments = [libc::AT_FDCWD.into(), path.as_ptr() as c_long, flags.into(), 0, 0, 0];
    // SAFETY: the path ends with NUL.
    unsafe { kernel::call(libc::SYS_openat, arguments) }.map(|second| second as RawFd)
}
