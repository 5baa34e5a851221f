//! Maps and guards fiber stacks. `stack_pool.rs` reuses them.
//!
//! One mapping (a slab) holds many stacks. With a mapping and a guard per stack, `vm.max_map_count`
//! (65,530) would allow about 32,000 fibers.
//!
//! ```text
//!   slab:  | guard | stack 0 ......... <- grows down | guard | stack 1 ......... | ...
//!          ^ low addresses                      base ^
//! ```
//!
//! Slabs are never unmapped.

use crate::{heap, sys};
use core::sync::atomic::{AtomicUsize, Ordering};
use std::io;
use std::sync::OnceLock;

/// The default stack size. Only touched pages take memory.
pub const STACK_BYTES_DEFAULT: usize = 256 * 1024;
const STACK_BYTES_MIN: usize = 16 * 1024;
const STACK_BYTES_MAX: usize = 1 << 30;
/// Holds 64 stacks of the default size.
const SLAB_BYTES: usize = 16 * 1024 * 1024;
/// Linux 6.13: a guard that is a mark in the page table and costs no mapping.
const MADV_GUARD_INSTALL: libc::c_int = 102;
/// Linux 6.15. A real pidfd would take the number that the program expects from its next `open`.
const PIDFD_SELF: i64 = -10_000;
const CACHE_LINE_BYTES: usize = 64;
/// Number of start offsets. They span half a page, so that most fibers fit in the other half.
const COLOURS: usize = 32;
/// The lowest word of a stack without a guard page.
const CANARY: usize = 0x5175_6C6C_C0A1_A7ED_u64 as usize;

/// How the end of a stack is guarded; the best that the kernel offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardMethod {
    /// `MADV_GUARD_INSTALL`: an access faults, and a million guards are one mapping.
    GuardInstall,
    /// `mprotect`: an access faults; about 32,000 fit in a process.
    Mprotect,
    /// A known pattern, checked when the fiber ends: an overflow is noticed late.
    Canary,
}

/// Returns the method that guards new stacks.
pub fn guard_method() -> GuardMethod {
    static METHOD: OnceLock<GuardMethod> = OnceLock::new();
    *METHOD.get_or_init(|| {
        let Ok(page) = map(page_bytes()) else { return GuardMethod::Mprotect };
        // SAFETY: the page was just mapped and is not shared.
        let installed =
            unsafe { libc::madvise(page as *mut _, page_bytes(), MADV_GUARD_INSTALL) } == 0;
        // SAFETY: as above; unmapping ends its use.
        unsafe { libc::munmap(page as *mut _, page_bytes()) };
        if installed { GuardMethod::GuardInstall } else { GuardMethod::Mprotect }
    })
}

#[derive(Debug)]
pub(crate) struct FiberStack {
    /// The lowest address, where the guard is.
    bottom: usize,
    bytes: usize,
    guard: GuardMethod,
}

impl FiberStack {
    /// Includes the guard.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn guard_range(&self) -> core::ops::Range<usize> {
        self.bottom..self.bottom + page_bytes()
    }

    /// Returns the initial stack pointer. Its offset varies between neighbours (cache colouring):
    /// otherwise fibers at equal depth would compete for the same few cache sets.
    pub(crate) fn top(&self) -> usize {
        let colour = self.bottom / self.bytes % COLOURS;
        self.bottom + self.bytes - colour * CACHE_LINE_BYTES
    }

    /// Returns how deep the stack has been touched; `None` if `mincore` fails.
    pub(crate) fn resident_depth_bytes(&self) -> Option<usize> {
        let mut pages = [0u8; 2048];
        let (end, step) = (self.bottom + self.bytes, pages.len() * page_bytes());
        for low in (self.guard_range().end..end).step_by(step) {
            let bytes = step.min(end - low);
            // SAFETY: the range is mapped, and there is a byte for each of its pages.
            if unsafe { libc::mincore(low as *mut _, bytes, pages.as_mut_ptr()) } != 0 {
                return None;
            }
            if let Some(page) = pages[..bytes / page_bytes()].iter().position(|it| it & 1 != 0) {
                return Some(end - low - page * page_bytes());
            }
        }
        Some(0)
    }

    /// Frees the pages deeper than `keep_bytes`.
    pub(crate) fn trim(&self, keep_bytes: usize) {
        let keep_bytes = keep_bytes.next_multiple_of(page_bytes()).min(self.bytes);
        // SAFETY: the pages hold no live frames.
        unsafe { discard(self.guard_range().end..self.bottom + self.bytes - keep_bytes) };
    }

    pub(crate) fn check_canary(&self) {
        if self.guard == GuardMethod::Canary {
            // SAFETY: the stack is mapped and, being released, not in use.
            let word = unsafe { core::ptr::read_volatile(self.bottom as *const usize) };
            assert_eq!(word, CANARY, "a fiber overflowed its stack of {} bytes", self.bytes);
        }
    }
}

/// Frees all pages of unused stacks. Neighbours share a system call, which keeps their guards.
pub(crate) fn free_pages(stacks: &mut [FiberStack]) {
    stacks.sort_unstable_by_key(|stack| stack.bottom);
    let are_neighbours = |lower: &FiberStack, upper: &FiberStack| {
        lower.bottom + lower.bytes == upper.bottom && upper.guard != GuardMethod::Canary
    };
    for run in stacks.chunk_by(are_neighbours) {
        let highest = &run[run.len() - 1];
        // SAFETY: a running fiber owns its stack, so these hold no live frames.
        unsafe { discard(run[0].guard_range().end..highest.bottom + highest.bytes) };
    }
}

