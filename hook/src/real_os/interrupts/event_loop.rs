//! Ends an interrupted event loop through its sockets, because `epoll_wait` must not fail.
//!
//! tokio panics after such an error, and libuv aborts. But all expect errors from a socket, and
//! readiness that proves false. So an interrupted `epoll_wait` *announces* each network socket as
//! ready, and the call that follows fails with the interruption instead of EAGAIN. A loop that uses
//! none of them, because it waits for a timer or a pipe, continues to its end.

use super::{address_bytes, exchange, is_network_socket, may_be_interrupt, within_grace};
use crate::errno::Result;
use crate::kernel;
use crate::real_os::{kind, poll};
use core::mem::MaybeUninit;
use libc::epoll_event;
use squall_fiber::{Current, shield};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

const DIRECTIONS: u32 = (libc::EPOLLIN | libc::EPOLLOUT) as u32;

/// `epoll_wait`.
pub(in crate::real_os) fn wait_events(
    current: Current<'_>,
    epoll: RawFd,
    events: &mut [MaybeUninit<epoll_event>],
    timeout: Option<Duration>,
) -> Result<usize> {
    let end = timeout.filter(|it| !it.is_zero()).and_then(|it| Instant::now().checked_add(it));
    match poll::wait_events(epoll, events, timeout) {
        Err(errno) if may_be_interrupt(errno, false) && current.interruption().is_some() => {
            let wait = |events: &mut _| {
                let left = end.map(|end| end.saturating_duration_since(Instant::now()));
                poll::wait_events(epoll, events, left)
            };
            within_grace(current, || wait(events)).unwrap_or_else(|| {
                shield(|| match announce(epoll, events) {
                    0 => wait(events),
                    count => Ok(count),
                })
            })
        }
        result => result,
    }
}

/// Stores an event for each network socket that has not been announced. Returns their number.
#[cold]
fn announce(epoll: RawFd, events: &mut [MaybeUninit<epoll_event>]) -> usize {
    let Ok(text) = std::fs::read_to_string(format!("/proc/thread-self/fdinfo/{epoll}")) else {
        return 0;
    };
    let registrations = text.lines().filter_map(Registration::parse);
    let announced = registrations.filter(Registration::is_of_network_socket).filter_map(|it| {
        if is_connecting(it.fd) {
            // Readiness would mean that it has connected. This call gives it a real error.
            // SAFETY: no memory is involved.
            let _ = unsafe { kernel::call(libc::SYS_shutdown, [it.fd.into(), 2, 0, 0, 0, 0]) };
            return None;
        }
        exchange::announce(it.fd).then_some(epoll_event { events: it.events, u64: it.data })
    });
    events.iter_mut().zip(announced).map(|(place, event)| place.write(event)).count()
}

fn is_connecting(fd: RawFd) -> bool {
    kind::option(fd, libc::SO_TYPE) == Ok(libc::SOCK_STREAM)
        && kind::option(fd, libc::SO_ACCEPTCONN) == Ok(0)
        && address_bytes(fd, libc::SYS_getpeername).is_none()
}

/// A line such as `tfd: 7 events: 8000201d data: 1f00 pos:0 ino:5a1c sdev:9`; see proc(5).
#[derive(Debug, PartialEq, Eq)]
struct Registration {
    fd: RawFd,
    /// Of [`DIRECTIONS`].
    events: u32,
    data: u64,
    inode: u64,
}

impl Registration {
    fn parse(line: &str) -> Option<Self> {
        let field = |name: &str| line.split_once(name)?.1.split_whitespace().next();
        let hexadecimal = |name| u64::from_str_radix(field(name)?, 16).ok();
        Some(Self {
            fd: field("tfd:")?.parse().ok()?,
            events: hexadecimal("events:")? as u32 & DIRECTIONS,
            data: hexadecimal("data:")?,
            inode: hexadecimal("ino:")?,
        })
    }

    /// A duplicate keeps a registration alive when its number already means another file.
    fn is_of_network_socket(&self) -> bool {
        self.events != 0
            && kind::status(self.fd).is_some_and(|status| status.st_ino == self.inode)
            && is_network_socket(self.fd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registration_is_read_from_its_line() {
        let line = "tfd:       12 events: 8000201d data:             1f00  pos:0 ino:5a1c sdev:9";
        let expected = Registration { fd: 12, events: DIRECTIONS, data: 0x1f00, inode: 0x5a1c };
        assert_eq!(Registration::parse(line), Some(expected));
        assert_eq!(Registration::parse("ino:\t1057"), None);
    }
}
