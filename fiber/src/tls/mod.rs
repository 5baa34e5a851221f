//! Private thread-local storage: what makes a fiber a thread to every crate and to libc.
//!
//! A [`TlsBlock`] is a thread control block with static TLS and dtv, which `_dl_allocate_tls`
//! initialises as in `pthread_create`. While a fiber runs, the thread pointer points at its block.
//! So `thread_local!`, `errno` and `pthread_self()` are the fiber's own on every worker.
//!
//! This module fills in the following fields, for these reasons:
//! - the self pointers: every `fs:0` access and `pthread_self()`;
//! - the stack-protector canary and the pointer guard: C code checks its own frames against them;
//! - `multiple_threads`: glibc would skip its atomics and corrupt the heap;
//! - a pseudo thread id: a recursive pthread mutex would confuse two fibers;
//! - the robust-mutex list head: the first robust mutex would dereference null;
//! - the resolver's state: all fibers would share the main thread's;
//! - the rseq area: `sched_getcpu()` would always report CPU 0.
//!
//! Blocks are pooled, first by worker, then by process. A reused block gets its static TLS from a
//! template, a block that no fiber runs on and that `dlopen` keeps current. libc's own TLS is not
//! reset, because it owns memory that only libc can free.
//!
//! Without [`support`], fibers share their worker's thread-locals.

mod glibc;
mod keys;
mod lifecycle;
mod malloc_cache;
mod owner;
mod pool;
mod pooled;
mod thread_list;

pub(crate) use lifecycle::{finish_thread, start_thread};
pub(crate) use malloc_cache::MallocCache;
pub(crate) use owner::{original_thread_pointer, register_robust_list, with_id_of};
pub(crate) use pool::{release_all, release_unused};
pub use pooled::with_pooled_thread_locals;

use crate::arena::Arena;
use crate::{arch, heap};
use core::num::NonZeroUsize;
use core::ops::Range;
use core::sync::atomic::{AtomicI32, Ordering, fence};
use glibc::Glibc;
use std::sync::OnceLock;

/// Above the kernel's ids (`PID_MAX_LIMIT` is 2^22) and below the flag bits of a mutex's futex.
const PSEUDO_THREAD_ID_FIRST: i32 = 0x0800_0000;
const PSEUDO_THREAD_ID_LAST: i32 = 0x1FFF_FFFF;

struct Mechanism {
    glibc: Glibc,
    template: TlsBlock,
    malloc_cache: Option<isize>,
}

/// Checks whether private thread-locals work on this host.
///
/// # Errors
/// The reason why they do not.
pub fn support() -> Result<(), &'static str> {
    mechanism().map(drop)
}

#[inline]
fn mechanism() -> Result<&'static Mechanism, &'static str> {
    static MECHANISM: OnceLock<Result<Mechanism, &'static str>> = OnceLock::new();
    let find = || {
        let glibc = Glibc::measure()?;
        let template = TlsBlock::allocate(&glibc, None)
            .ok_or("there is no memory for a thread control block")?;
        Ok(Mechanism { malloc_cache: MallocCache::find_offset(&glibc), glibc, template })
    };
    MECHANISM.get_or_init(find).as_ref().map_err(|reason| *reason)
}

/// Whether the caller runs inside `dlopen`, `dlclose` or `dl_iterate_phdr`. A fiber that needs one
/// of their locks blocks its worker.
pub(crate) fn holds_loader_lock() -> bool {
    let Ok(Mechanism { glibc, .. }) = mechanism() else { return false };
    // SAFETY: every block has the field.
    glibc.threads.is_loader_locked_by(unsafe { *glibc::own(glibc.thread_id) })
}

/// Keeps the stack and the control block of the thread that carried a fiber into a forked child.
/// glibc takes them for free, but the kernel still writes to the rseq area there.
///
/// # Safety
/// The caller is the only thread of a forked child.
pub(crate) unsafe fn keep_carrier(carrier: libc::pthread_t) {
    if let Ok(Mechanism { glibc, .. }) = mechanism() {
        let link = (carrier as usize).wrapping_add_signed(glibc.link - glibc.pthread);
        // SAFETY: by the contract.
        unsafe { glibc.threads.uncache(link as *mut _) };
    }
}

