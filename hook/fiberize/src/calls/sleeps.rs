//! Sleeps, which all become `clock_nanosleep`. Unlike other waits, one that a pin has interrupted
//! continues with the time that is left.

use core::ffi::c_int;
use std::time::{Duration, Instant};

use libc::timespec;

use super::waits::{attempt, on_carrier};
use super::{Call, Word, error_of, fail};
use crate::moves::{self, Handled};
use crate::sys;

export! {
    clock_nanosleep => |call| sleep_on_clock(call).into();
    nanosleep __nanosleep => |call| sleep_for(call.pointer(0), call.pointer(1));
    thrd_sleep => sleep_c11;
    usleep => sleep_microseconds;
    sleep => sleep_seconds;
}

fn sleep_c11(call: Call) -> Word {
    const INTERRUPTED: Word = -1;
    const FAILED: Word = -2;
    match error_of(sleep_for(call.pointer(0), call.pointer(1))) {
        0 => 0,
        libc::EINTR => INTERRUPTED,
        _ => FAILED,
    }
}

fn sleep_microseconds(call: Call) -> Word {
    let time = to_timespec(Duration::from_micros((call.int(0) as u32).into()));
    sleep_for(&time, core::ptr::null_mut())
}

/// Returns the whole seconds that are left.
fn sleep_seconds(call: Call) -> Word {
    let mut time = to_timespec(Duration::from_secs((call.int(0) as u32).into()));
    if sleep_for(&raw const time, &raw mut time) == 0 { 0 } else { time.tv_sec }
}

fn to_timespec(time: Duration) -> timespec {
    timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().into() }
}

/// `nanosleep`.
fn sleep_for(time: *const timespec, left: *mut timespec) -> Word {
    let flags = 0;
    let words = [libc::CLOCK_REALTIME.into(), flags, time as Word, left as Word];
    // SAFETY: the callers pass the arguments of `nanosleep`.
    match sleep_on_clock(unsafe { Call::new(&clock_nanosleep::SYMBOL, words) }) {
        0 => 0,
        errno => fail(errno),
    }
}

/// `clock_nanosleep(clock, flags, time, left)`, which returns an error number.
fn sleep_on_clock(call: Call) -> c_int {
    let clock = call.int(0);
    // Negative ids name the CPU clocks of threads and processes, and the clocks of devices.
    if clock < 0 || clock == libc::CLOCK_PROCESS_CPUTIME_ID {
        return on_carrier(call) as c_int;
    }
    moves::give_back();
    moves::follow_pin();
    let start = Instant::now();
    let errno = sys::errno();
    let error = attempt(call) as c_int;
    // The hook's sleep returns 0 also when a pin has interrupted it.
    match moves::follow_pin() {
        Some(handled) if error == 0 => {
            sys::set_errno(errno);
            finish_on_carrier(call, start, handled)
        }
        _ => error,
    }
}

/// Sleeps for the rest of the time, unless a handler has run.
fn finish_on_carrier(call: Call, start: Instant, handled: Handled) -> c_int {
    // SAFETY: the hook has accepted the time.
    let mut time = unsafe { *call.pointer::<timespec>(2) };
    let is_relative = (call.int(1) & libc::TIMER_ABSTIME) == 0;
    if is_relative {
        let wanted = Duration::new(time.tv_sec as u64, time.tv_nsec as u32);
        time = to_timespec(wanted.saturating_sub(start.elapsed()));
        // SAFETY: the last argument is null or valid.
        if let Some(left) = unsafe { call.pointer::<timespec>(3).as_mut() } {
            *left = time;
        }
    }
    match handled {
        Handled::Nothing => call.with(2, &raw const time as Word).libc() as c_int,
        Handled::Restarting | Handled::Interrupting => libc::EINTR,
    }
}
