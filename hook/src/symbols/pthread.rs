//! pthread and C11 synchronisation. Signal masks and `pthread_cancel` are not hooked.

use super::identity::is_caller;
use super::time;
use crate::errno::return_int;
use crate::os::in_fiber_or;
use crate::pthread_sync::{self, AbsTimeout, LockMode, Next};
use crate::real;
use core::ffi::{c_int, c_void};
use libc::{
    clockid_t, pthread_barrier_t, pthread_cond_t, pthread_mutex_t, pthread_once_t,
    pthread_rwlock_t, pthread_spinlock_t, pthread_t, sem_t, timespec,
};

/// The clock of functions that have no clock argument.
const REALTIME: clockid_t = libc::CLOCK_REALTIME;

fn knows_clock(clock: clockid_t) -> bool {
    matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_MONOTONIC)
}

/// Defines the three variants of a wait: plain, timed, and timed on a given clock.
macro_rules! waits {
    ($(
        $plain:ident $timed:ident $clocked:ident ($object:ident: $type:ty) = |$current:ident, $limit:ident| $wait:expr;
    )*) => {
        $(
            #[unsafe(no_mangle)]
            pub(super) unsafe extern "C" fn $plain($object: *mut $type) -> c_int {
                in_fiber_or!(
                    |$current, _| {
                        let $limit = AbsTimeout::NONE;
                        pthread_sync::spend_budget($current);
                        // SAFETY: the caller's own arguments.
                        unsafe { $wait }
                    },
                    // SAFETY: as above.
                    || unsafe { real::$plain($object) }
                )
            }

            #[unsafe(no_mangle)]
            pub(super) unsafe extern "C" fn $timed($object: *mut $type, time: *const timespec) -> c_int {
                in_fiber_or!(
                    |$current, _| {
                        // SAFETY: the caller passes a timespec.
                        let $limit = unsafe { AbsTimeout::at(REALTIME, time) };
                        pthread_sync::spend_budget($current);
                        // SAFETY: the caller's own arguments.
                        unsafe { $wait }
                    },
                    // SAFETY: as above.
                    || unsafe { real::$timed($object, time) }
                )
            }

            #[unsafe(no_mangle)]
            pub(super) unsafe extern "C" fn $clocked(
                $object: *mut $type,
                clock: clockid_t,
                time: *const timespec,
            ) -> c_int {
                in_fiber_or!(
                    |$current, _| {
                        if !knows_clock(clock) {
                            // SAFETY: the caller's own arguments, which glibc rejects.
                            return unsafe { real::$clocked($object, clock, time) };
                        }
                        // SAFETY: the caller passes a timespec.
                        let $limit = unsafe { AbsTimeout::at(clock, time) };
                        pthread_sync::spend_budget($current);
                        // SAFETY: the caller's own arguments.
                        unsafe { $wait }
                    },
                    // SAFETY: as above.
                    || unsafe { real::$clocked($object, clock, time) }
                )
            }
        )*
    };
}