/// Frees pages of a private mapping. They read as zeroes afterwards.
///
/// # Safety
/// Nothing needs their contents.
pub(crate) unsafe fn discard(pages: core::ops::Range<usize>) {
    if !pages.is_empty() {
        // SAFETY: by the contract.
        unsafe { libc::madvise(pages.start as *mut _, pages.len(), libc::MADV_DONTNEED) };
    }
}

/// The number of size classes, which are the powers of two.
pub(crate) const CLASSES: usize = (STACK_BYTES_MAX / STACK_BYTES_MIN).trailing_zeros() as usize + 1;

pub(crate) fn class_of(bytes: usize) -> usize {
    let bytes = bytes.clamp(STACK_BYTES_MIN, STACK_BYTES_MAX).next_power_of_two();
    (bytes / STACK_BYTES_MIN).trailing_zeros() as usize
}

pub(crate) fn class_bytes(class: usize) -> usize {
    STACK_BYTES_MIN << class
}

/// Stacks that were ever mapped, and their bytes.
static MAPPED: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

/// Returns the number of stacks, used or free, and their address space in bytes.
pub(crate) fn mapped() -> (usize, usize) {
    let [stacks, bytes] = &MAPPED;
    (stacks.load(Ordering::Relaxed), bytes.load(Ordering::Relaxed))
}

/// Maps a slab and adds its stacks to `free`.
pub(crate) fn map_slab(class: usize, free: &mut heap::Vec<FiberStack>) -> io::Result<()> {
    let stack_bytes = class_bytes(class);
    let slab_bytes = SLAB_BYTES.max(stack_bytes);
    // The kernel aligns a multiple of 2 MiB. The top of a thread's 8 MiB stack and the guard above
    // it would then each need a page table.
    let padding = if crate::foreign::is_enabled() { page_bytes() } else { 0 };
    let slab = map(slab_bytes + padding)?;
    MAPPED[0].fetch_add(slab_bytes / stack_bytes, Ordering::Relaxed);
    MAPPED[1].fetch_add(slab_bytes, Ordering::Relaxed);
    let bottoms = (slab..slab + slab_bytes).step_by(stack_bytes);
    let are_guarded =
        guard_method() == GuardMethod::GuardInstall && install_guards(bottoms.clone());
    // From the top down, so that the low ones are handed out first.
    free.extend(bottoms.rev().map(|bottom| {
        let guard = if are_guarded { GuardMethod::GuardInstall } else { install_guard(bottom) };
        FiberStack { bottom, bytes: stack_bytes, guard }
    }));
    Ok(())
}

/// Installs all guards of a slab in one call, at half the cost. False unless all succeeded.
fn install_guards(bottoms: impl Iterator<Item = usize>) -> bool {
    let pages = heap::collect(bottoms.map(|bottom| libc::iovec {
        iov_base: bottom as *mut libc::c_void,
        iov_len: page_bytes(),
    }));
    let (first, count) = (pages.as_ptr() as i64, pages.len() as i64);
    let arguments = [PIDFD_SELF, first, count, MADV_GUARD_INSTALL.into(), 0, 0];
    // SAFETY: the pages belong to new, unused stacks of this process.
    let advised = unsafe { sys::raw_syscall(libc::SYS_process_madvise, arguments) };
    advised == count * page_bytes() as i64
}

fn install_guard(bottom: usize) -> GuardMethod {
    let page = bottom as *mut libc::c_void;
    let guarded = match guard_method() {
        // SAFETY: the page is the lowest of a stack that was just mapped and is not in use.
        GuardMethod::GuardInstall => unsafe {
            libc::madvise(page, page_bytes(), MADV_GUARD_INSTALL)
        },
        // SAFETY: as above.
        _ => unsafe { libc::mprotect(page, page_bytes(), libc::PROT_NONE) },
    };
    if guarded == 0 {
        return guard_method();
    }
    // At the mapping limit, late detection of an overflow is better than no fiber.
    // SAFETY: the page is mapped, writable and unused.
    unsafe { core::ptr::write_volatile(bottom as *mut usize, CANARY) };
    GuardMethod::Canary
}

fn map(bytes: usize) -> io::Result<usize> {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_STACK;
    // SAFETY: a new anonymous mapping at an address of the kernel's choice aliases nothing.
    let address = unsafe {
        libc::mmap(core::ptr::null_mut(), bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0)
    };
    if address == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // With transparent huge pages on, the first touch of one stack would commit the memory of
    // eight.
    // SAFETY: advice about the mapping made above.
    unsafe { libc::madvise(address, bytes, libc::MADV_NOHUGEPAGE) };
    Ok(address as usize)
}

pub(crate) fn page_bytes() -> usize {
    static PAGE: OnceLock<usize> = OnceLock::new();
    // SAFETY: sysconf only reads.
    *PAGE.get_or_init(|| unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_up_to_a_class() {
        for (asked, got) in
            [(0, 16 << 10), (16 << 10, 16 << 10), (16385, 32 << 10), (256 << 10, 256 << 10)]
        {
            assert_eq!(class_bytes(class_of(asked)), got);
        }
        assert_eq!(class_of(usize::MAX), CLASSES - 1);
    }
}
