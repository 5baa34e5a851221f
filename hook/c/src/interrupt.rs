//! squall_cancel(3): deadlines and shields. C++ exceptions pass through them to the program.

use crate::ffi::{Function, Pointer, duration};
use core::ffi::c_int;
use squall_hook::Errno;

#[unsafe(no_mangle)]
pub extern "C" fn squall_interrupted() -> c_int {
    let interrupt = squall_fiber::with_current(|current| current?.interruption());
    interrupt.map_or(0, |interrupt| Errno::of_interrupt(interrupt).0)
}

#[unsafe(no_mangle)]
extern "C-unwind" fn squall_with_deadline(
    timeout_ns: i64,
    function: Option<Function<c_int>>,
    argument: Pointer,
) -> c_int {
    let Some(function) = function else { return libc::EINVAL };
    // Nothing interrupts a thread, so the function could wait forever.
    if !squall_fiber::in_fiber() {
        return libc::EPERM;
    }
    squall_fiber::with_deadline(duration(timeout_ns), || function(argument))
}

#[unsafe(no_mangle)]
extern "C-unwind" fn squall_shield(function: Option<Function<c_int>>, argument: Pointer) -> c_int {
    let Some(function) = function else { return libc::EINVAL };
    squall_fiber::shield(|| function(argument))
}
