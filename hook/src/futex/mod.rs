//! Futexes for fibers. std's locks, `park`, channels and parking_lot all wait through them.
//!
//! They call `syscall(SYS_futex, ...)`. A fiber waits for a private futex in [`table`], and a
//! thread in the kernel. So each operation serves fibers first, then passes the remaining count to
//! the kernel. Only the kernel sees other processes, so all waiters of a shared futex are there.

mod memory;
mod owned;
mod request;
mod table;

pub(crate) use request::is_futex_call;
pub(crate) use table::{
    ANY_BIT, block, is_interrupt, prepare, run_handler, wait_unless, wake_fibers,
    wake_first_or_group,
};

use crate::errno::{Errno, Result};
use crate::kernel;
use crate::os::Os;
use core::ffi::{c_int, c_long};
use core::sync::atomic::{AtomicU32, Ordering};
use request::{Change, Request};
use squall_fiber::{Current, Wake, is_forked_child, loan, with_current};
use std::time::{Duration, Instant};

/// The calling fiber and its `Os`; `None` on a thread.
type Caller<'a> = Option<(Current<'a>, &'a dyn Os)>;

/// Whether the call cannot involve a fiber, and so goes straight to the kernel.
#[inline(always)]
pub(crate) fn is_for_kernel(address: usize, operation: c_int) -> bool {
    let is_private = (operation & libc::FUTEX_PRIVATE_FLAG) != 0;
    match operation & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME) {
        libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
            !is_private || !table::may_wake_fibers(address)
        }
        libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => with_current(|current| {
            current.is_none_or(|current| !is_private && loan::is_on_borrowed_thread(current))
        }),
        _ => false,
    }
}

/// Whether the operation only wakes waiters.
pub(crate) fn is_wake(operation: c_int) -> bool {
    let command = operation & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME);
    matches!(command, libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET)
}

/// Makes a system call for which [`is_futex_call`] holds.
///
/// # Safety
/// As for the system call.
pub(crate) unsafe fn futex(
    caller: Caller<'_>,
    number: c_long,
    arguments: [c_long; 6],
) -> Result<usize> {
    // SAFETY: by the caller's contract.
    let unchanged = || unsafe { kernel::call(number, arguments) };
    // SAFETY: as above.
    match unsafe { Request::parse(number, arguments) } {
        Request::Owned(request) => owned::serve(caller, request, unchanged),
        // The table describes the parent.
        _ if is_forked_child() => unchanged(),
        Request::Wait { word, expected, deadline, bits } => match caller {
            Some(_) => wait(caller, word, expected, deadline, bits),
            None => unchanged(),
        },
        Request::WaitInKernel => match caller.and_then(|(own, os)| Some((own, os.world()?))) {
            Some((current, world)) => Err(world.refuse(current, "a shared or multiple futex wait")),
            None => on_thread(unchanged),
        },
        Request::Wake { address, count, bits } => wake(address, count, bits),
        Request::WakeAndChange { address, counts, word, change } => {
            wake_and_change(address, counts, word, change)
        }
        Request::Requeue { from, to, counts, expected } => requeue(from, to, counts, expected),
        Request::Other => unchanged(),
    }
}

/// Makes a call on a private futex in the kernel.
///
/// # Safety
/// As for the system call, whose arguments after the operation are `rest`.
unsafe fn in_kernel(address: usize, command: c_int, rest: [usize; 4]) -> Result<usize> {
    let [a, b, c, d] = rest.map(|argument| argument as c_long);
    let operation = (command | libc::FUTEX_PRIVATE_FLAG).into();
    // SAFETY: by the contract.
    unsafe { kernel::call(libc::SYS_futex, [address as c_long, operation, a, b, c, d]) }
}

/// Waits for a private futex. A thread ignores `bits`, and may return early.
fn wait(
    caller: Caller<'_>,
    word: &AtomicU32,
    expected: u32,
    deadline: Option<Instant>,
    bits: u32,
) -> Result<usize> {
    let Some((current, os)) = caller else {
        return wait_in_thread(word, libc::FUTEX_PRIVATE_FLAG, expected, time_until(deadline));
    };
    if deadline.is_none() && os.world().is_some_and(|world| world.outwaits(word, expected)) {
        return Err(Errno::AGAIN);
    }
    let deadline = deadline.map(|deadline| os.deadline(current, deadline));
    let is_over = || word.load(Ordering::SeqCst) != expected;
    let result = match wait_unless(current, word.as_ptr() as usize, bits, is_over, |_| deadline) {
        None => {
            current.spend_budget();
            Err(Errno::AGAIN)
        }
        Some(Wake::TimedOut) => Err(Errno::TIMEDOUT),
        Some(wake) if is_interrupt(wake) => Err(Errno::CANCELED),
        Some(_) => Ok(0),
    };
    if let Some(world) = os.world() {
        world.has_waited(current);
    }
    result
}

