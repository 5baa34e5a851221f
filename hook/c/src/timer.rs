//! squall_add_timer(3). A timer is a fiber that waits and then calls the program.
//!
//! So its callbacks never overlap, dumps show it, and it keeps its scheduler running.

use crate::call::call_outermost;
use crate::ffi::{Function, Pointer, consume, duration, retain, status};
use crate::scheduler::{Scheduler, with_running};
use core::ffi::c_int;
use squall_fiber::sync::{Condvar, Mutex};
use squall_fiber::{Builder, WorkGuard};
use squall_hook::Errno;
use std::sync::Arc;
use std::time::{Duration, Instant};

const NOT_PENDING: Errno = Errno(libc::ENOENT);

#[derive(Clone, Copy)]
enum State {
    /// `due` is `None` for `SQUALL_FOREVER`.
    Pending { due: Option<Instant>, period: Duration },
    /// The last callback runs. A reset can still add another.
    LastCall,
    /// Final.
    Ended,
}

impl State {
    fn pending(delay_ns: i64, period_ns: i64) -> Self {
        let due = Instant::now().checked_add(duration(delay_ns));
        Self::Pending { due, period: duration(period_ns) }
    }

    fn after_expiry(due: Instant, period: Duration, now: Instant) -> Self {
        if period.is_zero() {
            return Self::LastCall;
        }
        // Counting from `due` avoids drift. Counting from `now` avoids a burst after a stall.
        let start = if now - due < period { due } else { now };
        Self::Pending { due: start.checked_add(period), period }
    }
}

struct Timer {
    state: Mutex<State>,
    changed: Condvar,
}

impl Timer {
    /// Waits until the callback is due. Returns false when the timer has ended.
    fn wait(&self) -> bool {
        let mut state = self.state.lock();
        while let State::Pending { due, period } = *state
            && !squall_fiber::is_cancelled()
        {
            let now = Instant::now();
            if let Some(due) = due.filter(|due| *due <= now) {
                *state = State::after_expiry(due, period, now);
                return true;
            }
            // The loop checks each reason for the wait's end.
            let _ = self.changed.wait_timeout(&mut state, due.map_or(Duration::MAX, |at| at - now));
        }
        *state = State::Ended;
        false
    }

    /// Replaces the state unless it is final, and returns the previous one.
    fn change(&self, new: State) -> State {
        let mut state = self.state.lock();
        let previous = *state;
        if !matches!(previous, State::Ended) {
            *state = new;
            self.changed.notify_one();
        }
        previous
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_add_timer(
    out: *mut *const Timer,
    scheduler: *const Scheduler,
    delay_ns: i64,
    period_ns: i64,
    callback: Option<Function>,
    argument: Pointer,
    release: Option<Function>,
) -> c_int {
    let add = |_: &_, guard: &WorkGuard| {
        let callback = callback.ok_or(Errno::INVAL)?;
        let state = Mutex::new(State::pending(delay_ns, period_ns));
        let timer = Arc::new(Timer { state, changed: Condvar::new() });
        if !out.is_null() {
            // SAFETY: the crate's contract. The callback may read it before this function returns.
            unsafe { out.write(Arc::into_raw(Arc::clone(&timer))) };
        }
        guard.spawn(Builder::new().name("timer"), move || {
            while timer.wait() {
                call_outermost(callback, argument);
                // A callback that takes longer than the period must not block the worker.
                squall_fiber::yield_now();
            }
            if let Some(release) = release {
                call_outermost(release, argument);
            }
        });
        Ok(())
    };
    // SAFETY: the crate's contract.
    status(|| unsafe { with_running(scheduler, add) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_timer_reset(
    timer: *const Timer,
    delay_ns: i64,
    period_ns: i64,
) -> c_int {
    // SAFETY: the crate's contract.
    status(|| match unsafe { retain(timer) }?.change(State::pending(delay_ns, period_ns)) {
        State::Pending { .. } | State::LastCall => Ok(()),
        State::Ended => Err(NOT_PENDING),
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_timer_cancel(timer: *const Timer) -> c_int {
    // SAFETY: the crate's contract.
    status(|| match unsafe { retain(timer) }?.change(State::Ended) {
        State::Pending { .. } => Ok(()),
        State::LastCall | State::Ended => Err(NOT_PENDING),
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_timer_detach(timer: *const Timer) {
    // SAFETY: the crate's contract.
    drop(unsafe { consume(timer) });
}
