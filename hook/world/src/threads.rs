//! Starts the threads of a simulated program as fibers. `squall-hook` joins and detaches them.

use core::ffi::{c_int, c_void};
use libc::{pthread_attr_t, pthread_t};

list! { pthread_create }

/// glibc's default, with the usual `ulimit -s`.
const STACK_BYTES_DEFAULT: usize = 8 << 20;

unsafe extern "C" {
    fn pthread_attr_getdetachstate(attributes: *const pthread_attr_t, state: *mut c_int) -> c_int;
}

world_hooks!(
    /// Returns its error, as pthread functions do.
    fn pthread_create(
        thread: *mut pthread_t,
        attributes: *const pthread_attr_t,
        start: extern "C" fn(*mut c_void) -> *mut c_void,
        argument: *mut c_void,
    ) -> c_int {
        |current, world| {
            let (mut stack_bytes, mut state) = (STACK_BYTES_DEFAULT, libc::PTHREAD_CREATE_JOINABLE);
            if !attributes.is_null() {
                // SAFETY: the caller passes initialised attributes.
                unsafe {
                    libc::pthread_attr_getstacksize(attributes, &mut stack_bytes);
                    pthread_attr_getdetachstate(attributes, &mut state);
                }
            }
            let argument = argument as usize;
            let main = move || crate::run_program(|| start(argument as *mut c_void)) as usize;
            match world.spawn_thread(current, stack_bytes, Box::new(main)) {
                Ok(id) => {
                    // SAFETY: the caller passes space for the id.
                    unsafe { thread.write(id) };
                    if state == libc::PTHREAD_CREATE_DETACHED {
                        world.detach_thread(current, id);
                    }
                    0
                }
                Err(errno) => errno.0,
            }
        }
    }
);
