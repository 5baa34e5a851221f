//! Recognises the calls that std's `Command` makes for its own pipes. It panics if one fails.
//!
//! A program that reads a child's pipe itself makes the same calls, and does expect its deadline.
//! Only the callers differ, so this file looks at the stack. It runs after an interruption.

use super::may_be_interrupt;
use crate::errno::Result;
use core::ffi::{c_int, c_void};
use squall_fiber::{shield, with_deadline};
use std::process::{Child, Command};
use std::time::Duration;

/// Enough for the frames of the hooks and of std in a debug build.
const FRAMES_MAX: usize = 48;
/// For a child that has closed its pipes, or whose `exec` has failed.
const EXIT_TIME: Duration = Duration::from_millis(50);
const CONTINUE: c_int = 0;
const STOP: c_int = 5;

type Visit = unsafe extern "C" fn(frame: *mut c_void, argument: *mut c_void) -> c_int;

// The unwinder that std uses for panics.
unsafe extern "C" {
    fn _Unwind_Backtrace(visit: Visit, argument: *mut c_void) -> c_int;
    fn _Unwind_GetRegionStart(frame: *mut c_void) -> usize;
}

struct Search {
    frames_left: usize,
    is_found: bool,
}

/// Waits for a child. After an interruption std drops the child unreaped, or panics if its `exec`
/// has failed. So there a child that is about to end gets the time for that.
pub(crate) fn reap<T>(wait: impl Fn() -> Result<T>) -> Result<T> {
    match wait() {
        Err(errno) if may_be_interrupt(errno, false) && is_caller() => {
            shield(|| with_deadline(EXIT_TIME, wait)).map_err(|_| errno)
        }
        result => result,
    }
}

/// Whether a method of `Command` or `Child` is among the callers.
#[cold]
pub(super) fn is_caller() -> bool {
    unsafe extern "C" fn visit(frame: *mut c_void, search: *mut c_void) -> c_int {
        let methods = [
            Command::output as *const (),
            Command::spawn as *const (),
            Command::status as *const (),
            Child::wait_with_output as *const (),
        ];
        // SAFETY: the unwinder passes its frame, and the argument from below.
        let (function, search) =
            unsafe { (_Unwind_GetRegionStart(frame), &mut *search.cast::<Search>()) };
        search.is_found = methods.iter().any(|method| method.addr() == function);
        search.frames_left -= 1;
        if search.is_found || search.frames_left == 0 { STOP } else { CONTINUE }
    }
    let mut search = Search { frames_left: FRAMES_MAX, is_found: false };
    // SAFETY: `visit` uses the search only during this call.
    unsafe { _Unwind_Backtrace(visit, (&raw mut search).cast()) };
    search.is_found
}
