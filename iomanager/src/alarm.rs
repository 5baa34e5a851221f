//! The two descriptors that end a worker's poll: an eventfd for other threads, and a timerfd for
//! deadlines, because `epoll_wait` counts whole milliseconds. For `reactor.rs` only.
//!
//! Both are registered edge-triggered and are never read. Their calls bypass the hooks: a fiber may
//! wake a worker while it holds a lock of the runtime.

use squall_fiber::Unpark;
use squall_fiber::sys::raw_syscall;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// How late a timer may fire, so that close deadlines share a wake-up. Threads have 50 µs too.
const SLACK: Duration = Duration::from_micros(50);

/// `number` is a system call that takes two integers and returns a new descriptor.
fn open(number: libc::c_long, first: i32) -> io::Result<OwnedFd> {
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
    // SAFETY: the call takes no memory, and nothing else owns its result.
    unsafe {
        match raw_syscall(number, [first.into(), flags.into(), 0, 0, 0, 0]) as i32 {
            fd @ 0.. => Ok(OwnedFd::from_raw_fd(fd)),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Unparker(pub(crate) OwnedFd);

impl Unparker {
    pub(crate) fn new() -> io::Result<Self> {
        open(libc::SYS_eventfd2, 0).map(Self)
    }
}

impl Unpark for Unparker {
    fn unpark(&self) {
        let one = 1u64;
        // SAFETY: writes 8 live bytes. The counter is full after 2^64 calls.
        unsafe {
            raw_syscall(
                libc::SYS_write,
                [self.0.as_raw_fd().into(), &raw const one as i64, 8, 0, 0, 0],
            )
        };
    }
}

#[derive(Debug)]
pub(crate) struct Alarm {
    pub(crate) fd: OwnedFd,
    /// The timer does not fire before this time.
    set_for: Option<Instant>,
}

impl Alarm {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { fd: open(libc::SYS_timerfd_create, libc::CLOCK_MONOTONIC)?, set_for: None })
    }

    /// Makes the next poll return after `timeout` at the latest. An earlier alarm stays: most
    /// timeouts are cancelled, and one early return costs less than a system call for each poll.
    pub(crate) fn fire_within(&mut self, timeout: Duration) {
        const DAY: Duration = Duration::from_secs(86_400);
        let (now, delay) = (Instant::now(), timeout.min(DAY) + SLACK);
        // The margin covers the time between the worker's clock read and this one.
        if self.set_for.is_some_and(|time| now < time && time <= now + delay + SLACK / 5) {
            return;
        }
        self.set_for = Some(now + delay);
        let setting = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: libc::timespec {
                tv_sec: delay.as_secs() as i64,
                tv_nsec: delay.subsec_nanos().into(),
            },
        };
        // SAFETY: reads the live setting.
        unsafe {
            raw_syscall(
                libc::SYS_timerfd_settime,
                [self.fd.as_raw_fd().into(), 0, &raw const setting as i64, 0, 0, 0],
            )
        };
    }
}
