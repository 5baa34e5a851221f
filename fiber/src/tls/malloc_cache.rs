//! Lends a thread's malloc cache (glibc's tcache) to the fibers that run on it.
//!
//! A cache holds up to 240 KiB, and glibc frees it only when a real thread ends. Sharing is safe
//! because glibc's malloc calls no hook, so no fiber suspends inside it. Other allocators free
//! their caches by a pthread key. For the threads that run fibers.

use super::glibc::{Glibc, own};
use super::{TlsBlock, mechanism};
use crate::sys;
use core::hint::black_box;

/// The words of a cache that include the list of its smallest pieces.
const HEAD_WORDS: usize = 32;

/// One thread's pointer to its cache.
#[derive(Clone, Copy)]
pub(crate) struct MallocCache {
    /// Of the pointer, from the thread pointer.
    offset: isize,
    address: usize,
}

impl MallocCache {
    /// `None` with another allocator, and if fibers may change threads inside malloc.
    pub(crate) fn of_this_thread() -> Option<Self> {
        Self::of_running_block()?;
        create_cache();
        Self::of_running_block()
    }

    /// Returns the cache that the caller uses: its thread's, also if it is a fiber.
    pub(super) fn of_running_block() -> Option<Self> {
        let offset = mechanism().ok()?.malloc_cache.filter(|_| !crate::foreign::is_enabled())?;
        // SAFETY: the offset is in the caller's block.
        Some(Self { offset, address: unsafe { own::<usize>(offset).read_volatile() } })
    }

    /// Finds the thread-local of libc whose target lists a piece exactly while that piece is free.
    pub(super) fn find_offset(glibc: &Glibc) -> Option<isize> {
        Self::find_among(&glibc.libc_image().step_by(size_of::<usize>()))
    }

    /// `offsets` are those of words in the caller's block.
    fn find_among(offsets: &(impl Iterator<Item = isize> + Clone)) -> Option<isize> {
        create_cache();
        let reader = CheckedReader::new()?;
        // SAFETY: the offsets are aligned and in the caller's block. Each piece is freed once.
        unsafe {
            // An allocation may refill the cache, and a full cache does not take the piece.
            let mut held = Vec::with_capacity(4);
            let found = (0..held.capacity()).find_map(|_| {
                let piece = black_box(libc::malloc(1)) as usize;
                let distance = |offset| {
                    let target = reader.read(own::<usize>(offset).read_volatile());
                    target.iter().position(|word| *word == piece)
                };
                libc::free(black_box(piece as *mut _));
                // An allocation just before the cache seems to list the piece too, but further on.
                let nearest = offsets.clone().filter_map(|at| Some((distance(at)?, at))).min();
                held.push(black_box(libc::malloc(1)));
                nearest.map(|(_, offset)| offset).filter(|offset| distance(*offset).is_none())
            });
            held.into_iter().for_each(|piece| libc::free(piece));
            found
        }
    }

    /// # Safety
    /// Until it borrows another cache, the block runs only on the thread that owns this one.
    #[inline(always)]
    pub(crate) unsafe fn lend_to(self, block: &TlsBlock) {
        // SAFETY: all blocks have the same layout.
        unsafe { *block.at(self.offset) = self.address };
    }
}

/// glibc creates a thread's cache on its first allocation, or from 2.42 on its first free.
fn create_cache() {
    // SAFETY: frees what it has allocated.
    unsafe { libc::free(black_box(libc::malloc(1))) };
}

/// Reads memory through a pipe, so that the kernel refuses a word that is not an address.
struct CheckedReader([i32; 2]);

impl CheckedReader {
    fn new() -> Option<Self> {
        let mut ends = [0; 2];
        let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
        // SAFETY: fills the two descriptors.
        let result = unsafe {
            sys::raw_syscall(libc::SYS_pipe2, [&raw mut ends as i64, flags.into(), 0, 0, 0, 0])
        };
        (result == 0).then(|| Self(ends))
    }

    /// Returns zeroes if the memory is not readable.
    fn read(&self, address: usize) -> [usize; HEAD_WORDS] {
        let mut words = [0; HEAD_WORDS];
        let bytes = size_of_val(&words) as i64;
        // SAFETY: the kernel checks the source, and the target has that size.
        unsafe {
            sys::raw_syscall(libc::SYS_write, [self.0[1].into(), address as i64, bytes, 0, 0, 0]);
            sys::raw_syscall(
                libc::SYS_read,
                [self.0[0].into(), &raw mut words as i64, bytes, 0, 0, 0],
            );
        }
        words
    }
}

impl Drop for CheckedReader {
    fn drop(&mut self) {
        for end in self.0 {
            // SAFETY: this value owns the descriptor.
            unsafe { sys::raw_syscall(libc::SYS_close, [end.into(), 0, 0, 0, 0, 0]) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::glibc::own_offset;
    use core::cell::Cell;

    /// The list of a thread's destructors can lie there, in an arena that another thread has left.
    #[test]
    fn allocation_before_the_cache_is_not_taken_for_it() {
        thread_local!(static NEIGHBOUR: Cell<usize> = const { Cell::new(0) });
        let Some(cache) = MallocCache::of_this_thread() else {
            let has_other_allocator = std::env::var_os("LD_PRELOAD").is_some();
            return assert!(has_other_allocator, "the cache of glibc's malloc was not found");
        };
        NEIGHBOUR.set(cache.address - 48);
        let neighbour = NEIGHBOUR.with(|word| own_offset(word.as_ptr()));
        let found = MallocCache::find_among(&[neighbour, cache.offset].into_iter());
        assert_eq!(found, Some(cache.offset));
    }
}
