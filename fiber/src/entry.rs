//! Moves the code of a plain thread, such as `main` or a test, into a fiber.
//!
//! The test harness captures `print!` through a thread-local that only std's threads inherit. So
//! the hooks pass what a test's fibers write to the test's thread, which prints it again.

use crate::context::in_fiber;
use crate::fiber::Current;
use crate::handle::Builder;
use crate::lock::Lock;
use crate::main_result::{MainBody, MainResult};
use crate::scope::scope;
use crate::sync::{Sender, unbounded};
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::panic::resume_unwind;
use std::thread;

/// The usual stack of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Runs the body of `main` in a fiber, where deadlines and cancellation work.
///
/// The fiber has 8 MiB of stack and the calling thread's name. In a fiber, this only calls `f`.
///
/// ```
/// use std::time::Duration;
///
/// fn main() -> std::io::Result<()> {
///     squall_fiber::main(|| {
///         let hour = Duration::from_secs(3600);
///         squall_fiber::with_deadline(Duration::from_millis(1), || squall_fiber::sleep(hour));
///         Ok(())
///     })
/// }
/// ```
///
/// The result is `Send`, or its error is a `Box<dyn Error>`. Such an error keeps its texts and its
/// sources, but only an `io::Error` keeps its type.
///
/// # Panics
/// With the panic of `f`, which is printed once.
///
/// # Blocking
/// Blocks the thread until `f` returns. It does not wait for detached fibers.
#[allow(clippy::needless_doctest_main, reason = "`main` is the subject")]
pub fn run_main<T>(f: impl MainBody<T, Output: MainResult<impl Sized>>) -> T {
    if in_fiber() { f() } else { T::unpack(in_a_fiber(|| f().pack())) }
}

pub(crate) fn in_a_fiber<T: Send>(f: impl FnOnce() -> T + Send) -> T {
    if in_fiber() {
        return f();
    }
    scope(|scope| builder().spawn_scoped(scope, f).join())
        .unwrap_or_else(|panic| resume_unwind(panic))
}

/// As [`main`](crate::main()), for the body of a `#[test]`. The test harness captures the output of
/// the fiber and of all that it spawns.
///
/// ```
/// fn sleep_ends_at_the_deadline() {
///     squall_fiber::test(|| {
///         let sleep = || squall_fiber::try_sleep(std::time::Duration::MAX);
///         assert!(squall_fiber::with_deadline(std::time::Duration::ZERO, sleep).is_err());
///     })
/// }
/// # sleep_ends_at_the_deadline();
/// ```
///
/// # Panics
/// With the panic of `f`, so `#[should_panic]` works.
///
/// # Blocking
/// As [`main`](crate::main()).
pub fn run_test<T>(f: impl MainBody<T, Output: MainResult<impl Sized>>) -> T {
    if in_fiber() { f() } else { T::unpack(with_capture(|| f().pack())) }
}

fn with_capture<T: Send>(f: impl FnOnce() -> T + Send) -> T {
    let (sender, output) = unbounded();
    // A detached fiber may outlive the test.
    let capture: &'static Capture = Box::leak(Box::new(Capture(Lock::new(Some(sender)))));
    let outcome = scope(|scope| {
        let fiber = builder().extension(capture).spawn_scoped(scope, || {
            let _end = EndCapture(capture);
            f()
        });
        for (fd, bytes) in output {
            match fd {
                libc::STDOUT_FILENO => print!("{}", String::from_utf8_lossy(&bytes)),
                _ => eprint!("{}", String::from_utf8_lossy(&bytes)),
            }
        }
        fiber.join()
    });
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

fn builder() -> Builder {
    let builder = Builder::new().stack_bytes(STACK_BYTES);
    match thread::current().name() {
        Some(name) => builder.name(name),
        None => builder,
    }
}

/// The extension of a test's fibers. It is empty after the test.
struct Capture(Lock<Option<Sender<Output>>>);

type Output = (RawFd, Vec<u8>);

struct EndCapture(&'static Capture);

impl Drop for EndCapture {
    fn drop(&mut self) {
        // The last line may be incomplete. An error would have shown in an earlier print.
        let _ = io::stdout().flush();
        let sender = self.0.0.lock().take();
        drop(sender);
    }
}

impl Current<'_> {
    /// Offers a write to stdout or stderr to the running test. Returns its length if taken.
    #[doc(hidden)]
    pub fn capture_output(self, fd: RawFd, bytes: &mut dyn FnMut() -> Vec<u8>) -> Option<usize> {
        let capture = self.extension()?.downcast_ref::<Capture>()?;
        let sender = capture.0.lock().clone()?;
        let bytes = bytes();
        let count = bytes.len();
        sender.send((fd, bytes)).ok().map(|()| count)
    }
}
