//! Writes to standard output and standard error. `println!`, loggers and panics depend on them, so
//! they never yield, and never fail because of a cancellation or a deadline.

use super::file;
use super::kind::{self, Kind};
use crate::errno::{Errno, Result};
use crate::kernel;
use crate::os::Buffer;
use core::ffi::c_int;
use squall_fiber::{Current, shield};
use std::os::fd::RawFd;

#[inline(never)]
pub(super) fn write(current: Current<'_>, fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
    // With shared thread-locals, std would let the worker's next fiber into its locked stream.
    if current.has_private_tls() && !std::thread::panicking() && is_socket_or_pipe(fd) {
        match shield(|| file::write(current, fd, buffers)) {
            // The scheduler has no reactor.
            Err(Errno(libc::ENOSYS)) => {}
            result => return result,
        }
    }
    // SAFETY: the kernel validates the caller's buffers. A Buffer has the layout of an iovec.
    unsafe {
        match buffers {
            [buffer] => kernel::write(fd, buffer.start(), buffer.len()),
            _ => kernel::writev(fd, buffers.as_ptr().cast(), buffers.len() as c_int),
        }
    }
}

/// A terminal would have to be opened again for each write.
fn is_socket_or_pipe(fd: RawFd) -> bool {
    let is_pipe =
        || kind::status(fd).is_some_and(|it| (it.st_mode & libc::S_IFMT) == libc::S_IFIFO);
    match kind::pollable(fd) {
        Some((Kind::PollFirst, _)) => is_pipe(),
        known => known.is_some(),
    }
}
