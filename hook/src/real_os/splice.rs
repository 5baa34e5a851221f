//! `splice`, `tee` and `vmsplice`: moving data through pipes inside the kernel.

use super::kind;
use super::poll::is_ready;
use super::wait::{Backoff, Waiting, is_nonblocking};
use crate::errno::{Errno, Result, check};
use core::ffi::c_uint;
use squall_fiber::Current;
use squall_iomanager::descriptor::{Direction, Slot};
use std::os::fd::RawFd;
use std::time::Duration;

/// All valid flags.
const FLAGS: c_uint =
    libc::SPLICE_F_MOVE | libc::SPLICE_F_NONBLOCK | libc::SPLICE_F_MORE | libc::SPLICE_F_GIFT;

/// One end of a transfer.
struct End {
    fd: RawFd,
    is_socket: bool,
    slot: &'static Slot,
    waiting: Waiting,
    direction: Direction,
}

impl End {
    /// Returns `None` if the descriptor is not pollable.
    fn new(fd: RawFd, direction: Direction) -> Option<Self> {
        let (kind, slot) = kind::pollable(fd)?;
        let waiting = Waiting::new(fd, slot, direction);
        Some(Self { fd, is_socket: kind.is_socket(), slot, waiting, direction })
    }

    /// Waits until the end is ready. False if it was already.
    fn wait(&mut self) -> Result<bool> {
        let seen_edges = self.slot.edges(self.direction);
        if is_ready(self.fd, self.direction) {
            return Ok(false);
        }
        self.waiting.wait(self.slot, seen_edges)?;
        Ok(true)
    }
}

/// Retries `call` with `SPLICE_F_NONBLOCK`. Sockets ignore that flag, so they are polled first.
pub(crate) fn transfer(
    current: Current<'_>,
    input: Option<RawFd>,
    output: Option<RawFd>,
    flags: c_uint,
    call: impl Fn(c_uint) -> isize,
) -> Result<usize> {
    let transfer = |flags| check(call(flags));
    current.spend_budget();
    input.or(output).map_or(Ok(()), |fd| super::admit_input(current, fd))?;
    let mut ends = [
        input.and_then(|fd| End::new(fd, Direction::Read)),
        output.and_then(|fd| End::new(fd, Direction::Write)),
    ];
    // The kernel rejects unknown flags immediately.
    if (flags & libc::SPLICE_F_NONBLOCK) != 0 || (flags & !FLAGS) != 0 {
        return transfer(flags);
    }
    for end in ends.iter().flatten() {
        if is_nonblocking(end.fd)? {
            return transfer(flags);
        }
    }
    if !ends.iter().flatten().any(|end| end.is_socket) {
        // Try before waiting, so that invalid arguments fail immediately.
        match transfer(flags | libc::SPLICE_F_NONBLOCK) {
            Err(Errno::AGAIN) => {}
            result => return result,
        }
    }
    let mut backoff = Backoff::up_to(Duration::from_millis(1));
    loop {
        let mut waited = false;
        for end in ends.iter_mut().flatten() {
            waited |= end.wait()?;
        }
        if waited {
            // One end may have changed during the wait for the other.
            continue;
        }
        match transfer(flags | libc::SPLICE_F_NONBLOCK) {
            Err(Errno::AGAIN) => {}
            result => return result,
        }
        // Both ends are ready, but the pipe has too little space. No event reports more.
        backoff.sleep(current, None)?;
    }
}
