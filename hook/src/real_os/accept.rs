//! Accepting connections.
//!
//! `accept` has no non-blocking flag. Setting O_NONBLOCK for the call would affect every process
//! that shares the listener, permanently if two restore each other's flags. So a fiber waits until
//! a connection is pending and then makes the blocking call. No other caller may take the
//! connection in between:
//! - Fibers hold a lock keyed by the socket's inode, so duplicates share it.
//! - Plain threads in `accept` are counted under that lock. While there is one, or after a fork,
//!   fibers accept on the blocking pool, where a lost race blocks no worker.
//!
//! Limit: another process may accept from a socket that was inherited through exec or passed in a
//! message. If it wins the race, the worker blocks until the next connection.

use super::kind;
use super::nonblock::inode_lock;
use super::poll::is_ready;
use super::pool::on_pool;
use super::wait::Waiting;
use crate::errno::{Errno, Result, check_int};
use crate::os::AddressMut;
use crate::real;
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, Ordering};
use squall_fiber::{Current, Lane, is_forked_child};
use squall_iomanager::descriptor::Direction;
use std::os::fd::RawFd;

/// Whether a process with the same open files may exist.
static HAS_FORKED: AtomicBool = AtomicBool::new(false);

/// Call once, before `main`.
pub(crate) fn watch_forks() {
    unsafe extern "C" fn before_fork() {
        HAS_FORKED.store(true, Ordering::Relaxed);
    }
    // SAFETY: the handler only stores. Fails only without memory; forks are then not noticed.
    unsafe { libc::pthread_atfork(Some(before_fork), None, None) };
}

pub(super) fn accept(
    current: Current<'_>,
    fd: RawFd,
    peer: AddressMut,
    flags: c_int,
) -> Result<RawFd> {
    let Some((_, slot)) = kind::socket(fd) else { return call(fd, &peer, flags) };
    if (flags & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)) != 0 {
        // The kernel rejects unknown flags immediately.
        return call(fd, &peer, flags);
    }
    let mut waiting = Waiting::new(fd, slot, Direction::Read);
    loop {
        let seen_edges = slot.edges(Direction::Read);
        match accept_if_ready(current, fd, &peer, flags) {
            Err(Errno::AGAIN) => {}
            result => return result,
        }
        // The call fails immediately on a socket that does not listen.
        if kind::option(fd, libc::SO_ACCEPTCONN).unwrap_or(0) == 0 {
            return call(fd, &peer, flags);
        }
        waiting.wait(slot, seen_edges)?;
    }
}

/// Fails with `EAGAIN` if no connection is pending.
fn accept_if_ready(
    current: Current<'_>,
    fd: RawFd,
    peer: &AddressMut,
    flags: c_int,
) -> Result<RawFd> {
    let threads_accepting = inode_lock(fd).lock();
    if !is_ready(fd, Direction::Read) {
        return Err(Errno::AGAIN);
    }
    if *threads_accepting == 0 && !HAS_FORKED.load(Ordering::Relaxed) {
        return call(fd, peer, flags);
    }
    drop(threads_accepting);
    // SAFETY: the address is the caller's, which waits.
    unsafe { on_pool(current, Lane::Other, || call(fd, peer, flags)) }
}

pub(crate) fn accept_in_thread(fd: RawFd, peer: AddressMut, flags: c_int) -> Result<RawFd> {
    if is_forked_child() {
        // A forked child has no fibers, and a thread of the parent may have held the lock.
        return call(fd, &peer, flags);
    }
    let inode_lock = inode_lock(fd);
    *inode_lock.lock() += 1;
    let result = call(fd, &peer, flags);
    *inode_lock.lock() -= 1;
    result
}

fn call(fd: RawFd, peer: &AddressMut, flags: c_int) -> Result<RawFd> {
    // SAFETY: the address is the caller's, or null.
    let accepted = check_int(unsafe { real::accept4(fd, peer.address, peer.length, flags) })?;
    super::forget(accepted);
    Ok(accepted)
}