/// Makes a call that waits in the kernel, without blocking a worker.
fn on_thread(call: impl Fn() -> Result<usize> + Send) -> Result<usize> {
    let result = with_current(|current| loan::on_thread(current?, &call).ok());
    result.unwrap_or_else(|| squall_fiber::run_blocking(call))
}

/// Wakes up to `count` waiters of a private futex, which is at least 1.
fn wake(address: usize, count: usize, bits: u32) -> Result<usize> {
    let woken = wake_fibers(address, count, bits);
    if woken == count {
        return Ok(woken);
    }
    // SAFETY: the address is only a key.
    unsafe { in_kernel(address, libc::FUTEX_WAKE_BITSET, [count - woken, 0, 0, bits as usize]) }
        .map(|threads| woken + threads)
}

/// `FUTEX_WAKE_OP`. The kernel would not return the old value, which decides about the fibers too.
fn wake_and_change(
    address: usize,
    counts: [usize; 2],
    word: &AtomicU32,
    change: Change,
) -> Result<usize> {
    let wakes_both = change.apply(word)?;
    let mut woken = wake(address, counts[0], ANY_BIT)?;
    if wakes_both {
        woken += wake(word.as_ptr() as usize, counts[1], ANY_BIT)?;
    }
    Ok(woken)
}

/// Wakes `counts[0]` waiters and moves `counts[1]`, if the word has the `expected` value.
fn requeue(
    from: usize,
    to: usize,
    counts: [usize; 2],
    expected: Option<(&AtomicU32, u32)>,
) -> Result<usize> {
    let is_expected = || expected.is_none_or(|(word, value)| word.load(Ordering::SeqCst) == value);
    let [woken, moved] = table::requeue([from, to], counts, is_expected).ok_or(Errno::AGAIN)?;
    let [to_wake, to_move] = [counts[0] - woken, counts[1] - moved];
    let (command, value) =
        expected.map_or((libc::FUTEX_REQUEUE, 0), |(_, value)| (libc::FUTEX_CMP_REQUEUE, value));
    // SAFETY: the kernel checks both addresses.
    let threads = match unsafe { in_kernel(from, command, [to_wake, to_move, to, value as usize]) }
    {
        // The word has changed since. It is too late to fail, and threads may wake spuriously.
        Err(Errno::AGAIN) if woken + moved > 0 => {
            let count = (to_wake + to_move).min(c_int::MAX as usize);
            // SAFETY: as above.
            unsafe { in_kernel(from, libc::FUTEX_REQUEUE, [count, 0, to, 0]) }
        }
        result => result,
    };
    Ok(woken + moved + threads?)
}

fn time_until(deadline: Option<Instant>) -> Option<Duration> {
    deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
}

fn wait_in_thread(
    word: &AtomicU32,
    flags: c_int,
    expected: u32,
    time: Option<Duration>,
) -> Result<usize> {
    let time = time.map(|time| libc::timespec {
        tv_sec: time.as_secs().min(i64::MAX as u64) as libc::time_t,
        tv_nsec: time.subsec_nanos() as c_long,
    });
    let time = time.as_ref().map_or(0, |time| core::ptr::from_ref(time) as c_long);
    let operation = (libc::FUTEX_WAIT | flags).into();
    // SAFETY: the word is live, and the time null or live.
    unsafe {
        kernel::call(libc::SYS_futex, [word.as_ptr() as _, operation, expected.into(), time, 0, 0])
    }
}

/// Sleeps the calling thread while `*word == expected`, at most for `time`. May return early.
pub(crate) fn sleep_thread(word: &AtomicU32, expected: u32, time: Option<Duration>) {
    let _ = wait_in_thread(word, libc::FUTEX_PRIVATE_FLAG, expected, time);
}

/// Wakes the thread that sleeps in [`sleep_thread`].
pub(crate) fn wake_thread(word: *const AtomicU32) {
    // SAFETY: the address is only a key.
    let _ = unsafe { in_kernel(word as usize, libc::FUTEX_WAKE, [1, 0, 0, 0]) };
}

fn duration(time: &libc::timespec) -> Duration {
    Duration::new(time.tv_sec.max(0) as u64, time.tv_nsec.clamp(0, 999_999_999) as u32)
}

/// Converts an absolute time on `clock` to a timer deadline. Returns `None` on overflow.
pub(crate) fn deadline_on(clock: libc::clockid_t, absolute: &libc::timespec) -> Option<Instant> {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: fills the struct it is given.
    unsafe { libc::clock_gettime(clock, &mut now) };
    Instant::now().checked_add(duration(absolute).saturating_sub(duration(&now)))
}
