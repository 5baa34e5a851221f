//! Mutexes, read-write locks, condition variables, semaphores and barriers.
//!
//! They follow the protocol of `waits.rs`, but most return their error number, and no signal ends
//! them.
//!
//! `pthread_once` is not exported: its routine is the program's code, which must stay movable.

use core::ffi::c_int;

use squall_fiberize_hooks::fiberize as hooks;

use super::cancel::test_cancel;
use super::waits::{attempt, interruptible, on_carrier, restartable, spend_budget};
use super::{Call, Word, to_c11};
use crate::report::Reason;
use crate::{moves, place};

export! {
    sem_wait => |call| or_on_carrier(call, restartable(call));
    // SA_RESTART does not apply to a wait with a timeout.
    sem_timedwait sem_clockwait => |call| or_on_carrier(call, interruptible(call));
    pthread_mutex_lock pthread_mutex_timedlock pthread_mutex_clocklock => mutex;
    pthread_mutex_trylock => |call| yield_if_busy(mutex(call));
    pthread_rwlock_trywrlock => |call| yield_if_busy(writer(call));
    pthread_rwlock_wrlock pthread_rwlock_timedwrlock pthread_rwlock_clockwrlock => writer;
    pthread_rwlock_rdlock pthread_rwlock_timedrdlock pthread_rwlock_clockrdlock pthread_spin_lock
        => lock;
    pthread_barrier_wait => on_carrier;
    pthread_cond_wait pthread_cond_timedwait pthread_cond_clockwait => condition;
    mtx_lock => |call| to_c11(lock(call.to(&pthread_mutex_lock::SYMBOL)));
    mtx_timedlock => |call| to_c11(lock(call.to(&pthread_mutex_timedlock::SYMBOL)));
    cnd_wait => |call| to_c11(condition(call.to(&pthread_cond_wait::SYMBOL)));
    cnd_timedwait => |call| to_c11(condition(call.to(&pthread_cond_timedwait::SYMBOL)));
    pthread_mutex_unlock pthread_rwlock_unlock pthread_cond_signal pthread_cond_broadcast sem_post
    mtx_unlock cnd_signal cnd_broadcast => release;
}

/// Repeats a call on a carrier if the hook has asked for that.
#[inline(always)]
fn or_on_carrier(call: Call, result: Word) -> Word {
    if result as c_int != hooks::NEEDS_THREAD {
        return result;
    }
    moves::borrow(Reason::Blocks);
    if place::has_kernel_thread() { call.hook() } else { call.libc() }
}

fn mutex(call: Call) -> Word {
    // SAFETY: the caller passes a mutex.
    if unsafe { hooks::mutex_needs_kernel_id(call.pointer(0)) } {
        moves::pin_caller(Reason::OwnsLock);
    }
    lock(call)
}

fn writer(call: Call) -> Word {
    // SAFETY: the caller passes a read-write lock.
    if unsafe { hooks::writer_needs_kernel_id(call.pointer(0)) } {
        moves::pin_caller(Reason::OwnsLock);
    }
    lock(call)
}

/// The caller may spin, while the holder waits for its worker.
fn yield_if_busy(result: Word) -> Word {
    if result as c_int == libc::EBUSY {
        spend_budget();
    }
    result
}

#[inline(always)]
fn lock(call: Call) -> Word {
    let result = attempt(call);
    moves::follow_pin();
    // A pin has ended the wait, which continues on the carrier.
    let result = if result as c_int == libc::ECANCELED { call.hook() } else { result };
    or_on_carrier(call, result)
}

/// As in every wait, the check forgets a handler that has left by `longjmp`. Sysmon cannot
/// tell that later, if the fiber then computes on a stack of the program's.
fn release(call: Call) -> Word {
    place::is_in_handler();
    call.hook()
}

fn condition(call: Call) -> Word {
    moves::give_back();
    test_cancel();
    let mut result = or_on_carrier(call, attempt(call));
    if result as c_int == libc::ECANCELED {
        // A pin has ended the wait, which continues on the carrier.
        moves::follow_pin();
        moves::borrow(Reason::Blocks);
        // SAFETY: the caller's mutex lasts as long as its call.
        result = unsafe { hooks::resume_condition_wait() }.into();
    }
    if result as c_int == libc::EINTR {
        // `pthread_cancel` has ended the wait. If that is disabled, this is a spurious wake-up.
        test_cancel();
        return 0;
    }
    moves::follow_pin();
    result
}
