//! How a fiber gets to a carrier and back. For `calls/`, `thread.rs` and the monitor.
//!
//! Any thread can *pin* a fiber: it assigns a carrier for life and interrupts the fiber's wait. It
//! never waits for the fiber. It sends its signal, or applies its setting, to the carrier, where
//! the kernel keeps it until the fiber arrives.

use crate::carrier::{Carrier, Spare};
use crate::place::{self, Place};
use crate::report::{self, Reason};
use crate::sys;
use crate::thread::Thread;
use core::cell::Cell;
use core::ffi::c_int;
use core::sync::atomic::Ordering;
use squall_fiber::{foreign, with_current};
use std::time::{Duration, Instant};

const LEASE_STEP: Duration = Duration::from_millis(10);
const LEASE_MAX: Duration = Duration::from_secs(10);

/// A fiber's relation to its carrier.
#[derive(Default)]
pub(crate) struct Seat {
    pub(crate) carrier: Option<Carrier>,
    pub(crate) has_arrived: bool,
    /// glibc learns of it only after the arrival: it must not unwind from inside the runtime.
    pub(crate) is_cancelled: bool,
    has_ended: bool,
}

thread_local! {
    /// When the fiber last blocked a worker, and how long it then stays on its carrier.
    static LEASE: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// What the signals that awaited a fiber on its carrier do to the call that it was in.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Handled {
    Nothing,
    /// All their handlers have SA_RESTART.
    Restarting,
    Interrupting,
}

