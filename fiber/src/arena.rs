//! Memory for what every fiber has one of: zeroed, side by side, and never given back, so whoever takes it pools it.
//!
//! Not from malloc, which grows the heap of a thread other than the first by a system call for each page. And memory that stays mapped may be
//! looked at after its fiber has ended: a worker looks ahead in its queue, from which others steal.

use crate::lock::Lock;
use crate::sys;
use core::ops::Range;
use core::ptr::{self, NonNull};

/// Address space that is taken at a time; memory is what has been touched of it.
const MAPPING_BYTES: usize = 16 << 20;

/// What has been mapped and not been taken.
static FRESH: Lock<Range<usize>> = Lock::new(0..0);

/// A piece of that many zeroed bytes, less than a mapping's and aligned to at most a page; `None` without memory.
pub(crate) fn take(bytes: usize, alignment: usize) -> Option<NonNull<u8>> {
    let mut fresh = FRESH.lock();
    let mut start = fresh.start.next_multiple_of(alignment);
    if start + bytes > fresh.end {
        start = sys::map(MAPPING_BYTES)?.as_ptr().expose_provenance();
        fresh.end = start + MAPPING_BYTES;
    }
    fresh.start = start + bytes;
    NonNull::new(ptr::with_exposed_provenance_mut(start))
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
