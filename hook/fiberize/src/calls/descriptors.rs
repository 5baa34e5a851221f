//! Calls that create and close descriptors. The workers' own appear closed to them.

use super::waits::uninterruptible;
use super::{Call, Word, fail};
use crate::{place, runtime, sys};
use core::ffi::{c_int, c_uint};

export! {
    socket socketpair pipe pipe2 dup getsockopt setsockopt shutdown => uninterruptible;
    eventfd epoll_create epoll_create1 timerfd_create signalfd inotify_init inotify_init1 mq_open
    login_tty => Call::hook;
    mq_close => |call| if is_reserved(call.int(0)) { fail(libc::EBADF) } else { call.hook() };
    close __close => close_one;
    close_range => close_many;
    closefrom => |call| {
        let range = call.to(&close_range::SYMBOL).with(0, call.int(0).max(0));
        close_many(range.with(1, c_uint::MAX).with(2, 0))
    };
    dup2 __dup2 dup3
        => |call| if is_reserved(call.int(1)) { fail(libc::EBADF) } else { call.hook() };
    ioctl => |call| if call.int(1) == libc::FIONBIO as c_int { call.hook() } else { call.libc() };
    fclose pclose endmntent => |call| close_inside_libc(call, 0);
    freopen freopen64 => |call| close_inside_libc(call, 2);
}

fn is_reserved(fd: c_int) -> bool {
    runtime::descriptors().binary_search(&fd).is_ok()
}

fn close_one(call: Call) -> Word {
    if is_reserved(call.int(0)) { fail(libc::EBADF) } else { uninterruptible(call) }
}

/// `syscall(SYS_close, fd)`, which is no cancellation point.
pub(super) fn close_raw(call: Call) -> Word {
    if is_reserved(call.int(1)) {
        return fail(libc::EBADF);
    }
    forget(call.int(1));
    call.libc()
}

/// The system calls that close their second argument.
pub(super) const REPLACERS: &[Word] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_dup2,
    libc::SYS_dup3,
];

/// `syscall` with one of the [`REPLACERS`].
pub(super) fn replace_raw(call: Call) -> Word {
    if is_reserved(call.int(2)) { fail(libc::EBADF) } else { call.hook() }
}

pub(super) fn close_many(call: Call) -> Word {
    let (mut first, last) = (call.int(0) as c_uint, call.int(1) as c_uint);
    let wanted = first..=last;
    let reserved = runtime::descriptors().iter().map(|fd| *fd as c_uint);
    for fd in reserved.filter(|fd| wanted.contains(fd)) {
        if first < fd && call.with(0, first).with(1, fd - 1).hook() as c_int != 0 {
            return -1;
        }
        if fd == last {
            return 0;
        }
        first = fd + 1;
    }
    (call.with(0, first).hook() as c_int).into()
}

fn forget(fd: c_int) {
    place::in_runtime(|| squall_iomanager::descriptor::forget(fd));
}

/// Not by the hook: the call may block, or run the program's own stream functions.
fn close_inside_libc(call: Call, index: usize) -> Word {
    if call.words[index] != 0 {
        let errno = sys::errno();
        // SAFETY: the caller passes an open stream.
        forget(unsafe { libc::fileno(call.pointer(index)) });
        sys::set_errno(errno);
    }
    call.libc()
}
