//! Calls that never wait, but give a descriptor's number to another file.
//!
//! What the descriptor table records about a number must not outlive its file. Some closes pass no
//! hook: inline system calls, io_uring's. So calls that create a descriptor reset its slot too. If
//! both pass no hook, the audit of `squall-iomanager` repairs the slot during the first long wait.

use super::descriptors::{close_range, dup, dup3, forget_stream};
use super::disk::opened;
use crate::errno::{Errno, return_int};
use crate::real;
use crate::real_os::{self, forget, note_shared};
use crate::world::{in_world_or, refuses};
use core::ffi::{c_char, c_int, c_long, c_uint, c_void};
use libc::{FILE, mode_t, mqd_t, sigset_t};

wrappers!(
    fn eventfd(initial: c_uint, flags: c_int) -> c_int {
        in_world_or(
            |current, world| return_int(world.create_counter(current, initial, flags)),
            || opened(real::eventfd(initial, flags)),
        )
    }

    fn epoll_create(size: c_int) -> c_int {
        if size > 0 { epoll_create1(0) } else { return_int(Err(Errno::INVAL)) }
    }

    fn epoll_create1(flags: c_int) -> c_int {
        in_world_or(
            |current, world| return_int(world.create_epoll(current, flags)),
            || opened(real::epoll_create1(flags)),
        )
    }

    fn timerfd_create(clock: c_int, flags: c_int) -> c_int {
        if refuses("timerfd_create") { -1 } else { opened(real::timerfd_create(clock, flags)) }
    }

    fn signalfd(fd: c_int, signals: *const sigset_t, flags: c_int) -> c_int {
        let result = if refuses("signalfd") { -1 } else { real::signalfd(fd, signals, flags) };
        if fd == -1 { opened(result) } else { result }
    }

    fn inotify_init() -> c_int {
        inotify_init1(0)
    }

    fn inotify_init1(flags: c_int) -> c_int {
        if refuses("inotify_init") { -1 } else { opened(real::inotify_init1(flags)) }
    }

    /// Variadic in C. The optional arguments are passed in the same registers as fixed ones.
    fn mq_open(name: *const c_char, flags: c_int, mode: mode_t, attributes: *mut c_void) -> mqd_t {
        opened(real::mq_open(name, flags, mode, attributes))
    }

    fn mq_close(queue: mqd_t) -> c_int {
        forget(queue);
        real::mq_close(queue)
    }

    fn endmntent(stream: *mut FILE) -> c_int {
        forget_stream(stream);
        real::endmntent(stream)
    }

    /// Makes the terminal the three standard streams, and closes `fd`.
    fn login_tty(fd: c_int) -> c_int {
        let result = real::login_tty(fd);
        if result == 0 {
            [fd, 0, 1, 2].into_iter().for_each(forget);
            [0, 1, 2].into_iter().for_each(note_shared);
        }
        result
    }
);

/// The system calls that return a new descriptor of a pollable file.
const CREATORS: [c_long; 8] = [
    libc::SYS_epoll_create1,
    libc::SYS_eventfd2,
    libc::SYS_inotify_init1,
    libc::SYS_mq_open,
    libc::SYS_pidfd_open,
    libc::SYS_socket,
    libc::SYS_timerfd_create,
    libc::SYS_userfaultfd,
];

/// Makes a call of `syscall` if it closes, replaces or creates a descriptor.
///
/// # Safety
/// As for the system call.
pub(crate) unsafe fn system_call(number: c_long, arguments: [c_long; 6]) -> Option<c_long> {
    let [first, second, third, ..] = arguments.map(|word| word as c_int);
    // SAFETY: the caller's own arguments.
    let result = unsafe {
        match number {
            libc::SYS_close => return_int(real_os::close(first).map(|()| 0)),
            libc::SYS_close_range => close_range(first as c_uint, second as c_uint, third),
            libc::SYS_dup => dup(first),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_dup2 => super::descriptors::dup2(first, second),
            libc::SYS_dup3 => dup3(first, second, third),
            _ if CREATORS.contains(&number) => opened(real::syscall(number, arguments) as c_int),
            _ => return None,
        }
    };
    Some(result.into())
}
