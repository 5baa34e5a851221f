//! Signal masks, and calls that send or await signals.
//!
//! On a worker a fiber's mask is only a record. A fiber that gets or awaits a signal is pinned, so
//! the kernel does the delivery.

use core::ffi::c_int;
use core::sync::atomic::Ordering;

use super::waits::interruptible;
use super::{Call, Word, fail};
use crate::carrier::Spare;
use crate::report::Reason;
use crate::sys::{self, SIGNAL_MAX, Signals, bit};
use crate::thread::Thread;
use crate::{moves, place};

export! {
    pthread_sigmask => |call| change_mask(call).map_or_else(|| call.libc(), Word::from);
    sigprocmask => |call| match change_mask(call) {
        None => call.libc(),
        Some(0) => 0,
        Some(errno) => fail(errno),
    };
    pause sigsuspend __sigsuspend sigpause __xpg_sigpause sigwait sigwaitinfo sigtimedwait
    sighold sigrelse sigblock sigsetmask => pinned;
    raise gsignal => |call| to_caller(call, call.int(0));
    kill sigqueue => |call| to_process(call, call.int(0));
    killpg => |call| to_process(call, OWN_GROUP);
    sigpending => |call| {
        moves::follow_pin();
        call.libc()
    };
    ppoll __ppoll_chk => |call| with_mask(call, 3);
    epoll_pwait epoll_pwait2 => |call| with_mask(call, 4);
    pselect => |call| with_mask(call, 5);
    pthread_kill pthread_sigqueue => to_thread;
}

// glibc saves and restores the kernel thread's mask in these, without passing an exported function.
export_frameless! {
    getcontext swapcontext setjmp => |_| {
        moves::pin_caller(Reason::SavesMask);
    };
    __sigsetjmp => |saves_mask| {
        if saves_mask as c_int != 0 {
            moves::pin_caller(Reason::SavesMask);
        }
    };
}

/// The target of `kill` that means the caller's process group. Any group may contain the caller.
const OWN_GROUP: libc::pid_t = 0;

/// Removes the signals that glibc or the kernel would not let a program block.
pub(super) fn blockable(signals: Signals) -> Signals {
    signals & sys::BLOCKABLE & !(bit(libc::SIGKILL) | bit(libc::SIGSTOP) | bit(sys::SIGCANCEL))
}

pub(super) fn fiber_on_worker<'a>() -> Option<&'a Thread> {
    Thread::current().filter(|_| !place::has_kernel_thread())
}

pub(super) fn mask_of_caller() -> Signals {
    match fiber_on_worker() {
        Some(thread) => thread.mask.load(Ordering::Relaxed),
        // Blocking nothing only reads the mask.
        None => sys::mask(libc::SIG_BLOCK, 0),
    }
}

/// Serves `pthread_sigmask(how, set, old)` for a fiber on a worker.
///
/// Returns the error number, or `None` if the kernel thread's mask applies. It does in a handler,
/// whose return restores it.
pub(super) fn change_mask(call: Call) -> Option<c_int> {
    moves::follow_pin();
    let mask = &Thread::current()?.mask;
    if !place::can_move() {
        return None;
    }
    let old = mask.load(Ordering::Relaxed);
    // SAFETY: both are null or sets, which begin with the kernel's.
    unsafe {
        let new = match (call.int(0), call.pointer::<Signals>(1).as_ref()) {
            (_, None) => old,
            (libc::SIG_BLOCK, Some(set)) => old | set,
            (libc::SIG_UNBLOCK, Some(set)) => old & !set,
            (libc::SIG_SETMASK, Some(set)) => *set,
            _ => return Some(libc::EINVAL),
        };
        mask.store(blockable(new), Ordering::Relaxed);
        if let Some(result) = call.pointer::<Signals>(2).as_mut() {
            *result = old;
        }
    }
    // A pending signal of the process must arrive before the call that unblocks it returns.
    let unblocked = old & !mask.load(Ordering::Relaxed);
    if unblocked != 0 && (sys::pending() & unblocked) != 0 {
        moves::borrow(Reason::SignalsProcess);
    }
    Some(0)
}

/// Serves a call that needs the kernel thread's mask or its pending signals.
pub(super) fn pinned(call: Call) -> Word {
    moves::pin_caller(Reason::Signals);
    call.libc()
}

/// Serves a call that sends `signal` to the calling thread.
fn to_caller(call: Call, signal: c_int) -> Word {
    if !(1..=SIGNAL_MAX).contains(&signal) || moves::pin_caller(Reason::Signals) {
        return call.libc();
    }
    // A crash handler cannot leave its worker, and raises a signal to end the process.
    let mask = sys::mask(libc::SIG_UNBLOCK, bit(signal));
    let result = place::in_runtime(|| call.libc());
    sys::mask(libc::SIG_SETMASK, mask);
    result
}

/// If no other thread accepts a signal to the caller's process, it arrives before the call returns.
fn to_process(call: Call, process: c_int) -> Word {
    let may_be_own = || process <= 0 || process as u32 == std::process::id();
    if let signal @ 1..=SIGNAL_MAX = call.int(1)
        && fiber_on_worker().is_some()
        && (mask_of_caller() & bit(signal)) == 0
        && may_be_own()
    {
        moves::borrow(Reason::SignalsProcess);
    }
    call.libc()
}

/// Serves a wait that installs the mask at `mask_index`. Only one that changes it needs a carrier.
fn with_mask(call: Call, mask_index: usize) -> Word {
    // SAFETY: the argument is null or a set.
    match unsafe { call.pointer::<Signals>(mask_index).as_ref() } {
        None => interruptible(call),
        Some(mask) if fiber_on_worker().is_some() && blockable(*mask) == mask_of_caller() => {
            interruptible(call.with(mask_index, 0))
        }
        Some(_) => pinned(call),
    }
}

/// Serves a call that sends its second argument to the thread in its first.
fn to_thread(call: Call) -> Word {
    let Some(thread) = call.live_fiber() else { return call.libc() };
    let signal = call.int(1);
    if signal == 0 {
        return 0;
    }
    if call.names_caller() && !moves::pin_caller(Reason::Signals) {
        return to_caller(call, signal);
    }
    let sent = thread.pin(Reason::Signals, Spare::take, |carrier, _| {
        call.with(0, carrier.pthread as Word).libc()
    });
    match sent {
        Ok(result) => result,
        // As in glibc, a thread that has ended but is not joined discards signals.
        Err(libc::ESRCH) => 0,
        Err(error) => error.into(),
    }
}
