//! An asymmetric fence, for Dekker's pattern with one frequent and one rare side.
//!
//! [`light`] is a compiler fence. [`heavy`] makes every thread of the process execute a full fence.
//! One thread writes A, calls `light` and reads B; another writes B, calls `heavy` and reads A. The
//! forced fence precedes the read of B or follows the write of A, so one sees the other's write.

#[cfg(not(loom))]
use crate::sys;
#[cfg(not(loom))]
use core::sync::atomic::{AtomicBool, Ordering, compiler_fence, fence};

/// Without `membarrier`, `light` is a full fence too.
#[cfg(not(loom))]
static HAS_MEMBARRIER: AtomicBool = AtomicBool::new(false);
#[cfg(not(loom))]
const MEMBARRIER_CMD_PRIVATE_EXPEDITED: i64 = 1 << 3;
#[cfg(not(loom))]
const MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED: i64 = 1 << 4;

#[cfg(not(loom))]
fn membarrier(command: i64) -> bool {
    // SAFETY: the call takes no memory.
    unsafe { sys::raw_syscall(libc::SYS_membarrier, [command, 0, 0, 0, 0, 0]) == 0 }
}

/// Must precede the first fence.
#[cfg(not(loom))]
pub(crate) fn prepare() {
    HAS_MEMBARRIER.store(membarrier(MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED), Ordering::SeqCst);
}

#[cfg(not(loom))]
#[inline(always)]
pub(crate) fn light() {
    if HAS_MEMBARRIER.load(Ordering::Relaxed) {
        compiler_fence(Ordering::SeqCst);
    } else {
        fence(Ordering::SeqCst);
    }
}

/// Takes 1 to 2 µs.
#[cfg(not(loom))]
pub(crate) fn heavy() {
    fence(Ordering::SeqCst);
    if HAS_MEMBARRIER.load(Ordering::Relaxed) {
        membarrier(MEMBARRIER_CMD_PRIVATE_EXPEDITED);
    }
}

/// Whether [`try_heavy`] is likely to succeed.
#[cfg(not(loom))]
pub(crate) fn has_heavy() -> bool {
    HAS_MEMBARRIER.load(Ordering::Relaxed)
}

/// A [`light`] fence that costs nothing, because the rare side can do without its fence.
#[cfg(not(loom))]
#[inline(always)]
pub(crate) fn light_for_try_heavy() {
    compiler_fence(Ordering::SeqCst);
}

/// Returns false if the kernel refuses. The caller must then assume that it has missed a write.
#[cfg(not(loom))]
pub(crate) fn try_heavy() -> bool {
    fence(Ordering::SeqCst);
    membarrier(MEMBARRIER_CMD_PRIVATE_EXPEDITED)
}

/// Loom models both sides as full fences.
#[cfg(loom)]
pub(crate) fn light() {
    loom::sync::atomic::fence(loom::sync::atomic::Ordering::SeqCst);
}

#[cfg(loom)]
pub(crate) use {light as heavy, light as light_for_try_heavy};

#[cfg(loom)]
pub(crate) fn try_heavy() -> bool {
    heavy();
    true
}

#[cfg(loom)]
pub(crate) fn has_heavy() -> bool {
    true
}

#[cfg(loom)]
pub(crate) fn prepare() {}
