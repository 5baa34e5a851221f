//! pthread and C11 synchronisation. Signal masks are not hooked.

use super::identity::is_caller;
use super::time;
use crate::os::in_fiber_or;
use crate::pthread_sync::condition::Condition;
use crate::pthread_sync::mutex::{self, Mutex};
use crate::pthread_sync::rwlock::{self, Mode, RwLock};
use crate::pthread_sync::semaphore::{self, Semaphore};
use crate::pthread_sync::table::{self, Next};
use crate::pthread_sync::{AbsTimeout, acquire, once, thread};
use crate::real;
use crate::real_os::pool::offload;
use core::ffi::{c_int, c_void};
use libc::{
    clockid_t, pthread_barrier_t, pthread_cond_t, pthread_mutex_t, pthread_once_t,
    pthread_rwlock_t, pthread_spinlock_t, pthread_t, sem_t, timespec,
};
use squall_fiber::Lane;

/// The clock of functions that have no clock argument.
const REALTIME: clockid_t = libc::CLOCK_REALTIME;

fn knows_clock(clock: clockid_t) -> bool {
    matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_MONOTONIC)
}

/// Defines the three variants of a wait: plain, timed, and timed on a given clock.
macro_rules! waits {
    ($(
        $plain:ident $timed:ident $clocked:ident
        ($object:ident: $type:ty) = |$limit:ident| $wait:expr;
    )*) => {$(wrappers!(
        fn $plain($object: *mut $type) -> c_int {
            // Out of line, so that a thread needs no stack frame.
            #[inline(never)]
            unsafe fn in_fiber($object: *mut $type) -> c_int {
                let $limit = AbsTimeout::NONE;
                // SAFETY: the caller's own argument.
                unsafe { $wait }
            }
            if squall_fiber::in_fiber() { in_fiber($object) } else { real::$plain($object) }
        }

        fn $timed($object: *mut $type, time: *const timespec) -> c_int {
            $clocked($object, REALTIME, time)
        }

        fn $clocked($object: *mut $type, clock: clockid_t, time: *const timespec) -> c_int {
            if !knows_clock(clock) {
                // glibc rejects the call.
                return real::$clocked($object, clock, time);
            }
            let $limit = AbsTimeout::at(clock, time);
            $wait
        }
    );)*};
}

waits! {
    pthread_mutex_lock pthread_mutex_timedlock pthread_mutex_clocklock
        (mutex: pthread_mutex_t) = |limit| acquire(Mutex::new(mutex), limit);
    pthread_rwlock_rdlock pthread_rwlock_timedrdlock pthread_rwlock_clockrdlock
        (rwlock: pthread_rwlock_t) = |limit| acquire(RwLock::new(rwlock, Mode::Read), limit);
    pthread_rwlock_wrlock pthread_rwlock_timedwrlock pthread_rwlock_clockwrlock
        (rwlock: pthread_rwlock_t) = |limit| acquire(RwLock::new(rwlock, Mode::Write), limit);
    sem_wait sem_timedwait sem_clockwait
        (semaphore: sem_t) = |limit|
            semaphore::to_result(acquire(Semaphore::new(semaphore), limit));
}

