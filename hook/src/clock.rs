//! `CLOCK_BOOTTIME`, which std lacks.

use std::time::Duration;

/// Returns the time since boot, including the time for which the machine was suspended.
///
/// [`Instant`](std::time::Instant) stops during a suspend. A lease measured with it would appear
/// valid long after it has expired on the other nodes.
///
/// ```
/// let before = squall_hook::uptime();
/// std::thread::sleep(std::time::Duration::from_millis(2));
/// assert!(squall_hook::uptime() >= before + std::time::Duration::from_millis(2));
/// ```
pub fn uptime() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: fills the struct. The call cannot fail since Linux 2.6.39.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut now) };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}
