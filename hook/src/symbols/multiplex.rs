//! `select` and epoll. `poll` is in `files.rs`.

use super::files::poll_with;
use super::time;
use crate::errno::{Errno, return_int};
use crate::os::{PollEntry, in_fiber_or};
use crate::real;
use crate::real_os::sigmask::{self, Mask, SIGNAL_SET_BYTES};
use core::ffi::{c_int, c_short, c_uint, c_ulong};
use core::mem::MaybeUninit;
use libc::{epoll_event, fd_set, sigset_t, timespec, timeval};
use squall_fiber::Current;
use std::time::{Duration, Instant};

/// # Safety
/// `events` has space for `capacity` events, if that is positive.
unsafe fn epoll_in_fiber(
    current: Current<'_>,
    os: &dyn crate::Os,
    epoll: c_int,
    events: *mut epoll_event,
    capacity: c_int,
    timeout: Option<Duration>,
    mask: Option<Mask>,
) -> c_int {
    if capacity <= 0 {
        return return_int(Err(Errno::INVAL));
    }
    // A simulation has no signals.
    let mask = mask.filter(|_| os.world().is_none()).and_then(Mask::unless_current);
    let wait = |events: &mut [MaybeUninit<epoll_event>]| match mask {
        // An event loop is not prepared for an error. fiberize repeats the call instead.
        Some(mask) if !cfg!(fiberize) => {
            squall_fiber::shield(|| sigmask::wait_events(current, epoll, events, timeout, mask))
        }
        Some(mask) => sigmask::wait_events(current, epoll, events, timeout, mask),
        None => os.wait_events(current, epoll, events, timeout),
    };
    if events.is_null() {
        // The kernel fails only when it has an event to store.
        return return_int(match wait(&mut [MaybeUninit::uninit()]) {
            Ok(0) => Ok(0),
            Ok(_) => Err(Errno(libc::EFAULT)),
            Err(errno) => Err(errno),
        });
    }
    // SAFETY: by the contract.
    let events = unsafe {
        core::slice::from_raw_parts_mut(
            events.cast::<MaybeUninit<epoll_event>>(),
            capacity as usize,
        )
    };
    return_int(wait(events).map(|count| count as c_int))
}

fn from_ms(timeout_ms: c_int) -> Option<Duration> {
    u64::try_from(timeout_ms).ok().map(Duration::from_millis)
}

fiber_hooks!(
    fn epoll_wait(
        epoll: c_int,
        events: *mut epoll_event,
        capacity: c_int,
        timeout_ms: c_int,
    ) -> c_int {
        // SAFETY: the caller passes space for `capacity` events.
        |current, os| unsafe {
            epoll_in_fiber(current, os, epoll, events, capacity, from_ms(timeout_ms), None)
        }
    }

    fn epoll_pwait(
        epoll: c_int,
        events: *mut epoll_event,
        capacity: c_int,
        timeout_ms: c_int,
        mask: *const sigset_t,
    ) -> c_int {
        // SAFETY: the caller passes space for `capacity` events, and null or a mask.
        |current, os| unsafe {
            epoll_in_fiber(
                current,
                os,
                epoll,
                events,
                capacity,
                from_ms(timeout_ms),
                Mask::new(mask),
            )
        }
    }

    fn select(
        limit: c_int,
        read: *mut fd_set,
        write: *mut fd_set,
        except: *mut fd_set,
        timeout: *mut timeval,
    ) -> c_int {
        |current, os| {
            // SAFETY: the caller passes null or a timeval.
            let time = unsafe { timeout.as_mut() };
            if time.as_ref().is_some_and(|time| time.tv_sec < 0 || time.tv_usec < 0) {
                return return_int(Err(Errno::INVAL));
            }
            let wanted = time.as_ref().map(|time| {
                Duration::from_secs(time.tv_sec as u64) + Duration::from_micros(time.tv_usec as u64)
            });
            let started = Instant::now();
            // SAFETY: the caller passes such sets.
            let ready =
                unsafe { select_in_fiber(current, os, limit, [read, write, except], wanted, None) };
            if let (Some(time), Some(wanted)) = (time, wanted) {
                // Linux stores the remaining time.
                let left = wanted.saturating_sub(started.elapsed());
                time.tv_sec = left.as_secs() as libc::time_t;
                time.tv_usec = left.subsec_micros().into();
            }
            ready
        }
    }

    fn pselect(
        limit: c_int,
        read: *mut fd_set,
        write: *mut fd_set,
        except: *mut fd_set,
        timeout: *const timespec,
        mask: *const sigset_t,
    ) -> c_int {
        |current, os| {
            // SAFETY: the caller passes null or a timespec.
            let wanted = match unsafe { time::timeout(timeout) } {
                Ok(wanted) => wanted,
                Err(errno) => return return_int(Err(errno)),
            };
            // SAFETY: the caller passes such sets, and null or a mask.
            unsafe {
                let mask = Mask::new(mask);
                select_in_fiber(current, os, limit, [read, write, except], wanted, mask)
            }
        }
    }
);

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn epoll_pwait2(
    epoll: c_int,
    events: *mut epoll_event,
    capacity: c_int,
    timeout: *const timespec,
    mask: *const sigset_t,
) -> c_int {
    in_fiber_or!(
        |current, os| {
            // SAFETY: as in `epoll_pwait`, and the timeout is null or a timespec.
            unsafe {
                match time::timeout(timeout) {
                    Ok(timeout) => epoll_in_fiber(
                        current,
                        os,
                        epoll,
                        events,
                        capacity,
                        timeout,
                        Mask::new(mask),
                    ),
                    Err(errno) => return_int(Err(errno)),
                }
            }
        },
        // A raw system call, because older glibc lacks the function.
        // SAFETY: the caller's own arguments.
        || unsafe {
            let arguments =
                [epoll as _, events as _, capacity as _, timeout as _, mask as _, SIGNAL_SET_BYTES];
            real::syscall(libc::SYS_epoll_pwait2, arguments) as c_int
        },
    )
}