waits! {
    pthread_mutex_lock pthread_mutex_timedlock pthread_mutex_clocklock (mutex: pthread_mutex_t)
        = |current, limit| pthread_sync::mutex_lock(current, mutex, limit);
    pthread_rwlock_rdlock pthread_rwlock_timedrdlock pthread_rwlock_clockrdlock (rwlock: pthread_rwlock_t)
        = |current, limit| pthread_sync::rwlock_lock(current, rwlock, LockMode::Read, limit);
    pthread_rwlock_wrlock pthread_rwlock_timedwrlock pthread_rwlock_clockwrlock (rwlock: pthread_rwlock_t)
        = |current, limit| pthread_sync::rwlock_lock(current, rwlock, LockMode::Write, limit);
    sem_wait sem_timedwait sem_clockwait (semaphore: sem_t)
        = |current, limit| return_int(pthread_sync::semaphore_wait(current, semaphore, limit));
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_mutex_unlock(mutex: *mut pthread_mutex_t) -> c_int {
    // SAFETY: the caller's own arguments.
    unsafe { pthread_sync::mutex_unlock(mutex) }
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_rwlock_unlock(rwlock: *mut pthread_rwlock_t) -> c_int {
    // SAFETY: the caller's own arguments.
    let result = unsafe { real::pthread_rwlock_unlock(rwlock) };
    pthread_sync::released(rwlock as usize, Next::OneOrReaders);
    result
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn sem_post(semaphore: *mut sem_t) -> c_int {
    // SAFETY: the caller's own arguments.
    let result = unsafe { real::sem_post(semaphore) };
    pthread_sync::released(semaphore as usize, Next::One);
    result
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_spin_lock(lock: *mut pthread_spinlock_t) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments.
        |current, _| unsafe { pthread_sync::spin_lock(current, lock) },
        // SAFETY: as above.
        || unsafe { real::pthread_spin_lock(lock) }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_cond_wait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments.
        |current, _| unsafe {
            pthread_sync::condition_wait(current, condition, mutex, AbsTimeout::NONE)
        },
        // SAFETY: as above.
        || unsafe {
            if pthread_sync::fibers_wait()
                && let Some(result) =
                    pthread_sync::condition_wait_in_thread(condition, mutex, AbsTimeout::NONE)
            {
                return result;
            }
            real::pthread_cond_wait(condition, mutex)
        }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_cond_timedwait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    time: *const timespec,
) -> c_int {
    // SAFETY: the caller passes a condition variable and a timespec.
    let limit = || unsafe { AbsTimeout::at(pthread_sync::clock_of(condition), time) };
    in_fiber_or!(
        // SAFETY: the caller's own arguments.
        |current, _| unsafe { pthread_sync::condition_wait(current, condition, mutex, limit()) },
        // SAFETY: as above.
        || unsafe {
            if pthread_sync::fibers_wait()
                && let Some(result) =
                    pthread_sync::condition_wait_in_thread(condition, mutex, limit())
            {
                return result;
            }
            real::pthread_cond_timedwait(condition, mutex, time)
        }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_cond_clockwait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    clock: clockid_t,
    time: *const timespec,
) -> c_int {
    if !knows_clock(clock) {
        // SAFETY: the caller's own arguments, which glibc rejects.
        return unsafe { real::pthread_cond_clockwait(condition, mutex, clock, time) };
    }
    // SAFETY: the caller passes a timespec.
    let limit = || unsafe { AbsTimeout::at(clock, time) };
    in_fiber_or!(
        // SAFETY: the caller's own arguments.
        |current, _| unsafe { pthread_sync::condition_wait(current, condition, mutex, limit()) },
        // SAFETY: as above.
        || unsafe {
            if pthread_sync::fibers_wait()
                && let Some(result) =
                    pthread_sync::condition_wait_in_thread(condition, mutex, limit())
            {
                return result;
            }
            real::pthread_cond_clockwait(condition, mutex, clock, time)
        }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_cond_signal(condition: *mut pthread_cond_t) -> c_int {
    if pthread_sync::signal(condition, 1) == 1 {
        return 0;
    }
    // SAFETY: the caller's own arguments.
    unsafe { real::pthread_cond_signal(condition) }
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_cond_broadcast(condition: *mut pthread_cond_t) -> c_int {
    pthread_sync::signal(condition, usize::MAX);
    // SAFETY: the caller's own arguments.
    unsafe { real::pthread_cond_broadcast(condition) }
}

/// On the blocking pool, which grows until the barrier opens.
#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_barrier_wait(barrier: *mut pthread_barrier_t) -> c_int {
    in_fiber_or!(
        // SAFETY: the barrier stays valid while the caller waits, and any thread may wait at it.
        |_, _| unsafe {
            pthread_sync::on_pool(barrier, |barrier| real::pthread_barrier_wait(barrier))
        },
        // SAFETY: as above.
        || unsafe { real::pthread_barrier_wait(barrier) }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C-unwind" fn pthread_once(
    control: *mut pthread_once_t,
    initialise: extern "C-unwind" fn(),
) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments.
        |current, _| unsafe { pthread_sync::once(current, control, initialise) },
        // SAFETY: as above.
        || unsafe { real::pthread_once(control, initialise) }
    )
}

/// glibc must not see a fiber join itself: version 2.43 takes the fiber for ended and frees it.
#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_join(thread: pthread_t, value: *mut *mut c_void) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments, valid while it waits.
        |_, _| unsafe {
            if is_caller(thread) {
                return libc::EDEADLK;
            }
            // Save a pool thread if the target has already ended.
            match real::pthread_tryjoin_np(thread, value) {
                libc::EBUSY => pthread_sync::on_pool((thread, value), |(thread, value)| {
                    real::pthread_join(thread, value)
                }),
                result => result,
            }
        },
        // SAFETY: as above.
        || unsafe { real::pthread_join(thread, value) }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_timedjoin_np(
    thread: pthread_t,
    value: *mut *mut c_void,
    time: *const timespec,
) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments, valid while it waits.
        |_, _| unsafe {
            if is_caller(thread) {
                return libc::EDEADLK;
            }
            pthread_sync::on_pool((thread, value, time), |(thread, value, time)| {
                real::pthread_timedjoin_np(thread, value, time)
            })
        },
        // SAFETY: as above.
        || unsafe { real::pthread_timedjoin_np(thread, value, time) }
    )
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn pthread_clockjoin_np(
    thread: pthread_t,
    value: *mut *mut c_void,
    clock: clockid_t,
    time: *const timespec,
) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments, valid while it waits.
        |_, _| unsafe {
            if is_caller(thread) {
                return libc::EDEADLK;
            }
            pthread_sync::on_pool((thread, value, clock, time), |(thread, value, clock, time)| {
                real::pthread_clockjoin_np(thread, value, clock, time)
            })
        },
        // SAFETY: as above.
        || unsafe { real::pthread_clockjoin_np(thread, value, clock, time) }
    )
}

/// glibc's values for the C11 results.
const THRD_SUCCESS: c_int = 0;
const THRD_BUSY: c_int = 1;
const THRD_ERROR: c_int = 2;
const THRD_NOMEM: c_int = 3;
const THRD_TIMEDOUT: c_int = 4;

pub(super) fn to_c11(error: c_int) -> c_int {
    match error {
        0 => THRD_SUCCESS,
        libc::EBUSY => THRD_BUSY,
        libc::ENOMEM => THRD_NOMEM,
        libc::ETIMEDOUT => THRD_TIMEDOUT,
        _ => THRD_ERROR,
    }
}

/// glibc's C11 types are the pthread types, but its C11 functions bypass the pthread hooks.
#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn mtx_lock(mutex: *mut pthread_mutex_t) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_mutex_lock(mutex) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn mtx_timedlock(
    mutex: *mut pthread_mutex_t,
    time: *const timespec,
) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_mutex_timedlock(mutex, time) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn mtx_unlock(mutex: *mut pthread_mutex_t) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_mutex_unlock(mutex) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn cnd_wait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_cond_wait(condition, mutex) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn cnd_timedwait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    time: *const timespec,
) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_cond_timedwait(condition, mutex, time) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn cnd_signal(condition: *mut pthread_cond_t) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_cond_signal(condition) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn cnd_broadcast(condition: *mut pthread_cond_t) -> c_int {
    // SAFETY: the caller's own arguments.
    to_c11(unsafe { pthread_cond_broadcast(condition) })
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn thrd_sleep(
    request: *const timespec,
    remaining: *mut timespec,
) -> c_int {
    // SAFETY: the caller's own arguments.
    match unsafe { time::clock_nanosleep(REALTIME, 0, request, remaining) } {
        0 => 0,
        libc::EINTR => -1,
        _ => -2,
    }
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn thrd_yield() {
    // SAFETY: no arguments.
    unsafe { time::sched_yield() };
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn thrd_join(thread: pthread_t, result: *mut c_int) -> c_int {
    let mut value = core::ptr::null_mut();
    // SAFETY: the caller's own arguments.
    let error = unsafe { pthread_join(thread, &mut value) };
    if error == 0 && !result.is_null() {
        // SAFETY: the caller passes space for the result, which glibc stores in the pointer value.
        unsafe { *result = value as usize as c_int };
    }
    to_c11(error)
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C-unwind" fn call_once(
    control: *mut pthread_once_t,
    initialise: extern "C-unwind" fn(),
) {
    // SAFETY: the caller's own arguments.
    unsafe { pthread_once(control, initialise) };
}
