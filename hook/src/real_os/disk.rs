//! Regular files. They always poll ready, but a call may still wait for the disk.
//!
//! - Reads of cached pages run on the worker (`RWF_NOWAIT`), others on the blocking pool. A read
//!   that moves the file position is one system call, because readers may share the position.
//! - Buffered writes run on the worker, writes with O_SYNC or O_DSYNC on the pool. Writes with
//!   O_DIRECT and an offset use the worker's io_uring.
//! - `open` and other metadata calls run on the worker: with cached inodes that is faster than
//!   waking a pool thread. A FIFO is opened on the pool, because that waits for the other end.
//! - File locks: see [`lock`].

use super::kind::{self, Kind};
use super::pool::on_pool;
use super::wait::{Backoff, refuse_if_interrupted};
use crate::errno::{Errno, Result, check_int};
use crate::{kernel, real};
use core::ffi::{CStr, c_int};
use core::mem::MaybeUninit;
use libc::{iovec, mode_t, off_t};
use squall_fiber::{Current, Lane};
use squall_iomanager::ring;
use std::os::fd::RawFd;
use std::time::Duration;

/// The offset that selects and advances the file position.
pub(crate) const CURRENT_POSITION: off_t = -1;

/// Reads from a descriptor that is not pollable.
///
/// # Safety
/// `vectors` points to `count` vectors of the caller's, of `size` bytes together.
pub(crate) unsafe fn read(
    current: Current<'_>,
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    size: usize,
    offset: off_t,
) -> Result<usize> {
    // SAFETY: by the contract.
    let direct = || unsafe {
        match (count, offset) {
            (1, CURRENT_POSITION) => kernel::read(fd, (*vectors).iov_base, (*vectors).iov_len),
            (_, CURRENT_POSITION) => kernel::readv(fd, vectors, count),
            (1, offset) => kernel::pread(fd, (*vectors).iov_base, (*vectors).iov_len, offset),
            (_, offset) => kernel::preadv(fd, vectors, count, offset),
        }
    };
    match kind::file(fd) {
        Some(Kind::File) => {}
        // SAFETY: by the contract.
        Some(_) => return unsafe { on_pool(current, Lane::Disk, direct) },
        None => return direct(),
    }
    let attempt = match offset {
        CURRENT_POSITION => match probe_cache(fd, size) {
            Ok(()) => return direct(),
            Err(errno) => Err(errno),
        },
        // SAFETY: by the contract.
        _ => unsafe { kernel::preadv2(fd, vectors, count, offset, libc::RWF_NOWAIT) },
    };
    match attempt {
        // 0 is the end of the file.
        Ok(read) if read == size || read == 0 => Ok(read),
        // SAFETY: by the contract.
        Ok(read) => unsafe { read_rest(current, fd, vectors, count, read, offset) },
        // SAFETY: by the contract.
        Err(Errno::AGAIN) => unsafe { on_pool(current, Lane::Disk, direct) },
        // Most file systems without `RWF_NOWAIT`, such as /proc, have no disk.
        Err(Errno::OPNOTSUPP) => {
            kind::set_direct(fd);
            direct()
        }
        error => error,
    }
}

/// Samples whether the page cache has the next `size` bytes. If the samples miss a page, the worker
/// waits for the disk.
///
/// # Errors
/// `EAGAIN` if a page is missing; `EOPNOTSUPP` if the file system lacks `RWF_NOWAIT`.
fn probe_cache(fd: RawFd, size: usize) -> Result<()> {
    const STEP_BYTES: usize = 32 << 10;
    // SAFETY: no memory is involved.
    let position = unsafe { kernel::lseek(fd, 0, libc::SEEK_CUR) }.map_err(|_| Errno::OPNOTSUPP)?;
    let mut byte = 0u8;
    let sample = iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
    for offset in (position..position.saturating_add(size)).step_by(STEP_BYTES) {
        // SAFETY: fills the live byte.
        match unsafe { kernel::preadv2(fd, &sample, 1, offset as off_t, libc::RWF_NOWAIT) } {
            Ok(1) => {}
            Err(errno @ (Errno::AGAIN | Errno::OPNOTSUPP)) => return Err(errno),
            // The read itself reports the end of the file, or the error.
            _ => break,
        }
    }
    Ok(())
}

