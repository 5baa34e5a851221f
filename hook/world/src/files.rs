//! File status, positions and lengths. Opening, reading and writing are in `squall-hook`.

use crate::{return_value, return_zero};
use core::ffi::{CStr, c_char, c_int, c_uint};
use libc::off_t;
use squall_fiber::Current;
use squall_hook::{Errno, FileName, FileStatus, Result, World};
use std::ffi::CString;

list! {
    fstat fstat64 stat stat64 lstat lstat64 fstatat fstatat64 statx lseek lseek64 ftruncate
    ftruncate64 truncate truncate64 posix_fadvise posix_fadvise64
}

/// # Safety
/// `path` is null or a C string.
pub(crate) unsafe fn path<'a>(path: *const c_char) -> Result<&'a CStr> {
    if path.is_null() {
        return Err(Errno(libc::EFAULT));
    }
    // SAFETY: by the contract.
    Ok(unsafe { CStr::from_ptr(path) })
}

/// Combines the two arguments that name a file in `openat` and its relatives.
///
/// # Safety
/// `name` is null or a C string.
pub(crate) unsafe fn below(
    current: Current<'_>,
    world: &dyn World,
    base: c_int,
    name: *const c_char,
) -> Result<CString> {
    // SAFETY: by the contract.
    world.path_below(current, base, unsafe { path(name) }?)
}

/// # Safety
/// `name` is null or a C string.
unsafe fn status_below(
    current: Current<'_>,
    world: &dyn World,
    base: c_int,
    name: *const c_char,
    flags: c_int,
) -> Result<FileStatus> {
    // SAFETY: by the contract.
    let name = unsafe { below(current, world, base, name) }?;
    let is_base = name.is_empty() && (flags & libc::AT_EMPTY_PATH) != 0;
    world.status(current, if is_base { FileName::Descriptor(base) } else { FileName::Path(&name) })
}

/// Each process sees another device. The processes share their statics, and a library such as
/// SQLite keeps its locks there by device and inode. It must not find those of another or a killed
/// process.
fn device() -> u32 {
    std::process::id()
}

fn to_stat(status: FileStatus) -> libc::stat {
    // SAFETY: a stat of zeroes is valid.
    let mut stat: libc::stat = unsafe { core::mem::zeroed() };
    stat.st_dev = libc::makedev(0, device());
    stat.st_ino = status.inode;
    stat.st_mode = status.mode;
    stat.st_nlink = 1;
    stat.st_size = status.size as i64;
    stat.st_blksize = 4096;
    stat.st_blocks = status.size.div_ceil(512) as i64;
    stat.st_mtime = status.modified.as_secs() as i64;
    stat.st_mtime_nsec = i64::from(status.modified.subsec_nanos());
    stat
}

/// # Safety
/// `result` is null or has space for a stat.
unsafe fn return_stat(status: Result<FileStatus>, result: *mut libc::stat) -> c_int {
    return_zero(status.and_then(|status| {
        if result.is_null() {
            return Err(Errno(libc::EFAULT));
        }
        // SAFETY: by the contract.
        unsafe { result.write(to_stat(status)) };
        Ok(())
    }))
}

world_hooks!(
    fn fstat(fd: c_int, result: *mut libc::stat) -> c_int {
        // SAFETY: the caller passes space for a stat.
        |current, world| unsafe {
            return_stat(world.status(current, FileName::Descriptor(fd)), result)
        }
    }

    fn stat(name: *const c_char, result: *mut libc::stat) -> c_int {
        // SAFETY: the caller passes a C string and space for a stat.
        |_, _| unsafe { fstatat(libc::AT_FDCWD, name, result, 0) }
    }

    /// As `stat`: a world has no symbolic links.
    fn lstat(name: *const c_char, result: *mut libc::stat) -> c_int {
        // SAFETY: as in `stat`.
        |_, _| unsafe { fstatat(libc::AT_FDCWD, name, result, 0) }
    }

    fn fstatat(base: c_int, name: *const c_char, result: *mut libc::stat, flags: c_int) -> c_int {
        // SAFETY: as in `stat`.
        |current, world| unsafe {
            return_stat(status_below(current, world, base, name, flags), result)
        }
    }

    fn statx(
        directory: c_int,
        name: *const c_char,
        flags: c_int,
        mask: c_uint,
        result: *mut libc::statx,
    ) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string, or null.
            let status = unsafe { status_below(current, world, directory, name, flags) };
            return_zero(status.and_then(|status| {
                if result.is_null() {
                    return Err(Errno(libc::EFAULT));
                }
                // SAFETY: a statx of zeroes is valid.
                let mut statx: libc::statx = unsafe { core::mem::zeroed() };
                statx.stx_mask = libc::STATX_BASIC_STATS;
                statx.stx_blksize = 4096;
                statx.stx_nlink = 1;
                statx.stx_mode = status.mode as u16;
                statx.stx_dev_minor = device();
                statx.stx_ino = status.inode;
                statx.stx_size = status.size;
                statx.stx_blocks = status.size.div_ceil(512);
                statx.stx_mtime.tv_sec = status.modified.as_secs() as i64;
                statx.stx_mtime.tv_nsec = status.modified.subsec_nanos();
                // SAFETY: the caller passes space for a statx.
                unsafe { result.write(statx) };
                Ok(())
            }))
        }
    }

    fn lseek(fd: c_int, offset: off_t, whence: c_int) -> off_t {
        |current, world| return_value(world.seek(current, fd, offset, whence))
    }

    fn ftruncate(fd: c_int, length: off_t) -> c_int {
        |current, world| {
            let length = u64::try_from(length).map_err(|_| Errno::INVAL);
            return_zero(length.and_then(|length| world.set_length(current, fd, length)))
        }
    }

    fn truncate(name: *const c_char, length: off_t) -> c_int {
        |current, world| {
            // SAFETY: the caller passes a C string.
            return_zero(unsafe { path(name) }.and_then(|name| {
                let length = u64::try_from(length).map_err(|_| Errno::INVAL)?;
                let fd = world.open(current, name, libc::O_WRONLY, 0)?;
                world.set_length(current, fd, length).and(world.close(current, fd))
            }))
        }
    }

    /// A world ignores advice.
    fn posix_fadvise(fd: c_int, offset: off_t, length: off_t, advice: c_int) -> c_int {
        |_, _| 0
    }
);

aliases! {
    fstat64 = fstat(fd: c_int, result: *mut libc::stat) -> c_int;
    stat64 = stat(name: *const c_char, result: *mut libc::stat) -> c_int;
    lstat64 = lstat(name: *const c_char, result: *mut libc::stat) -> c_int;
    fstatat64 = fstatat(base: c_int, name: *const c_char, result: *mut libc::stat, flags: c_int)
        -> c_int;
    truncate64 = truncate(name: *const c_char, length: off_t) -> c_int;
    posix_fadvise64 = posix_fadvise(fd: c_int, offset: off_t, length: off_t, advice: c_int)
        -> c_int;
    lseek64 = lseek(fd: c_int, offset: off_t, whence: c_int) -> off_t;
    ftruncate64 = ftruncate(fd: c_int, length: off_t) -> c_int;
}
