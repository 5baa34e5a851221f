//! POSIX message queues. On Linux they are pollable descriptors, so a fiber waits in the reactor.

use super::time;
use crate::errno::{Errno, Result, return_int, return_size};
use crate::futex::deadline_on;
use crate::kernel;
use crate::real;
use crate::real_os::wait::wait_for_edge;
use core::ffi::{c_char, c_int, c_long, c_uint};
use core::ptr::null;
use libc::{mqd_t, size_t, ssize_t, timespec};
use squall_fiber::Current;
use squall_iomanager::descriptor::{Direction, slot};

/// Retries `attempt` with a deadline in the past. The kernel then returns `ETIMEDOUT` if the call
/// would block, and `EAGAIN` if the queue is non-blocking.
///
/// # Safety
/// `time` is null or points to a timespec.
unsafe fn transfer(
    current: Current<'_>,
    os: &dyn crate::Os,
    queue: mqd_t,
    direction: Direction,
    time: *const timespec,
    attempt: impl Fn(*const timespec) -> Result<usize>,
) -> Result<usize> {
    if let Some(world) = os.world() {
        return Err(world.refuse(current, "message queues"));
    }
    // SAFETY: by the contract.
    if unsafe { time::timeout(time) }.is_err() {
        return attempt(time);
    }
    current.spend_budget();
    let Some(slot) = slot(queue) else { return attempt(time) };
    // SAFETY: as above.
    let deadline =
        unsafe { time.as_ref() }.and_then(|time| deadline_on(libc::CLOCK_REALTIME, time));
    let generation = slot.generation();
    loop {
        let seen_edges = slot.edges(direction);
        match attempt(&timespec { tv_sec: 0, tv_nsec: 0 }) {
            Err(Errno::TIMEDOUT) => {}
            result => return result,
        }
        wait_for_edge(slot, direction, seen_edges, generation, deadline, Errno::TIMEDOUT)?;
    }
}

fiber_hooks!(
    fn mq_timedreceive(
        queue: mqd_t,
        message: *mut c_char,
        size: size_t,
        priority: *mut c_uint,
        time: *const timespec,
    ) -> ssize_t {
        |current, os| {
            let (at, priority) = (message as c_long, priority as c_long);
            // SAFETY: the caller's own arguments, with another time.
            let attempt = |time: *const timespec| unsafe {
                let arguments = [queue.into(), at, size as c_long, priority, time as c_long, 0];
                kernel::call(libc::SYS_mq_timedreceive, arguments)
            };
            // SAFETY: the caller passes null or a timespec.
            return_size(unsafe { transfer(current, os, queue, Direction::Read, time, attempt) })
        }
    }

    fn mq_timedsend(
        queue: mqd_t,
        message: *const c_char,
        size: size_t,
        priority: c_uint,
        time: *const timespec,
    ) -> c_int {
        |current, os| {
            let at = message as c_long;
            // SAFETY: the caller's own arguments, with another time.
            let attempt = |time: *const timespec| unsafe {
                let arguments =
                    [queue.into(), at, size as c_long, priority.into(), time as c_long, 0];
                kernel::call(libc::SYS_mq_timedsend, arguments)
            };
            // SAFETY: the caller passes null or a timespec.
            return_int(
                unsafe { transfer(current, os, queue, Direction::Write, time, attempt) }.map(|_| 0),
            )
        }
    }
);

wrappers!(
    fn mq_receive(
        queue: mqd_t,
        message: *mut c_char,
        size: size_t,
        priority: *mut c_uint,
    ) -> ssize_t {
        if !squall_fiber::in_fiber() {
            return real::mq_receive(queue, message, size, priority);
        }
        mq_timedreceive(queue, message, size, priority, null())
    }

    fn mq_send(queue: mqd_t, message: *const c_char, size: size_t, priority: c_uint) -> c_int {
        if !squall_fiber::in_fiber() {
            return real::mq_send(queue, message, size, priority);
        }
        mq_timedsend(queue, message, size, priority, null())
    }
);
