//! Message queues and System V semaphores. POSIX queues are pollable descriptors, so a fiber waits
//! in the reactor. System V objects have no event, so it waits on the blocking pool.

use super::time;
use crate::errno::{Errno, Result, check, check_int, return_int, return_size};
use crate::futex::deadline_on;
use crate::kernel;
use crate::real;
use crate::real_os::pool::interruptibly;
use crate::real_os::wait::{end_turn, wait_for_edge, wait_for_turn};
use core::ffi::{c_char, c_int, c_long, c_uint, c_void};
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
            result => {
                end_turn(queue, slot);
                return result;
            }
        }
        match direction {
            Direction::Read => {
                wait_for_turn(slot, seen_edges, generation, deadline, Errno::TIMEDOUT)
            }
            Direction::Write => {
                wait_for_edge(slot, direction, seen_edges, generation, deadline, Errno::TIMEDOUT)
            }
        }?;
    }
}

/// Makes a System V call. `now` tries it without a wait, which saves the trip to the pool.
///
/// # Safety
/// `call` makes one system call, with arguments that stay valid while the fiber waits.
unsafe fn system_v<R>(
    current: Current<'_>,
    os: &dyn crate::Os,
    name: &'static str,
    now: impl FnOnce() -> Option<Result<R>>,
    call: impl Fn() -> Result<R>,
) -> Result<R> {
    if let Some(world) = os.world() {
        return Err(world.refuse(current, name));
    }
    current.spend_budget();
    // SAFETY: by the contract.
    now().unwrap_or_else(|| unsafe { interruptibly(current, call) })
}

fiber_hooks!(
    fn msgrcv(
        queue: c_int,
        message: *mut c_void,
        size: size_t,
        kind: c_long,
        flags: c_int,
    ) -> ssize_t {
        // SAFETY: the caller's own arguments.
        |current, os| unsafe {
            let call = |flags| check(real::msgrcv(queue, message, size, kind, flags));
            let now = || unless_busy(flags, Errno(libc::ENOMSG), call);
            return_size(system_v(current, os, "msgrcv", now, || call(flags)))
        }
    }

    fn msgsnd(queue: c_int, message: *const c_void, size: size_t, flags: c_int) -> c_int {
        // SAFETY: the caller's own arguments.
        |current, os| unsafe {
            let call = |flags| check_int(real::msgsnd(queue, message, size, flags));
            let now = || unless_busy(flags, Errno::AGAIN, call);
            return_int(system_v(current, os, "msgsnd", now, || call(flags)))
        }
    }

    fn semop(set: c_int, operations: *mut c_void, count: size_t) -> c_int {
        // SAFETY: the caller's own arguments.
        |current, os| unsafe {
            change_semaphores(current, os, "semop", set, operations, count, null())
        }
    }

    fn semtimedop(
        set: c_int,
        operations: *mut c_void,
        count: size_t,
        time: *const timespec,
    ) -> c_int {
        // SAFETY: the caller's own arguments.
        |current, os| unsafe {
            change_semaphores(current, os, "semtimedop", set, operations, count, time)
        }
    }
);

/// Tries `call` with IPC_NOWAIT. `None` if it fails with `busy` and the caller's flags say to wait.
fn unless_busy<R>(
    flags: c_int,
    busy: Errno,
    call: impl Fn(c_int) -> Result<R>,
) -> Option<Result<R>> {
    let waits = (flags & libc::IPC_NOWAIT) == 0;
    Some(call(flags | libc::IPC_NOWAIT)).filter(|it| !(waits && it.as_ref().err() == Some(&busy)))
}

/// # Safety
/// As for `semtimedop`.
unsafe fn change_semaphores(
    current: Current<'_>,
    os: &dyn crate::Os,
    name: &'static str,
    set: c_int,
    operations: *mut c_void,
    count: size_t,
    time: *const timespec,
) -> c_int {
    // SAFETY: by the contract.
    unsafe {
        let call = |time| check_int(real::semtimedop(set, operations, count, time));
        // The flag that prevents a wait is in the caller's operations, so this uses a timeout.
        let now = || match time::timeout(time) {
            Ok(_) => Some(call(&timespec { tv_sec: 0, tv_nsec: 0 }))
                .filter(|it| *it != Err(Errno::AGAIN)),
            Err(errno) => Some(Err(errno)),
        };
        return_int(system_v(current, os, name, now, || call(time)))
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
