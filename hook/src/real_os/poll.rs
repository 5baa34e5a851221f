//! Waiting for several descriptors at once.

use super::wait::{end_turn, wait_for_turn};
use crate::errno::{Errno, Result};
use crate::kernel::{self, poll_now};
use crate::os::PollEntry;
use core::ffi::c_int;
use core::mem::MaybeUninit;
use squall_fiber::{Current, WaitKind, Wake, Waker};
use squall_iomanager::descriptor::{self, Direction};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

pub(super) fn is_ready(fd: RawFd, direction: Direction) -> bool {
    let events = match direction {
        Direction::Read => libc::POLLIN,
        Direction::Write => libc::POLLOUT,
    };
    poll_now(&mut [PollEntry { fd, events, revents: 0 }]).is_ok_and(|count| count > 0)
}

/// Whether the peer of a stream has sent its last byte.
pub(super) fn is_ended(fd: RawFd) -> bool {
    poll_now(&mut [PollEntry { fd, events: libc::POLLRDHUP, revents: 0 }])
        .is_ok_and(|count| count > 0)
}

/// Whether an error is pending.
pub(super) fn has_error(fd: RawFd) -> bool {
    let mut entry = [PollEntry { fd, events: 0, revents: 0 }];
    poll_now(&mut entry).is_ok() && (entry[0].revents & libc::POLLERR) != 0
}

pub(super) fn poll(
    current: Current<'_>,
    entries: &mut [PollEntry],
    timeout: Option<Duration>,
) -> Result<usize> {
    let ready = poll_now(entries)?;
    if ready > 0 || timeout == Some(Duration::ZERO) {
        return Ok(ready);
    }
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    loop {
        let wait = current.begin_interruptible_wait(WaitKind::Poll, entries.len() as u64);
        let waker = wait.waker();
        let mut ready = add_wakers(entries, &waker).and_then(|()| poll_now(entries));
        // The wakers were added before this check, so no event can be missed.
        let mut wake = Wake::Ready;
        if ready == Ok(0) {
            wake = wait.block_interruptible(deadline);
            ready = poll_now(entries);
        } else {
            wait.abandon();
        }
        remove_wakers(entries, &waker);
        match wake {
            // Readiness takes precedence over a timeout or an interrupt.
            _ if ready != Ok(0) => return ready,
            Wake::TimedOut => return ready,
            Wake::Cancelled => return Err(Errno::CANCELED),
            Wake::Expired => return Err(Errno::TIMEDOUT),
            Wake::Ready | Wake::Closed => {}
        }
    }
}

/// `epoll_wait`. An epoll descriptor with events is readable, so the reactor can wait for it.
pub(super) fn wait_events(
    epoll: RawFd,
    events: &mut [MaybeUninit<libc::epoll_event>],
    timeout: Option<Duration>,
) -> Result<usize> {
    let capacity = events.len().min(c_int::MAX as usize) as c_int;
    let mut attempt = || {
        // SAFETY: the slice has space for `capacity` events.
        unsafe { kernel::events_now(epoll, events.as_mut_ptr().cast(), capacity) }
    };
    let Some(slot) = descriptor::slot(epoll) else { return attempt() };
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let (generation, mut has_turn) = (slot.generation(), false);
    loop {
        let seen_edges = slot.edges(Direction::Read);
        let ready = attempt();
        if ready != Ok(0) || timeout == Some(Duration::ZERO) {
            if has_turn {
                end_turn(epoll, slot);
            }
            return ready;
        }
        has_turn = true;
        match wait_for_turn(slot, seen_edges, generation, deadline, Errno::AGAIN) {
            Err(Errno::AGAIN) => return attempt(),
            result => result?,
        }
    }
}

/// An entry without events still waits for errors and hang-ups, which fire both directions.
fn directions(entry: &PollEntry) -> [bool; 2] {
    let read = (entry.events
        & (libc::POLLIN | libc::POLLPRI | libc::POLLRDHUP | libc::POLLRDNORM | libc::POLLRDBAND))
        != 0;
    let write = (entry.events & (libc::POLLOUT | libc::POLLWRNORM | libc::POLLWRBAND)) != 0;
    if read || write { [read, write] } else { [true, true] }
}

fn each_slot(
    entries: &[PollEntry],
    mut f: impl FnMut(&'static descriptor::Slot, Direction) -> Result<()>,
) -> Result<()> {
    for entry in entries {
        let Some(slot) = descriptor::slot(entry.fd) else { continue };
        for (direction, wanted) in
            [Direction::Read, Direction::Write].into_iter().zip(directions(entry))
        {
            if wanted {
                f(slot, direction)?;
            }
        }
    }
    Ok(())
}

fn add_wakers(entries: &[PollEntry], waker: &Waker) -> Result<()> {
    each_slot(entries, |slot, direction| {
        match slot.add_waker(direction, waker.clone()).map_err(|error| error.raw_os_error()) {
            // epoll refuses a file whose readiness never changes.
            Ok(()) | Err(Some(libc::EPERM)) => Ok(()),
            Err(errno) => Err(Errno(errno.unwrap_or(libc::ENOMEM))),
        }
    })
}

fn remove_wakers(entries: &[PollEntry], waker: &Waker) {
    let _ = each_slot(entries, |slot, direction| {
        slot.remove_waker(direction, waker);
        Ok(())
    });
}