/// Continues a short read at an offset, which may have stopped at an uncached page.
///
/// # Safety
/// As for [`read`].
#[cold]
unsafe fn read_rest(
    current: Current<'_>,
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    mut read: usize,
    offset: off_t,
) -> Result<usize> {
    // SAFETY: by the contract.
    let vectors = unsafe { core::slice::from_raw_parts(vectors, count as usize) };
    loop {
        // One vector at a time, so that nothing has to be copied.
        let mut skip = read;
        let Some(vector) = vectors.iter().find(|vector| {
            let is_it = skip < vector.iov_len;
            if !is_it {
                skip -= vector.iov_len;
            }
            is_it
        }) else {
            return Ok(read);
        };
        let rest = iovec {
            iov_base: vector.iov_base.wrapping_byte_add(skip),
            iov_len: vector.iov_len - skip,
        };
        let here = offset + read as off_t;
        // SAFETY: what is left of the caller's own vector.
        let result = match unsafe { kernel::preadv2(fd, &rest, 1, here, libc::RWF_NOWAIT) } {
            // SAFETY: as above, and the fiber waits meanwhile.
            Err(Errno::AGAIN) => unsafe {
                let read = || kernel::pread(fd, rest.iov_base, rest.iov_len, here);
                on_pool(current, Lane::Disk, read)
            },
            result => result,
        };
        match result {
            // The next call reports the error.
            Ok(0) | Err(_) => return Ok(read),
            Ok(more) => read += more,
        }
    }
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
    match kind::file(fd) {
        // A write through the ring does not advance the file position.
        Some(Kind::UncachedFile) if offset != CURRENT_POSITION => {
            refuse_if_interrupted(current)?;
            // SAFETY: by the contract.
            match unsafe { ring::write(current, fd, vectors, count, offset) } {
                Some(written @ 0..) => Ok(written as usize),
                // SAFETY: by the contract.
                None | Some(NOT_DONE) => unsafe { on_pool(current, Lane::Disk, direct) },
                Some(error) => Err(Errno(-error)),
            }
        }
        // SAFETY: by the contract.
        Some(Kind::SyncedFile | Kind::UncachedFile) => unsafe {
            on_pool(current, Lane::Disk, direct)
        },
        _ => direct(),
    }
}

/// The ring's result for a write that needs a thread.
const NOT_DONE: i32 = -libc::EAGAIN;

pub(crate) fn open(
    current: Current<'_>,
    directory: RawFd,
    path: &CStr,
    flags: c_int,
    mode: mode_t,
) -> Result<RawFd> {
    // SAFETY: the path is a C string.
    let open = || check_int(unsafe { real::openat(directory, path.as_ptr(), flags, mode) });
    current.spend_budget();
    let waits_for_the_other_end = (flags & (libc::O_NONBLOCK | libc::O_PATH | libc::O_DIRECTORY))
        == 0
        && (flags & libc::O_ACCMODE) != libc::O_RDWR
        && is_fifo(directory, path);
    let fd = if waits_for_the_other_end {
        // SAFETY: the fiber waits meanwhile.
        unsafe { on_pool(current, Lane::Other, open)? }
    } else {
        open()?
    };
    super::forget(fd);
    Ok(fd)
}

fn is_fifo(directory: RawFd, path: &CStr) -> bool {
    let mut stat = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: fstatat fills the struct it is given, or fails.
    unsafe {
        libc::fstatat(directory, path.as_ptr(), stat.as_mut_ptr(), 0) == 0
            && (stat.assume_init().st_mode & libc::S_IFMT) == libc::S_IFIFO
    }
}

/// Retries a file lock with backoff.
///
/// Many waiters on the blocking pool would leave no thread for the lock's holder. The cost is that
/// the kernel sees no waiters and so detects no deadlock.
pub(crate) fn lock<T>(current: Current<'_>, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    current.spend_budget();
    let mut backoff = Backoff::up_to(Duration::from_millis(50));
    loop {
        match attempt() {
            Err(Errno(libc::EAGAIN | libc::EACCES)) => backoff.sleep(current, None)?,
            result => return result,
        }
    }
}
