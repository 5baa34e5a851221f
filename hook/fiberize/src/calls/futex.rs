//! The futex system calls, for `syscall` in `system_calls.rs`.
//!
//! The hooks serve private futexes. A fiber takes a carrier for any other wait, so that it costs
//! what it costs a thread, and signals end it.

use super::{Call, Word, error_of, waits};
use crate::report::Reason;
use crate::{moves, place};

// The same on all architectures.
const SYS_FUTEX_WAITV: Word = 449;
const SYS_FUTEX_WAKE: Word = 454;
const SYS_FUTEX_WAIT: Word = 455;
const SYS_FUTEX_REQUEUE: Word = 456;

/// Returns `None` for another system call.
#[inline]
pub(super) fn serve(call: Call, number: Word) -> Option<Word> {
    match number {
        libc::SYS_futex => Some(multiplexed(call)),
        SYS_FUTEX_WAIT | SYS_FUTEX_WAITV => Some(on_carrier(call)),
        SYS_FUTEX_WAKE | SYS_FUTEX_REQUEUE => Some(call.hook()),
        _ => None,
    }
}

/// `syscall(SYS_futex, address, operation, value, timeout, ...)`.
fn multiplexed(call: Call) -> Word {
    let operation = call.int(2);
    let is_private = (operation & libc::FUTEX_PRIVATE_FLAG) != 0;
    let has_timeout = call.words[4] != 0;
    match operation & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME) {
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if !is_private => on_carrier(call),
        // SA_RESTART does not apply to a wait with a timeout.
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET if has_timeout => waits::interruptible(call),
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => waits::restartable(call),
        libc::FUTEX_LOCK_PI
        | libc::FUTEX_LOCK_PI2
        | libc::FUTEX_TRYLOCK_PI
        | libc::FUTEX_UNLOCK_PI
        | libc::FUTEX_WAIT_REQUEUE_PI
        | libc::FUTEX_CMP_REQUEUE_PI => priority_inheriting(call),
        _ => call.hook(),
    }
}

fn on_carrier(call: Call) -> Word {
    moves::borrow(Reason::Blocks);
    waits::unhooked(call)
}

/// Restarts after each handler, as the kernel does. A forked child needs the hook too, because the
/// owner may be a fiber of its parent.
fn priority_inheriting(call: Call) -> Word {
    loop {
        moves::follow_pin();
        let result = place::in_runtime(|| call.invoke(&call.symbol.hook));
        if !matches!(error_of(result), libc::ECANCELED | libc::EINTR) {
            return result;
        }
    }
}
