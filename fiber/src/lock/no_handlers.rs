//! Keeps the program's signal handlers out of the runtime, under fiberize. For `Lock`.
//!
//! A garbage collector stops a thread in a handler, at any instruction. A thread that it stops
//! with a lock of the runtime, or halfway through a wake-up, would stop unrelated threads too. A
//! handler that calls `sem_post` could need the lock that it has interrupted.
//!
//! The runtime's own threads always block signals. Any other thread pays two system calls.

use crate::{context, sys};
use core::cell::Cell;
use core::marker::PhantomData;
use core::sync::atomic::{AtomicBool, Ordering};

/// glibc's signal for `setuid`, whose sender waits for every thread.
const SIGSETXID: i32 = 33;
const BLOCKED: u64 = !(bit(SIGSETXID) | bit(libc::SIGKILL) | bit(libc::SIGSTOP));

const fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Changes only while signals are blocked, so a handler finds 0.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
    static MASK_BEFORE: Cell<u64> = const { Cell::new(0) };
    static IS_EXEMPT: Cell<bool> = const { Cell::new(false) };
}

/// Under fiberize, blocks signals until it is dropped. The fiber must not suspend meanwhile.
#[derive(Debug)]
pub struct NoHandlers(PhantomData<*const ()>);

impl NoHandlers {
    pub(crate) fn enable() {
        IS_ENABLED.store(true, Ordering::Relaxed);
    }

    /// Begins a section. Sections may nest, and end in any order.
    #[inline(always)]
    pub fn enter() -> Self {
        enter();
        Self(PhantomData)
    }

    /// Spares the calling thread the system calls. It must block signals for the rest of its life.
    pub fn exempt_thread() {
        IS_EXEMPT.set(true);
    }
}

impl Drop for NoHandlers {
    #[inline(always)]
    fn drop(&mut self) {
        leave();
    }
}

#[inline(always)]
pub(super) fn enter() {
    if IS_ENABLED.load(Ordering::Relaxed) {
        block();
    }
}

#[inline(always)]
pub(super) fn leave() {
    if IS_ENABLED.load(Ordering::Relaxed) {
        unblock();
    }
}

fn is_on_worker() -> bool {
    context::with_current(|current| match current {
        Some(current) => !current.inner().dedicated.is_active.get(),
        None => context::with_last_worker(|worker| worker.is_some()),
    })
}

/// `extern "C"` tells the callers that it does not unwind.
#[cold]
extern "C" fn block() {
    if IS_EXEMPT.get() || is_on_worker() {
        return;
    }
    if DEPTH.get() == 0 {
        MASK_BEFORE.set(sys::set_signal_mask(Some(BLOCKED)));
    }
    DEPTH.set(DEPTH.get() + 1);
}

#[cold]
extern "C" fn unblock() {
    let Some(depth) = DEPTH.get().checked_sub(1) else { return };
    DEPTH.set(depth);
    if depth == 0 && MASK_BEFORE.get() != BLOCKED {
        sys::set_signal_mask(Some(MASK_BEFORE.get()));
    }
}
