//! Runs a call with thread-locals from a small pool, for a library that limits its live threads.
//!
//! The fiber exchanges its block with one of the pool, so it may suspend during the call. A pooled
//! block is never reset, and its destructors never run: to the library it is a thread that lives.

use super::{MallocCache, TlsBlock, TlsCache, start_thread};
use crate::fiber::{Current, Inner};
use crate::lock::Lock;
use crate::sync::Semaphore;
use crate::{arch, context, heap, shield};
use core::cell::Cell;
use core::panic::AssertUnwindSafe;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::LazyLock;

/// Further callers wait. Only calls that suspend need more blocks than there are threads.
const BLOCKS_MAX: usize = 1024;

static FREE: Lock<heap::Vec<TlsBlock>> = Lock::new(heap::vec());
static PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(BLOCKS_MAX));

thread_local! {
    static IS_POOLED: Cell<bool> = const { Cell::new(false) };
}

/// Calls `f` so that it sees the thread-locals of one of at most 1,024 threads. A caller without
/// private thread-locals keeps its own. `f` must not take or return a value that refers to a
/// thread-local. For `squall-tracing`; the interface is not stable.
///
/// # Blocking
/// Suspends the fiber while all sets are in use. Nothing interrupts that.
pub fn with_pooled_thread_locals<R>(f: impl FnOnce() -> R) -> R {
    let (mut f, mut outcome) = (Some(f), None);
    // A panic must end where it began, because std counts panics in a thread-local.
    let mut call = || outcome = f.take().map(|f| catch_unwind(AssertUnwindSafe(f)));
    context::with_current(|current| match current.filter(|it| may_exchange(*it)) {
        Some(current) => call_with_pooled_block(current.inner(), &mut call),
        None => call(),
    });
    outcome.expect("it was called").unwrap_or_else(|panic| resume_unwind(panic))
}

fn may_exchange(current: Current<'_>) -> bool {
    let is_foreign = crate::foreign::is_enabled();
    current.has_private_tls() && current.may_suspend() && !IS_POOLED.get() && !is_foreign
}

fn call_with_pooled_block(fiber: &Inner, call: &mut dyn FnMut()) {
    let _permit = shield(|| PERMITS.acquire());
    let free = FREE.lock().pop();
    let Some(block) = free.or_else(|| TlsCache::new().acquire()) else { return call() };
    // SAFETY: this is the fiber, and no other has the block.
    let block = unsafe {
        let own = exchange(fiber, block);
        run(fiber, call);
        exchange(fiber, own)
    };
    FREE.lock().push(block);
}

/// Makes `block` the fiber's, and returns the one that it had.
///
/// # Safety
/// Called by the fiber, which has private thread-locals. The caller's frame uses no thread-local
/// until it has its own block again: the compiler may keep their addresses.
#[inline(never)]
unsafe fn exchange(fiber: &Inner, block: TlsBlock) -> TlsBlock {
    // SAFETY: by the contract. A thread reads the fiber's memory only between its turns.
    unsafe {
        MallocCache::of_running_block().inspect(|cache| cache.lend_to(&block));
        let pointer = block.thread_pointer();
        let own = (*fiber.memory.get()).tls.replace(block);
        arch::set_thread_pointer(pointer);
        own.expect("the fiber has private thread-locals")
    }
}

#[inline(never)]
fn run(fiber: &Inner, call: &mut dyn FnMut()) {
    context::set_current(fiber);
    if !IS_POOLED.replace(true) {
        start_thread();
    }
    call();
    context::set_current(core::ptr::null());
}