wrappers!(
    fn pthread_mutex_trylock(mutex: *mut pthread_mutex_t) -> c_int {
        Mutex::new(mutex).try_lock()
    }

    fn pthread_mutex_unlock(mutex: *mut pthread_mutex_t) -> c_int {
        Mutex::new(mutex).unlock()
    }

    fn pthread_rwlock_trywrlock(rwlock: *mut pthread_rwlock_t) -> c_int {
        RwLock::new(rwlock, Mode::Write).try_lock()
    }

    fn pthread_rwlock_unlock(rwlock: *mut pthread_rwlock_t) -> c_int {
        rwlock::unlock(rwlock)
    }

    fn sem_post(semaphore: *mut sem_t) -> c_int {
        let result = real::sem_post(semaphore);
        table::released(semaphore as usize, Next::One);
        result
    }

    fn pthread_cond_wait(condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t) -> c_int {
        let in_glibc = move || real::pthread_cond_wait(condition, mutex);
        Condition::new(condition).wait(Mutex::new(mutex), AbsTimeout::NONE, &in_glibc)
    }

    fn pthread_cond_timedwait(
        condition: *mut pthread_cond_t,
        mutex: *mut pthread_mutex_t,
        time: *const timespec,
    ) -> c_int {
        let in_glibc = move || real::pthread_cond_timedwait(condition, mutex, time);
        let condition = Condition::new(condition);
        condition.wait(Mutex::new(mutex), AbsTimeout::at(condition.clock(), time), &in_glibc)
    }

    fn pthread_cond_clockwait(
        condition: *mut pthread_cond_t,
        mutex: *mut pthread_mutex_t,
        clock: clockid_t,
        time: *const timespec,
    ) -> c_int {
        let in_glibc = move || real::pthread_cond_clockwait(condition, mutex, clock, time);
        if !knows_clock(clock) {
            return in_glibc();
        }
        Condition::new(condition).wait(Mutex::new(mutex), AbsTimeout::at(clock, time), &in_glibc)
    }

    fn pthread_cond_signal(condition: *mut pthread_cond_t) -> c_int {
        if Condition::new(condition).signal(1) == 1 {
            return 0;
        }
        real::pthread_cond_signal(condition)
    }

    fn pthread_cond_broadcast(condition: *mut pthread_cond_t) -> c_int {
        Condition::new(condition).signal(usize::MAX);
        real::pthread_cond_broadcast(condition)
    }

    fn pthread_barrier_wait(barrier: *mut pthread_barrier_t) -> c_int {
        let wait = || real::pthread_barrier_wait(barrier);
        crate::in_world_or(
            |current, world| world.refuse(current, "pthread_barrier_wait").0,
            || thread::wait(&wait).unwrap_or_else(|| offload(Lane::Other, wait)),
        )
    }

    /// glibc's C11 types are the pthread types, but its C11 functions bypass the pthread hooks.
    fn mtx_lock(mutex: *mut pthread_mutex_t) -> c_int {
        to_c11(pthread_mutex_lock(mutex))
    }

    fn mtx_timedlock(mutex: *mut pthread_mutex_t, time: *const timespec) -> c_int {
        to_c11(pthread_mutex_timedlock(mutex, time))
    }

    fn mtx_unlock(mutex: *mut pthread_mutex_t) -> c_int {
        to_c11(pthread_mutex_unlock(mutex))
    }

    fn cnd_wait(condition: *mut pthread_cond_t, mutex: *mut pthread_mutex_t) -> c_int {
        to_c11(pthread_cond_wait(condition, mutex))
    }

    fn cnd_timedwait(
        condition: *mut pthread_cond_t,
        mutex: *mut pthread_mutex_t,
        time: *const timespec,
    ) -> c_int {
        to_c11(pthread_cond_timedwait(condition, mutex, time))
    }

    fn cnd_signal(condition: *mut pthread_cond_t) -> c_int {
        to_c11(pthread_cond_signal(condition))
    }

    fn cnd_broadcast(condition: *mut pthread_cond_t) -> c_int {
        to_c11(pthread_cond_broadcast(condition))
    }

    fn thrd_sleep(request: *const timespec, remaining: *mut timespec) -> c_int {
        match time::clock_nanosleep(REALTIME, 0, request, remaining) {
            0 => 0,
            libc::EINTR => -1,
            _ => -2,
        }
    }

    fn thrd_yield() {
        time::sched_yield();
    }
);

fiber_hooks!(
    fn pthread_spin_lock(lock: *mut pthread_spinlock_t) -> c_int {
        // SAFETY: the caller's own arguments.
        |current, _| unsafe { mutex::spin_lock(current, lock) }
    }

    /// glibc must not see a fiber join itself: version 2.43 takes the fiber for ended and frees it.
    fn pthread_join(thread: pthread_t, value: *mut *mut c_void) -> c_int {
        // SAFETY: the caller's own arguments, valid while it waits.
        |current, os| unsafe {
            if is_caller(thread) {
                return libc::EDEADLK;
            }
            if let Some(world) = os.world() {
                return crate::world::join(current, world, thread, value.as_mut());
            }
            // Save a pool thread if the target has already ended.
            match real::pthread_tryjoin_np(thread, value) {
                libc::EBUSY => offload(Lane::Other, || real::pthread_join(thread, value)),
                result => result,
            }
        }
    }

    fn pthread_timedjoin_np(
        thread: pthread_t,
        value: *mut *mut c_void,
        time: *const timespec,
    ) -> c_int {
        // SAFETY: the caller's own arguments, valid while it waits.
        |_, _| unsafe {
            if is_caller(thread) {
                return libc::EDEADLK;
            }
            offload(Lane::Other, || real::pthread_timedjoin_np(thread, value, time))
        }
    }

    fn pthread_clockjoin_np(
        thread: pthread_t,
        value: *mut *mut c_void,
        clock: clockid_t,
        time: *const timespec,
    ) -> c_int {
        // SAFETY: the caller's own arguments, valid while it waits.
        |_, _| unsafe {
            if is_caller(thread) {
                return libc::EDEADLK;
            }
            offload(Lane::Other, || real::pthread_clockjoin_np(thread, value, clock, time))
        }
    }
);

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C-unwind" fn pthread_once(
    control: *mut pthread_once_t,
    initialise: extern "C-unwind" fn(),
) -> c_int {
    in_fiber_or!(
        // SAFETY: the caller's own arguments.
        |current, _| unsafe { once::run(current, control, initialise) },
        // SAFETY: as above.
        || unsafe { real::pthread_once(control, initialise) }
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

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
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

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C-unwind" fn call_once(
    control: *mut pthread_once_t,
    initialise: extern "C-unwind" fn(),
) {
    // SAFETY: the caller's own arguments.
    unsafe { pthread_once(control, initialise) };
}
