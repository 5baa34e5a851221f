//! Ending, joining and detaching threads. A fiber's end is a semaphore in its record.

use core::ffi::c_int;
use core::sync::atomic::Ordering;

use super::locks::{sem_clockwait, sem_wait};
use super::{Call, THRD_SUCCESS, Word, error_of, to_c11, waits};
use crate::glibc::Glibc;
use crate::thread::Thread;
use crate::{place, sys};

export! {
    pthread_exit thrd_exit => exit_thread;
    pthread_join => |call| join(call, Deadline::NONE);
    pthread_timedjoin_np
        => |call| join(call, Deadline { clock: libc::CLOCK_REALTIME, time: call.pointer(2) });
    pthread_clockjoin_np
        => |call| join(call, Deadline { clock: call.int(2), time: call.pointer(3) });
    pthread_tryjoin_np => try_join;
    thrd_join => join_c11;
    pthread_detach => detach;
    thrd_detach => |call| to_c11(detach(call.to(&pthread_detach::SYMBOL)));
}

struct Deadline {
    clock: libc::clockid_t,
    /// As in glibc, null means that there is none.
    time: *const libc::timespec,
}

impl Deadline {
    const NONE: Deadline = Deadline { clock: libc::CLOCK_REALTIME, time: core::ptr::null() };
}

/// glibc unwinds a fiber to `exit_point.c`, but keeps the result where nothing reads it.
fn exit_thread(call: Call) -> Word {
    if let Some(thread) = Thread::current() {
        thread.result.store(call.words[0] as usize, Ordering::Relaxed);
    }
    call.libc()
}

/// The first two arguments are those of `pthread_join`.
fn join(call: Call, deadline: Deadline) -> Word {
    let Some(thread) = call.fiber() else { return libc_unless_released(call) };
    if thread.is_released.load(Ordering::SeqCst) {
        return libc::EINVAL.into();
    }
    if call.names_caller() {
        return libc::EDEADLK.into();
    }
    let function = if deadline.time.is_null() { &sem_wait::SYMBOL } else { &sem_clockwait::SYMBOL };
    let arguments = [thread.end.get() as Word, deadline.clock.into(), deadline.time as Word];
    // SAFETY: the semaphore lasts until the release.
    let wait = unsafe { Call::new(function, arguments) };
    let errno = sys::errno();
    while !thread.was_lost_in_fork() {
        let error = error_of(waits::restartable(wait));
        sys::set_errno(errno);
        match error {
            0 => break,
            libc::EINTR => {}
            _ => return error.into(),
        }
    }
    // SAFETY: the caller passes null or space for the result.
    if let Some(result) = unsafe { call.pointer::<usize>(1).as_mut() } {
        *result = thread.result.load(Ordering::Relaxed);
    }
    detach(call)
}

/// A program may join or detach a thread twice by mistake, and glibc then mostly returns an error.
/// With the id of a fiber that is gone it would wait forever.
fn libc_unless_released(call: Call) -> Word {
    let id = call.words[0] as libc::pthread_t;
    // SAFETY: glibc would read the same control block, and those of fibers stay mapped.
    let is_of_fiber = id != 0 && Glibc::get().is_some_and(|glibc| unsafe { glibc.is_fiber(id) });
    if is_of_fiber { libc::ESRCH.into() } else { call.libc() }
}

fn try_join(call: Call) -> Word {
    let Some(thread) = call.fiber() else { return libc_unless_released(call) };
    let mut ended = 0;
    // SAFETY: the semaphore lasts until the release.
    unsafe { libc::sem_getvalue(thread.end.get(), &mut ended) };
    if ended == 0 { libc::EBUSY.into() } else { join(call, Deadline::NONE) }
}

fn join_c11(call: Call) -> Word {
    let mut value: Word = 0;
    let as_pthread = call.to(&pthread_join::SYMBOL).with(1, &raw mut value as Word);
    let status = to_c11(join(as_pthread, Deadline::NONE));
    if status == THRD_SUCCESS
        // SAFETY: the caller passes null or space for the result.
        && let Some(result) = unsafe { call.pointer::<c_int>(1).as_mut() }
    {
        *result = value as c_int;
    }
    status
}

fn detach(call: Call) -> Word {
    let Some(thread) = call.fiber().map(Thread::share) else { return libc_unless_released(call) };
    if place::without_handlers(|| thread.release()) { 0 } else { libc::EINVAL.into() }
}
