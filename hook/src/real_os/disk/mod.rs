//! Regular files. They always poll ready, but a call may still wait for the disk.
//!
//! - No call fails because of a cancellation or a deadline: that would look like a broken disk.
//! - Reads of cached pages run on the worker, others on the blocking pool: see [`mod@read`].
//! - Buffered writes run on the worker, writes with O_SYNC or O_DSYNC on the pool.
//! - Reads and writes with O_DIRECT and an offset use the worker's io_uring.
//! - `open` and other metadata calls run on the worker: with cached inodes that is faster than
//!   waking a pool thread. For FIFOs, see [`mod@open`].

mod open;
pub(crate) mod position;
mod read;

pub(crate) use open::open;
pub(crate) use read::read;

use super::kind::{self, Kind};
use super::pool::on_pool;
use crate::errno::{Errno, Result};
use crate::kernel;
use core::ffi::c_int;
use libc::{iovec, off_t};
use squall_fiber::{Current, Lane};
use squall_iomanager::ring;
use std::os::fd::RawFd;

/// The offset that selects and advances the file position.
pub(crate) const CURRENT_POSITION: off_t = -1;

/// Call once, before `main`.
pub(crate) fn prepare() {
    open::find_interposer();
    position::watch_forks();
}

/// Writes to a descriptor that is not pollable.
///
/// # Safety
/// `vectors` points to `count` vectors of the caller's.
pub(crate) unsafe fn write(
    current: Current<'_>,
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    offset: off_t,
) -> Result<usize> {
    // SAFETY: by the contract.
    let direct = || unsafe {
        match (count, offset) {
            (1, CURRENT_POSITION) => kernel::write(fd, (*vectors).iov_base, (*vectors).iov_len),
            (_, CURRENT_POSITION) => kernel::writev(fd, vectors, count),
            (1, offset) => kernel::pwrite(fd, (*vectors).iov_base, (*vectors).iov_len, offset),
            (_, offset) => kernel::pwritev(fd, vectors, count, offset),
        }
    };
    match kind::file(fd).map(|(kind, _)| kind) {
        // A write through the ring does not advance the file position.
        Some(Kind::UncachedFile) if offset != CURRENT_POSITION => {
            // SAFETY: by the contract.
            match unsafe { ring::write(current, fd, vectors, count, offset) } {
                Some(written @ 0..) => Ok(written as usize),
                // SAFETY: by the contract.
                None | Some(NOT_DONE) => unsafe { on_pool(Lane::Disk, direct) },
                Some(error) => Err(Errno(-error)),
            }
        }
        // SAFETY: by the contract.
        Some(Kind::SyncedFile | Kind::UncachedFile) => unsafe { on_pool(Lane::Disk, direct) },
        _ => direct(),
    }
}

/// The ring's result for a call that needs a thread.
const NOT_DONE: i32 = -libc::EAGAIN;
