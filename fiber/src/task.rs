//! A fiber's closure and later its result, stored inside the fiber if they fit.
//!
//! A box would be allocated from the spawner's malloc cache and freed into another, so every spawn
//! would take malloc's slow path.
//!
//! The storage has one owner at a time: the spawner until the fiber is queued, the fiber until it
//! has ended, then the join handle. A detached fiber drops its result itself. If it is detached
//! while it ends, its worker becomes the owner and spawns a fiber for the drop.

use crate::fiber::Inner;
use core::cell::{Cell, UnsafeCell};
use core::mem::MaybeUninit;
use core::panic::AssertUnwindSafe;
use std::panic::catch_unwind;
use std::thread;

/// Enough for a closure with a few captures.
const WORDS: usize = 6;
type Words = [MaybeUninit<usize>; WORDS];

pub(crate) struct Task {
    words: UnsafeCell<Words>,
    has_result: Cell<bool>,
    kind: &'static Kind,
}

/// The vtable for one closure type.
struct Kind {
    run: unsafe fn(&Inner),
    discard: unsafe fn(&Task),
    drop_result: unsafe fn(&Task),
}

/// Whether a value is stored inline. Otherwise it is boxed.
const fn fits<T>() -> bool {
    size_of::<T>() <= size_of::<Words>() && align_of::<T>() <= align_of::<Words>()
}

impl Task {
    /// Stores a function. It must be run or discarded, or it leaks.
    pub(crate) fn new<F, T>(f: F) -> Self
    where
        F: FnOnce() -> T,
    {
        let task = Self {
            words: UnsafeCell::new([MaybeUninit::uninit(); WORDS]),
            has_result: Cell::new(false),
            kind: const {
                &Kind {
                    run: run::<F, T>,
                    // SAFETY: `new` has stored an `F`; see the contract of `discard`.
                    discard: |task| drop(unsafe { task.take::<F>() }),
                    // SAFETY: `run` has stored the result; see the contract of `drop_result`.
                    drop_result: |task| drop(unsafe { task.take::<thread::Result<T>>() }),
                }
            },
        };
        // SAFETY: the task is not shared yet.
        unsafe { task.put(f) };
        task
    }

    /// # Safety
    /// Called once, by the fiber itself.
    pub(crate) unsafe fn run(fiber: &Inner) {
        // SAFETY: by the contract; `run` was made for the function that `new` has stored.
        unsafe { (fiber.task.kind.run)(fiber) };
    }

    /// # Safety
    /// The closure has not run and never will.
    pub(crate) unsafe fn discard(&self) {
        // SAFETY: by the contract.
        unsafe { (self.kind.discard)(self) };
    }

    /// # Safety
    /// The caller owns the storage, and the closure has run with result type `T`.
    pub(crate) unsafe fn take_result<T>(&self) -> Option<thread::Result<T>> {
        // SAFETY: by the contract, and there is one.
        self.has_result.replace(false).then(|| unsafe { self.take() })
    }

    /// # Safety
    /// The caller owns the storage.
    pub(crate) unsafe fn has_result(&self) -> bool {
        self.has_result.get()
    }

    /// # Safety
    /// The caller owns the storage.
    pub(crate) unsafe fn drop_result(&self) {
        if self.has_result.replace(false) {
            // SAFETY: by the contract, and there is one.
            unsafe { (self.kind.drop_result)(self) };
        }
    }

    /// # Safety
    /// The caller owns the storage, which is empty.
    unsafe fn put<V>(&self, value: V) {
        let words = self.words.get();
        // SAFETY: by the contract. `fits` checks size and alignment; a thin pointer always fits.
        unsafe {
            if fits::<V>() {
                words.cast::<V>().write(value);
            } else {
                words.cast::<*mut V>().write(Box::into_raw(Box::new(value)));
            }
        }
    }

    /// # Safety
    /// The caller owns the storage, which holds a `V`.
    unsafe fn take<V>(&self) -> V {
        let words = self.words.get();
        // SAFETY: as in `put`, which wrote it; a box's address came from `into_raw`.
        unsafe {
            if fits::<V>() {
                words.cast::<V>().read()
            } else {
                *Box::from_raw(words.cast::<*mut V>().read())
            }
        }
    }
}

/// # Safety
/// As [`Task::run`], with the types of the stored function.
unsafe fn run<F, T>(fiber: &Inner)
where
    F: FnOnce() -> T,
{
    let task = &fiber.task;
    // SAFETY: `new` has stored an `F`, and the fiber runs once.
    let f = unsafe { task.take::<F>() };
    let result = catch_unwind(AssertUnwindSafe(f));
    // SAFETY: the storage is empty, and the fiber's until it has ended.
    unsafe { task.put(result) };
    task.has_result.set(true);
    if fiber.completion.is_detached() {
        // SAFETY: as above.
        unsafe { task.drop_result() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_size_and_alignment_come_back() {
        #[repr(align(64))]
        #[derive(PartialEq, Debug, Clone, Copy)]
        struct Aligned(u8);
        let task = Task::new(|| ());
        // SAFETY: one thread, put and take in turns; the unit function that was stored needs no
        // drop.
        unsafe {
            task.put([7u64; 6]);
            assert_eq!(task.take::<[u64; 6]>(), [7; 6]);
            task.put([9u8; 1000]);
            assert_eq!(task.take::<[u8; 1000]>(), [9; 1000]);
            task.put(Aligned(3));
            assert_eq!(task.take::<Aligned>(), Aligned(3));
            task.put(String::from("owned"));
            assert_eq!(task.take::<String>(), "owned");
        }
    }
}
