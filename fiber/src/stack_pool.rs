//! Reuses the stacks of ended fibers, and returns their memory to the kernel.
//!
//! A page fault costs microseconds on a virtual machine, so free stacks stay resident (*warm*) for
//! a while, and reuse is last-in, first-out. A worker caches [`CACHE_BYTES`] of address space per
//! size, and exchanges batches with the shared pool. A free stack loses its pages:
//!
//! - below the usual depth, when a sample finds it unusually deep;
//! - immediately, when it is deep and the pool exceeds [`WARM_BYTES_MAX`];
//! - when it has stayed in the pool for [`IDLE_MAX`], or for [`SURPLUS_IDLE_MAX`] while the pool
//!   exceeds that limit. So a program that keeps starting very many shallow fibers stays warm.
//!
//! Measuring a depth takes a system call, so one stack stands for its batch. The time limits bound
//! the effect of a wrong estimate.

use crate::heap::{self, Queue};
use crate::lock::Lock;
use crate::stack::{self, CLASSES, FiberStack, class_of};
use core::sync::atomic::{AtomicUsize, Ordering};
use std::io;
use std::time::{Duration, Instant};

/// 64 stacks of the default size.
const CACHE_BYTES: usize = 16 << 20;
/// Address space that moves between a worker and the pool at a time.
const BATCH_BYTES: usize = CACHE_BYTES / 2;
const WARM_BYTES_MAX: usize = 16 << 20;
const SHALLOW_PAGES_MAX: usize = 2;
const IDLE_MAX: Duration = Duration::from_secs(2);
pub(crate) const SURPLUS_IDLE_MAX: Duration = Duration::from_millis(200);
/// How long one call of [`release_unused`] may delay the watchdog.
const RELEASE_TIME_MAX: Duration = Duration::from_millis(2);

/// A sample is a system call of about 1 µs.
const USES_BETWEEN_SAMPLES: u32 = 256;
/// Large stacks are few, and each may hold much memory.
const ALWAYS_SAMPLED_BYTES: usize = 1 << 20;
/// Limits of what trimming leaves resident.
const KEPT_BYTES_MIN: usize = 32 << 10;
const KEPT_BYTES_MAX: usize = 1 << 20;

static POOL: Lock<Pool> = Lock::new(Pool::new());
static DEPTH_BYTES_MAX: AtomicUsize = AtomicUsize::new(0);

/// Returns the deepest stack use seen so far. Stacks are sampled when their fibers end: all of 1
/// MiB or more, and at least one in 256 of the others.
pub fn stack_high_water_bytes() -> usize {
    DEPTH_BYTES_MAX.load(Ordering::Relaxed)
}

fn batch_len(class: usize) -> usize {
    (BATCH_BYTES / stack::class_bytes(class)).max(1)
}

struct Batch {
    stacks: heap::Vec<FiberStack>,
    /// An estimate.
    resident_bytes: usize,
    since: Instant,
}

/// The free stacks that no worker caches, by size class.
struct Pool {
    /// The oldest first.
    warm: [Queue<Batch>; CLASSES],
    /// The sum over `warm`.
    warm_bytes: usize,
    /// Without resident pages.
    cold: [heap::Vec<FiberStack>; CLASSES],
}

impl Pool {
    const fn new() -> Self {
        Self {
            warm: [const { Queue::new() }; CLASSES],
            warm_bytes: 0,
            cold: [const { heap::vec() }; CLASSES],
        }
    }

    fn remove_warm(&mut self, class: usize, index: usize) -> Option<heap::Vec<FiberStack>> {
        let batch = self.warm[class].remove(index)?;
        self.warm_bytes -= batch.resident_bytes;
        Some(batch.stacks)
    }

    /// Moves the warmest batch to `free`, if there is one.
    fn take(&mut self, class: usize, free: &mut heap::Vec<FiberStack>) {
        match self.remove_warm(class, self.warm[class].len().saturating_sub(1)) {
            Some(stacks) => free.extend(stacks),
            None => {
                let keep = self.cold[class].len().saturating_sub(batch_len(class));
                free.extend(self.cold[class].drain(keep..));
            }
        }
    }

    /// Returns when the oldest batch loses its pages, and its class.
    fn next_release(&self) -> Option<(Instant, usize)> {
        let idle_max = if self.warm_bytes > WARM_BYTES_MAX { SURPLUS_IDLE_MAX } else { IDLE_MAX };
        let oldest = |class: usize| Some((self.warm[class].get(0)?.since + idle_max, class));
        (0..CLASSES).filter_map(oldest).min()
    }
}

/// Pools stacks that are resident to about `depth_bytes`.
fn pool(class: usize, stacks: heap::Vec<FiberStack>, depth_bytes: usize) {
    let is_deep = depth_bytes > SHALLOW_PAGES_MAX * stack::page_bytes();
    let (resident_bytes, since) = (stacks.len() * depth_bytes, Instant::now());
    let mut pool = POOL.lock();
    if is_deep && pool.warm_bytes + resident_bytes > WARM_BYTES_MAX {
        drop(pool);
        return pool_cold(class, stacks);
    }
    pool.warm_bytes += resident_bytes;
    pool.warm[class].push_back(Batch { stacks, resident_bytes, since });
}

fn pool_cold(class: usize, mut stacks: heap::Vec<FiberStack>) {
    stack::free_pages(&mut stacks);
    POOL.lock().cold[class].extend(stacks);
}

