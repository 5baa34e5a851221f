//! A counted reference to a fiber.
//!
//! It saves atomic operations and a malloc over `Arc`: a fiber starts with two references, the last
//! drop needs no read-modify-write, and the memory comes from the current worker's cache.

use crate::fiber::{Inner, NewFiber};
use crate::lock::Lock;
use crate::scheduler::Shared;
use crate::{arena, context, heap};
use core::alloc::Layout;
use core::mem::ManuallyDrop;
use core::ops::Deref;
use core::ptr::NonNull;
use core::sync::atomic::{Ordering, fence};
use std::alloc::handle_alloc_error;

/// An unused fiber allocation. Dropping it moves it to the global pool.
pub(crate) struct FreeFiber(NonNull<Inner>);

// SAFETY: the memory is owned and holds no value.
unsafe impl Send for FreeFiber {}

static POOL: Lock<heap::Vec<ManuallyDrop<FreeFiber>>> = Lock::new(heap::vec());

impl FreeFiber {
    fn take() -> Self {
        if let Some(memory) = POOL.lock().pop() {
            return ManuallyDrop::into_inner(memory);
        }
        let layout = Layout::new::<Inner>();
        let memory = arena::take(layout.size(), layout.align());
        Self(memory.unwrap_or_else(|| handle_alloc_error(layout)).cast())
    }
}

impl Drop for FreeFiber {
    fn drop(&mut self) {
        POOL.lock().push(ManuallyDrop::new(Self(self.0)));
    }
}

pub(crate) struct FiberRef(NonNull<Inner>);

// SAFETY: `Inner` may be shared between threads, and the count is atomic.
unsafe impl Send for FiberRef {}
// SAFETY: as above.
unsafe impl Sync for FiberRef {}

impl FiberRef {
    /// Creates a fiber with two references. The caller takes the second by [`FiberRef::from_raw`].
    #[inline(always)]
    pub(crate) fn new_pair(memory: Option<FreeFiber>, scheduler: &Shared, new: NewFiber) -> Self {
        let memory = ManuallyDrop::new(memory.unwrap_or_else(FreeFiber::take)).0;
        // SAFETY: the memory is owned and has the layout of `Inner`.
        Inner::write(unsafe { memory.cast().as_mut() }, scheduler, new);
        Self(memory)
    }

    /// # Safety
    /// The caller transfers one reference, or never drops the result.
    #[inline(always)]
    pub(crate) unsafe fn from_raw(fiber: *const Inner) -> Self {
        // SAFETY: a counted fiber is not at address 0.
        Self(unsafe { NonNull::new_unchecked(fiber.cast_mut()) })
    }

    /// # Safety
    /// Another reference keeps the fiber alive.
    pub(crate) unsafe fn from_borrowed(fiber: *const Inner) -> Self {
        // SAFETY: by the contract; the clone counts itself, and the first never drops.
        unsafe { ManuallyDrop::new(Self::from_raw(fiber)).deref().clone() }
    }

    #[inline(always)]
    pub(crate) fn as_ptr(&self) -> *const Inner {
        self.0.as_ptr()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Deref for FiberRef {
    type Target = Inner;
    #[inline(always)]
    fn deref(&self) -> &Inner {
        // SAFETY: this reference keeps it.
        unsafe { self.0.as_ref() }
    }
}

impl Clone for FiberRef {
    #[inline]
    fn clone(&self) -> Self {
        let before = self.references.fetch_add(1, Ordering::Relaxed);
        if before > u32::MAX / 2 {
            // An overflow by leaked references would free a fiber that is in use.
            std::process::abort();
        }
        Self(self.0)
    }
}

impl Drop for FiberRef {
    #[inline]
    fn drop(&mut self) {
        // The last reference cannot be cloned concurrently.
        if self.references.load(Ordering::Acquire) != 1 {
            if self.references.fetch_sub(1, Ordering::Release) != 1 {
                return;
            }
            fence(Ordering::Acquire);
        }
        // SAFETY: this was the last reference.
        unsafe { free(self.0) };
    }
}

/// Not inlined, so that the drop of any other reference is.
///
/// # Safety
/// No reference to the fiber is left.
#[inline(never)]
unsafe fn free(fiber: NonNull<Inner>) {
    // SAFETY: by the contract.
    unsafe { fiber.drop_in_place() };
    let memory = FreeFiber(fiber);
    context::with_worker(|worker| match worker {
        // SAFETY: the caller is on that worker's thread.
        Some((_, worker)) => unsafe { worker.cache_free_fiber(memory) },
        None => drop(memory),
    });
}
