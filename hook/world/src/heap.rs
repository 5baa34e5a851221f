//! An allocator for simulations.
//!
//! glibc caches freed memory per thread, and every fiber counts as a thread. A message between
//! fibers takes the slow path twice, which costs a tenth of a simulation's time. Here all fibers
//! share one free list per size class. One lock suffices, because a simulation has one busy thread.

use core::alloc::{GlobalAlloc, Layout};
use core::ptr::null_mut;
use squall_fiber::heap;
use squall_fiber::lock::Lock;
use std::alloc::System;

/// The alignment, and the step between the size classes up to `FINE_BYTES_MAX`.
const STEP_BYTES: usize = 16;
const FINE_BYTES_MAX: usize = 1024;
const FINE_CLASSES: usize = FINE_BYTES_MAX / STEP_BYTES;
/// Larger classes are powers of two up to this size. The system allocator serves the rest.
const BYTES_MAX: usize = 32 << 10;
const CLASSES: usize = FINE_CLASSES + (BYTES_MAX / FINE_BYTES_MAX).ilog2() as usize;
/// The size of the blocks that pieces are cut from.
const BLOCK_BYTES: usize = 1 << 20;

/// The `#[global_allocator]` for a program that runs simulations.
///
/// ```
/// #[global_allocator]
/// static HEAP: squall_hook_world::SharedHeap = squall_hook_world::SharedHeap;
/// assert_eq!(vec![1; 1000].len(), 1000);
/// ```
#[derive(Debug, Clone, Copy, Default)]
pub struct SharedHeap;

struct Free {
    /// The first free piece of each class; its first word is the address of the next.
    first: [*mut u8; CLASSES],
    /// What is left of the latest block.
    rest: *mut u8,
    rest_bytes: usize,
}

// SAFETY: the lists own the memory that they point to.
unsafe impl Send for Free {}

static FREE: Lock<Free> =
    Lock::new(Free { first: [null_mut(); CLASSES], rest: null_mut(), rest_bytes: 0 });

/// Returns the size class, or `None` if the system allocator serves the layout.
#[inline]
fn class_of(layout: Layout) -> Option<usize> {
    let bytes = layout.size();
    if layout.align() > STEP_BYTES || bytes > BYTES_MAX || bytes == 0 {
        return None;
    }
    Some(match bytes <= FINE_BYTES_MAX {
        true => (bytes - 1) / STEP_BYTES,
        false => FINE_CLASSES + ((bytes - 1) / FINE_BYTES_MAX).ilog2() as usize,
    })
}

fn bytes_of(class: usize) -> usize {
    if class < FINE_CLASSES {
        (class + 1) * STEP_BYTES
    } else {
        (2 * FINE_BYTES_MAX) << (class - FINE_CLASSES)
    }
}

impl Free {
    #[cold]
    fn cut(&mut self, class: usize) -> *mut u8 {
        let bytes = bytes_of(class);
        if self.rest_bytes < bytes {
            // The old block's rest, less than one piece, is lost. No malloc: the lock is held.
            let block = heap::Vec::<u128>::with_capacity_in(BLOCK_BYTES / STEP_BYTES, heap::Heap);
            let block = core::mem::ManuallyDrop::new(block).as_mut_ptr().cast();
            (self.rest, self.rest_bytes) = (block, BLOCK_BYTES);
        }
        let piece = self.rest;
        // SAFETY: `rest_bytes` follow, and they are enough.
        self.rest = unsafe { piece.add(bytes) };
        self.rest_bytes -= bytes;
        piece
    }
}

// SAFETY: a piece is allocated, in a free list, or in the rest of a block, and moves only under the
// lock. Its class is at least the requested size. It is aligned to `STEP_BYTES`, because blocks are
// and all sizes are multiples of it.
unsafe impl GlobalAlloc for SharedHeap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = class_of(layout) else {
            // SAFETY: the caller's own layout.
            return unsafe { System.alloc(layout) };
        };
        let mut free = FREE.lock();
        let piece = free.first[class];
        if piece.is_null() {
            return free.cut(class);
        }
        // SAFETY: a piece in a list has the address of the next, and is aligned for it.
        free.first[class] = unsafe { piece.cast::<*mut u8>().read() };
        piece
    }

    #[inline]
    unsafe fn dealloc(&self, piece: *mut u8, layout: Layout) {
        let Some(class) = class_of(layout) else {
            // SAFETY: the system has provided it.
            return unsafe { System.dealloc(piece, layout) };
        };
        let mut free = FREE.lock();
        // SAFETY: the piece is free and has space for a word.
        unsafe { piece.cast::<*mut u8>().write(free.first[class]) };
        free.first[class] = piece;
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if class_of(layout).is_none() {
            // SAFETY: the caller's own layout. Fresh pages are zero already, and need not be
            // touched.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: as above; a piece that is not null has that many bytes.
        unsafe {
            let piece = self.alloc(layout);
            if !piece.is_null() {
                piece.write_bytes(0, layout.size());
            }
            piece
        }
    }

    unsafe fn realloc(&self, piece: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller keeps to `Layout`'s rules for the new size.
        let wanted = unsafe { Layout::from_size_align_unchecked(bytes, layout.align()) };
        match (class_of(layout), class_of(wanted)) {
            // SAFETY: the system has provided it, and would provide the new one.
            (None, None) => unsafe { System.realloc(piece, layout, bytes) },
            (before, after) if before == after => piece,
            // SAFETY: the two do not overlap, and have at least the smaller size.
            _ => unsafe {
                let other = self.alloc(wanted);
                if !other.is_null() {
                    other.copy_from_nonoverlapping(piece, layout.size().min(bytes));
                    self.dealloc(piece, layout);
                }
                other
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_has_the_smallest_class_that_has_room() {
        for bytes in 1..=BYTES_MAX {
            let class = class_of(Layout::from_size_align(bytes, 8).unwrap()).unwrap();
            assert!(bytes_of(class) >= bytes, "{bytes}");
            assert!(class == 0 || bytes_of(class - 1) < bytes, "{bytes}");
        }
        assert_eq!(class_of(Layout::from_size_align(BYTES_MAX + 1, 8).unwrap()), None);
        assert_eq!(class_of(Layout::from_size_align(64, 64).unwrap()), None);
    }

    #[test]
    fn pieces_keep_their_content_and_do_not_overlap() {
        let heap = SharedHeap;
        let mut pieces: Vec<(*mut u8, Layout, u8)> = Vec::new();
        for round in 0..20_000_usize {
            let bytes = 1 + round * 7919 % 40_000 / (1 + round % 50);
            let layout = Layout::from_size_align(bytes, 8).unwrap();
            // SAFETY: the layouts are those that the pieces have, and each is given back once.
            unsafe {
                let piece = heap.alloc(layout);
                piece.write_bytes(round as u8, bytes);
                pieces.push((piece, layout, round as u8));
                if round % 3 > 0 {
                    let (piece, layout, content) = pieces.swap_remove(round * 31 % pieces.len());
                    let grown = 1 + layout.size() * (round % 4) / 2;
                    let piece = heap.realloc(piece, layout, grown);
                    let kept = core::slice::from_raw_parts(piece, layout.size().min(grown));
                    assert!(kept.iter().all(|byte| *byte == content));
                    heap.dealloc(piece, Layout::from_size_align(grown, 8).unwrap());
                }
            }
        }
        for (piece, layout, _) in pieces {
            // SAFETY: as above.
            unsafe { heap.dealloc(piece, layout) };
        }
    }
}
