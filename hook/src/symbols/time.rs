//! Sleeping.

use super::exit::cancellation_point;
use crate::errno::{Errno, Result};
use crate::futex::deadline_on;
use crate::real;
use core::ffi::{c_int, c_uint};
use libc::{timespec, useconds_t};
use std::time::{Duration, Instant};

/// Returns `None` if the kernel would reject the time.
///
/// # Safety
/// `time` is null or points to a timespec.
unsafe fn duration(time: *const timespec) -> Option<Duration> {
    // SAFETY: by the contract.
    let time = unsafe { time.as_ref() }?;
    let valid = time.tv_sec >= 0 && (0..1_000_000_000).contains(&time.tv_nsec);
    valid.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// Converts a timeout for which null means no limit.
///
/// # Safety
/// `time` is null or points to a timespec.
pub(super) unsafe fn timeout(time: *const timespec) -> Result<Option<Duration>> {
    if time.is_null() {
        return Ok(None);
    }
    // SAFETY: by the contract.
    unsafe { duration(time) }.map(Some).ok_or(Errno::INVAL)
}

/// Sleeps, and returns the deadline, which an interrupted fiber has not reached.
///
/// The hooks do not return `EINTR` then: callers such as std would retry in a busy loop.
#[inline]
fn sleep_in_fiber(
    current: squall_fiber::Current<'_>,
    os: &dyn crate::Os,
    duration: Duration,
) -> Option<Instant> {
    // SAFETY: the hooks that sleep have nothing to drop.
    unsafe { cancellation_point() };
    let deadline = Instant::now().checked_add(duration);
    os.sleep_until(current, deadline);
    deadline
}

fiber_hooks!(
    fn sleep(seconds: c_uint) -> c_uint {
        |current, os| {
            let duration = Duration::from_secs(seconds as u64);
            let left = sleep_in_fiber(current, os, duration)
                .map_or(duration, |deadline| deadline.saturating_duration_since(Instant::now()));
            // Round up: 0 means that the sleep is complete.
            left.as_secs() as c_uint + c_uint::from(left.subsec_nanos() > 0)
        }
    }

    fn usleep(microseconds: useconds_t) -> c_int {
        |current, os| {
            sleep_in_fiber(current, os, Duration::from_micros(microseconds as u64));
            0
        }
    }

    fn nanosleep(request: *const timespec, remaining: *mut timespec) -> c_int {
        |current, os| {
            // SAFETY: the caller passes a timespec.
            let Some(duration) = (unsafe { duration(request) }) else {
                real::set_errno(if request.is_null() { libc::EFAULT } else { libc::EINVAL });
                return -1;
            };
            sleep_in_fiber(current, os, duration);
            0
        }
    }

    fn clock_nanosleep(
        clock: c_int,
        flags: c_int,
        request: *const timespec,
        remaining: *mut timespec,
    ) -> c_int {
        |current, os| {
            if !matches!(
                clock,
                libc::CLOCK_REALTIME
                    | libc::CLOCK_MONOTONIC
                    | libc::CLOCK_BOOTTIME
                    | libc::CLOCK_TAI
            ) {
                // CPU-time clocks do not advance while a fiber waits.
                // SAFETY: the caller's own arguments.
                return unsafe { real::clock_nanosleep(clock, flags, request, remaining) };
            }
            // SAFETY: the caller passes a timespec.
            let Some(duration) = (unsafe { duration(request) }) else {
                return if request.is_null() { libc::EFAULT } else { libc::EINVAL };
            };
            if (flags & libc::TIMER_ABSTIME) != 0 {
                // SAFETY: this hook has nothing to drop.
                unsafe { cancellation_point() };
                // SAFETY: not null, since it had a duration.
                os.sleep_until(current, deadline_on(clock, unsafe { &*request }));
            } else {
                sleep_in_fiber(current, os, duration);
            }
            0
        }
    }

    /// Spinning code yields to let a lock's holder run, which may be a fiber of the same worker.
    fn sched_yield() -> c_int {
        |current, _| {
            current.yield_now();
            0
        }
    }
);
