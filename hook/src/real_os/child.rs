//! Waiting for a child process to end.
//!
//! A pidfd becomes readable on exit, so the wait is interruptible and needs no pool thread.

use super::poll::is_ready;
use super::pool::on_pool;
use super::{close, forget};
use crate::errno::{Errno, Result};
use crate::real;
use core::ffi::{c_int, c_long};
use libc::pid_t;
use squall_fiber::{Current, Lane, Wake};
use squall_iomanager::descriptor::{Direction, slot};
use std::os::fd::RawFd;

/// Runs a call of the `waitpid` family in a fiber. `call(options)` returns 0 if no child has
/// changed state. `pid` is set if the call waits for one specific child.
///
/// # Safety
/// Another thread may make `call` while the fiber waits.
pub(crate) unsafe fn wait_for(
    current: Current<'_>,
    pid: Option<pid_t>,
    options: c_int,
    call: impl Fn(c_int) -> Result<pid_t>,
) -> Result<pid_t> {
    current.spend_budget();
    // A pidfd reports only the exit of one process.
    let ending = pid.filter(|_| (options & (libc::WSTOPPED | libc::WCONTINUED)) == 0);
    loop {
        let result = call(options | libc::WNOHANG);
        if result != Ok(0) || (options & libc::WNOHANG) != 0 {
            return result;
        }
        match ending {
            Some(pid) if await_end(pid)? => {}
            _ => break,
        }
    }
    // SAFETY: by the contract.
    unsafe { on_pool(current, Lane::Other, || call(options)) }
}

/// Waits in the reactor for the exit. Returns false without pidfd (before Linux 5.3), a free
/// descriptor or a reactor.
fn await_end(pid: pid_t) -> Result<bool> {
    // SAFETY: no memory is involved.
    let fd =
        unsafe { real::syscall(libc::SYS_pidfd_open, [pid as c_long, 0, 0, 0, 0, 0]) } as RawFd;
    if fd < 0 {
        return Ok(false);
    }
    forget(fd);
    let wake = slot(fd).map(|slot| {
        let seen_edges = slot.edges(Direction::Read);
        if is_ready(fd, Direction::Read) {
            return Ok(Wake::Ready);
        }
        slot.wait(Direction::Read, seen_edges, None)
    });
    let _ = close(fd);
    match wake {
        Some(Ok(Wake::Cancelled)) => Err(Errno::CANCELED),
        Some(Ok(Wake::Expired)) => Err(Errno::TIMEDOUT),
        Some(Ok(_)) => Ok(true),
        Some(Err(_)) | None => Ok(false),
    }
}
