//! A bump allocator for per-fiber memory. It never frees, so its users pool what they take.
//!
//! malloc grows a secondary arena by one system call per page. Also, a worker may prefetch from a
//! fiber that was stolen and has ended, so the memory must stay mapped.

use crate::lock::Lock;
use crate::sys;
use core::ops::Range;
use core::ptr::{self, NonNull};

/// Address space mapped at a time. Only touched pages take memory.
const MAPPING_BYTES: usize = 16 << 20;

/// The unused part of the last mapping.
pub(crate) struct Arena(Lock<Range<usize>>);

impl Arena {
    pub(crate) const fn new() -> Self {
        Self(Lock::new(0..0))
    }

    /// Allocates zeroed memory: less than [`MAPPING_BYTES`], aligned to at most a page.
    pub(crate) fn take(&self, bytes: usize, alignment: usize) -> Option<NonNull<u8>> {
        let mut fresh = self.0.lock();
        let mut start = fresh.start.next_multiple_of(alignment);
        if start + bytes > fresh.end {
            start = sys::map(MAPPING_BYTES)?.as_ptr().expose_provenance();
            fresh.end = start + MAPPING_BYTES;
        }
        fresh.start = start + bytes;
        NonNull::new(ptr::with_exposed_provenance_mut(start))
    }
}

/// Allocates from the general arena.
pub(crate) fn take(bytes: usize, alignment: usize) -> Option<NonNull<u8>> {
    static GENERAL: Arena = Arena::new();
    GENERAL.take(bytes, alignment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_zeroed_and_apart() {
        const BYTES: usize = 4288;
        let mut taken = Vec::new();
        // Beyond the first mapping.
        for _ in 0..MAPPING_BYTES / BYTES + 100 {
            let piece = take(BYTES, 64).expect("there is memory");
            assert!(piece.as_ptr().addr().is_multiple_of(64));
            taken.push(piece.as_ptr().addr());
            if taken.len() % 1000 == 1 {
                // SAFETY: the piece is this test's own.
                let bytes = unsafe { core::slice::from_raw_parts_mut(piece.as_ptr(), BYTES) };
                assert!(bytes.iter().all(|byte| *byte == 0));
                bytes.fill(0xA5);
            }
        }
        taken.sort_unstable();
        assert!(taken.windows(2).all(|pair| pair[0] + BYTES <= pair[1]));
    }
}
