//! Reads from regular files.
//!
//! A read tries the page cache with `RWF_NOWAIT`, so cached data costs one system call, as on a
//! thread. The blocking pool reads the rest. That splits a read, which others who move the same
//! file position would notice: see [`position`].

use super::{CURRENT_POSITION, NOT_DONE, position};
use crate::errno::{Errno, Result};
use crate::kernel;
use crate::real_os::kind::{self, Kind};
use crate::real_os::pool::on_pool;
use core::ffi::{CStr, c_int};
use core::sync::atomic::{AtomicU32, Ordering};
use libc::{iovec, off_t};
use squall_fiber::{Current, Lane};
use squall_iomanager::ring;
use std::os::fd::RawFd;

/// The page cache has each such block of a file completely or not at all.
const BLOCK_BYTES_MIN: usize = 512;

/// Reads from a descriptor that is not pollable.
///
/// # Errors
/// [`kind::STALE`] if the file position belongs to another kind of descriptor by now.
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
    let slot = match kind::file(fd) {
        Some((Kind::File, slot)) => slot,
        // A read through the ring does not advance the file position.
        Some((Kind::UncachedFile, _)) if offset != CURRENT_POSITION => {
            // SAFETY: by the contract.
            return match unsafe { ring::read(current, fd, vectors, count, offset) } {
                Some(read @ 0..) => Ok(read as usize),
                // SAFETY: by the contract.
                None | Some(NOT_DONE) => unsafe { on_pool(Lane::Disk, direct) },
                Some(error) => Err(Errno(-error)),
            };
        }
        // SAFETY: by the contract.
        Some(_) => return unsafe { on_pool(Lane::Disk, direct) },
        None => return direct(),
    };
    let moves_position = offset == CURRENT_POSITION;
    let exclusive = if moves_position { position::lock(fd, slot) } else { None };
    let attempt = if moves_position && exclusive.is_none() {
        match probe_cache(fd, size) {
            Ok(()) => return direct(),
            Err(errno) => Err(errno),
        }
    } else {
        // SAFETY: by the contract.
        unsafe { read_cached(fd, vectors, count, offset) }
    };
    match attempt {
        Ok(read) if read == size || read == 0 => Ok(read),
        // Only the end of the file lies inside a block.
        Ok(read)
            if !moves_position && !(offset as usize + read).is_multiple_of(BLOCK_BYTES_MIN) =>
        {
            Ok(read)
        }
        // SAFETY: by the contract.
        Ok(read) => Ok(unsafe { read_rest(fd, vectors, count, read, offset) }),
        Err(Errno::AGAIN | Errno::OPNOTSUPP) if moves_position && !kind::is_still_file(fd) => {
            Err(kind::STALE)
        }
        // SAFETY: by the contract.
        Err(Errno::AGAIN) => unsafe { on_pool(Lane::Disk, direct) },
        // Most file systems without `RWF_NOWAIT`, such as /proc, have no disk.
        Err(Errno::OPNOTSUPP) => {
            drop(exclusive);
            kind::set_direct(fd);
            direct()
        }
        error => error,
    }
}

/// Reads up to the first uncached page. Returns 0 only at the end of the file.
///
/// # Safety
/// As for `preadv2`.
#[inline(always)]
unsafe fn read_cached(
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    offset: off_t,
) -> Result<usize> {
    // SAFETY: by the contract.
    let read = |flags| unsafe { kernel::preadv2(fd, vectors, count, offset, flags) };
    match read(libc::RWF_NOWAIT) {
        // readv(2), BUGS: Linux 5.9 and 5.10 may return 0 before the end.
        Ok(0) if kernel_version() < version(5, 11) => read(0),
        result => result,
    }
}

const fn version(major: u32, minor: u32) -> u32 {
    (major << 16) | minor
}

fn kernel_version() -> u32 {
    static VERSION: AtomicU32 = AtomicU32::new(0);
    if VERSION.load(Ordering::Relaxed) == 0 {
        // SAFETY: zeroes are valid names, and `uname` writes C strings.
        let mut names: libc::utsname = unsafe { core::mem::zeroed() };
        // SAFETY: as above.
        let release = unsafe {
            libc::uname(&mut names);
            CStr::from_ptr(names.release.as_ptr())
        };
        let mut numbers = release.to_str().unwrap_or("").split(|c: char| !c.is_ascii_digit());
        let mut next = || numbers.next().and_then(|number| number.parse().ok()).unwrap_or(1);
        VERSION.store(version(next(), next()), Ordering::Relaxed);
    }
    VERSION.load(Ordering::Relaxed)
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

/// Continues a short read, which may have stopped at an uncached page. Returns the new total.
///
/// # Safety
/// As for [`read`].
#[inline(never)]
unsafe fn read_rest(
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    mut read: usize,
    offset: off_t,
) -> usize {
    // SAFETY: by the contract.
    let vectors = unsafe { core::slice::from_raw_parts(vectors, count as usize) };
    let mut end = 0;
    // One vector at a time, so that nothing has to be copied.
    for vector in vectors {
        end += vector.iov_len;
        while read < end {
            let iov_base = vector.iov_base.wrapping_byte_add(vector.iov_len - (end - read));
            let rest = iovec { iov_base, iov_len: end - read };
            let here = if offset == CURRENT_POSITION { offset } else { offset + read as off_t };
            // SAFETY: what is left of the caller's own vector.
            let result = match unsafe { read_cached(fd, &rest, 1, here) } {
                // The caller would take a short count for the end of the file.
                // SAFETY: as above, and the fiber waits meanwhile.
                Err(Errno::AGAIN) if kind::is_still_file(fd) => unsafe {
                    on_pool(Lane::Disk, || kernel::preadv2(fd, &rest, 1, here, 0))
                },
                result => result,
            };
            match result {
                // The next call reports the error.
                Ok(0) | Err(_) => return read,
                Ok(more) => read += more,
            }
        }
    }
    read
}
