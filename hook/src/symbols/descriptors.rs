//! Closing, duplicating and configuring descriptors.

use crate::errno::{Errno, return_int};
use crate::os::in_fiber_or;
use crate::real;
use crate::real_os::control::{control, note_duplicate};
use crate::real_os::wait::settings_changed;
use crate::real_os::{self, forget, forget_both, forget_range, nonblock};
use crate::world::{World, in_world_or};
use core::ffi::{c_char, c_int, c_uint, c_ulong, c_void};
use libc::FILE;
use squall_fiber::Current;

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn close(fd: c_int) -> c_int {
    in_fiber_or!(|current, os| return_int(os.close(current, fd).map(|()| 0)), || return_int(
        real_os::close(fd).map(|()| 0)
    ),)
}

/// stdio closes a stream's descriptor without passing a hook.
pub(super) fn forget_stream(stream: *mut FILE) {
    // SAFETY: the caller passes a stream, or null.
    let fd = if stream.is_null() { -1 } else { unsafe { libc::fileno(stream) } };
    if fd >= 0 {
        forget(fd);
    }
}

wrappers!(
    fn fclose(stream: *mut FILE) -> c_int {
        forget_stream(stream);
        real::fclose(stream)
    }

    fn freopen(path: *const c_char, mode: *const c_char, stream: *mut FILE) -> *mut FILE {
        forget_stream(stream);
        real::freopen(path, mode, stream)
    }

    fn close_range(first: c_uint, last: c_uint, flags: c_int) -> c_int {
        in_world_or(
            |current, world| return_int(Err(world.refuse(current, "close_range"))),
            || {
                // With CLOSE_RANGE_CLOEXEC nothing is closed now.
                if first <= last && (flags & libc::CLOSE_RANGE_CLOEXEC as c_int) == 0 {
                    forget_range(first, last);
                }
                // A raw system call, because older glibc lacks the function.
                let arguments = [first.into(), last.into(), flags.into(), 0, 0, 0];
                real::syscall(libc::SYS_close_range, arguments) as c_int
            },
        )
    }

    fn dup(fd: c_int) -> c_int {
        in_world_or(
            |current, world| return_int(world.control(current, fd, libc::F_DUPFD, 0)),
            || note_duplicate(fd, real::dup(fd)),
        )
    }

    fn dup2(fd: c_int, target: c_int) -> c_int {
        in_world_or(
            |current, world| return_int(Err(world.refuse(current, "dup2"))),
            || {
                forget_target(fd, target);
                note_duplicate(fd, real::dup2(fd, target))
            },
        )
    }

    fn dup3(fd: c_int, target: c_int, flags: c_int) -> c_int {
        in_world_or(
            |current, world| return_int(Err(world.refuse(current, "dup3"))),
            || {
                if (flags & !libc::O_CLOEXEC) == 0 {
                    forget_target(fd, target);
                }
                note_duplicate(fd, real::dup3(fd, target, flags))
            },
        )
    }

    fn pipe(pair: *mut c_int) -> c_int {
        pipe2(pair, 0)
    }

    /// Variadic in C, as `fcntl`.
    fn ioctl(fd: c_int, request: c_ulong, argument: *mut c_void) -> c_int {
        in_world_or(
            |current, world| ioctl_in_world(current, world, fd, request, argument),
            || {
                let call = || real::ioctl(fd, request, argument);
                if request != libc::FIONBIO as c_ulong {
                    return call();
                }
                let result = nonblock::change(fd, call);
                settings_changed(fd);
                result
            },
        )
    }
);

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn closefrom(first: c_int) {
    let first = first.max(0);
    // SAFETY: no memory is involved.
    if unsafe { close_range(first as c_uint, c_uint::MAX, 0) } == 0 {
        return;
    }
    // A kernel before 5.9. There is no error to return.
    // SAFETY: no memory is involved; the caller gives up all these descriptors.
    unsafe {
        let limit = libc::sysconf(libc::_SC_OPEN_MAX).clamp(0, c_int::MAX.into()) as c_int;
        for fd in first..limit {
            let _ = real_os::close(fd);
        }
    }
}

/// `dup2` and `dup3` close the target, so wake its waiters first, unless the call will fail.
fn forget_target(fd: c_int, target: c_int) {
    // SAFETY: F_GETFD takes no argument.
    if fd != target && unsafe { real::fcntl(fd, libc::F_GETFD, 0) } >= 0 {
        forget(target);
    }
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn pipe2(pair: *mut c_int, flags: c_int) -> c_int {
    in_world_or(
        |current, world| return_int(Err(world.refuse(current, "pipe (Command calls it too)"))),
        || {
            // SAFETY: the caller's own arguments.
            let result = unsafe { real::pipe2(pair, flags) };
            if result == 0 {
                // SAFETY: the call has filled both.
                forget_both(unsafe { &*pair.cast::<[c_int; 2]>() });
            }
            result
        },
    )
}

/// Variadic in C. The optional argument is passed in the same register as a fixed one.
#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn fcntl(fd: c_int, command: c_int, argument: c_ulong) -> c_int {
    in_fiber_or!(
        |current, os| return_int(match os.world().filter(|_| is_for_record_lock(command)) {
            // SAFETY: these commands take a pointer to a lock.
            Some(world) => match unsafe { (argument as *mut libc::flock).as_mut() } {
                Some(lock) => world.lock_record(current, fd, command, lock).map(|()| 0),
                None => Err(Errno(libc::EFAULT)),
            },
            None => os.control(current, fd, command, argument),
        }),
        || return_int(control(fd, command, argument))
    )
}

fn is_for_record_lock(command: c_int) -> bool {
    use libc::{F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW};
    matches!(command, F_GETLK | F_SETLK | F_SETLKW | F_OFD_GETLK | F_OFD_SETLK | F_OFD_SETLKW)
}

/// # Safety
/// `argument` is what the request takes.
unsafe fn ioctl_in_world(
    current: Current<'_>,
    world: &dyn World,
    fd: c_int,
    request: c_ulong,
    argument: *mut c_void,
) -> c_int {
    if !matches!(request, libc::FIONBIO | libc::FIONREAD) {
        return return_int(Err(world.refuse(current, "ioctl")));
    }
    // SAFETY: both requests take a pointer to an int.
    match unsafe { argument.cast::<c_int>().as_mut() } {
        Some(argument) => return_int(world.io_control(current, fd, request, argument).map(|()| 0)),
        None => return_int(Err(Errno(libc::EFAULT))),
    }
}

aliases! {
    freopen64 = freopen(path: *const c_char, mode: *const c_char, stream: *mut FILE) -> *mut FILE;
    fcntl64 = fcntl(fd: c_int, command: c_int, argument: c_ulong) -> c_int;
}
