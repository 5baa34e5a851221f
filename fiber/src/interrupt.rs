//! Cancellation, deadlines and shields.
//!
//! Nothing is unwound by force. An interruption ends the current or next wait, whose caller returns
//! an ordinary error. Deadline and shield belong to the fiber and need no synchronisation. Only
//! `cancel` comes from other threads; see `State::enable_cancel`.

use crate::context::with_current;
use crate::fiber::{Current, Inner, Wake};
use crate::grace::Grace;
use crate::state::Causes;
use core::panic::Location;
use core::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Why a fiber's waits end early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interrupt {
    /// The fiber, its [group](crate::group()) or a [token](crate::CancellationToken) was cancelled.
    Cancelled,
    /// The deadline of an enclosing [`with_deadline`] has passed.
    DeadlineExceeded,
}

impl From<Interrupt> for Wake {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Cancelled => Wake::Cancelled,
            Interrupt::DeadlineExceeded => Wake::Expired,
        }
    }
}

/// The current effect of [`with_deadline`] and [`shield`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The earliest deadline of the enclosing [`with_deadline`]s, up to the innermost shield.
    pub(crate) deadline: Option<Instant>,
    /// The cancellations that apply. A shield removes all, and a region inside it adds its own.
    pub(crate) causes: Causes,
    /// Numbers the innermost deadline, region or shield. One that begins later has a higher number.
    pub(crate) epoch: u32,
    pub(crate) grace: Grace,
}

impl Default for Limits {
    #[inline]
    fn default() -> Self {
        Self { deadline: None, causes: Causes::ALL, epoch: 0, grace: Grace::default() }
    }
}

impl Inner {
    /// Called by the fiber itself. After 2³² of them, one stamp may be misread.
    pub(crate) fn next_epoch(&self) -> u32 {
        self.epochs.set(self.epochs.get().wrapping_add(1));
        self.epochs.get()
    }
}

/// Restores a fiber's limits when dropped, also by a panic.
struct Restore<'a> {
    inner: &'a Inner,
    limits: Limits,
    was_cleaning_up: bool,
}

impl Drop for Restore<'_> {
    fn drop(&mut self) {
        self.inner.limits.set(self.limits);
        self.inner.is_cleaning_up.set(self.was_cleaning_up);
    }
}

/// Calls `f` with a deadline for its waits. After `duration`, hooked calls that wait fail with
/// `ETIMEDOUT` and sleeps return early. The earliest of nested deadlines applies.
///
/// It interrupts neither computation nor waits that cannot fail: std and parking_lot locks, joins,
/// disk calls. It reaches the members of [groups](crate::group()) inside `f`.
///
/// Nothing interrupts a plain thread. There it prints a warning, once, and only calls `f`.
///
/// ```
/// use std::time::{Duration, Instant};
///
/// let started = Instant::now();
/// let fiber = squall_fiber::spawn(|| {
///     squall_fiber::with_deadline(Duration::from_millis(10), || {
///         squall_fiber::sleep(Duration::from_secs(3600));
///     })
/// });
/// fiber.join().unwrap();
/// assert!(started.elapsed() < Duration::from_secs(3600));
/// ```
///
/// # Blocking
/// As `f` does.
#[track_caller]
pub fn with_deadline<T>(duration: Duration, f: impl FnOnce() -> T) -> T {
    warn_outside_fiber("with_deadline");
    // A deadline past the end of the clock never comes.
    with_deadline_if_any(Instant::now().checked_add(duration), f)
}

/// As [`with_deadline`], with a point in time. Several calls and fibers can share it.
///
/// # Blocking
/// As `f` does.
#[track_caller]
pub fn with_deadline_at<T>(deadline: Instant, f: impl FnOnce() -> T) -> T {
    warn_outside_fiber("with_deadline_at");
    with_deadline_if_any(Some(deadline), f)
}

pub(crate) fn with_deadline_if_any<T>(deadline: Option<Instant>, f: impl FnOnce() -> T) -> T {
    with_limits(|_, outer| Limits { deadline: earliest(outer.deadline, deadline), ..outer }, f)
}

/// `None` is a deadline that never comes.
pub(crate) fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

