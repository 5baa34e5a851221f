//! `pthread_exit`, and `pthread_cancel` of the caller, in a fiber.
//!
//! glibc unwinds the stack up to an exit point, which a fiber has only if `hook/c` has started it.
//! Rust frames must not be unwound that way, so in any other fiber these calls abort the process.
//! fiberize has its own exit point, and calls glibc directly.
//!
//! glibc never learns of a cancellation: it would unwind from calls inside the hooks.

use super::identity::is_caller;
use core::cell::Cell;
use core::ffi::{c_int, c_void};
use core::mem::transmute;
use core::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use squall_fiber::{in_fiber, with_current};
use std::io::Write;

const PTHREAD_CANCELED: *mut c_void = usize::MAX as *mut c_void;
const PTHREAD_CANCEL_ENABLE: c_int = 0;
const PTHREAD_CANCEL_DISABLE: c_int = 1;
const PTHREAD_CANCEL_DEFERRED: c_int = 0;

unsafe extern "C" {
    fn pthread_setcancelstate(state: c_int, old: *mut c_int) -> c_int;
    fn pthread_setcanceltype(kind: c_int, old: *mut c_int) -> c_int;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Exit {
    Impossible,
    Possible,
    /// The fiber exits at its next cancellation point.
    Cancelled,
    Begun(*mut c_void),
}

thread_local! {
    static EXIT: Cell<Exit> = const { Cell::new(Exit::Impossible) };
    /// This block belongs to a fiber that has had an exit point. Other threads read it.
    static IS_FIBER_OF_C: AtomicBool = const { AtomicBool::new(false) };
}

/// `hook/c` runs fibers. It has checked that the program has loaded it at the start.
static HAS_FIBERS_OF_C: AtomicBool = AtomicBool::new(false);

/// # Safety
/// The thread or fiber has not ended.
unsafe fn is_fiber_of_c(thread: libc::pthread_t) -> bool {
    // SAFETY: the thread-locals of a library that is loaded at the start lie at the same distance
    // from each control block.
    HAS_FIBERS_OF_C.load(Ordering::Relaxed)
        && unsafe {
            let distance = thread.wrapping_sub(libc::pthread_self()) as usize;
            let own = IS_FIBER_OF_C.with(|flag| core::ptr::from_ref(flag) as usize);
            (*(own.wrapping_add(distance) as *const AtomicBool)).load(Ordering::Relaxed)
        }
}

/// Calls `f`, in which the fiber may exit. Returns the exit's value if it did.
///
/// # Safety
/// The fiber has private thread-locals. All code of the program in `f` runs inside an exit point.
/// This library was not loaded by `dlopen`.
#[doc(hidden)]
pub unsafe fn allow_exit(f: impl FnOnce()) -> Option<*mut c_void> {
    if !HAS_FIBERS_OF_C.load(Ordering::Relaxed) {
        HAS_FIBERS_OF_C.store(true, Ordering::Relaxed);
    }
    IS_FIBER_OF_C.with(|flag| flag.store(true, Ordering::Relaxed));
    let outer = EXIT.replace(Exit::Possible);
    f();
    // The next fiber with this control block starts as a new thread does.
    // SAFETY: both calls take null, and glibc has no cancellation to act on.
    unsafe {
        pthread_setcancelstate(PTHREAD_CANCEL_ENABLE, core::ptr::null_mut());
        pthread_setcanceltype(PTHREAD_CANCEL_DEFERRED, core::ptr::null_mut());
    }
    match EXIT.replace(outer) {
        Exit::Begun(value) => Some(value),
        _ => None,
    }
}

/// Returns libc's function. `real.rs` has none that may unwind.
macro_rules! libc_function {
    ($name:literal as $($signature:tt)+) => {{
        static FUNCTION: AtomicPtr<c_void> = AtomicPtr::new(core::ptr::null_mut());
        if FUNCTION.load(Ordering::Relaxed).is_null() {
            FUNCTION.store(crate::real::next_symbol($name), Ordering::Relaxed);
        }
        let function = FUNCTION.load(Ordering::Relaxed);
        transmute::<*mut c_void, unsafe extern "C-unwind" $($signature)+>(function)
    }};
}

/// Records how the calling fiber ends. Does nothing in a thread.
fn note(function: &str, exit: Exit) {
    with_current(|current| match (current, EXIT.get()) {
        (None, _) => {}
        (Some(current), Exit::Impossible) => {
            let fiber = current.handle();
            let name = fiber.name().map_or_else(String::new, |name| format!(" '{name}'"));
            let message = format!(
                "squall: fiber {}{name} called {function}, which can end only the function of a \
                 fiber from squall.h: return instead, or run this code on a thread; aborting",
                fiber.id()
            );
            // In one piece, and not through a test harness's capture, which the abort would lose.
            let _ = std::io::stderr().write_all((message + "\n").as_bytes());
            std::process::abort();
        }
        (Some(_), Exit::Begun(_)) if exit == Exit::Cancelled => {}
        (Some(_), _) => EXIT.set(exit),
    });
}

/// Reads one of the caller's two cancellation settings, by setting it to `harmless` and back.
fn setting(set: unsafe extern "C" fn(c_int, *mut c_int) -> c_int, harmless: c_int) -> c_int {
    let mut value = harmless;
    // SAFETY: valid values, and glibc has no cancellation to act on.
    unsafe {
        set(harmless, &mut value);
        set(value, core::ptr::null_mut());
    }
    value
}

fn is_cancel_enabled() -> bool {
    setting(pthread_setcancelstate, PTHREAD_CANCEL_DISABLE) == PTHREAD_CANCEL_ENABLE
}

/// Ends a fiber that has cancelled itself.
///
/// # Safety
/// The frames between here and the program have nothing to drop.
#[inline]
pub(super) unsafe fn cancellation_point() {
    if EXIT.get() == Exit::Cancelled && is_cancel_enabled() {
        // SAFETY: by the contract.
        unsafe { pthread_exit(PTHREAD_CANCELED) }
    }
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C-unwind" fn pthread_exit(value: *mut c_void) -> ! {
    note("pthread_exit", Exit::Begun(value));
    // SAFETY: the function's signature. The caller is a thread, or has an exit point.
    unsafe { libc_function!(c"pthread_exit" as fn(*mut c_void) -> !)(value) }
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C-unwind" fn thrd_exit(result: c_int) -> ! {
    let value = result as isize as *mut c_void;
    note("thrd_exit", Exit::Begun(value));
    // SAFETY: glibc's function does the same.
    unsafe { pthread_exit(value) }
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C-unwind" fn pthread_cancel(thread: libc::pthread_t) -> c_int {
    // SAFETY: the caller passes a live thread.
    if !is_caller(thread) && unsafe { is_fiber_of_c(thread) } {
        squall_fiber::warning!("pthread_cancel cannot cancel another fiber: use squall_cancel");
        return libc::ENOTSUP;
    }
    if !in_fiber() || !is_caller(thread) {
        // SAFETY: the function's signature, and the caller's own argument.
        return unsafe {
            libc_function!(c"pthread_cancel" as fn(libc::pthread_t) -> c_int)(thread)
        };
    }
    note("pthread_cancel", Exit::Cancelled);
    if setting(pthread_setcanceltype, PTHREAD_CANCEL_DEFERRED) != PTHREAD_CANCEL_DEFERRED {
        // SAFETY: this frame has nothing to drop.
        unsafe { cancellation_point() };
    }
    if is_cancel_enabled() {
        // Only sleeps are cancellation points. Other waits must not continue forever.
        squall_fiber::current().inspect(|fiber| fiber.cancel());
    }
    0
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C-unwind" fn pthread_testcancel() {
    // SAFETY: the function's signature. This frame has nothing to drop.
    unsafe {
        cancellation_point();
        libc_function!(c"pthread_testcancel" as fn())();
    }
}
