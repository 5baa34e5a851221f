//! Sets O_NONBLOCK during a call that has no non-blocking flag, such as `connect` or `sendfile`.
//!
//! The flag belongs to the open file. During that window another thread could mistake it for the
//! user's setting, or have its own change undone. So every access to the flag goes through this
//! file. A forked child takes no lock: it opens no windows, and its parent may have held the lock.

use crate::errno::{Result, check_int};
use crate::real;
use core::ffi::{c_int, c_ulong};
use core::sync::atomic::{AtomicUsize, Ordering};
use squall_fiber::is_forked_child;
use squall_fiber::lock::Lock;
use std::os::fd::RawFd;

/// Count the windows. None overlapped a read if `OPENED` after it equals `CLOSED` before it.
static OPENED: AtomicUsize = AtomicUsize::new(0);
static CLOSED: AtomicUsize = AtomicUsize::new(0);

/// Duplicates share O_NONBLOCK: without these locks one thread could undo another's change.
static INODE_LOCKS: [Lock<()>; 64] = [const { Lock::new(()) }; 64];

fn inode_lock(fd: RawFd) -> &'static Lock<()> {
    // The call itself reports a closed descriptor.
    let inode = super::kind::status(fd).map_or(0, |status| status.st_ino);
    &INODE_LOCKS[inode as usize % INODE_LOCKS.len()]
}

/// Makes a call with O_NONBLOCK set. It does not suspend, so no fiber of this worker sees the flag.
pub(super) fn without_blocking<T>(fd: RawFd, call: impl FnOnce() -> T) -> Result<T> {
    let _changing = inode_lock(fd).lock();
    // Before the flags are read: `change` must see every window that may restore old ones.
    OPENED.fetch_add(1, Ordering::SeqCst);
    let result = get(fd).and_then(|flags| {
        let result = set(fd, flags | libc::O_NONBLOCK).map(|()| call());
        set(fd, flags).and(result)
    });
    CLOSED.fetch_add(1, Ordering::SeqCst);
    result
}

/// Returns the file's flags as the user set them.
pub(crate) fn flags(fd: RawFd) -> Result<c_int> {
    let closed = CLOSED.load(Ordering::SeqCst);
    let flags = get(fd)?;
    if (flags & libc::O_NONBLOCK) == 0
        || OPENED.load(Ordering::SeqCst) == closed
        || is_forked_child()
    {
        return Ok(flags);
    }
    // Lock instead of retrying: windows on other files may never stop.
    let _changing = inode_lock(fd).lock();
    get(fd)
}

/// Changes the flags outside any window, whose end would undo the change. May call twice.
pub(crate) fn change<T>(fd: RawFd, change: impl Fn() -> T) -> T {
    // The lock costs an `fstat`, and servers switch the flag twice for each request.
    let closed = CLOSED.load(Ordering::SeqCst);
    if OPENED.load(Ordering::SeqCst) == closed {
        let result = change();
        if OPENED.load(Ordering::SeqCst) == closed {
            return result;
        }
    }
    let _changing = (!is_forked_child()).then(|| inode_lock(fd).lock());
    change()
}

fn get(fd: RawFd) -> Result<c_int> {
    // SAFETY: F_GETFL takes no argument.
    check_int(unsafe { real::fcntl(fd, libc::F_GETFL, 0) })
}

fn set(fd: RawFd, flags: c_int) -> Result<()> {
    // SAFETY: F_SETFL takes an int.
    check_int(unsafe { real::fcntl(fd, libc::F_SETFL, flags as c_ulong) }).map(drop)
}