/// Frees the pages of stacks that have been unused for long enough. The watchdog calls it again
/// after the returned time, or after a worker has run.
pub(crate) fn release_unused() -> Option<Duration> {
    let start = Instant::now();
    loop {
        let (mut pool, now) = (POOL.lock(), Instant::now());
        let (due, class) = pool.next_release()?;
        if (due > now && !crate::rest::is_on()) || now - start > RELEASE_TIME_MAX {
            return Some(due.saturating_duration_since(now));
        }
        let stacks = pool.remove_warm(class, 0)?;
        drop(pool);
        pool_cold(class, stacks);
    }
}

/// Frees the pages of all pooled stacks now.
pub(crate) fn release_all() {
    for class in 0..CLASSES {
        let oldest = || POOL.lock().remove_warm(class, 0);
        core::iter::from_fn(oldest).for_each(|stacks| pool_cold(class, stacks));
    }
}

/// One worker's free stacks. It needs no lock, except to exchange batches with the pool.
pub(crate) struct StackCache {
    classes: [heap::Vec<FiberStack>; CLASSES],
    uses: u32,
    sampled_depth_bytes: usize,
    /// Moving average of the sampled depths.
    usual_depth_bytes: usize,
}

impl StackCache {
    pub(crate) const fn new() -> Self {
        Self {
            classes: [const { heap::vec() }; CLASSES],
            uses: 0,
            sampled_depth_bytes: KEPT_BYTES_MIN / 2,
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
        POOL.lock().take(class, free);
        if free.is_empty() {
            stack::map_slab(class, free)?;
        }
        Ok(free.pop().expect("a slab holds at least one stack"))
    }

    /// Takes a stack back for reuse. Nothing may run on it any more.
    #[inline]
    pub(crate) fn release(&mut self, stack: FiberStack) {
        self.note_use(&stack);
        let class = class_of(stack.bytes());
        if self.classes[class].len() * stack.bytes() >= CACHE_BYTES {
            self.spill(class, &stack);
        }
        self.classes[class].push(stack);
    }

    /// Moves the oldest batch to the pool. `newest` stands for its depth.
    #[cold]
    fn spill(&mut self, class: usize, newest: &FiberStack) {
        if newest.bytes() < ALWAYS_SAMPLED_BYTES {
            self.sample(newest);
        }
        let stacks = heap::collect(self.classes[class].drain(..batch_len(class)));
        pool(class, stacks, self.sampled_depth_bytes);
    }

    /// Checks the canary and sometimes the depth after a fiber has ended.
    #[inline]
    pub(crate) fn note_use(&mut self, stack: &FiberStack) {
        stack.check_canary();
        self.uses = self.uses.wrapping_add(1);
        if stack.bytes() >= ALWAYS_SAMPLED_BYTES || self.uses.is_multiple_of(USES_BETWEEN_SAMPLES) {
            self.sample(stack);
        }
    }

    /// Measures the depth, and trims a stack that is deeper than usual.
    #[cold]
    fn sample(&mut self, stack: &FiberStack) {
        let Some(depth_bytes) = stack.resident_depth_bytes() else { return };
        DEPTH_BYTES_MAX.fetch_max(depth_bytes, Ordering::Relaxed);
        let keep_bytes = (2 * self.usual_depth_bytes).clamp(KEPT_BYTES_MIN, KEPT_BYTES_MAX);
        self.sampled_depth_bytes = depth_bytes;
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
                pool(class, core::mem::replace(free, heap::vec()), self.sampled_depth_bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each test uses a size of its own, because all share the pool.
    fn touched(cache: &mut StackCache, bytes: usize) -> FiberStack {
        let stack = cache.acquire(bytes).unwrap();
        for page in (stack.guard_range().end..stack.top()).step_by(stack::page_bytes()) {
            // SAFETY: the stack's own memory, on which nothing runs.
            unsafe { core::ptr::write_volatile(page as *mut u8, 1) };
        }
        assert_eq!(stack.resident_depth_bytes(), Some(bytes - stack::page_bytes()));
        stack
    }

    #[test]
    fn a_released_stack_is_reused_first() {
        let mut cache = StackCache::new();
        let first = cache.acquire(8 << 20).unwrap();
        let guard = first.guard_range();
        assert!(first.top() - (8 << 20) <= guard.start);
        cache.release(first);
        let again = cache.acquire(8 << 20).unwrap();
        assert_eq!(again.guard_range(), guard);
        cache.release(again);
        drop(cache);
        // A worker that has ended leaves its stacks to the others.
        assert_eq!(StackCache::new().acquire(8 << 20).unwrap().guard_range(), guard);
    }

    #[test]
    fn deep_stack_is_trimmed() {
        for bytes in [4 << 20, 32 << 20] {
            let mut cache = StackCache::new();
            let stack = touched(&mut cache, bytes);
            let guard = stack.guard_range();
            cache.release(stack);
            let again = cache.acquire(bytes).unwrap();
            assert_eq!(again.guard_range(), guard);
            let kept_bytes = KEPT_BYTES_MIN.max(stack::page_bytes());
            assert_eq!(again.resident_depth_bytes(), Some(kept_bytes));
            assert!(stack_high_water_bytes() >= bytes - stack::page_bytes());
        }
    }

    #[test]
    fn deep_stacks_beyond_the_limit_are_freed_immediately() {
        const BYTES: usize = 512 << 10;
        let mut cache = StackCache::new();
        let stacks: Vec<_> = (0..160).map(|_| touched(&mut cache, BYTES)).collect();
        stacks.into_iter().for_each(|stack| cache.release(stack));
        let again = (0..160).map(|_| cache.acquire(BYTES).unwrap());
        let resident_bytes: usize = again.map(|stack| stack.resident_depth_bytes().unwrap()).sum();
        assert!(resident_bytes <= CACHE_BYTES + WARM_BYTES_MAX, "{resident_bytes}");
    }
}
