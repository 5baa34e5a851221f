//! Detects sockets whose `close` waits for unsent data (SO_LINGER).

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
    // SAFETY: any bytes are a valid `linger`.
    let linger = unsafe { super::kind::typed_option::<libc::linger>(fd, libc::SO_LINGER) };
    linger.is_ok_and(|linger| linger.l_onoff != 0 && linger.l_linger > 0)
}
