//! Allocates, guards and reuses fiber stacks.
//!
//! One mapping (a slab) holds many stacks. With a mapping and a guard per stack, `vm.max_map_count`
//! (65,530) would allow about 32,000 fibers.
//!
//! ```text
//!   slab:  | guard | stack 0 ......... <- grows down | guard | stack 1 ......... | ...
//!          ^ low addresses                      base ^
//! ```
//!
//! Reuse is last-in, first-out, because a page fault costs microseconds on a virtual machine. Slabs
//! are never unmapped. Sampling returns the pages of unusually deep stacks to the kernel.

use crate::lock::Lock;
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
    fn resident_depth_bytes(&self) -> Option<usize> {
        // Caps the result at 16 MiB with 4 KiB pages.
        let mut pages = [0u8; 4096];
        let usable = (self.bytes - page_bytes()).min(pages.len() * page_bytes());
        let low = self.bottom + self.bytes - usable;
        // SAFETY: the range is mapped, and there is a byte for each of its pages.
        let result = unsafe { libc::mincore(low as *mut _, usable, pages.as_mut_ptr()) };
        let untouched =
            pages[..usable / page_bytes()].iter().take_while(|page| **page & 1 == 0).count();
        (result == 0).then(|| usable - untouched * page_bytes())
    }

    /// Frees the pages deeper than `keep_bytes`.
    fn trim(&self, keep_bytes: usize) {
        let low = self.bottom + page_bytes();
        let high =
            (self.bottom + self.bytes).saturating_sub(keep_bytes.next_multiple_of(page_bytes()));
        if high > low {
            // SAFETY: the pages hold no live frames.
            unsafe { libc::madvise(low as *mut _, high - low, libc::MADV_DONTNEED) };
        }
    }

    fn check_canary(&self) {
        if self.guard == GuardMethod::Canary {
            // SAFETY: the stack is mapped and, being released, not in use.
            let word = unsafe { core::ptr::read_volatile(self.bottom as *const usize) };
            assert_eq!(word, CANARY, "a fiber overflowed its stack of {} bytes", self.bytes);
        }
    }
}

/// Global pools by size class. Class `n` holds stacks of `STACK_BYTES_MIN << n` bytes.
static POOLS: [Lock<heap::Vec<FiberStack>>; CLASSES] = [const { Lock::new(heap::vec()) }; CLASSES];
const CLASSES: usize = (STACK_BYTES_MAX / STACK_BYTES_MIN).trailing_zeros() as usize + 1;

fn class_of(bytes: usize) -> usize {
    let bytes = bytes.clamp(STACK_BYTES_MIN, STACK_BYTES_MAX).next_power_of_two();
    (bytes / STACK_BYTES_MIN).trailing_zeros() as usize
}

/// One worker's free stacks. It needs no lock, except to exchange batches with [`POOLS`].
pub(crate) struct StackCache {
    classes: [heap::Vec<FiberStack>; CLASSES],
    uses: u32,
    /// Moving average of the sampled depths.
    usual_depth_bytes: usize,
}

/// Stacks that move between a worker and the shared pool at a time.
const BATCH: usize = 64;
/// Address space that a worker caches per class: 2,048 default stacks.
const CACHE_BYTES_MAX: usize = 512 << 20;
/// A sample is a system call of about 1 µs.
const USES_BETWEEN_SAMPLES: u32 = 256;
/// Large stacks are few, and each may hold much memory.
const ALWAYS_SAMPLED_BYTES: usize = 1 << 20;
/// Trimming leaves at least this much resident.
const KEPT_BYTES_MIN: usize = 32 * 1024;

static DEPTH_BYTES_MAX: AtomicUsize = AtomicUsize::new(0);

/// Returns the deepest stack use seen so far. Stacks are sampled when their fibers end: all of 1
/// MiB or more, and one in 256 of the others.
pub fn stack_high_water_bytes() -> usize {
    DEPTH_BYTES_MAX.load(Ordering::Relaxed)
}

impl StackCache {
    pub(crate) const fn new() -> Self {
        Self {
            classes: [const { heap::vec() }; CLASSES],
            uses: 0,
            usual_depth_bytes: KEPT_BYTES_MIN / 2,
        }
    }

    /// Takes a stack of at least `bytes`.
    #[inline]
    pub(crate) fn acquire(&mut self, bytes: usize) -> io::Result<FiberStack> {
        let class = class_of(bytes);
        match self.classes[class].pop() {
            Some(stack) => Ok(stack),
            None => self.refill(class),
        }
    }

    #[cold]
    fn refill(&mut self, class: usize) -> io::Result<FiberStack> {
        let free = &mut self.classes[class];
        {
            let mut pool = POOLS[class].lock();
            let keep = pool.len().saturating_sub(BATCH);
            free.extend(pool.drain(keep..));
        }
        if free.is_empty() {
            map_slab(class, free)?;
        }
        Ok(free.pop().expect("a slab holds at least one stack"))
    }

