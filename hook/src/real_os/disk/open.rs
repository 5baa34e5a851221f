//! `open`. A FIFO is opened on the blocking pool, because that waits for the other end.
//!
//! Linux 7.2 can refuse all but regular files, so those cost one system call, as on a thread. An
//! older kernel needs a `stat` first. Either tells the descriptor's kind.

use crate::errno::{Errno, Result, check_int};
use crate::real_os::pool::interruptibly;
use crate::real_os::{forget, kind};
use crate::{kernel, modules, real};
use core::ffi::{CStr, c_int, c_long};
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicU8, Ordering};
use libc::mode_t;
use squall_fiber::Current;
use std::os::fd::RawFd;

/// With both flags a call opens only a regular file that it has created.
const CREATE_NEW: c_int = libc::O_CREAT | libc::O_EXCL;
const OPENAT2_REGULAR: u64 = 1 << 32;
/// `EFTYPE`.
const NOT_REGULAR: Errno = Errno(134);

/// Whether [`OPENAT2_REGULAR`] can be used: [`UNTRIED`], [`YES`], [`NO`].
static HAS_FLAG: AtomicU8 = AtomicU8::new(UNTRIED);
const UNTRIED: u8 = 0;
const YES: u8 = 1;
const NO: u8 = 2;

/// A library that redirects paths, such as fakechroot, must see each call.
pub(super) fn find_interposer() {
    let next = real::next_symbol(c"openat") as usize;
    modules::each(|module| {
        if module.contains(next) && !module.contains(libc::gnu_get_libc_version as *const () as _) {
            HAS_FLAG.store(NO, Ordering::Relaxed);
        }
    });
}

pub(crate) fn open(
    current: Current<'_>,
    directory: RawFd,
    path: &CStr,
    flags: c_int,
    mode: mode_t,
) -> Result<RawFd> {
    current.spend_budget();
    let names_any_file = (flags & (libc::O_PATH | libc::O_DIRECTORY)) == 0;
    let is_new = names_any_file && (flags & CREATE_NEW) == CREATE_NEW;
    // O_DIRECT can fail with EINVAL after the file's creation, so the call must not be repeated.
    if names_any_file && !is_new && (flags & libc::O_DIRECT) == 0 && has_flag() {
        match open_regular(directory, path, flags, mode) {
            Ok(fd) => return Ok(opened(fd, flags, true)),
            // `openat` ignores unknown flags.
            Err(NOT_REGULAR | Errno(libc::EINVAL)) => {}
            // A later seccomp filter may allow only `openat`. The next call finds that out.
            Err(Errno(libc::ENOSYS | libc::EPERM)) => HAS_FLAG.store(UNTRIED, Ordering::Relaxed),
            Err(errno) => return Err(errno),
        }
    }
    // SAFETY: the path is a C string.
    let open = || check_int(unsafe { real::openat(directory, path.as_ptr(), flags, mode) });
    let may_wait = names_any_file
        && !is_new
        && (flags & libc::O_NONBLOCK) == 0
        && (flags & libc::O_ACCMODE) != libc::O_RDWR;
    let format = may_wait.then(|| format_of(directory, path)).flatten();
    let fd = match format {
        // SAFETY: one system call. The fiber waits meanwhile.
        Some(libc::S_IFIFO) => unsafe { interruptibly(current, open)? },
        _ => open()?,
    };
    Ok(opened(fd, flags, is_new || format == Some(libc::S_IFREG)))
}

fn opened(fd: RawFd, flags: c_int, is_regular: bool) -> RawFd {
    forget(fd);
    if is_regular {
        kind::set_file(fd, flags);
    }
    fd
}

fn has_flag() -> bool {
    if HAS_FLAG.load(Ordering::Relaxed) == UNTRIED {
        // Other kernels reject the flag or the call. The oldest ones ignore the upper 32 flags.
        let probe = open_regular(libc::AT_FDCWD, c"/", libc::O_RDONLY | libc::O_CLOEXEC, 0);
        if let Ok(fd) = probe {
            // SAFETY: the probe's own descriptor.
            let _ = unsafe { kernel::call(libc::SYS_close, [fd.into(), 0, 0, 0, 0, 0]) };
        }
        HAS_FLAG.store(if probe == Err(NOT_REGULAR) { YES } else { NO }, Ordering::Relaxed);
    }
    HAS_FLAG.load(Ordering::Relaxed) == YES
}

fn open_regular(directory: RawFd, path: &CStr, flags: c_int, mode: mode_t) -> Result<RawFd> {
    let mode = if (flags & libc::O_CREAT) != 0 { mode & 0o7777 } else { 0 };
    // The kernel's `struct open_how`.
    let how = [u64::from(flags as u32) | OPENAT2_REGULAR, mode.into(), 0];
    let (path, bytes) = (path.as_ptr() as c_long, size_of_val(&how) as c_long);
    let arguments = [directory.into(), path, how.as_ptr() as c_long, bytes, 0, 0];
    // SAFETY: the path is a C string, and the struct has that size.
    unsafe { kernel::call(libc::SYS_openat2, arguments) }.map(|fd| fd as RawFd)
}

fn format_of(directory: RawFd, path: &CStr) -> Option<mode_t> {
    let mut stat = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: fstatat fills the struct it is given, or fails.
    unsafe {
        (libc::fstatat(directory, path.as_ptr(), stat.as_mut_ptr(), 0) == 0)
            .then(|| stat.assume_init().st_mode & libc::S_IFMT)
    }
}
