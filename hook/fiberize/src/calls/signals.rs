//! Signal masks, and calls that send or await signals.
//!
//! On a worker a fiber's mask is only a record. A fiber that gets or awaits a signal is pinned, so
//! the kernel does the delivery.

use super::waits::interruptible;
use super::{Call, Word, fail};
use crate::carrier::Spare;
use crate::report::Reason;
use crate::sys::{self, Action, Signals, bit};
use crate::thread::Thread;
use crate::{moves, place, runtime};
use core::ffi::c_int;
use core::sync::atomic::Ordering;
use libc::{SIG_DFL, SIGPIPE};
use place::Place;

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
    killpg => |call| to_process(call, 0);
    sigpending => |call| {
        moves::follow_pin();
        call.libc()
    };
    ppoll __ppoll_chk => |call| with_mask(call, 3);
    epoll_pwait epoll_pwait2 => |call| with_mask(call, 4);
    pselect => |call| with_mask(call, 5);
    pthread_kill pthread_sigqueue => send;
    sigaction => set_action;
    signal bsd_signal sysv_signal __sysv_signal => set_handler;
    // glibc also reads and changes the kernel thread's mask in it.
    sigset => |call| {
        moves::pin_caller(Reason::Signals);
        set_handler(call)
    };
    sigaltstack => Call::hook;
}

// glibc saves and restores the kernel thread's mask in these, without passing an exported function.
export_frameless! {
    getcontext swapcontext setjmp => |_| _ = moves::pin_caller(Reason::SavesMask);
    __sigsetjmp => |saves| _ = saves as c_int != 0 && moves::pin_caller(Reason::SavesMask);
}

pub(super) fn blockable(signals: Signals) -> Signals {
    signals & sys::BLOCKABLE & !(bit(libc::SIGKILL) | bit(libc::SIGSTOP) | bit(sys::SIGCANCEL))
}

fn fiber_on_worker<'a>() -> Option<&'a Thread> {
    Thread::current().filter(|_| matches!(place::get(), Place::Program | Place::Runtime))
}

pub(super) fn mask_of_caller() -> Signals {
    let recorded = fiber_on_worker().map(|thread| thread.mask.load(Ordering::Relaxed));
    recorded.unwrap_or_else(|| sys::mask(libc::SIG_BLOCK, 0))
}

/// Returns the error number, or `None` if the kernel thread's mask applies. It does in a handler,
/// whose return restores it.
pub(super) fn change_mask(call: Call) -> Option<c_int> {
    moves::follow_pin();
    let mask = &Thread::current().filter(|_| place::can_move())?.mask;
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
        moves::borrow(Reason::SignalsProcess, Spare::take);
    }
    Some(0)
}

pub(super) fn pinned(call: Call) -> Word {
    moves::pin_caller(Reason::Signals);
    call.libc()
}

fn to_caller(call: Call, signal: c_int) -> Word {
    if !(1..=64).contains(&signal) || moves::pin_caller(Reason::Signals) {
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
    if let signal @ 1..=64 = call.int(1)
        && fiber_on_worker().is_some()
        && (mask_of_caller() & bit(signal)) == 0
        && may_be_own()
    {
        moves::borrow(Reason::SignalsProcess, Spare::take);
    }
    call.libc()
}

fn with_mask(call: Call, index: usize) -> Word {
    // SAFETY: the argument is null or a set.
    match unsafe { call.pointer::<Signals>(index).as_ref() } {
        None => interruptible(call),
        Some(mask) if fiber_on_worker().is_some() && blockable(*mask) == mask_of_caller() => {
            interruptible(call.with(index, 0))
        }
        Some(_) => pinned(call),
    }
}

fn send(call: Call) -> Word {
    let Some(thread) = call.fiber().filter(|_| !squall_fiber::is_forked_child()) else {
        return call.libc();
    };
    if call.int(1) == 0 {
        return 0;
    }
    let is_own = call.words[0] == sys::pthread_self() as Word;
    if is_own && !moves::pin_caller(Reason::Signals) {
        return to_caller(call, call.int(1));
    }
    match thread.pin(Reason::Signals, Spare::take, |to, _| call.with(0, to.pthread as Word).libc())
    {
        // As in glibc, a thread that has ended but is not joined discards signals.
        Err(libc::ESRCH) => 0,
        result => result.unwrap_or_else(Word::from),
    }
}

/// Stands in for the default action of SIGPIPE, which must spare a fiber that blocks the signal.
extern "C" fn on_broken_pipe(_: c_int) {
    if fiber_on_worker().is_none() || (mask_of_caller() & bit(SIGPIPE)) == 0 {
        // SAFETY: the default action has no handler.
        unsafe { Action::default().install(SIGPIPE) };
        sys::kill(sys::thread_id(), SIGPIPE);
    }
}

fn stand_in() -> usize {
    on_broken_pipe as *const () as usize
}

/// Called when the workers start.
pub(crate) fn catch_broken_pipes() {
    if Action::of(SIGPIPE).handler == SIG_DFL {
        // SAFETY: the handler is async-signal-safe.
        unsafe { libc::signal(SIGPIPE, stand_in()) };
    }
}

/// Keeps the stand-in off the program's stacks, which the default action would not touch.
fn shelter_stand_in(handler: usize) {
    if handler == stand_in() {
        let mut action = Action::of(SIGPIPE);
        (action.handler, action.mask) = (handler, Signals::MAX);
        action.flags |= libc::SA_ONSTACK as u64;
        // SAFETY: the handler is async-signal-safe, and ignores further arguments.
        unsafe { action.install(SIGPIPE) };
    }
}

fn for_kernel(signal: c_int, handler: usize) -> usize {
    if (signal, handler) == (SIGPIPE, SIG_DFL) && runtime::get().is_some() {
        stand_in()
    } else {
        handler
    }
}

fn for_program(handler: usize) -> usize {
    if handler == stand_in() { SIG_DFL } else { handler }
}

/// The hook has the table of the program's handlers, also in a forked child.
fn install(call: Call) -> Word {
    call.invoke(&call.symbol.hook)
}

fn set_handler(call: Call) -> Word {
    let handler = for_kernel(call.int(0), call.words[1] as usize);
    let old = install(call.with(1, handler as Word));
    shelter_stand_in(handler);
    for_program(old as usize) as Word
}

fn set_action(call: Call) -> Word {
    // SAFETY: both arguments are null or actions.
    unsafe {
        let new = call.pointer::<libc::sigaction>(1).as_ref().map(|new| libc::sigaction {
            sa_sigaction: for_kernel(call.int(0), new.sa_sigaction),
            ..*new
        });
        let result = install(call.with(1, new.as_ref().map_or(0, |new| &raw const *new as Word)));
        new.inspect(|new| shelter_stand_in(new.sa_sigaction));
        if let (0, Some(old)) = (result as c_int, call.pointer::<libc::sigaction>(2).as_mut()) {
            old.sa_sigaction = for_program(old.sa_sigaction);
        }
        result
    }
}
