//! Waits with a signal mask (`ppoll`, `pselect`, `epoll_pwait`, `sigsuspend`), and `sigwait`.
//!
//! Masks and pending signals belong to threads, and a worker serves other fibers meanwhile. So a
//! pool thread waits with the fiber's mask. It handles a process signal that all other threads
//! block, and the fiber's call fails with EINTR. The wait is split into slices. Between them the
//! pool thread is free, and the fiber checks for cancellation and for signals to its worker.

use super::wait::refuse_if_interrupted;
use crate::errno::{Errno, Result};
use crate::kernel;
use core::ffi::{c_int, c_long};
use core::mem::MaybeUninit;
use libc::{siginfo_t, sigset_t, timespec};
use squall_fiber::{Current, run_blocking};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

const SLICE: Duration = Duration::from_millis(50);

/// The kernel's signal set is smaller than glibc's.
pub(crate) const SIGNAL_SET_BYTES: c_long = 8;

/// A signal mask as the kernel takes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mask(u64);

impl Mask {
    /// # Safety
    /// `set` is null or points to a set.
    pub(crate) unsafe fn new(set: *const sigset_t) -> Option<Self> {
        // SAFETY: by the contract; the kernel's set is the beginning of glibc's.
        (!set.is_null()).then(|| Self(unsafe { set.cast::<u64>().read() }))
    }

    pub(crate) fn current() -> Self {
        let mut now = 0u64;
        let (how, at) = (libc::SIG_BLOCK.into(), &raw mut now as c_long);
        // SAFETY: only fills the set that it is given.
        let _ =
            unsafe { kernel::call(libc::SYS_rt_sigprocmask, [how, 0, at, SIGNAL_SET_BYTES, 0, 0]) };
        Self(now)
    }

    pub(crate) fn unless_current(self) -> Option<Self> {
        (self != Self::current()).then_some(self)
    }
}

/// Calls `attempt` with zero timeouts and time slices until it returns nonzero or `timeout` ends.
fn in_slices(
    current: Current<'_>,
    timeout: Option<Duration>,
    mut attempt: impl FnMut(timespec) -> Result<usize> + Send,
) -> Result<usize> {
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    loop {
        // On the worker first, for signals that are directed at its thread. After a yield the fiber
        // may be on another worker, and would miss a signal that it has just raised.
        let result = attempt(timespec { tv_sec: 0, tv_nsec: 0 });
        current.spend_budget();
        if result != Ok(0) {
            return result;
        }
        let left =
            deadline.map_or(SLICE, |deadline| deadline.saturating_duration_since(Instant::now()));
        if left.is_zero() {
            return Ok(0);
        }
        refuse_if_interrupted(current)?;
        let slice = timespec { tv_sec: 0, tv_nsec: left.min(SLICE).as_nanos() as c_long };
        let result = run_blocking(|| attempt(slice));
        if result != Ok(0) {
            return result;
        }
    }
}

pub(crate) fn poll(
    current: Current<'_>,
    entries: &mut [libc::pollfd],
    timeout: Option<Duration>,
    mask: Mask,
) -> Result<usize> {
    in_slices(current, timeout, |mut time| {
        let (start, count) = (entries.as_mut_ptr() as c_long, entries.len() as c_long);
        let (time, mask) = (&raw mut time as c_long, &raw const mask as c_long);
        // SAFETY: live entries, a live time, and a mask of that size.
        unsafe { kernel::call(libc::SYS_ppoll, [start, count, time, mask, SIGNAL_SET_BYTES, 0]) }
    })
}

/// Polls the epoll descriptor itself, because `epoll_pwait` with a zero timeout delivers no signal.
pub(crate) fn wait_events(
    current: Current<'_>,
    epoll: RawFd,
    events: &mut [MaybeUninit<libc::epoll_event>],
    timeout: Option<Duration>,
    mask: Mask,
) -> Result<usize> {
    let capacity = events.len().min(c_int::MAX as usize) as c_int;
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    loop {
        // SAFETY: the slice has space for `capacity` events.
        let ready = unsafe { kernel::events_now(epoll, events.as_mut_ptr().cast(), capacity) };
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if ready != Ok(0) || left == Some(Duration::ZERO) {
            current.spend_budget();
            return ready;
        }
        poll(
            current,
            &mut [libc::pollfd { fd: epoll, events: libc::POLLIN, revents: 0 }],
            left,
            mask,
        )?;
    }
}

/// `sigtimedwait`. The signals in `set` must be blocked. Fails with `EAGAIN` on a timeout.
pub(crate) fn take_signal(
    current: Current<'_>,
    set: Mask,
    info: &mut MaybeUninit<siginfo_t>,
    timeout: Option<Duration>,
) -> Result<usize> {
    struct SendInfo<'a>(&'a mut MaybeUninit<siginfo_t>);
    // SAFETY: plain bytes, lent to one thread at a time: the fiber waits meanwhile.
    unsafe impl Send for SendInfo<'_> {}
    let output = SendInfo(info);
    let result = in_slices(current, timeout, move |time| {
        let output = &output;
        let (set, info, time) =
            (&raw const set as c_long, output.0.as_ptr() as c_long, &raw const time as c_long);
        // SAFETY: the set, the `siginfo_t` and the time are live.
        match unsafe {
            kernel::call(libc::SYS_rt_sigtimedwait, [set, info, time, SIGNAL_SET_BYTES, 0, 0])
        } {
            // EINTR: the handler of another signal ran on a thread that is not the fiber's.
            Err(Errno::AGAIN | Errno::INTR) => Ok(0),
            result => result,
        }
    });
    if result == Ok(0) { Err(Errno::AGAIN) } else { result }
}
