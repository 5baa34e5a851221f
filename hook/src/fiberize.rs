//! What the hooks add for `hook/fiberize`, which compiles them with `cfg(fiberize)`.
//!
//! In that build the hooks are not exported: fiberize's own functions call them. Cancellation also
//! ends waits for locks and futexes, with `ECANCELED`, so that fiberize can move the fiber.

pub use crate::pthread_sync::NEEDS_THREAD;

use crate::pthread_sync::mutex::Mutex;
use crate::pthread_sync::rwlock::{Mode, RwLock};
use crate::pthread_sync::{Request, Scope};
use crate::{per_thread, pthread_sync};
use core::ffi::c_long;
use core::sync::atomic::AtomicU32;

thread_local! {
    static CONDITION_WORD: AtomicU32 = const { AtomicU32::new(0) };
}

/// Returns the futex on which the calling thread waits for condition variables. Any value but 0
/// ends its current or next wait.
pub fn condition_word() -> *const AtomicU32 {
    CONDITION_WORD.with(core::ptr::from_ref)
}

/// Makes threads release mutexes through the hooks from now on, also in condition waits.
pub fn expect_fibers() {
    pthread_sync::table::expect_fibers();
}

/// Whether the kernel or another process reads the id of the mutex's owner.
///
/// # Safety
/// The mutex is valid.
#[inline]
pub unsafe fn mutex_needs_kernel_id(mutex: *mut libc::pthread_mutex_t) -> bool {
    // SAFETY: by the contract.
    unsafe { Mutex::new(mutex) }.scope() == Scope::Owned
}

/// Whether another process reads the id of the lock's writer.
///
/// # Safety
/// The lock is valid.
#[inline]
pub unsafe fn writer_needs_kernel_id(rwlock: *mut libc::pthread_rwlock_t) -> bool {
    // SAFETY: by the contract.
    unsafe { RwLock::new(rwlock, Mode::Write) }.scope() == Scope::Owned
}

/// Whether the system call changes state that the kernel keeps for the calling thread.
pub fn changes_caller(number: c_long, mut arguments: [c_long; 6]) -> bool {
    per_thread::changes_caller(number, &mut arguments)
}
