//! `fcntl`: tracks duplicates and shows O_NONBLOCK as the user set it.

use super::wait::settings_changed;
use super::{forget, nonblock, note_shared};
use crate::errno::{Result, check_int};
use crate::{per_thread, real};
use core::ffi::{c_int, c_ulong};
use std::os::fd::RawFd;

const F_SETOWN_EX: c_int = 15;
const F_OWNER_TID: c_int = 0;

pub(crate) fn control(fd: RawFd, command: c_int, argument: c_ulong) -> Result<c_int> {
    // SAFETY: the kernel validates the caller's arguments.
    let call = |argument| check_int(unsafe { real::fcntl(fd, command, argument) });
    match command {
        libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => {
            call(argument).map(|copy| note_duplicate(fd, copy))
        }
        libc::F_GETFL => nonblock::flags(fd),
        libc::F_SETFL => {
            let result = nonblock::change(fd, || call(argument));
            settings_changed(fd);
            super::kind::flags_changed(fd);
            result
        }
        F_SETOWN_EX if argument != 0 => {
            // SAFETY: the caller passes a `struct f_owner_ex`: kind and id.
            let [kind, mut id] = unsafe { *(argument as *const [c_int; 2]) };
            if kind == F_OWNER_TID {
                id = per_thread::follow_caller("F_SETOWN_EX", id)?;
            }
            let owner = [kind, id];
            call(owner.as_ptr() as c_ulong)
        }
        _ => call(argument),
    }
}

/// Resets the slot of a new duplicate and marks both as shared. Ignores a negative `copy`.
pub(crate) fn note_duplicate(fd: RawFd, copy: RawFd) -> RawFd {
    if copy >= 0 && copy != fd {
        forget(copy);
        note_shared(fd);
        note_shared(copy);
        super::exchange::note_duplicate(fd, copy);
    }
    copy
}