/// The poll events that each set requests and reports, as in the kernel's `POLLIN_SET` and others.
const REQUESTED: [c_short; 3] = [libc::POLLIN, libc::POLLOUT, libc::POLLPRI];
const REPORTED: [c_short; 3] = [
    libc::POLLIN | libc::POLLHUP | libc::POLLERR | libc::POLLRDNORM | libc::POLLRDBAND,
    libc::POLLOUT | libc::POLLERR | libc::POLLWRNORM | libc::POLLWRBAND,
    libc::POLLPRI,
];

/// The kernel ignores bits beyond its table of descriptors. Programs rely on that when they pass
/// `getdtablesize()` with a plain `fd_set`.
fn examined_descriptors(limit: c_int) -> c_int {
    const SET_SIZE: c_int = libc::FD_SETSIZE as c_int;
    // SAFETY: F_GETFD takes no argument.
    if limit <= SET_SIZE || unsafe { real::fcntl(limit - 1, libc::F_GETFD, 0) } >= 0 {
        return limit;
    }
    let status =
        crate::in_world_or(|_, _| None, || std::fs::read_to_string("/proc/self/status").ok());
    let table = status
        .and_then(|status| status.split_once("FDSize:")?.1.split_whitespace().next()?.parse().ok());
    limit.min(table.unwrap_or(SET_SIZE))
}

/// Implements `select` with `poll`.
///
/// # Safety
/// Each set is null or valid for descriptors below `limit`.
unsafe fn select_in_fiber(
    current: Current<'_>,
    os: &dyn crate::Os,
    limit: c_int,
    sets: [*mut fd_set; 3],
    timeout: Option<Duration>,
    mask: Option<Mask>,
) -> c_int {
    if limit < 0 {
        return return_int(Err(Errno::INVAL));
    }
    let limit = examined_descriptors(limit);
    // Not `FD_ISSET` and `FD_CLR`: a set may be larger or smaller than an `fd_set`.
    let word = |set: *mut fd_set, fd: c_int| set.cast::<c_ulong>().wrapping_add(fd as usize / 64);
    let bit = |fd: c_int| 1 << (fd % 64);
    let requested = |fd: c_int| -> c_short {
        // SAFETY: by the contract, and `fd` is below the limit.
        let is_in = |set: *mut fd_set| !set.is_null() && unsafe { (*word(set, fd) & bit(fd)) != 0 };
        sets.iter()
            .zip(REQUESTED)
            .filter(|(set, _)| is_in(**set))
            .fold(0, |events, (_, request)| events | request)
    };
    let mut entries: Vec<PollEntry> = (0..limit)
        .map(|fd| PollEntry { fd, events: requested(fd), revents: 0 })
        .filter(|entry| entry.events != 0)
        .collect();
    if let Err(errno) = poll_with(current, os, &mut entries, timeout, mask) {
        return return_int(Err(errno));
    }
    if entries.iter().any(|entry| (entry.revents & libc::POLLNVAL) != 0) {
        return return_int(Err(Errno::BADF));
    }
    // The kernel writes whole words.
    for set in sets.into_iter().filter(|set| !set.is_null()) {
        for fd in limit..(limit as c_uint).next_multiple_of(c_ulong::BITS) as c_int {
            // SAFETY: the set is not null, and these bits are in its last word.
            unsafe { *word(set, fd) &= !bit(fd) };
        }
    }
    let mut ready = 0;
    for entry in &entries {
        for ((set, request), reported) in sets.into_iter().zip(REQUESTED).zip(REPORTED) {
            if (entry.events & request) == 0 {
                continue;
            }
            if (entry.revents & reported) != 0 {
                ready += 1;
            } else {
                // SAFETY: the set is not null, since it contains this descriptor.
                unsafe { *word(set, entry.fd) &= !bit(entry.fd) };
            }
        }
    }
    return_int(Ok(ready))
}
