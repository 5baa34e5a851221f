//! Waiting for file locks, which have no event.
//!
//! A waiter on the blocking pool gets the lock at once, and the kernel can detect its deadlock. But
//! many would leave no pool thread for the lock's holder, so the others retry with backoff.

use super::pool::interruptibly;
use super::wait::Backoff;
use crate::errno::{Errno, Result};
use core::ffi::c_int;
use core::sync::atomic::{AtomicUsize, Ordering};
use squall_fiber::Current;
use std::time::Duration;

const POOL_WAITERS_MAX: usize = 32;

static POOL_WAITERS: AtomicUsize = AtomicUsize::new(0);

/// Takes a lock by `call` with one of two commands: the first fails instead of waiting.
///
/// # Safety
/// `call` makes one system call. Another thread may make it while the fiber waits.
pub(crate) unsafe fn acquire(
    current: Current<'_>,
    [trying, waiting]: [c_int; 2],
    call: &dyn Fn(c_int) -> Result<c_int>,
) -> Result<c_int> {
    current.spend_budget();
    let mut backoff = Backoff::up_to(Duration::from_millis(50));
    loop {
        match call(trying) {
            Err(Errno(libc::EAGAIN | libc::EACCES)) => {}
            result => return result,
        }
        let join = |count| (count < POOL_WAITERS_MAX).then_some(count + 1);
        if POOL_WAITERS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, join).is_ok() {
            // SAFETY: by the contract.
            let result = unsafe { interruptibly(current, || call(waiting)) };
            POOL_WAITERS.fetch_sub(1, Ordering::Relaxed);
            return result;
        }
        backoff.sleep(current, None)?;
    }
}
