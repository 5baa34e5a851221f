//! Runs calls that have no non-blocking form on the blocking pool of `squall-fiber`.

use super::wait::refuse_if_interrupted;
use crate::errno::{Errno, Result};
use squall_fiber::{Current, Lane};

/// Runs a call that uses raw pointers on the pool. Ignores interrupts.
///
/// # Safety
/// Any thread may make the call and hand its result to the fiber, which is suspended meanwhile.
pub(crate) unsafe fn offload<R>(lane: Lane, call: impl FnOnce() -> R) -> R {
    struct AssertSend<T>(T);
    // SAFETY: by the contract of `offload`.
    unsafe impl<T> Send for AssertSend<T> {}
    let call = AssertSend(call);
    let result = lane.run(move || {
        // Captures the wrapper instead of its field, which is not `Send`.
        let call = call;
        AssertSend(call.0())
    });
    result.0
}

/// Runs a call on the pool unless the fiber is interrupted. Retries on EINTR: a signal to the pool
/// thread is not for the fiber.
///
/// # Safety
/// As for [`offload`].
pub(crate) unsafe fn on_pool<R: Send>(
    current: Current<'_>,
    lane: Lane,
    call: impl Fn() -> Result<R>,
) -> Result<R> {
    refuse_if_interrupted(current)?;
    let retrying = || loop {
        match call() {
            Err(Errno::INTR) => {}
            result => return result,
        }
    };
    // SAFETY: by the contract.
    unsafe { offload(lane, retrying) }
}