impl Handled {
    fn of(signal: c_int) -> Self {
        match sys::Action::of(signal) {
            action if [libc::SIG_DFL, libc::SIG_IGN].contains(&action.handler) => Self::Nothing,
            action if (action.flags & libc::SA_RESTART as u64) != 0 => Self::Restarting,
            _ => Self::Interrupting,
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
        f: impl FnOnce(Carrier, &mut Seat) -> R,
    ) -> Result<R, c_int> {
        let mut seat = self.seat.lock();
        if seat.carrier.is_none() && !seat.has_ended {
            // The monitor, which supplies the spare, may need the lock.
            drop(seat);
            let spare = take().ok_or(libc::EAGAIN)?;
            seat = self.seat.lock();
            if seat.carrier.is_none() && !seat.has_ended {
                seat.carrier = Some(spare.assign(self.share()));
            } else {
                spare.put_back();
            }
        }
        let carrier = seat.carrier.filter(|_| !seat.has_ended).ok_or(libc::ESRCH)?;
        Ok(f(carrier, &mut seat))
    }

    /// Gives the fiber a carrier for life, and calls `f` with it. Fails with ESRCH if the fiber has
    /// ended, and with EAGAIN if `take` finds no carrier.
    pub(crate) fn pin<R>(
        &self,
        reason: Reason,
        take: fn() -> Option<Spare>,
        f: impl FnOnce(Carrier, &mut Seat) -> R,
    ) -> Result<R, c_int> {
        place::undisturbed(|| {
            self.with_carrier(take, |carrier, seat| {
                let result = f(carrier, seat);
                if !self.is_pinned.swap(true, Ordering::SeqCst) {
                    report::note(self.routine, &self.name(), reason);
                    self.fiber.cancel();
                }
                result
            })
        })
    }

    /// Completes the calling fiber's move to its carrier. Returns whether it has been cancelled.
    fn sit_down(&self) -> bool {
        self.name_kernel_thread();
        sys::Glibc::get().inspect(|glibc| glibc.mark_alive(self.stack.end));
        let mut seat = self.seat.lock();
        seat.has_arrived = true;
        seat.is_cancelled
    }

    /// Moves the calling fiber to its assigned carrier, where the pending handlers run.
    fn arrive(&self) -> Handled {
        let errno = sys::errno();
        let mask = self.mask.load(Ordering::Relaxed);
        // SAFETY: the callers come from `Place::Program`, outside the program's handlers.
        with_current(|current| current.map(|current| unsafe { foreign::leave_workers(current) }));
        let cancels = self.sit_down();
        let handled = sys::each(sys::pending() & !mask).map(Handled::of).max();
        place::set(Place::Borrowed);
        sys::mask(libc::SIG_SETMASK, mask);
        if cancels {
            crate::calls::cancel_caller();
        }
        sys::set_errno(errno);
        handled.unwrap_or(Handled::Nothing)
    }

    /// Gives up the carrier for good. Called by the fiber after the program's last code.
    pub(crate) fn vacate(&self) {
        if place::get() != Place::Program {
            sys::mask(libc::SIG_SETMASK, sys::BLOCKABLE);
        }
        place::set(Place::Runtime);
        let ended = Seat { has_ended: true, ..Seat::default() };
        let seat = core::mem::replace(&mut *self.seat.lock(), ended);
        // SAFETY: an assigned carrier waits until the fiber has come and gone.
        with_current(|current| unsafe {
            let Some(current) = current.filter(|_| seat.carrier.is_some()) else { return };
            if !seat.has_arrived {
                foreign::leave_workers(current);
            }
            foreign::rejoin_workers(current);
        });
    }
}

/// Moves the caller to its carrier if it is a pinned fiber on a worker.
#[inline]
pub(crate) fn follow_pin() -> Option<Handled> {
    let thread = Thread::current().filter(|thread| thread.is_pinned() && place::can_move())?;
    place::set(Place::Runtime);
    Some(thread.arrive())
}

/// Gives the caller a kernel thread for life. False if it stays on a worker.
pub(crate) fn pin_caller(reason: Reason) -> bool {
    if let Some(thread) = Thread::current().filter(|thread| !thread.is_pinned())
        && place::get() != Place::Runtime
        && !squall_fiber::is_forked_child()
    {
        let _ = thread.pin(reason, Spare::take, |_, _| ());
    }
    follow_pin();
    matches!(place::get(), Place::Thread | Place::Borrowed)
}

/// Moves a fiber from its worker to a carrier until its next wait. Returns whether it has moved.
pub(crate) fn borrow(reason: Reason, take: fn() -> Option<Spare>) -> bool {
    reserve(reason, take).map(Thread::arrive).is_some()
}

/// Assigns a carrier to the caller if it can move. It must then do so.
fn reserve<'a>(reason: Reason, take: fn() -> Option<Spare>) -> Option<&'a Thread> {
    let thread = Thread::current().filter(|_| place::can_move())?;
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

/// As [`borrow`], from the monitor's handler. Signals and cancellation wait for the handler's
/// return, so they find the fiber on the stack that the program has chosen.
///
/// # Safety
/// The kernel has passed the context to the caller, which blocks all signals.
pub(crate) unsafe fn evict(reason: Reason, context: *mut libc::ucontext_t) -> bool {
    let errno = sys::errno();
    // SAFETY: by the contract. The C library's signal set begins with the kernel's.
    with_current(|current| unsafe {
        let current = current.filter(|_| place::get() == Place::Program)?;
        foreign::forget_left_handler(current, context);
        let signal_stack = foreign::StackMemory::map()?;
        let thread = reserve(reason, Spare::try_take)?;
        let mask = (&raw mut (*context).uc_sigmask).cast::<sys::Signals>();
        foreign::leave_workers_in_handler(current, signal_stack, *mask);
        if thread.sit_down() {
            crate::calls::cancel_caller_later();
        }
        // The return from the handler would give the carrier the worker's mask and signal stack.
        *mask = thread.mask.load(Ordering::Relaxed);
        sys::kernel!(SYS_sigaltstack, 0, &raw mut (*context).uc_stack);
        place::set(Place::Borrowed);
        sys::set_errno(errno);
        Some(())
    })
    .is_some()
}

/// Each move has delayed the worker's other fibers, so a fiber that repeats it stays away longer.
fn extend_lease() {
    let now = Instant::now();
    let recent = LEASE.get().filter(|(since, _)| now - *since < 2 * LEASE_MAX);
    let length = recent.map_or(Duration::ZERO, |(_, length)| 4 * length + LEASE_STEP);
    LEASE.set(Some((now, length.min(LEASE_MAX))));
}

/// Returns the caller from a borrowed carrier to the workers, if its lease is over and it has no
/// children.
#[inline]
pub(crate) fn give_back() {
    if place::get() == Place::Borrowed
        && let Some(thread) = Thread::current().filter(|thread| !thread.is_pinned())
        && LEASE.get().is_none_or(|(since, length)| since.elapsed() >= length)
        && !place::is_in_handler()
        && !crate::carrier::has_children()
    {
        rejoin(thread);
    }
}

#[cold]
fn rejoin(thread: &Thread) {
    let mask = sys::mask(libc::SIG_SETMASK, sys::BLOCKABLE);
    let mut seat = thread.seat.lock();
    if thread.is_pinned() {
        drop(seat);
        sys::mask(libc::SIG_SETMASK, mask);
        return;
    }
    *seat = Seat::default();
    drop(seat);
    thread.mask.store(mask, Ordering::Relaxed);
    place::set(Place::Runtime);
    // SAFETY: `give_back` has checked the place.
    with_current(|current| current.map(|current| unsafe { foreign::rejoin_workers(current) }));
    place::enter_program();
}
