//! What the hooks add for `hook/fiberize`, which compiles them with `cfg(fiberize)`.
//!
//! In that build the hooks are not exported: fiberize's own functions call them. Cancellation also
//! ends waits for locks and futexes, with `ECANCELED`, so that fiberize can move the fiber.

pub use crate::pthread_sync::NEEDS_THREAD;
pub use crate::pthread_sync::condition::moves::resume_condition_wait;

use crate::pthread_sync::mutex::Mutex;
use crate::pthread_sync::rwlock::{Mode, RwLock};
use crate::pthread_sync::{Request, Scope};
use crate::{modules, per_thread, pthread_sync};
use core::ffi::{c_long, c_void};
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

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

pub use crate::per_thread::call_alone;
pub use crate::real_os::disk::position::note_child;
pub use crate::symbols::clones::CloneFlags;

/// Whether the system call ties an object to the calling thread.
pub fn binds_caller(number: c_long, mut arguments: [c_long; 6]) -> bool {
    per_thread::binds_caller(number, &mut arguments)
}

/// Whether the system call changes state that the kernel keeps for the calling thread.
pub fn changes_caller(number: c_long, mut arguments: [c_long; 6]) -> bool {
    per_thread::changes_caller(number, &mut arguments)
}

/// Makes the dynamic linker call `new` for `calloc`, which it has a pointer to from glibc 2.32 on.
///
/// # Safety
/// `new` behaves as `calloc`, and returns memory of the same allocator.
pub unsafe fn replace_calloc_of_linker(new: unsafe extern "C" fn(usize, usize) -> *mut c_void) {
    // SAFETY: by the contract.
    unsafe { replace_in_linker(libc::calloc as *const () as usize, new as usize) };
}

/// Makes the dynamic linker call `new` for `free`.
///
/// # Safety
/// `new` behaves as `free`.
pub unsafe fn replace_free_of_linker(new: unsafe extern "C" fn(*mut c_void)) {
    // SAFETY: by the contract.
    unsafe { replace_in_linker(libc::free as *const () as usize, new as usize) };
}

/// # Safety
/// The function at the address `new` behaves as the function at `old`.
unsafe fn replace_in_linker(old: usize, new: usize) {
    let in_linker = crate::real::next_symbol(c"_rtld_global_ro") as usize;
    modules::each(|module| {
        if !module.contains(in_linker) {
            return;
        }
        let places = module.segments(libc::PT_GNU_RELRO).flat_map(|data| {
            (data.start.next_multiple_of(size_of::<usize>())..data.end).step_by(size_of::<usize>())
        });
        // SAFETY: the places are aligned words of the linker, which no longer writes them.
        let mut words = places.map(|place| unsafe { AtomicUsize::from_ptr(place as *mut usize) });
        if let Some(word) = words.find(|word| word.load(Ordering::Relaxed) == old) {
            module.unprotected(|| word.store(new, Ordering::Release));
        }
    });
}
