//! The free blocks that no worker caches, and the return of their memory to the kernel.
//!
//! A free block still owns memory that only libc can free, such as its dtv. So it is never
//! discarded: its few words that are not zero are saved, and written back before its next use.

use super::glibc::Glibc;
use super::{BATCH, Mechanism, TlsBlock, mechanism};
use crate::lock::Lock;
use crate::{heap, stack, stack_pool};
use core::ops::Range;
use std::time::{Duration, Instant};

/// Blocks that always stay resident: about 4.5 MB.
const WARM_BLOCKS: usize = 1024;
/// Blocks that one call of [`release_unused`] compresses: about 2 ms.
const RELEASED_MAX: usize = 2048;
const WORD_BYTES: isize = size_of::<usize>() as isize;

static POOL: Lock<Pool> = Lock::new(Pool { warm: heap::vec(), unused: None, cold: heap::vec() });

struct Pool {
    /// The most recently used last.
    warm: heap::Vec<TlsBlock>,
    /// How many of the first in `warm` no fiber has used since that time.
    unused: Option<(usize, Instant)>,
    cold: heap::Vec<Compressed>,
}

/// A block that is not in the linker's list, and whose pages may be gone.
struct Compressed {
    block: TlsBlock,
    /// Offsets and values.
    words: heap::Vec<(isize, usize)>,
}

impl Compressed {
    fn new(block: TlsBlock, glibc: &Glibc) -> Self {
        // The next fiber gets these from the template.
        let is_reset = |offset: &isize| {
            let covers =
                |range: &Range<isize>| (range.start..=range.end - WORD_BYTES).contains(offset);
            covers(&glibc.near_images) || covers(&glibc.far_images)
        };
        let offsets = glibc.block.clone().step_by(WORD_BYTES as usize).filter(|at| !is_reset(at));
        // SAFETY: the block is listed and free. Out of the list, no other thread uses it.
        let words = unsafe {
            glibc.threads.remove(block.at(glibc.link));
            heap::collect(offsets.map(|at| (at, *block.at(at))).filter(|(_, value)| *value != 0))
        };
        Self { block, words }
    }

    fn restore(self, Mechanism { glibc, template, .. }: &Mechanism) -> TlsBlock {
        let Self { block, words } = self;
        // SAFETY: the words came from this block, whose other words are still zero or are reset.
        unsafe {
            words.into_iter().for_each(|(offset, value)| *block.at(offset) = value);
            glibc.threads.insert(block.at(glibc.link), Some(template.at(glibc.link)));
        }
        block
    }
}

pub(super) fn put(blocks: impl Iterator<Item = TlsBlock>) {
    POOL.lock().warm.extend(blocks);
}

/// Moves a batch of warm blocks to `free`, or else one cold block, if there is one.
#[cold]
pub(super) fn take(free: &mut heap::Vec<TlsBlock>, mechanism: &Mechanism) {
    let mut pool = POOL.lock();
    let keep = pool.warm.len().saturating_sub(BATCH);
    free.extend(pool.warm.drain(keep..));
    pool.unused = pool.unused.map(|(count, since)| (count.min(keep), since));
    let cold = if free.is_empty() { pool.cold.pop() } else { None };
    drop(pool);
    free.extend(cold.map(|cold| cold.restore(mechanism)));
}

/// Works like [`stack_pool::release_unused`], for blocks.
pub(crate) fn release_unused() -> Option<Duration> {
    let (mut pool, now) = (POOL.lock(), Instant::now());
    let surplus = pool.warm.len().saturating_sub(WARM_BLOCKS);
    let (count, since) = pool.unused.filter(|(count, _)| *count > 0).unwrap_or((surplus, now));
    let count = count.min(surplus);
    pool.unused = Some((count, since));
    let due = since + stack_pool::SURPLUS_IDLE_MAX;
    if count == 0 || (due > now && !crate::rest::is_on()) {
        return (count > 0).then(|| due - now);
    }
    // Neighbours share pages, so they go together.
    pool.warm[..count].sort_unstable_by_key(TlsBlock::thread_pointer);
    let left = count.saturating_sub(RELEASED_MAX);
    let blocks = heap::collect(pool.warm.drain(left..count));
    pool.unused = Some((left, since));
    drop(pool);
    compress(blocks);
    Some(Duration::ZERO)
}

/// Frees the pages of all pooled blocks now.
pub(crate) fn release_all() {
    // A forked child's list of threads has none of them.
    if crate::context::is_forked_child() {
        return;
    }
    let mut pool = POOL.lock();
    let mut blocks = core::mem::replace(&mut pool.warm, heap::vec());
    pool.unused = None;
    drop(pool);
    // Without a block, the mechanism may not be set up, and that would start a thread.
    if !blocks.is_empty() {
        blocks.sort_unstable_by_key(TlsBlock::thread_pointer);
        compress(blocks);
    }
}

/// Makes blocks cold. They are sorted by address.
fn compress(blocks: heap::Vec<TlsBlock>) {
    let Ok(Mechanism { glibc, .. }) = mechanism() else { return };
    let cold = heap::collect(blocks.into_iter().map(|block| Compressed::new(block, glibc)));
    free_pages(&cold, glibc);
    POOL.lock().cold.extend(cold);
}

/// Frees the pages that hold nothing but these blocks, which are sorted by address.
fn free_pages(blocks: &[Compressed], glibc: &Glibc) {
    let start = |cold: &Compressed| cold.block.at::<u8>(glibc.block.start) as usize;
    let end = |cold: &Compressed| start(cold) + glibc.block.len();
    let page_bytes = stack::page_bytes();
    for run in blocks.chunk_by(|lower, upper| start(upper) - end(lower) < glibc.alignment) {
        let (low, high) = (start(&run[0]), end(&run[run.len() - 1]));
        // SAFETY: only padding lies between two neighbours, and their contents are saved.
        unsafe { stack::discard(low.next_multiple_of(page_bytes)..high - high % page_bytes) };
    }
}
