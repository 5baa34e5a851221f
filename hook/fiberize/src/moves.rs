//! How a fiber gets to a carrier and back. For `calls/`, `thread.rs` and sysmon.
//!
//! Any thread can *pin* a fiber: it assigns a carrier for life and interrupts the fiber's wait. It
//! never waits for the fiber. It sends its signal, or applies its setting, to the carrier, where
//! the kernel keeps it until the fiber arrives.

use core::cell::Cell;
use core::ffi::c_int;
use core::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use squall_fiber::{foreign, with_current};

use crate::carrier::{Carrier, Spare};
use crate::glibc::Glibc;
use crate::place::{self, Place};
use crate::report::{self, Reason};
use crate::thread::Thread;
use crate::{calls, carrier, sys};

const LEASE_STEP: Duration = Duration::from_millis(10);
const LEASE_MAX: Duration = Duration::from_secs(10);

/// A fiber's relation to its carrier. It gets one, arrives there, and leaves it or ends.
#[derive(Default)]
pub(crate) struct Assignment {
    /// Once it is set, the carrier waits until the fiber has come and gone.
    pub(crate) carrier: Option<Carrier>,
    /// The fiber runs on `carrier`.
    pub(crate) has_arrived: bool,
    /// glibc learns of it only after the arrival: it must not unwind from inside the runtime.
    pub(crate) is_cancelled: bool,
    /// The fiber has run the program's last code. It has no carrier, and gets none.
    has_ended: bool,
}

impl Assignment {
    fn needs_carrier(&self) -> bool {
        self.carrier.is_none() && !self.has_ended
    }
}

/// The time for which a fiber that has blocked a worker stays on its carrier.
#[derive(Clone, Copy)]
struct Lease {
    start: Instant,
    length: Duration,
}

impl Lease {
    fn is_over(self) -> bool {
        self.start.elapsed() >= self.length
    }
}

thread_local! {
    /// The fiber's latest lease.
    static LEASE: Cell<Option<Lease>> = const { Cell::new(None) };
}

/// What the signals that awaited a fiber on its carrier do to the call that it was in. The
/// variants are in ascending strength, and the strongest handler decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Handled {
    /// No handler runs.
    Nothing,
    /// All their handlers have SA_RESTART.
    Restarting,
    /// A handler lacks SA_RESTART.
    Interrupting,
}

impl Handled {
    fn of(signal: c_int) -> Self {
        let action = sys::Action::of(signal);
        if matches!(action.handler, libc::SIG_DFL | libc::SIG_IGN) {
            Self::Nothing
        } else if (action.flags & libc::SA_RESTART as u64) != 0 {
            Self::Restarting
        } else {
            Self::Interrupting
        }
    }
}

impl Thread {
    #[inline]
    pub(crate) fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::SeqCst)
    }

    /// Assigns a carrier if there is none, and calls `f` while that cannot change.
    fn with_carrier<R>(
        &self,
        take: fn() -> Option<Spare>,
        f: impl FnOnce(Carrier, &mut Assignment) -> R,
    ) -> Result<R, c_int> {
        let mut assignment = self.assignment.lock();
        if assignment.needs_carrier() {
            // Sysmon, which supplies the spare, may need the lock.
            drop(assignment);
            let spare = take().ok_or(libc::EAGAIN)?;
            assignment = self.assignment.lock();
            if assignment.needs_carrier() {
                assignment.carrier = Some(spare.assign(self.share()));
            } else {
                spare.put_back();
            }
        }
        match assignment.carrier {
            Some(carrier) if !assignment.has_ended => Ok(f(carrier, &mut assignment)),
            _ => Err(libc::ESRCH),
        }
    }

    /// Gives the fiber a carrier for life, and calls `f` with it. Fails with ESRCH if the fiber has
    /// ended, and with EAGAIN if `take` finds no carrier.
    pub(crate) fn pin<R>(
        &self,
        reason: Reason,
        take: fn() -> Option<Spare>,
        f: impl FnOnce(Carrier, &mut Assignment) -> R,
    ) -> Result<R, c_int> {
        place::without_handlers(|| {
            self.with_carrier(take, |carrier, assignment| {
                let result = f(carrier, assignment);
                if !self.is_pinned.swap(true, Ordering::SeqCst) {
                    report::note(self.routine, &self.name(), reason);
                    // Ends its wait with ECANCELED, after which it calls `follow_pin`.
                    self.fiber.cancel();
                }
                result
            })
        })
    }

    /// Completes the calling fiber's move to its carrier. Returns whether it has been cancelled.
    fn record_arrival(&self) -> bool {
        self.name_kernel_thread();
        if let Some(glibc) = Glibc::get() {
            glibc.mark_alive(self.stack.end);
        }
        let mut assignment = self.assignment.lock();
        assignment.has_arrived = true;
        assignment.is_cancelled
    }

    /// Moves the calling fiber to its assigned carrier, where the pending handlers run.
    fn arrive(&self) -> Handled {
        let errno = sys::errno();
        let mask = self.mask.load(Ordering::Relaxed);
        with_current(|current| {
            if let Some(current) = current {
                // SAFETY: the callers come from `Place::Program`, outside the program's handlers.
                unsafe { foreign::leave_workers(current) };
            }
        });
        let is_cancelled = self.record_arrival();
        let handled = sys::each(sys::pending() & !mask).map(Handled::of).max();
        place::set(Place::Borrowed);
        sys::mask(libc::SIG_SETMASK, mask);
        if is_cancelled {
            calls::cancel_caller();
        }
        sys::set_errno(errno);
        handled.unwrap_or(Handled::Nothing)
    }

    /// Gives up the carrier for good. Called by the fiber after the program's last code.
    pub(crate) fn release_carrier(&self) {
        if place::get() != Place::Program {
            sys::mask(libc::SIG_SETMASK, sys::BLOCKABLE);
        }
        place::set(Place::Runtime);
        let ended = Assignment { has_ended: true, ..Assignment::default() };
        let assignment = core::mem::replace(&mut *self.assignment.lock(), ended);
        if assignment.carrier.is_none() {
            return;
        }
        // SAFETY: an assigned carrier waits until the fiber has come and gone.
        with_current(|current| unsafe {
            let Some(current) = current else { return };
            if !assignment.has_arrived {
                foreign::leave_workers(current);
            }
            foreign::rejoin_workers(current);
        });
    }
}

