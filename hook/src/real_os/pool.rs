//! Runs calls that have no non-blocking form on the blocking pool of `squall-fiber`.

use super::wait::refuse_if_interrupted;
use crate::errno::{Errno, Result};
use squall_fiber::{Current, Lane, abortable};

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

/// Runs a call on the pool. Ignores interrupts, and retries on EINTR: a signal to the pool thread
/// is not for the fiber.
///
/// # Safety
/// As for [`offload`].
pub(crate) unsafe fn on_pool<R: Send>(lane: Lane, call: impl Fn() -> Result<R>) -> Result<R> {
    let retrying = || loop {
        match call() {
            Err(Errno::INTR) => {}
            result => return result,
        }
    };
    // SAFETY: by the contract.
    unsafe { offload(lane, retrying) }
}

/// Runs a call that may wait for ever on the pool, until it returns or the fiber is interrupted.
///
/// # Safety
/// As for [`offload`], and `call` makes one system call.
pub(crate) unsafe fn interruptibly<R>(
    current: Current<'_>,
    call: impl Fn() -> Result<R>,
) -> Result<R> {
    loop {
        refuse_if_interrupted(current)?;
        let mut result = Err(Errno::INTR);
        // SAFETY: by the contract.
        unsafe { abortable::on_pool(current, &mut || result = call()) };
        if !matches!(result, Err(Errno::INTR)) {
            return result;
        }
    }
}

/// Runs a blocking call on a descriptor that has polled ready. Fails with `EINTR` if another
/// process or thread may have been faster.
///
/// # Safety
/// As for [`interruptibly`].
pub(super) unsafe fn briefly<R>(current: Current<'_>, call: impl Fn() -> Result<R>) -> Result<R> {
    let mut result = Err(Errno::INTR);
    // SAFETY: by the contract.
    if !unsafe { abortable::briefly(&mut || result = call()) } {
        // SAFETY: by the contract.
        return unsafe { interruptibly(current, call) };
    }
    result
}