/// Does nothing: the runtime reads glibc's own table of keys. Kept for programs that call it.
pub fn note_pthread_key(_key: u32, _destructor: keys::Destructor) {}

/// Does nothing, like [`note_pthread_key`].
pub fn forget_pthread_key(_key: u32) {}

/// One fiber's thread control block, static TLS and dtv.
#[derive(Debug)]
pub(crate) struct TlsBlock {
    thread_pointer: NonZeroUsize,
}

/// The prefetcher in `fiber.rs` reads it as one word.
const _: () = assert!(size_of::<Option<TlsBlock>>() == size_of::<usize>());

/// Holds only blocks, so that `pool.rs` finds whole pages to free.
static ARENA: Arena = Arena::new();
/// Blocks that move between a worker and the pool at a time.
const BATCH: usize = 64;
const CACHE_BLOCKS_MAX: usize = 256;
/// Thread ids that a worker takes at a time.
const THREAD_IDS: i32 = 256;

/// One worker's free blocks and unused thread ids, taken without a lock.
pub(crate) struct TlsCache {
    blocks: heap::Vec<TlsBlock>,
    thread_ids: Range<i32>,
    blocks_max: usize,
}

impl TlsCache {
    pub(crate) fn new() -> Self {
        // `foreign::spawn` takes its blocks from the pool, never from a worker.
        let blocks_max = if crate::foreign::is_enabled() { BATCH } else { CACHE_BLOCKS_MAX };
        Self { blocks: heap::vec(), thread_ids: 0..0, blocks_max }
    }

    /// Takes a block in the state of a new thread. `None` without [`support`] or memory.
    #[inline]
    pub(crate) fn acquire(&mut self) -> Option<TlsBlock> {
        let mechanism = mechanism().ok()?;
        if self.blocks.is_empty() {
            pool::take(&mut self.blocks, mechanism);
        }
        let block = self
            .blocks
            .pop()
            .or_else(|| TlsBlock::allocate(&mechanism.glibc, Some(&mechanism.template)))?;
        self.renew(&block);
        Some(block)
    }

    fn identify(&mut self, block: &TlsBlock, mechanism: &Mechanism) {
        let id = self.thread_ids.next().unwrap_or_else(|| {
            self.thread_ids = take_thread_ids();
            self.thread_ids.next().expect("a range of ids is not empty")
        });
        // SAFETY: glibc has described the field, and no fiber uses the id now.
        unsafe { *block.at::<i32>(mechanism.glibc.thread_id) = id };
    }

    /// Resets a block. A caller that runs on it has no thread-locals until [`start_thread`].
    #[inline]
    pub(crate) fn renew(&mut self, block: &TlsBlock) {
        let Ok(mechanism) = mechanism() else { return };
        // SAFETY: the last fiber has ended, and the code until the next start uses no thread-local.
        unsafe { block.reset_images(mechanism) };
        self.identify(block, mechanism);
    }

    /// Takes a block back after its fiber has ended and [`finish_thread`] has run.
    #[inline]
    pub(crate) fn release(&mut self, block: TlsBlock) {
        self.blocks.push(block);
        if self.blocks.len() > self.blocks_max {
            let keep = self.blocks.len() - BATCH;
            pool::put(self.blocks.drain(keep..));
        }
    }
}

impl Drop for TlsCache {
    fn drop(&mut self) {
        pool::put(self.blocks.drain(..));
    }
}

fn take_thread_ids() -> Range<i32> {
    static NEXT: AtomicI32 = AtomicI32::new(PSEUDO_THREAD_ID_FIRST);
    let mut first = NEXT.fetch_add(THREAD_IDS, Ordering::Relaxed);
    if !(PSEUDO_THREAD_ID_FIRST..=PSEUDO_THREAD_ID_LAST - THREAD_IDS).contains(&first) {
        // Ids wrap after 400 million fibers. Only a fiber that outlives them all can collide.
        NEXT.store(PSEUDO_THREAD_ID_FIRST + THREAD_IDS, Ordering::Relaxed);
        first = PSEUDO_THREAD_ID_FIRST;
    }
    first..first + THREAD_IDS
}

