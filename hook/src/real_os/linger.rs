//! Detects sockets whose `close` waits for unsent data (SO_LINGER).

use crate::real;
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, Ordering};
use std::os::fd::RawFd;

/// Whether SO_LINGER was ever set. Until then `close` saves a `getsockopt`.
static ANY: AtomicBool = AtomicBool::new(false);

pub(crate) fn note() {
    ANY.store(true, Ordering::Relaxed);
}

pub(super) fn may_wait(fd: RawFd) -> bool {
    if !ANY.load(Ordering::Relaxed) {
        return false;
    }
    let mut linger = libc::linger { l_onoff: 0, l_linger: 0 };
    let mut length = size_of::<libc::linger>() as libc::socklen_t;
    // SAFETY: the option fills a `linger` of the length given.
    let result: c_int = unsafe {
        real::getsockopt(
            fd,
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            (&raw mut linger).cast(),
            &mut length,
        )
    };
    result == 0 && linger.l_onoff != 0 && linger.l_linger > 0
}
