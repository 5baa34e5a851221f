//! Runs calls that have no non-blocking form on the blocking pool of `squall-fiber`.

use super::wait::refuse_if_interrupted;
use crate::errno::{Errno, Result};
use squall_fiber::{Current, Lane};

/// Moves the caller's pointers to the thread that makes the call for it.
struct AssertSend<A>(A);

// SAFETY: by the contract of `on_pool`, the only place that makes one.
unsafe impl<A> Send for AssertSend<A> {}

/// Runs a call on the pool and retries on EINTR: a signal to the pool thread is not for the fiber.
/// An interrupt is only checked before the call.
///
/// # Safety
/// The arguments stay valid while the fiber waits, and any thread may make the call.
///
/// # Errors
/// `ECANCELED`, `ETIMEDOUT`; those of the call.
///
/// # Blocking
/// Suspends the fiber until the call is over.
pub(crate) unsafe fn on_pool<A: Copy, R: Send>(
    current: Current<'_>,
    lane: Lane,
    arguments: A,
    call: impl Fn(A) -> Result<R> + Send,
) -> Result<R> {
    refuse_if_interrupted(current)?;
    let arguments = AssertSend(arguments);
    lane.run(move || {
        // The whole, not the pointers inside, which are not `Send`.
        let arguments = arguments;
        loop {
            match call(arguments.0) {
                Err(Errno::INTR) => {}
                result => return result,
            }
        }
    })
}
