//! Calls that a world refuses, because their effects would depend on the host.

use crate::{list, real, return_zero, set_errno};
use core::ffi::{c_char, c_int, c_void};
use libc::{pid_t, pthread_attr_t, pthread_t};
use squall_hook::in_world_or;

list! { pthread_create fork realpath }

/// Returns its error, as pthread functions do.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    start: extern "C" fn(*mut c_void) -> *mut c_void,
    argument: *mut c_void,
) -> c_int {
    in_world_or(
        |current, world| world.refuse(current, "pthread_create").0,
        // SAFETY: the caller's own arguments.
        || unsafe { real::pthread_create(thread, attributes, start, argument) },
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fork() -> pid_t {
    in_world_or(
        |current, world| return_zero(Err(world.refuse(current, "fork"))),
        // SAFETY: the caller's own decision.
        || unsafe { real::fork() },
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn realpath(path: *const c_char, resolved: *mut c_char) -> *mut c_char {
    in_world_or(
        |current, world| {
            set_errno(world.refuse(current, "realpath"));
            core::ptr::null_mut()
        },
        // SAFETY: the caller's own arguments.
        || unsafe { real::realpath(path, resolved) },
    )
}
