//! A descriptor's readiness as an operation of `select`.
//!
//! This crate has no reactor. A `select` that must wait starts a fiber that calls `poll`, which the
//! hooks serve. So plain threads and the simulation need no code of their own.

use super::awaiting::{Awaiting, Source};
use super::signal::Signal;
use crate::handle::{Builder, JoinHandle};
use crate::interrupt::{is_cancelled, shield};
use core::ffi::{c_int, c_short};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Instant;

/// How often a dedicated thread, whose calls nothing interrupts, looks for its cancellation.
const DEDICATED_POLL_MS: c_int = 5;

/// Prepares for [`select`](super::select()) the wait until a read or an `accept` would not block.
/// That includes the end of the stream and an error. The result is that of `poll`.
///
/// Data in a `BufReader` does not count. The wait needs the hooks, which `squall` links.
pub fn readable(descriptor: &impl AsFd) -> Awaiting<'_, io::Result<()>> {
    Readiness::awaiting(descriptor.as_fd(), libc::POLLIN)
}

/// As [`readable`], until a write would accept some data. A blocking write of more still waits.
pub fn writable(descriptor: &impl AsFd) -> Awaiting<'_, io::Result<()>> {
    Readiness::awaiting(descriptor.as_fd(), libc::POLLOUT)
}

struct Readiness<'a> {
    descriptor: BorrowedFd<'a>,
    events: c_short,
    /// Notified once by each poller, when it is done.
    signal: Arc<Signal>,
    /// The last poller, and the signal's version when it started.
    poller: Option<(JoinHandle<io::Result<()>>, u64)>,
}

impl<'a> Readiness<'a> {
    fn awaiting(descriptor: BorrowedFd<'a>, events: c_short) -> Awaiting<'a, io::Result<()>> {
        Awaiting::new(Self { descriptor, events, signal: Arc::new(Signal::new()), poller: None })
    }
}

/// Returns `None` if the descriptor is not ready in time.
fn poll(fd: RawFd, events: c_short, timeout_ms: c_int) -> Option<io::Result<()>> {
    let mut entry = libc::pollfd { fd, events, revents: 0 };
    // SAFETY: the call gets one valid entry.
    match unsafe { libc::poll(&mut entry, 1, timeout_ms) } {
        0 => None,
        1.. => Some(Ok(())),
        _ => Some(io::Error::last_os_error())
            .filter(|error| error.kind() != io::ErrorKind::Interrupted)
            .map(Err),
    }
}

fn poll_until_cancelled(fd: RawFd, events: c_short) -> io::Result<()> {
    let is_hooked = crate::with_current(|current| current.is_some_and(|own| own.can_free_worker()));
    while !is_cancelled() {
        if let Some(result) = poll(fd, events, if is_hooked { -1 } else { DEDICATED_POLL_MS }) {
            return result;
        }
    }
    Ok(())
}

impl Source for Readiness<'_> {
    type Output = io::Result<()>;

    fn attempt(&mut self) -> Option<io::Result<()>> {
        let done = self.poller.take_if(|(_, started)| *started != self.signal.version());
        if let Some(Ok(Err(error))) = done.map(|(poller, _)| poller.join()) {
            return Some(Err(error));
        }
        shield(|| poll(self.descriptor.as_raw_fd(), self.events, 0))
    }

    fn signal(&self) -> Option<&Signal> {
        Some(&self.signal)
    }

    fn prepare(&mut self) -> Option<Instant> {
        if self.poller.is_none() {
            let (fd, events) = (self.descriptor.as_raw_fd(), self.events);
            let (signal, started) = (Arc::clone(&self.signal), self.signal.version());
            let poller = Builder::new().name("select").spawn(move || {
                let result = poll_until_cancelled(fd, events);
                signal.notify();
                result
            });
            self.poller = Some((poller, started));
        }
        None
    }
}

impl Drop for Readiness<'_> {
    /// The poller must not use the descriptor's number after the borrow.
    fn drop(&mut self) {
        if let Some((poller, _)) = self.poller.take() {
            poller.cancel();
            // Its result is the cancellation.
            let _ = poller.join();
        }
    }
}
