//! Calls that a world refuses, because their effects would depend on the host.

use crate::{return_zero, set_errno};
use core::ffi::{c_char, c_int, c_void};
use libc::{pid_t, pthread_attr_t, pthread_t};

list! { pthread_create fork realpath }

world_hooks!(
    /// Returns its error, as pthread functions do.
    fn pthread_create(
        thread: *mut pthread_t,
        attributes: *const pthread_attr_t,
        start: extern "C" fn(*mut c_void) -> *mut c_void,
        argument: *mut c_void,
    ) -> c_int {
        |current, world| world.refuse(current, "pthread_create").0
    }

    fn fork() -> pid_t {
        |current, world| return_zero(Err(world.refuse(current, "fork")))
    }

    fn realpath(path: *const c_char, resolved: *mut c_char) -> *mut c_char {
        |current, world| {
            set_errno(world.refuse(current, "realpath"));
            core::ptr::null_mut()
        }
    }
);
