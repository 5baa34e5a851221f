//! The runtime's own heap, for the three runtime crates.
//!
//! The program's allocator may take a hooked lock, and so may suspend a fiber or wait for one that
//! is suspended. The runtime therefore never calls it under a [`Lock`], after a wait has begun, or
//! while it uses a worker's state. Its collections live here, in memory straight from the kernel.
//! `hook/tests/allocators.rs` holds the rule.
//!
//! # Blocking
//! Nothing here suspends a fiber.
//!
//! ```
//! let mut queue = squall_fiber::heap::Queue::new();
//! queue.push_back("first");
//! assert_eq!(queue.pop_front(), Some("first"));
//! ```

use crate::lock::Lock;
use crate::{arena, sys};
use allocator_api2::alloc::{AllocError, Allocator, Layout};
use core::ptr::NonNull;

/// A vector on the runtime's heap.
pub type Vec<T> = allocator_api2::vec::Vec<T, Heap>;
/// A box on the runtime's heap.
pub type Box<T> = allocator_api2::boxed::Box<T, Heap>;

/// Makes an empty vector.
pub const fn vec<T>() -> Vec<T> {
    Vec::new_in(Heap)
}

/// Collects items into a vector.
pub fn collect<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut all = vec();
    all.extend(items);
    all
}

/// Moves a value into a box.
pub fn boxed<T>(value: T) -> Box<T> {
    Box::new_in(value, Heap)
}

/// Smaller pieces are powers of two and are reused. Each larger piece is a mapping.
const POOLED_BYTES_MAX: usize = 64 << 10;
const ALIGNMENT_MAX: usize = 128;
const CLASSES: usize = POOLED_BYTES_MAX.ilog2() as usize + 1;

/// The address of the first free piece of each size. Its first word is the address of the next.
static FREE: [Lock<usize>; CLASSES] = [const { Lock::new(0) }; CLASSES];

/// The allocator of [`Vec`] and [`Box`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Heap;

fn piece_bytes(layout: Layout) -> usize {
    layout.size().max(layout.align()).max(size_of::<usize>()).next_power_of_two()
}

// SAFETY: a piece has at least the size and alignment of its layout. It belongs to its owner or to
// one free list, and moves between the two under the lock of that list.
unsafe impl Allocator for Heap {
    fn allocate(&self, layout: Layout) -> Result<NonNull<[u8]>, AllocError> {
        let bytes = piece_bytes(layout);
        let piece = match FREE.get(bytes.ilog2() as usize).map(Lock::lock) {
            _ if layout.align() > ALIGNMENT_MAX => None,
            None => sys::map(bytes),
            Some(first) if *first == 0 => arena::take(bytes, bytes.min(ALIGNMENT_MAX)),
            Some(mut first) => {
                let piece = *first as *mut usize;
                // SAFETY: `deallocate` has written this word.
                *first = unsafe { piece.read() };
                NonNull::new(piece.cast())
            }
        };
        Ok(NonNull::slice_from_raw_parts(piece.ok_or(AllocError)?, layout.size()))
    }

    unsafe fn deallocate(&self, piece: NonNull<u8>, layout: Layout) {
        // An empty box has never allocated.
        if layout.size() == 0 {
            return;
        }
        let bytes = piece_bytes(layout);
        // SAFETY: the piece came from `allocate` with this layout, and is not in use.
        unsafe {
            match FREE.get(bytes.ilog2() as usize).map(Lock::lock) {
                None => sys::unmap(piece, bytes),
                Some(mut first) => {
                    piece.cast::<usize>().write(*first);
                    *first = piece.as_ptr() as usize;
                }
            }
        }
    }
}

/// A first-in, first-out queue on the runtime's heap. std's `VecDeque` takes no allocator.
#[derive(Debug)]
pub struct Queue<T> {
    /// `None` before `head`, `Some` from there on.
    slots: Vec<Option<T>>,
    head: usize,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Queue<T> {
    /// Makes an empty queue, without allocation.
    pub const fn new() -> Self {
        Self { slots: vec(), head: 0 }
    }

    /// Counts the items.
    #[inline]
    pub fn len(&self) -> usize {
        self.slots.len() - self.head
    }

    /// Whether there is no item.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the item at a distance from the front.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.slots.get(self.head + index)?.as_ref()
    }

    /// Visits the items, oldest first.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots[self.head..].iter().flatten()
    }

    /// Adds an item in amortised constant time.
    #[inline]
    pub fn push_back(&mut self, item: T) {
        if self.head > self.len() + 16 {
            self.retain(|_| true);
        }
        self.slots.push(Some(item));
    }

    /// Takes the oldest item.
    #[inline]
    pub fn pop_front(&mut self) -> Option<T> {
        self.remove(0)
    }

    /// Takes the item at a distance from the front, in time proportional to that distance.
    #[inline]
    pub fn remove(&mut self, index: usize) -> Option<T> {
        if index + 1 == self.len() {
            return self.slots.pop()?;
        }
        let front = self.slots.get_mut(self.head..=self.head + index)?;
        front.rotate_right(1);
        self.head += 1;
        front[0].take()
    }

    /// Takes the oldest item that is wanted.
    #[inline]
    pub fn remove_first(&mut self, is_wanted: impl FnMut(&T) -> bool) -> Option<T> {
        let index = self.iter().position(is_wanted)?;
        self.remove(index)
    }

    /// Drops the items that `keep` refuses.
    #[inline(never)]
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.slots.retain(|slot| slot.as_ref().is_some_and(&mut keep));
        self.head = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn queue_matches_std(steps in proptest::collection::vec(0..9usize, 0..500)) {
            let (mut queue, mut model) = (Queue::new(), std::collections::VecDeque::new());
            for (item, step) in steps.into_iter().enumerate() {
                if step < 4 {
                    assert_eq!(queue.remove(step), model.remove(step));
                } else {
                    queue.push_back(item);
                    model.push_back(item);
                }
                assert!(queue.iter().eq(&model));
            }
        }
    }

    #[test]
    fn vectors_of_all_sizes_do_not_overlap() {
        let mut all = [vec(), vec(), vec()];
        (0..300_000).for_each(|number| all[number % 3].push(number));
        for (first, numbers) in all.into_iter().enumerate() {
            assert!(numbers.into_iter().eq((first..300_000).step_by(3)));
        }
    }
}
