//! What `squall-sim` needs from the real operating system. That crate has no `unsafe` code.

use core::ffi::c_long;
use core::sync::atomic::{AtomicU32, Ordering};
use squall_hook::{Buffer, Errno, Result};
use std::fs::File;
use std::io;
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, ExitStatus};

/// Makes a system call that passes no hook.
///
/// # Safety
/// As for the system call.
pub(crate) unsafe fn system_call(number: c_long, arguments: [c_long; 6]) -> Result<usize> {
    // SAFETY: by the contract.
    match unsafe { squall_fiber::sys::raw_syscall(number, arguments) } {
        error @ -4095..0 => Err(Errno(-error as i32)),
        value => Ok(value as usize),
    }
}

/// Writes to a descriptor of the real machine. Blocks the thread, so no simulated time passes.
pub fn write(fd: RawFd, buffers: &[Buffer]) -> Result<usize> {
    let arguments = [fd.into(), buffers.as_ptr() as c_long, buffers.len() as c_long, 0, 0, 0];
    // SAFETY: a `Buffer` has the layout of an iovec, and its memory is readable.
    unsafe { system_call(libc::SYS_writev, arguments) }
}

/// Blocks the thread while `word` is a contended, static mutex of std. Returns whether it changed.
///
/// Parallel tests share such mutexes: that of standard output, and one in the start of each thread.
/// A simulated wait for one would let time jump, or look like a deadlock.
pub fn outwait_static_mutex(word: &AtomicU32, expected: u32) -> bool {
    const CONTENDED: u32 = 2;
    const NAP: libc::timespec = libc::timespec { tv_sec: 0, tv_nsec: 100_000 };
    /// Then the holder is taken to be a fiber of the same simulation: after 0.1 s or more.
    const NAPS: u32 = 1000;
    // SAFETY: the call only fills the struct, for which zeroes are valid.
    let is_static = || unsafe { libc::dladdr(word.as_ptr().cast(), &mut core::mem::zeroed()) != 0 };
    let nap_and_look = |_| {
        let nap = NAP;
        // SAFETY: the call only reads the time.
        _ = unsafe { system_call(libc::SYS_nanosleep, [&raw const nap as c_long, 0, 0, 0, 0, 0]) };
        word.load(Ordering::Relaxed) != expected
    };
    expected == CONTENDED && is_static() && (0..NAPS).any(nap_and_look)
}

/// Creates a file in memory, without a name.
pub fn memory_file() -> io::Result<File> {
    // SAFETY: the name is a C string.
    match unsafe { libc::memfd_create(c"squall-sim".as_ptr(), libc::MFD_CLOEXEC) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new.
        fd => Ok(unsafe { File::from_raw_fd(fd) }),
    }
}

/// Gives the command the same addresses in every run, unless a container's policy forbids that.
pub fn fix_addresses(command: &mut Command) {
    let fix = || {
        // SAFETY: the call takes no memory.
        _ = unsafe {
            system_call(libc::SYS_personality, [libc::ADDR_NO_RANDOMIZE.into(), 0, 0, 0, 0, 0])
        };
        Ok(())
    };
    // SAFETY: the closure makes one system call, which is safe after `fork`.
    unsafe { command.pre_exec(fix) };
}

/// Runs `f` in a copy of the process, and waits for its end. The caller's copy of `f` is not
/// called. Other threads must hold no lock that `f` needs.
pub fn in_child(f: impl FnOnce()) -> io::Result<ExitStatus> {
    // SAFETY: glibc keeps malloc usable in the child, which never returns from here.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let has_panicked = catch_unwind(AssertUnwindSafe(f)).is_err();
        // SAFETY: ends the process.
        unsafe { libc::_exit(has_panicked.into()) };
    }
    let mut status = 0;
    // SAFETY: `status` is an int.
    while child == -1 || unsafe { libc::waitpid(child, &mut status, 0) } == -1 {
        let error = io::Error::last_os_error();
        if child == -1 || error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(ExitStatus::from_raw(status))
}
