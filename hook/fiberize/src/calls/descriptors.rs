//! Calls that create and close descriptors. The workers' own appear closed to them.

use core::ffi::{c_int, c_uint};

use super::waits::uninterruptible;
use super::{Call, Word, fail};
use crate::{place, runtime, sys};

export! {
    socket socketpair pipe pipe2 dup getsockopt setsockopt shutdown => uninterruptible;
    eventfd epoll_create epoll_create1 timerfd_create signalfd inotify_init inotify_init1 mq_open
    login_tty => Call::hook;
    mq_close => |call| hook_unless_reserved(call, call.int(0));
    close __close => close_one;
    close_range => close_many;
    closefrom => close_from;
    dup2 __dup2 dup3 => |call| hook_unless_reserved(call, call.int(1));
    ioctl => |call| if call.int(1) == libc::FIONBIO as c_int { call.hook() } else { call.libc() };
    fclose pclose endmntent => |call| close_inside_libc(call, call.pointer(0));
    freopen freopen64 => |call| close_inside_libc(call, call.pointer(2));
}

/// Whether the descriptor belongs to a worker.
fn is_reserved(fd: c_int) -> bool {
    runtime::descriptors().binary_search(&fd).is_ok()
}

/// For a call that closes `fd`.
fn hook_unless_reserved(call: Call, fd: c_int) -> Word {
    if is_reserved(fd) { fail(libc::EBADF) } else { call.hook() }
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
    hook_unless_reserved(call, call.int(2))
}

fn close_from(call: Call) -> Word {
    let first = call.int(0).max(0);
    let flags = 0;
    close_many(call.to(&close_range::SYMBOL).with(0, first).with(1, c_uint::MAX).with(2, flags))
}

/// `close_range(first, last, flags)`, in pieces between the workers' descriptors.
pub(super) fn close_many(call: Call) -> Word {
    let mut first = call.int(0) as c_uint;
    let last = call.int(1) as c_uint;
    let wanted = first..=last;
    let reserved = runtime::descriptors().iter().map(|fd| *fd as c_uint);
    for fd in reserved.filter(|fd| wanted.contains(fd)) {
        if first < fd {
            let result = call.with(0, first).with(1, fd - 1).hook();
            if result as c_int != 0 {
                return -1;
            }
        }
        if fd == last {
            return 0;
        }
        first = fd + 1;
    }
    (call.with(0, first).hook() as c_int).into()
}

/// Tells the reactor that the descriptor is about to close.
fn forget(fd: c_int) {
    place::in_runtime(|| squall_iomanager::descriptor::forget(fd));
}

/// Not by the hook: the call may block, or run the program's own stream functions.
fn close_inside_libc(call: Call, stream: *mut libc::FILE) -> Word {
    if !stream.is_null() {
        let errno = sys::errno();
        // SAFETY: the caller passes an open stream.
        forget(unsafe { libc::fileno(stream) });
        sys::set_errno(errno);
    }
    call.libc()
}
