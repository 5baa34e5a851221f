//! `pthread_once` in a fiber.

use super::AbsTimeout;
use super::table::{self, Next, OTHER, released};
use crate::real;
use core::ffi::c_int;
use core::sync::atomic::{AtomicU32, Ordering};
use libc::pthread_once_t;
use squall_fiber::lock::Lock;
use squall_fiber::{Current, heap};

/// The state bits of glibc's `pthread_once_t`.
const ONCE_RUNNING: u32 = 1;
const ONCE_DONE: u32 = 2;

/// The initialisations that fibers run now.
static INITIALISING: Lock<heap::Vec<usize>> = Lock::new(heap::vec());

/// Runs `pthread_once` in a fiber. The initialiser may suspend, so other callers must suspend too.
///
/// # Safety
/// As for the function.
pub(crate) unsafe fn run(
    current: Current<'_>,
    control: *mut pthread_once_t,
    initialise: extern "C-unwind" fn(),
) -> c_int {
    /// Wakes the waiters even if a C++ initialiser throws.
    struct OnceGuard(usize);
    impl Drop for OnceGuard {
        fn drop(&mut self) {
            INITIALISING.lock().retain(|other| *other != self.0);
            released(self.0, Next::All);
        }
    }
    let address = control as usize;
    // SAFETY: by the contract; glibc changes the word atomically.
    let word = unsafe { AtomicU32::from_ptr(control.cast()) };
    let mut is_claimed = false;
    let mut claim = || {
        let state = word.load(Ordering::Acquire);
        if (state & ONCE_DONE) != 0 {
            return 0;
        }
        let mut initialising = INITIALISING.lock();
        if initialising.contains(&address) || (state & ONCE_RUNNING) != 0 {
            return libc::EBUSY;
        }
        initialising.push(address);
        is_claimed = true;
        0
    };
    if claim() == libc::EBUSY {
        // An initialiser on a plain thread wakes no fiber, so poll as for a shared object.
        table::wait(current, address, OTHER, true, AbsTimeout::NONE, claim);
    }
    let _guard = is_claimed.then(|| OnceGuard(address));
    // SAFETY: by the contract.
    unsafe { real::pthread_once(control, initialise) }
}
