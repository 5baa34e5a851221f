//! Raw system calls, made on behalf of fibers. Plain threads call libc through `real.rs`.
//!
//! In a multi-threaded process libc's wrappers are `pthread_cancel` points, which costs two atomic
//! operations, 45-60 ns. Fibers and pool threads are never cancelled that way. These functions do
//! not touch errno. The argument orders hold for x86_64 and aarch64.

use crate::errno::{Errno, Result};
use crate::os::PollEntry;
use core::ffi::{c_int, c_long, c_uint, c_void};
use libc::{epoll_event, iovec, mmsghdr, msghdr, off_t, size_t, sockaddr, socklen_t};
use squall_fiber::sys::raw_syscall;
use std::os::fd::RawFd;

/// # Safety
/// As for the system call.
#[inline(always)]
pub(crate) unsafe fn call(number: c_long, arguments: [c_long; 6]) -> Result<usize> {
    // SAFETY: by the caller's contract.
    let result = unsafe { raw_syscall(number, arguments) };
    // The kernel returns errors as -4095 to -1.
    if (result as usize) > -4096_isize as usize {
        Err(Errno(-result as c_int))
    } else {
        Ok(result as usize)
    }
}

/// Defines wrappers that pad their arguments with zeroes.
macro_rules! calls {
    ($($name:ident = $number:ident($($argument:ident: $type:ty),*);)*) => {
        $(
            #[doc = concat!("`", stringify!($name), "`.")]
            ///
            /// # Safety
            /// As for the libc function of that name.
            #[inline(always)]
            pub(crate) unsafe fn $name($($argument: $type),*) -> Result<usize> {
                let given = [$($argument as c_long),*];
                let mut arguments = [0; 6];
                arguments[..given.len()].copy_from_slice(&given);
                // SAFETY: by the caller's contract.
                unsafe { call(libc::$number, arguments) }
            }
        )*
    };
}

calls! {
    read = SYS_read(fd: RawFd, buffer: *mut c_void, length: size_t);
    lseek = SYS_lseek(fd: RawFd, offset: off_t, whence: c_int);
    readv = SYS_readv(fd: RawFd, vectors: *const iovec, count: c_int);
    write = SYS_write(fd: RawFd, buffer: *const c_void, length: size_t);
    writev = SYS_writev(fd: RawFd, vectors: *const iovec, count: c_int);
    pread = SYS_pread64(fd: RawFd, buffer: *mut c_void, length: size_t, offset: off_t);
    pwrite = SYS_pwrite64(fd: RawFd, buffer: *const c_void, length: size_t, offset: off_t);
    // 64-bit kernels ignore the next argument, the offset's upper half.
    preadv = SYS_preadv(fd: RawFd, vectors: *const iovec, count: c_int, offset: off_t);
    pwritev = SYS_pwritev(fd: RawFd, vectors: *const iovec, count: c_int, offset: off_t);
    recv = SYS_recvfrom(fd: RawFd, buffer: *mut c_void, length: size_t, flags: c_int);
    send = SYS_sendto(fd: RawFd, buffer: *const c_void, length: size_t, flags: c_int);
    recvfrom = SYS_recvfrom(fd: RawFd, buffer: *mut c_void, length: size_t, flags: c_int,
        address: *mut sockaddr, address_length: *mut socklen_t);
    sendto = SYS_sendto(fd: RawFd, buffer: *const c_void, length: size_t, flags: c_int,
        address: *const sockaddr, address_length: socklen_t);
    recvmsg = SYS_recvmsg(fd: RawFd, message: *mut msghdr, flags: c_int);
    sendmsg = SYS_sendmsg(fd: RawFd, message: *const msghdr, flags: c_int);
    recvmmsg = SYS_recvmmsg(fd: RawFd, messages: *mut mmsghdr, count: c_uint, flags: c_int);
}

/// # Safety
/// As for the libc function.
#[inline(always)]
pub(crate) unsafe fn preadv2(
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    offset: off_t,
    flags: c_int,
) -> Result<usize> {
    // SAFETY: by the caller's contract. The zero is the offset's unused upper half.
    unsafe {
        call(
            libc::SYS_preadv2,
            [fd.into(), vectors as c_long, count.into(), offset, 0, flags.into()],
        )
    }
    .map_err(missing_call_as_missing_flag)
}

/// # Safety
/// As for the libc function.
#[inline(always)]
pub(crate) unsafe fn pwritev2(
    fd: RawFd,
    vectors: *const iovec,
    count: c_int,
    offset: off_t,
    flags: c_int,
) -> Result<usize> {
    // SAFETY: as in `preadv2`.
    unsafe {
        call(
            libc::SYS_pwritev2,
            [fd.into(), vectors as c_long, count.into(), offset, 0, flags.into()],
        )
    }
    .map_err(missing_call_as_missing_flag)
}

/// qemu-user lacks the two calls above. Like glibc, report that as an unsupported flag.
#[inline(always)]
fn missing_call_as_missing_flag(errno: Errno) -> Errno {
    if errno.0 == libc::ENOSYS { Errno::OPNOTSUPP } else { errno }
}

#[inline(always)]
pub(crate) fn poll_now(entries: &mut [PollEntry]) -> Result<usize> {
    match poll_once(entries) {
        // The signal is that of fiberize's sysmon. The kernel checks for one if nothing is ready.
        Err(Errno::INTR) if cfg!(fiberize) => Ok(0),
        result => result,
    }
}

#[inline(always)]
fn poll_once(entries: &mut [PollEntry]) -> Result<usize> {
    let (start, count) = (entries.as_mut_ptr() as c_long, entries.len() as c_long);
    // SAFETY: the entries are a live slice.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        call(libc::SYS_poll, [start, count, 0, 0, 0, 0])
    }
    // SAFETY: as above, and the time is live.
    #[cfg(not(target_arch = "x86_64"))]
    unsafe {
        let no_time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        call(libc::SYS_ppoll, [start, count, &raw const no_time as c_long, 0, 0, 0])
    }
}

/// `epoll_wait` with a zero timeout.
///
/// # Safety
/// `events` has space for `capacity` events.
#[inline(always)]
pub(crate) unsafe fn events_now(
    epoll: RawFd,
    events: *mut epoll_event,
    capacity: c_int,
) -> Result<usize> {
    // SAFETY: by the caller's contract; no mask.
    unsafe {
        call(libc::SYS_epoll_pwait, [epoll.into(), events as c_long, capacity.into(), 0, 0, 0])
    }
}
