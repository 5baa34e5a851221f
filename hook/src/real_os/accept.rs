//! Accepting connections.
//!
//! `accept` has no non-blocking flag. Setting O_NONBLOCK for the call would affect every process
//! that shares the listener, permanently if two restore each other's flags. And any listener may be
//! shared, so another process may take the connection that a poll has just reported. A fiber
//! therefore accepts through io_uring, which has the flag. Without that it polls and then makes the
//! blocking call, which a timer ends if it has lost the race.

use super::kind::{self, Kind};
use super::poll::is_ready;
use super::pool::briefly;
use super::wait::{inherit_settings, retry};
use crate::errno::{Errno, Result, check_int};
use crate::os::AddressMut;
use crate::real;
use core::ffi::c_int;
use squall_fiber::Current;
use squall_iomanager::acceptor::accept_now;
use squall_iomanager::descriptor::{self, Direction};
use std::os::fd::RawFd;

pub(super) fn accept(
    current: Current<'_>,
    fd: RawFd,
    peer: AddressMut,
    flags: c_int,
) -> Result<RawFd> {
    let Some((kind, listener)) = kind::socket(fd) else { return accept_in_thread(fd, peer, flags) };
    if (flags & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)) != 0 {
        // The kernel rejects unknown flags immediately.
        return call(fd, &peer, flags);
    }
    let accepted = retry(fd, listener, Direction::Read, || {
        // The kernel reports the shutdown of a Unix listener only to a blocking call.
        let without_poll = if listener.has_end() { None } else { try_now(fd, &peer, flags) };
        without_poll.unwrap_or_else(|| poll_and_accept(current, fd, &peer, flags))
    })?;
    note_accepted(accepted);
    // What the connection inherits saves five system calls in its first read.
    if let (Kind::Tcp | Kind::Socket, Some(connection)) = (kind, descriptor::slot(accepted)) {
        connection.set_note(kind as u8);
        if (flags & libc::SOCK_NONBLOCK) == 0 {
            inherit_settings(listener, connection);
        }
    }
    Ok(accepted)
}

/// `None` without io_uring.
fn try_now(fd: RawFd, peer: &AddressMut, flags: c_int) -> Option<Result<RawFd>> {
    // SAFETY: the address is the caller's, or null.
    let result = unsafe { accept_now(fd, peer.address, peer.length, flags) }?;
    Some(if result < 0 { Err(Errno(-result)) } else { Ok(result) })
}

/// Fails with `EAGAIN` if no connection is pending.
fn poll_and_accept(
    current: Current<'_>,
    fd: RawFd,
    peer: &AddressMut,
    flags: c_int,
) -> Result<RawFd> {
    // The call fails immediately on a socket that does not listen.
    while is_ready(fd, Direction::Read) || kind::option(fd, libc::SO_ACCEPTCONN) != Ok(1) {
        // SAFETY: one system call. The address is the caller's, which waits.
        match unsafe { briefly(current, || call(fd, peer, flags)) } {
            Err(Errno::INTR) => {}
            result => return result,
        }
    }
    Err(Errno::AGAIN)
}

pub(crate) fn accept_in_thread(fd: RawFd, peer: AddressMut, flags: c_int) -> Result<RawFd> {
    call(fd, &peer, flags).inspect(|accepted| note_accepted(*accepted))
}

fn note_accepted(fd: RawFd) {
    super::forget(fd);
    super::exchange::note_accepted(fd);
}

fn call(fd: RawFd, peer: &AddressMut, flags: c_int) -> Result<RawFd> {
    // SAFETY: the address is the caller's, or null.
    check_int(unsafe { real::accept4(fd, peer.address, peer.length, flags) })
}