/// Moves the caller to its carrier if it is a pinned fiber on a worker. `None` if it has not moved.
#[inline]
pub(crate) fn follow_pin() -> Option<Handled> {
    let thread = Thread::current()?;
    if !thread.is_pinned() || !place::can_move() {
        return None;
    }
    place::set(Place::Runtime);
    Some(thread.arrive())
}

/// Gives the caller a kernel thread for life. False if it stays on a worker.
pub(crate) fn pin_caller(reason: Reason) -> bool {
    if let Some(thread) = Thread::current()
        && !thread.is_pinned()
        && place::get() != Place::Runtime
        && !squall_fiber::is_forked_child()
    {
        let _ = thread.pin(reason, Spare::take, |_, _| ());
    }
    follow_pin();
    place::has_kernel_thread()
}

/// Moves a fiber from its worker to a carrier until its next wait, if it can move and gets one.
pub(crate) fn borrow(reason: Reason) {
    if let Some(thread) = reserve(reason, Spare::take) {
        thread.arrive();
    }
}

/// Assigns a carrier to the caller if it can move. It must then do so.
fn reserve<'a>(reason: Reason, take: fn() -> Option<Spare>) -> Option<&'a Thread> {
    let thread = Thread::current()?;
    if !place::can_move() {
        return None;
    }
    place::set(Place::Runtime);
    if thread.with_carrier(take, |_, _| ()).is_err() {
        place::set(Place::Program);
        return None;
    }
    if matches!(reason, Reason::Computes | Reason::Blocks) {
        extend_lease();
    }
    report::note(thread.routine, &thread.name(), reason);
    Some(thread)
}

/// As [`borrow`], from sysmon's handler. Signals and cancellation wait for the handler's
/// return, so they find the fiber on the stack that the program has chosen. Returns whether the
/// fiber has moved.
///
/// # Safety
/// The kernel has passed the context to the caller, which blocks all signals.
pub(crate) unsafe fn evict(reason: Reason, context: *mut libc::ucontext_t) -> bool {
    let errno = sys::errno();
    with_current(|current| {
        let Some(current) = current else { return false };
        if place::get() != Place::Program {
            return false;
        }
        // SAFETY: by the contract.
        unsafe { foreign::forget_left_handler(current, context) };
        // The fiber takes the worker's signal stack along, so the worker needs another.
        let Some(signal_stack) = foreign::StackMemory::map() else { return false };
        let Some(thread) = reserve(reason, Spare::try_take) else { return false };
        // SAFETY: by the contract. The C library's signal set begins with the kernel's.
        unsafe {
            let mask = (&raw mut (*context).uc_sigmask).cast::<sys::Signals>();
            foreign::leave_workers_in_handler(current, signal_stack, *mask);
            if thread.record_arrival() {
                calls::cancel_caller_later();
            }
            // The handler's return would give the carrier the worker's mask and signal stack.
            *mask = thread.mask.load(Ordering::Relaxed);
            sys::kernel!(SYS_sigaltstack, 0, &raw mut (*context).uc_stack);
        }
        place::set(Place::Borrowed);
        sys::set_errno(errno);
        true
    })
}

/// Each move has delayed the worker's other fibers, so a fiber that repeats it stays away longer.
fn extend_lease() {
    let now = Instant::now();
    let length = match LEASE.get() {
        Some(last) if now - last.start < 2 * LEASE_MAX => 4 * last.length + LEASE_STEP,
        _ => Duration::ZERO,
    };
    LEASE.set(Some(Lease { start: now, length: length.min(LEASE_MAX) }));
}

/// Returns the caller from a borrowed carrier to the workers, if its lease is over and it has no
/// children.
#[inline]
pub(crate) fn give_back() {
    if place::get() == Place::Borrowed
        && let Some(thread) = Thread::current()
        && !thread.is_pinned()
        && LEASE.get().is_none_or(Lease::is_over)
        && !place::is_in_handler()
        && !carrier::has_children()
    {
        rejoin(thread);
    }
}

#[cold]
fn rejoin(thread: &Thread) {
    let mask = sys::mask(libc::SIG_SETMASK, sys::BLOCKABLE);
    let mut assignment = thread.assignment.lock();
    // Another thread may have pinned the fiber since the check.
    if thread.is_pinned() {
        drop(assignment);
        sys::mask(libc::SIG_SETMASK, mask);
        return;
    }
    *assignment = Assignment::default();
    drop(assignment);
    thread.mask.store(mask, Ordering::Relaxed);
    place::set(Place::Runtime);
    with_current(|current| {
        if let Some(current) = current {
            // SAFETY: `give_back` has checked the place.
            unsafe { foreign::rejoin_workers(current) };
        }
    });
    place::enter_program();
}