impl TlsBlock {
    fn allocate(glibc: &Glibc, template: Option<&Self>) -> Option<Self> {
        let memory = ARENA.take(glibc.block.len(), glibc.alignment)?.as_ptr();
        // SAFETY: zeroed memory of the size and alignment that the linker asks for, never freed.
        unsafe {
            let thread_pointer = (glibc.allocate)(memory.offset(-glibc.block.start).cast());
            let block = Self { thread_pointer: NonZeroUsize::new(thread_pointer as usize)? };
            block.fill_header(glibc);
            // After the template: see `reset_images`.
            glibc
                .threads
                .insert(block.at(glibc.link), template.map(|template| template.at(glibc.link)));
            Some(block)
        }
    }

    pub(crate) fn thread_pointer(&self) -> usize {
        self.thread_pointer.get()
    }

    /// Returns the id that glibc records as the owner of a lock. Blocks are never unmapped.
    pub(crate) fn thread_id(&self) -> Option<i32> {
        // SAFETY: glibc has described the field. Volatile, because the block may get a new fiber.
        Some(unsafe { self.at::<i32>(mechanism().ok()?.glibc.thread_id).read_volatile() })
    }

    fn at<T>(&self, offset: isize) -> *mut T {
        self.thread_pointer().wrapping_add_signed(offset) as *mut T
    }

    /// # Safety
    /// The block is fresh from `_dl_allocate_tls` and unused.
    unsafe fn fill_header(&self, glibc: &Glibc) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: words 0, 2, 5 and 6 of the TCB are self, self, canary and pointer guard. The int
        // at byte 24 is `multiple_threads`. All threads share canary and guard.
        unsafe {
            let header = self.at::<usize>(0);
            let own = arch::thread_pointer() as *const usize;
            *header = self.thread_pointer();
            *header.add(2) = self.thread_pointer();
            *header.add(5) = *own.add(5);
            *header.add(6) = *own.add(6);
            *self.at::<i32>(24) = 1;
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: `struct pthread` begins with `multiple_threads`. Without it the linker would not
        // announce a lazy symbol lookup to a thread that unloads a library.
        unsafe {
            *self.at::<i32>(glibc.pthread) = 1;
        }
        // SAFETY: all threads have the same layout. An empty robust list points at itself. The word
        // before its head is glibc's back pointer, the one after it the constant futex offset.
        unsafe {
            let head = self.at::<usize>(glibc.robust_list);
            let own = arch::thread_pointer().wrapping_add_signed(glibc.robust_list) as *const usize;
            *head = head as usize;
            *head.sub(1) = head as usize;
            *head.add(1) = *own.add(1);
            // libthread_db hides a listed thread below the lowest priority from debuggers. glibc
            // itself ignores both fields, because no flag marks them as valid.
            *self.at::<i32>(glibc.policy) = libc::SCHED_IDLE;
            *self.at::<i32>(glibc.priority) = i32::MIN;
            if let Some((pointer, state)) = glibc.resolver {
                *self.at::<*mut u8>(pointer) = self.at(state);
            }
            if let Some(offset) = glibc.rseq {
                // `cpu_id` -1 means "not registered", so glibc makes a system call.
                *self.at::<i32>(offset) = 0;
                *self.at::<i32>(offset + 4) = -1;
            }
        }
    }

    /// # Safety
    /// No fiber uses the block's thread-locals.
    unsafe fn reset_images(&self, Mechanism { glibc, template, .. }: &Mechanism) {
        let (near, far) = (&glibc.near_images, &glibc.far_images);
        // SAFETY: both ranges lie in both blocks.
        unsafe {
            self.at::<u8>(near.start).copy_from_nonoverlapping(template.at(near.start), near.len());
            // A concurrent `dlopen` writes the template first and this block later. If the copy
            // overwrites its values, the next comparison finds that.
            while libc::memcmp(self.at(far.start), template.at(far.start), far.len()) != 0 {
                self.at::<u8>(far.start)
                    .copy_from_nonoverlapping(template.at(far.start), far.len());
                fence(Ordering::SeqCst);
            }
        }
    }
}