    /// Takes a stack back for reuse. Nothing may run on it any more.
    #[inline]
    pub(crate) fn release(&mut self, stack: FiberStack) {
        self.note_use(&stack);
        let class = class_of(stack.bytes);
        let free = &mut self.classes[class];
        free.push(stack);
        if free.len() > (CACHE_BYTES_MAX >> class) / STACK_BYTES_MIN + 1 {
            let keep = free.len() - free.len().min(BATCH);
            POOLS[class].lock().extend(free.drain(keep..));
        }
    }

    /// Checks the canary and sometimes the depth after a fiber has ended.
    #[inline]
    pub(crate) fn note_use(&mut self, stack: &FiberStack) {
        stack.check_canary();
        self.uses = self.uses.wrapping_add(1);
        if stack.bytes >= ALWAYS_SAMPLED_BYTES || self.uses.is_multiple_of(USES_BETWEEN_SAMPLES) {
            self.sample(stack);
        }
    }

    /// Measures the depth, and trims a stack that is deeper than usual.
    #[cold]
    fn sample(&mut self, stack: &FiberStack) {
        let Some(depth_bytes) = stack.resident_depth_bytes() else { return };
        DEPTH_BYTES_MAX.fetch_max(depth_bytes, Ordering::Relaxed);
        let keep_bytes = (2 * self.usual_depth_bytes).max(KEPT_BYTES_MIN);
        self.usual_depth_bytes = (7 * self.usual_depth_bytes + depth_bytes) / 8;
        if depth_bytes > keep_bytes {
            stack.trim(keep_bytes);
        }
    }
}

impl Drop for StackCache {
    fn drop(&mut self) {
        for (class, free) in self.classes.iter_mut().enumerate() {
            if !free.is_empty() {
                POOLS[class].lock().append(free);
            }
        }
    }
}

/// Stacks that were ever mapped, and their bytes.
static MAPPED: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

/// Returns the number of stacks, used or free, and their address space in bytes.
pub(crate) fn mapped() -> (usize, usize) {
    let [stacks, bytes] = &MAPPED;
    (stacks.load(Ordering::Relaxed), bytes.load(Ordering::Relaxed))
}

/// Maps a slab and adds its stacks to `free`.
fn map_slab(class: usize, free: &mut heap::Vec<FiberStack>) -> io::Result<()> {
    let stack_bytes = STACK_BYTES_MIN << class;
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
    // SAFETY: the pages belong to new, unused stacks of this process.
    unsafe {
        let process =
            sys::raw_syscall(libc::SYS_pidfd_open, [libc::getpid().into(), 0, 0, 0, 0, 0]);
        if process < 0 {
            return false;
        }
        let (first, count) = (pages.as_ptr() as i64, pages.len() as i64);
        let advice = MADV_GUARD_INSTALL.into();
        let advised =
            sys::raw_syscall(libc::SYS_process_madvise, [process, first, count, advice, 0, 0]);
        sys::raw_syscall(libc::SYS_close, [process, 0, 0, 0, 0, 0]);
        advised == count * page_bytes() as i64
    }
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

fn page_bytes() -> usize {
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
            assert_eq!(STACK_BYTES_MIN << class_of(asked), got);
        }
        assert_eq!(class_of(usize::MAX), CLASSES - 1);
    }

    #[test]
    fn a_released_stack_is_reused_first() {
        // A size that no other test uses, so that the pool is this test's own.
        let mut cache = StackCache::new();
        let first = cache.acquire(8 << 20).unwrap();
        let bottom = first.bottom;
        assert!(first.top() - (8 << 20) <= first.guard_range().start);
        cache.release(first);
        let again = cache.acquire(8 << 20).unwrap();
        assert_eq!(again.bottom, bottom);
        cache.release(again);
        drop(cache);
        // A worker that has ended leaves its stacks to the others.
        let inherited = StackCache::new().acquire(8 << 20).unwrap();
        assert!(
            (bottom..bottom + (16 << 20)).contains(&inherited.bottom) || inherited.bottom < bottom
        );
    }

    #[test]
    fn deep_stack_is_trimmed() {
        let mut cache = StackCache::new();
        let stack = cache.acquire(4 << 20).unwrap();
        let (bottom, top) = (stack.bottom, stack.bottom + stack.bytes);
        for page in (bottom + page_bytes()..top).step_by(page_bytes()) {
            // SAFETY: the stack's own memory, on which nothing runs.
            unsafe { core::ptr::write_volatile(page as *mut u8, 1) };
        }
        assert_eq!(stack.resident_depth_bytes(), Some((4 << 20) - page_bytes()));
        cache.release(stack);
        let again = cache.acquire(4 << 20).unwrap();
        assert_eq!(again.bottom, bottom);
        assert_eq!(again.resident_depth_bytes(), Some(KEPT_BYTES_MIN));
        assert!(stack_high_water_bytes() >= (4 << 20) - page_bytes());
    }
}
