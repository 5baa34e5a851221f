//! Hooks for libc calls that never wait: clocks, randomness, files, directories, socket setup. Only
//! simulations link this crate, so other programs do not pay for them.
//!
//! A call goes to the fiber's [`World`](squall_hook::World) if it has one, else to libc. A world
//! starts threads as fibers. It refuses and records the calls that would reach the real machine.
//!
//! [`SharedHeap`] is an allocator for such programs.

#[macro_use]
mod macros;

mod clock;
mod directories;
mod epoll;
mod files;
mod heap;
mod paths;
#[doc(hidden)]
pub mod real;
mod refused;
mod sockets;
mod state_lock;
mod threads;
#[doc(hidden)]
pub mod traps;

pub use heap::SharedHeap;
#[doc(hidden)]
pub use state_lock::{StateGuard, StateLock};

use core::cell::Cell;
use core::ffi::c_int;
use squall_hook::Errno;
use std::time::{Duration, Instant};

thread_local! {
    /// Overrides this thread's clock during [`instant_at`].
    static CLOCK_OVERRIDE: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Returns the [`Instant`] at which the monotonic clock shows `since_boot`.
///
/// ```
/// use std::time::Duration;
/// let boot = squall_hook_world::instant_at(Duration::from_secs(100));
/// let later = squall_hook_world::instant_at(Duration::from_secs(103));
/// assert_eq!(later - boot, Duration::from_secs(3));
/// ```
pub fn instant_at(since_boot: Duration) -> Instant {
    let before = CLOCK_OVERRIDE.replace(Some(since_boot));
    let instant = Instant::now();
    CLOCK_OVERRIDE.set(before);
    instant
}

/// Lists the name and address of every hook of this crate. The list also makes the linker keep
/// them: weak references, such as std's to `getrandom`, do not.
pub fn interposed_symbols() -> impl Iterator<Item = (&'static str, usize)> {
    clock::symbols()
        .chain(directories::symbols())
        .chain(epoll::symbols())
        .chain(files::symbols())
        .chain(paths::symbols())
        .chain(refused::symbols())
        .chain(sockets::symbols())
        .chain(threads::symbols())
}

/// Calls the main function of a simulated program or thread. This frame marks the calls above it as
/// the program's, even if the compiler has inlined all of that into std's functions.
#[doc(hidden)]
#[inline(never)]
pub fn run_program<R>(main: impl FnOnce() -> R) -> R {
    // A tail call would remove the frame.
    core::hint::black_box(main())
}

fn errno() -> Errno {
    // SAFETY: the address is valid for the calling thread or fiber.
    Errno(unsafe { *libc::__errno_location() })
}

fn set_errno(errno: Errno) {
    // SAFETY: the address is valid for the calling thread or fiber.
    unsafe { *libc::__errno_location() = errno.0 };
}

/// Converts to C's convention: the value, or -1 and errno.
fn return_value<T: TryInto<i64>>(result: squall_hook::Result<T>) -> i64 {
    let result = result.and_then(|value| value.try_into().map_err(|_| Errno(libc::EOVERFLOW)));
    result.inspect_err(|errno| set_errno(*errno)).unwrap_or(-1)
}

fn return_zero(result: squall_hook::Result<()>) -> c_int {
    return_value(result.map(|()| 0)) as c_int
}
