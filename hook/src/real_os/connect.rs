//! Connecting.

use super::kind;
use super::nonblock::without_blocking;
use super::poll::is_ready;
use super::pool::interruptibly;
use super::wait::{is_nonblocking, timeout, wait_for_edge};
use crate::errno::{Errno, Result, check_int};
use crate::real;
use core::ffi::c_int;
use squall_fiber::Current;
use squall_iomanager::descriptor::Direction;
use std::os::fd::RawFd;
use std::time::Instant;

pub(super) fn connect(current: Current<'_>, fd: RawFd, address: &[u8]) -> Result<()> {
    let Some((_, slot)) = kind::socket(fd) else { return call(fd, address) };
    if is_nonblocking(fd)? {
        return call(fd, address);
    }
    let (generation, mut seen_edges) = (slot.generation(), slot.edges(Direction::Write));
    let in_progress = match without_blocking(fd, || call(fd, address))? {
        // EALREADY: an earlier call was non-blocking or timed out.
        Err(errno @ (Errno::INPROGRESS | Errno::ALREADY)) => errno,
        // The backlog of a Unix listener is full. No edge reports free space there.
        // SAFETY: one system call. The address is the caller's, which waits.
        Err(Errno::AGAIN) => return unsafe { interruptibly(current, || call(fd, address)) },
        result => return result,
    };
    let deadline = timeout(fd, Direction::Write).map(|timeout| Instant::now() + timeout);
    // A new socket reports a hang-up, so an edge alone does not prove that the connect has ended.
    while !is_ready(fd, Direction::Write) {
        // As in the kernel: after SO_SNDTIMEO the connect continues in the background.
        wait_for_edge(slot, Direction::Write, seen_edges, generation, deadline, in_progress)?;
        seen_edges = slot.edges(Direction::Write);
    }
    match kind::option(fd, libc::SO_ERROR)? {
        // For most families only a second call marks the socket as connected. Without it the user's
        // next `connect` would succeed instead of failing with EISCONN.
        0 => match without_blocking(fd, || call(fd, address))? {
            Err(Errno::ISCONN) => Ok(()),
            result => result,
        },
        errno => {
            disconnect(fd, address);
            Err(Errno(errno))
        }
    }
}

/// Resets the socket for another attempt, as the kernel does after a failed blocking connect.
fn disconnect(fd: RawFd, address: &[u8]) {
    let family = address.first_chunk().map(|bytes| c_int::from(u16::from_ne_bytes(*bytes)));
    if matches!(family, Some(libc::AF_INET | libc::AF_INET6)) {
        let no_family = (libc::AF_UNSPEC as u16).to_ne_bytes();
        let mut unspecified = [0; size_of::<libc::sockaddr>()];
        unspecified[..no_family.len()].copy_from_slice(&no_family);
        // The caller reports the original error.
        let _ = call(fd, &unspecified);
    }
}

fn call(fd: RawFd, address: &[u8]) -> Result<()> {
    // SAFETY: the address is a live slice.
    check_int(unsafe {
        real::connect(fd, address.as_ptr().cast(), address.len() as libc::socklen_t)
    })
    .map(drop)
}