/// Reports the process's first attempt to interrupt a plain thread.
#[track_caller]
pub(crate) fn warn_outside_fiber(function: &str) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !crate::in_fiber() && !HAS_WARNED.swap(true, Ordering::Relaxed) {
        crate::warning!(
            "{function} at {} has no effect, because nothing interrupts a plain thread: call it in \
             a fiber, such as the one that `squall::main(|| ...)` starts",
            Location::caller()
        );
    }
}

/// Returns the deadline that applies to the caller's waits, for example to send it to a server.
///
/// # Blocking
/// Never.
pub fn deadline() -> Option<Instant> {
    with_current(|current| current?.inner().limits.get().deadline)
}

/// Fails if a wait would be interrupted now. Code that computes for long calls it regularly.
///
/// # Errors
/// The cancellation or the deadline that applies to the caller. A [`shield`] hides both.
///
/// # Blocking
/// Never.
pub fn check_interrupt() -> Result<(), Interrupt> {
    with_current(|current| current?.interruption()).map_or(Ok(()), Err)
}

/// Calls `f` with cancellation and outer deadlines disabled, so that cleanup code can still wait. A
/// [`with_deadline`], group or token inside `f` applies. Outside a fiber it only calls `f`.
///
/// ```
/// let fiber = squall_fiber::spawn(|| {
///     while !squall_fiber::is_cancelled() {
///         squall_fiber::park();
///     }
///     // Without the shield this would return immediately.
///     squall_fiber::shield(|| squall_fiber::sleep(std::time::Duration::from_millis(1)));
/// });
/// fiber.cancel();
/// fiber.join().unwrap();
/// ```
///
/// # Blocking
/// As `f` does.
pub fn shield<T>(f: impl FnOnce() -> T) -> T {
    let shielded = |inner: &Inner, _| {
        inner.is_cleaning_up.set(inner.is_cleaning_up.get() || check_interrupt().is_err());
        Limits { causes: Causes::NONE, ..Limits::default() }
    };
    with_limits(shielded, f)
}

fn with_limits<T>(change: impl FnOnce(&Inner, Limits) -> Limits, f: impl FnOnce() -> T) -> T {
    with_current(|current| {
        let _restore = current.map(Current::inner).map(|inner| {
            let (limits, was_cleaning_up) = (inner.limits.get(), inner.is_cleaning_up.get());
            inner.limits.set(Limits { epoch: inner.next_epoch(), ..change(inner, limits) });
            Restore { inner, limits, was_cleaning_up }
        });
        f()
    })
}

/// Whether the calling fiber, or its group or token, is cancelled, also inside a [`shield`].
///
/// # Blocking
/// Never.
pub fn is_cancelled() -> bool {
    with_current(|current| {
        current.is_some_and(|current| current.inner().state.is_cancelled(Causes::ALL))
    })
}

impl Current<'_> {
    /// Identifies the fiber, and its innermost deadline, region or shield.
    #[doc(hidden)]
    #[inline(always)]
    pub fn stamp(self) -> u64 {
        (self.inner().id << 32) | u64::from(self.inner().limits.get().epoch)
    }

    /// Whether the fiber has taken the stamp since that deadline, region or shield began.
    #[doc(hidden)]
    pub fn is_recent(self, stamp: u64) -> bool {
        self.has_taken(stamp) && stamp >= self.stamp()
    }

    /// Whether the fiber has taken the stamp, was interrupted, and has then entered a shield.
    #[doc(hidden)]
    pub fn is_cleaning_up_after(self, stamp: u64) -> bool {
        self.has_taken(stamp) && self.inner().is_cleaning_up.get()
    }

    fn has_taken(self, stamp: u64) -> bool {
        (stamp >> 32) == (self.stamp() >> 32)
    }

    /// Returns what would end an interruptible wait now. For calls that cannot stop once started.
    pub fn interruption(self) -> Option<Interrupt> {
        let limits = self.inner().limits.get();
        if self.inner().state.is_cancelled(limits.causes) {
            return Some(Interrupt::Cancelled);
        }
        let deadline = limits.deadline?;
        (Instant::now() >= deadline).then_some(Interrupt::DeadlineExceeded)
    }
}
