//! Cancellation, deadlines and shields.
//!
//! Nothing is unwound by force. An interruption ends the current or next wait, whose caller returns
//! an ordinary error. Deadline and shield belong to the fiber and need no synchronisation. Only
//! `cancel` comes from other threads; see `State::enable_cancel`.

use crate::context::with_current;
use crate::fiber::{Current, Inner, Wake};
use std::time::{Duration, Instant};

/// Why a fiber's waits end early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interrupt {
    /// [`crate::JoinHandle::cancel`] or [`crate::Fiber::cancel`] was called.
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
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Limits {
    /// The earliest deadline of the enclosing [`with_deadline`]s, up to the innermost shield.
    pub(crate) deadline: Option<Instant>,
    pub(crate) shielded: bool,
}

/// Restores a fiber's limits when dropped, also by a panic.
struct Restore<'a> {
    inner: &'a Inner,
    limits: Limits,
}

impl Drop for Restore<'_> {
    fn drop(&mut self) {
        self.inner.limits.set(self.limits);
    }
}

/// Calls `f` with a deadline for its waits. After `duration`, hooked calls that wait fail with
/// `ETIMEDOUT` and sleeps return early. The earliest of nested deadlines applies.
///
/// It interrupts neither computation nor waits that cannot fail: std and parking_lot locks, joins,
/// started blocking-pool calls. Outside a fiber it only calls `f`.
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
pub fn with_deadline<T>(duration: Duration, f: impl FnOnce() -> T) -> T {
    // A deadline past the end of the clock never comes.
    let deadline = Instant::now().checked_add(duration);
    let earliest = |outer: Limits| outer.deadline.into_iter().chain(deadline).min();
    with_limits(|outer| Limits { deadline: earliest(outer), ..outer }, f)
}

/// Calls `f` with cancellation and outer deadlines disabled, so that cleanup code can still wait. A
/// [`with_deadline`] inside `f` applies. Outside a fiber it only calls `f`.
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
    with_limits(|_| Limits { deadline: None, shielded: true }, f)
}

fn with_limits<T>(change: impl FnOnce(Limits) -> Limits, f: impl FnOnce() -> T) -> T {
    with_current(|current| {
        let _restore = current.map(Current::inner).map(|inner| Restore {
            inner,
            limits: inner.limits.replace(change(inner.limits.get())),
        });
        f()
    })
}

/// Whether the caller is a cancelled fiber, also inside a [`shield`]. For code that never waits.
///
/// # Blocking
/// Never.
pub fn is_cancelled() -> bool {
    with_current(|current| current.is_some_and(|current| current.inner().state.is_cancelled()))
}

impl Current<'_> {
    /// Returns what would end an interruptible wait now. For calls that cannot stop once started.
    pub fn interruption(self) -> Option<Interrupt> {
        let limits = self.inner().limits.get();
        if !limits.shielded && self.inner().state.is_cancelled() {
            return Some(Interrupt::Cancelled);
        }
        let deadline = limits.deadline?;
        (Instant::now() >= deadline).then_some(Interrupt::DeadlineExceeded)
    }
}
