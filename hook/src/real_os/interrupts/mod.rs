//! Decides what a cancellation or a deadline does to a call on a descriptor.
//!
//! The rule: a call fails only where its caller is prepared for an error, and the error must not
//! damage what the caller uses later. `docs/cancellation.md` lists the outcome of each call.
//!
//! | callers | danger | remedy |
//! |---|---|---|
//! | storage engines | They take an error for a broken disk. | Disk calls ignore interrupts. |
//! | event loops | They abort if `epoll_wait` or their waker fails. | `event_loop.rs` |
//! | std's `Command` | It unwraps its reads. | `command.rs` |
//! | clients with a pool | The next request would get the late reply. | `exchange.rs` |
//! | pools | They close each connection that fails its check. | `squall_fiber`'s `grace.rs` |
//!
//! fiberize interrupts a wait only to move the fiber, and then repeats the call. So nothing here
//! applies to it.

mod command;
mod event_loop;
pub(crate) mod exchange;

pub(super) use command::reap;
pub(super) use event_loop::wait_events;

use super::kind::{self, Kind};
use super::wait::is_nonblocking;
use crate::errno::{Errno, Result};
use crate::os::PollEntry;
use exchange::Entry;
use squall_fiber::{Current, WaitKind, shield};
use std::os::fd::RawFd;
use std::time::Duration;

/// Makes a call that takes input. `flags` are those of `recv`.
#[inline(always)]
pub(super) fn receive<T>(
    current: Current<'_>,
    (fd, flags): (RawFd, i32),
    mut call: impl FnMut() -> Result<T>,
) -> Result<T> {
    current.spend_budget();
    let needs_attention = exchange::needs_attention(fd);
    let is_announced = needs_attention && exchange::before_receive(fd);
    let result = match admit_input(current, fd).and_then(|()| call()) {
        Err(errno) if may_be_interrupt(errno, is_announced) => {
            // A copy, so that the usual path keeps the arguments in registers.
            receive_failed(current, fd, errno, &mut { call })
        }
        result => result,
    };
    if needs_attention && result.is_ok() {
        exchange::note_received(fd, flags);
    }
    result
}

#[cold]
fn receive_failed<T>(
    current: Current<'_>,
    fd: RawFd,
    errno: Errno,
    call: &mut dyn FnMut() -> Result<T>,
) -> Result<T> {
    let Some(interrupt) = current.interruption() else { return Err(errno) };
    if !is_network_socket(fd) && command::is_caller() {
        return shield(call);
    }
    if exchange::is_request(current, fd) {
        if let Some(result) = within_grace(current, call) {
            return result;
        }
        exchange::abandon(fd, Entry::REPLY_IS_DUE);
        current.note_interrupted_request();
    }
    Err(Errno::of_interrupt(interrupt))
}

/// Makes a call that sends output.
#[inline(always)]
pub(super) fn send(
    current: Current<'_>,
    fd: RawFd,
    call: impl FnOnce() -> Result<usize>,
) -> Result<usize> {
    current.spend_budget();
    let is_announced = exchange::before_send(fd);
    let result = call();
    match result {
        Ok(_) => exchange::note_sent(current, fd),
        Err(errno) if may_be_interrupt(errno, is_announced) => {
            return Err(send_failed(current, fd, errno));
        }
        Err(_) => {}
    }
    result
}

#[cold]
fn send_failed(current: Current<'_>, fd: RawFd, errno: Errno) -> Errno {
    let Some(interrupt) = current.interruption() else { return errno };
    if exchange::is_request(current, fd) {
        exchange::abandon(fd, Entry::REQUEST_IS_CUT);
    }
    Errno::of_interrupt(interrupt)
}

/// Makes a call of the `poll` family.
#[inline(always)]
pub(super) fn poll(
    current: Current<'_>,
    entries: &mut [PollEntry],
    timeout: Option<Duration>,
) -> Result<usize> {
    current.spend_budget();
    match super::poll::poll(current, entries, timeout) {
        Err(errno) if may_be_interrupt(errno, false) => {
            poll_failed(current, entries, timeout, errno)
        }
        result => result,
    }
}

#[cold]
fn poll_failed(
    current: Current<'_>,
    entries: &mut [PollEntry],
    timeout: Option<Duration>,
    errno: Errno,
) -> Result<usize> {
    if command::is_caller() {
        return shield(|| super::poll::poll(current, entries, timeout));
    }
    if let Some(result) = within_grace(current, || super::poll::poll(current, entries, timeout)) {
        return result;
    }
    let replies = entries.iter().filter(|it| it.events & libc::POLLIN != 0).map(|it| it.fd);
    let requests = replies.filter(|fd| exchange::is_request(current, *fd));
    if requests.map(|fd| exchange::abandon(fd, Entry::REPLY_IS_DUE)).count() > 0 {
        current.note_interrupted_request();
    }
    Err(errno)
}

/// Repeats an interrupted call. Returns `None` if the fiber has no grace, or the call outlasts it.
#[cold]
fn within_grace<T>(current: Current<'_>, call: impl FnOnce() -> Result<T>) -> Option<Result<T>> {
    current.with_grace(call).filter(|result| !matches!(result, Err(Errno::TIMEDOUT)))
}

/// `is_announced`: an interrupted event loop has reported the descriptor as ready.
#[inline(always)]
fn may_be_interrupt(errno: Errno, is_announced: bool) -> bool {
    let is_error = matches!(errno, Errno::CANCELED | Errno::TIMEDOUT);
    !cfg!(fiberize) && (is_error || (is_announced && errno == Errno::AGAIN))
}

/// Refuses input in an interrupted group, also if the call would not wait.
#[inline(always)]
pub(super) fn admit_input(current: Current<'_>, fd: RawFd) -> Result<()> {
    #[cold]
    fn refuse(current: Current<'_>, fd: RawFd, errno: Errno) -> Result<()> {
        if !may_send_for_ever(fd) {
            return Ok(());
        }
        // This wait ends at once. It yields, so a retry loop starves no other fiber.
        current.begin_wait(WaitKind::Readable, fd as u64).block_interruptible(None);
        Err(errno)
    }
    let interrupt = current.region_interruption();
    interrupt.map_or(Ok(()), |interrupt| refuse(current, fd, Errno::of_interrupt(interrupt)))
}

/// False for a file, which ends by itself, and for the means by which a program wakes itself.
fn may_send_for_ever(fd: RawFd) -> bool {
    match kind::pollable(fd) {
        None | Some((Kind::Anonymous, _)) => false,
        Some(_) => is_nonblocking(fd) != Ok(true) || is_network_socket(fd),
    }
}

/// Whether the descriptor is a socket that others can reach, unlike one of `socketpair`.
fn is_network_socket(fd: RawFd) -> bool {
    // The address of an unnamed Unix socket has only its family.
    let has_name = |call| address_bytes(fd, call) > Some(size_of::<libc::sa_family_t>());
    has_name(libc::SYS_getsockname) || has_name(libc::SYS_getpeername)
}

/// Returns the length of an address, by `getsockname` or `getpeername`.
fn address_bytes(fd: RawFd, call: libc::c_long) -> Option<usize> {
    let mut bytes: libc::socklen_t = 0;
    // SAFETY: with a length of 0 the kernel writes only the length.
    let result = unsafe { crate::kernel::call(call, [fd.into(), 0, &raw mut bytes as _, 0, 0, 0]) };
    result.ok().map(|_| bytes as usize)
}
