//! Calls a function of the program that has no frame of the program below it.
//!
//! An exception that leaves it aborts the process. `pthread_exit` ends it, as it ends a thread's
//! function: glibc unwinds to the exit point, which this library shares with fiberize.

use crate::ffi::{Function, Pointer};
use core::ffi::{c_int, c_void};
use core::{mem, ptr};
use squall_fiber::with_current;

/// A function's result, which the value of `pthread_exit` can stand in for.
pub trait Outcome {
    fn of_exit(value: *mut c_void) -> Self;
}

impl Outcome for Pointer {
    fn of_exit(value: *mut c_void) -> Self {
        Self(value)
    }
}

impl Outcome for c_int {
    fn of_exit(value: *mut c_void) -> Self {
        const PTHREAD_CANCELED: isize = -1;
        if value as isize == PTHREAD_CANCELED { libc::ECANCELED } else { value as c_int }
    }
}

impl Outcome for () {
    fn of_exit(_: *mut c_void) {}
}

pub fn call_outermost<T: Outcome>(function: Function<T>, argument: Pointer) -> T {
    let mut result = None;
    let exit = run(&mut || result = Some(function(argument)));
    result.or(exit.map(T::of_exit)).expect("a function returns or exits")
}

struct AbortOnUnwind;

impl Drop for AbortOnUnwind {
    fn drop(&mut self) {
        eprintln!(
            "squall: uncaught exception in a fiber or callback, or pthread_exit inside \
             squall_run_blocking: catch it, or return instead; aborting"
        );
        std::process::abort();
    }
}

/// Returns the value of `pthread_exit` if that has ended the call.
fn run(mut call: &mut dyn FnMut()) -> Option<*mut c_void> {
    type Routine = extern "C-unwind" fn(&mut &mut dyn FnMut()) -> *mut c_void;
    unsafe extern "C-unwind" {
        fn fiberize_run_routine(routine: usize, argument: *mut c_void, result: *mut *mut c_void);
    }
    extern "C-unwind" fn start(call: &mut &mut dyn FnMut()) -> *mut c_void {
        call();
        ptr::null_mut()
    }
    let guard = AbortOnUnwind;
    // glibc keeps the exit points in a list for each thread, which shared fibers would tangle.
    let exit = if with_current(|current| current.is_some_and(|it| it.has_private_tls())) {
        let (routine, argument) = (start as Routine as usize, (&raw mut call).cast());
        // SAFETY: the routine takes this argument. Neither it nor `call` has anything to drop.
        unsafe {
            squall_hook::allow_exit(|| {
                fiberize_run_routine(routine, argument, &mut ptr::null_mut())
            })
        }
    } else {
        call();
        None
    };
    mem::forget(guard);
    exit
}
