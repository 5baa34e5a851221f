//! Lets a fiber stand for the kernel thread that runs it, in glibc's locks. For `loan.rs`.

use super::glibc::{self, own};
use super::mechanism;
use crate::{arch, context, sys};
use core::ffi::{c_int, c_void};
use core::mem::MaybeUninit;
use core::num::NonZeroUsize;
use core::sync::atomic::{AtomicI32, Ordering};

/// `struct _pthread_cleanup_buffer`.
type CleanupBuffer = MaybeUninit<[usize; 4]>;

// `pthread_cancel` and `longjmp` run these handlers. Neither may skip a Rust destructor.
unsafe extern "C" {
    fn _pthread_cleanup_push(
        buffer: *mut CleanupBuffer,
        routine: extern "C" fn(*mut c_void),
        argument: *mut c_void,
    );
    fn _pthread_cleanup_pop(buffer: *mut CleanupBuffer, execute: c_int);
}

fn own_id<'a>() -> Option<&'a AtomicI32> {
    // SAFETY: every block has the field, and the callers keep no reference.
    Some(unsafe { AtomicI32::from_ptr(own(mechanism().ok()?.glibc.thread_id)) })
}

/// Calls `f` while the caller's block has the id of `thread`.
///
/// # Safety
/// `thread` is alive.
pub(crate) unsafe fn with_id_of<R>(thread: libc::pthread_t, f: impl FnOnce() -> R) -> R {
    extern "C" fn restore(id: *mut c_void) {
        own_id().inspect(|own| own.store(id as usize as i32, Ordering::Relaxed));
    }
    let Some(own) = own_id() else { return f() };
    let mut buffer = CleanupBuffer::uninit();
    // SAFETY: all blocks have one layout. The buffer is removed before its frame ends.
    unsafe {
        let distance = thread.wrapping_sub(libc::pthread_self()) as usize;
        let id = *((own.as_ptr() as usize).wrapping_add(distance) as *const i32);
        _pthread_cleanup_push(&mut buffer, restore, own.load(Ordering::Relaxed) as usize as _);
        own.store(id, Ordering::Relaxed);
        let result = f();
        _pthread_cleanup_pop(&mut buffer, 1);
        result
    }
}

/// Makes the kernel mark the robust mutexes in the caller's block when the calling thread ends.
pub(crate) fn register_robust_list() {
    let Ok(mechanism) = mechanism() else { return };
    let head = own::<[usize; 3]>(mechanism.glibc.robust_list);
    // SAFETY: a fiber's block is never freed, and a thread's lasts as long as the thread.
    unsafe {
        let arguments = [head as i64, size_of::<[usize; 3]>() as i64, 0, 0, 0, 0];
        sys::raw_syscall(libc::SYS_set_robust_list, arguments);
    }
}

/// The thread pointer that the calling kernel thread was created with.
pub(crate) fn original_thread_pointer() -> Option<usize> {
    let glibc = &mechanism().ok()?.glibc;
    let carrier = context::with_current(|current| {
        current.filter(|own| own.inner().dedicated.is_active.get()).map(|own| own.carrier())
    });
    if let Some(carrier) = carrier {
        return (carrier as usize).checked_add_signed(-glibc.pthread);
    }
    if own_id()?.load(Ordering::Relaxed) == sys::thread_id() {
        return Some(arch::thread_pointer());
    }
    // This is a worker, which never registers the list of a fiber.
    let Some(head) = NonZeroUsize::new(glibc::robust_list_head() as usize) else {
        // In an emulator. Unlike the kernel's answer, this one is missing during a switch.
        let carrier = context::with_current(|current| current.map(|own| own.carrier()))?;
        return (carrier as usize).checked_add_signed(-glibc.pthread);
    };
    head.get().checked_add_signed(-glibc.robust_list)
}
