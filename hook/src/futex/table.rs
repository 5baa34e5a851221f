//! The table of fibers that wait for an address. For `futex/` and `pthread_sync/`.
//!
//! No wake-up is lost. The waiter increments its bucket's counter, then compares the word and
//! enqueues under the bucket's lock. The waker changes the word before it reads the counter. Both
//! use an atomic read-modify-write on the counter. If the waiter's comes first, the waker sees the
//! count. Otherwise the waiter sees the new word.
//!
//! A signal handler may have interrupted the holder of a bucket's lock, or a worker's access to its
//! run queue. So it only marks the bucket, and the watchdog thread wakes all waiters there: each
//! must expect a spurious wake-up. fiberize does not need this, because it blocks signals instead.
//!
//! Wakers skip the counter until the first fiber waits: see [`FIBERS_WAIT`].

use crate::kernel;
use core::cell::Cell;
use core::ffi::c_long;
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering, compiler_fence};
use squall_fiber::heap::Queue;
use squall_fiber::lock::{Guard, Lock};
use squall_fiber::{Current, WaitKind, Wake, Waker};
use std::time::Instant;

const BUCKETS: usize = 256;
pub(crate) const ANY_BIT: u32 = u32::MAX;

struct Waiter {
    address: usize,
    bits: u32,
    waker: Waker,
    /// The fiber's copy of `address`, with which it finds its entry after a requeue.
    whereabouts: *const AtomicUsize,
}

// SAFETY: `whereabouts` is on the stack of a fiber that returns only after its entry is removed.
unsafe impl Send for Waiter {}

/// Has its own cache line, because every waker takes the line exclusively.
#[repr(align(64))]
struct Bucket {
    /// Fibers that are in the queue or about to enter it. Each removal decrements it.
    announced: AtomicUsize,
    is_marked: AtomicBool,
    queue: Lock<Queue<Waiter>>,
}

thread_local! {
    /// Stays set after a `siglongjmp` out of the handler, which only makes wake-ups slower.
    static IS_IN_HANDLER: Cell<bool> = const { Cell::new(false) };
}

static TABLE: [Bucket; BUCKETS] = [const {
    Bucket {
        announced: AtomicUsize::new(0),
        is_marked: AtomicBool::new(false),
        queue: Lock::new(Queue::new()),
    }
}; BUCKETS];

fn bucket(address: usize) -> &'static Bucket {
    // Fibonacci hashing of the word's number; futex words are aligned to 4 bytes.
    let hash = (address >> 2).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    &TABLE[hash >> (usize::BITS - BUCKETS.trailing_zeros())]
}

impl Bucket {
    /// Later waiters see everything that the caller wrote before this check.
    #[inline(always)]
    fn may_have_waiters(&self) -> bool {
        self.announced.compare_exchange(0, 0, Ordering::SeqCst, Ordering::SeqCst).is_err()
    }

    fn lock(&self) -> Locked<'_> {
        Locked { announced: &self.announced, queue: self.queue.lock() }
    }
}

/// A bucket whose lock the caller holds.
struct Locked<'a> {
    announced: &'a AtomicUsize,
    queue: Guard<'a, Queue<Waiter>>,
}

impl Locked<'_> {
    fn remove(&mut self, is_wanted: impl FnMut(&Waiter) -> bool) -> Option<Waiter> {
        let waiter = self.queue.remove_first(is_wanted)?;
        self.announced.fetch_sub(1, Ordering::SeqCst);
        Some(waiter)
    }

    fn wake(&mut self, address: usize, count: usize, bits: u32) -> usize {
        let mut woken = 0;
        while woken < count
            && let Some(waiter) =
                self.remove(|waiter| waiter.address == address && (waiter.bits & bits) != 0)
        {
            // A waiter that has timed out does not consume the wake-up.
            woken += usize::from(waiter.waker.wake(Wake::Ready));
        }
        woken
    }
}

/// Whether a fiber has ever waited: [`NEVER`], [`SOON`], [`YES`].
///
/// A waker has no fence between its write to the word and this read. The first waiter compensates:
/// it stores `SOON` and runs `membarrier` before it waits. A thread that read `NEVER` passes that
/// barrier afterwards, which publishes its write.
static FIBERS_WAIT: AtomicU8 = AtomicU8::new(NEVER);
const NEVER: u8 = 0;
const SOON: u8 = 1;
const YES: u8 = 2;

const MEMBARRIER_CMD_PRIVATE_EXPEDITED: c_long = 1 << 3;
const MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED: c_long = 1 << 4;

fn membarrier(command: c_long) -> bool {
    // SAFETY: the call takes no memory.
    unsafe { kernel::call(libc::SYS_membarrier, [command, 0, 0, 0, 0, 0]).is_ok() }
}

/// Call once, before a second thread exists.
pub(crate) fn prepare() {
    if !membarrier(MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED) {
        // Without `membarrier`, wakers always check their bucket.
        FIBERS_WAIT.store(YES, Ordering::SeqCst);
    }
}

#[cold]
fn note_first_wait() {
    FIBERS_WAIT.store(SOON, Ordering::SeqCst);
    let has_passed = membarrier(MEMBARRIER_CMD_PRIVATE_EXPEDITED);
    assert!(has_passed, "membarrier, which the process is registered for, has failed");
    FIBERS_WAIT.store(YES, Ordering::SeqCst);
}

#[inline(always)]
pub(super) fn may_wake_fibers(address: usize) -> bool {
    compiler_fence(Ordering::SeqCst);
    FIBERS_WAIT.load(Ordering::Acquire) != NEVER && bucket(address).may_have_waiters()
}

/// Waits for a wake-up of `address` with one of `bits`, or returns `None` if `is_over`. No wake-up
/// after that check is missed. The argument of `deadline` is whether the address has other waiters.
/// Ignores interrupts.
pub(crate) fn wait_unless(
    current: Current<'_>,
    address: usize,
    bits: u32,
    is_over: impl FnOnce() -> bool,
    deadline: impl FnOnce(bool) -> Option<Instant>,
) -> Option<Wake> {
    let bucket = bucket(address);
    if FIBERS_WAIT.load(Ordering::Acquire) != YES {
        note_first_wait();
    }
    bucket.announced.fetch_add(1, Ordering::SeqCst);
    let mut locked = bucket.lock();
    if is_over() {
        bucket.announced.fetch_sub(1, Ordering::SeqCst);
        return None;
    }
    let deadline = deadline(locked.queue.iter().any(|waiter| waiter.address == address));
    let wait = current.begin_wait(WaitKind::Futex, address as u64);
    let whereabouts = &AtomicUsize::new(address);
    locked.queue.push_back(Waiter { address, bits, waker: wait.waker(), whereabouts });
    drop(locked);
    let wake = block(wait, deadline);
    if wake == Wake::TimedOut || is_interrupt(wake) {
        leave(whereabouts);
    }
    Some(wake)
}

/// Removes the caller's entry, unless a waker has.
fn leave(whereabouts: &AtomicUsize) {
    loop {
        let address = whereabouts.load(Ordering::Relaxed);
        let mut locked = bucket(address).lock();
        // A requeue changes the value under this lock.
        if whereabouts.load(Ordering::Relaxed) == address {
            locked.remove(|waiter| core::ptr::eq(waiter.whereabouts, whereabouts));
            return;
        }
    }
}

/// Blocks for a futex or a pthread object. Only fiberize interrupts such a wait.
#[inline(always)]
pub(crate) fn block(wait: squall_fiber::Wait<'_>, deadline: Option<Instant>) -> Wake {
    if cfg!(fiberize) { wait.block_interruptible(deadline) } else { wait.block(deadline) }
}

#[inline(always)]
pub(crate) fn is_interrupt(wake: Wake) -> bool {
    cfg!(fiberize) && wake == Wake::Cancelled
}

/// Wakes up to `count` fibers that wait for one of `bits`, oldest first. Returns how many.
pub(crate) fn wake_fibers(address: usize, count: usize, bits: u32) -> usize {
    if !may_wake_fibers(address) {
        return 0;
    }
    if !cfg!(fiberize) && IS_IN_HANDLER.get() {
        bucket(address).is_marked.store(true, Ordering::SeqCst);
        squall_fiber::run_soon(wake_marked);
        return 0;
    }
    bucket(address).lock().wake(address, count, bits)
}

/// Runs one of the program's signal handlers.
pub(crate) fn run_handler(handler: impl FnOnce()) {
    let outer = IS_IN_HANDLER.replace(true);
    handler();
    IS_IN_HANDLER.set(outer);
}

fn wake_marked() {
    for bucket in TABLE.iter().filter(|bucket| bucket.is_marked.swap(false, Ordering::SeqCst)) {
        let mut locked = bucket.lock();
        while let Some(waiter) = locked.remove(|_| true) {
            waiter.waker.wake(Wake::Ready);
        }
    }
}

/// Wakes the oldest waiter. If its bits equal `group`, wakes all waiters with these bits.
pub(crate) fn wake_first_or_group(address: usize, group: u32) {
    if !may_wake_fibers(address) {
        return;
    }
    let mut locked = bucket(address).lock();
    let first = locked.queue.iter().find(|waiter| waiter.address == address);
    let count = if first.is_some_and(|waiter| waiter.bits == group) { usize::MAX } else { 1 };
    let bits = if count == 1 { ANY_BIT } else { group };
    locked.wake(address, count, bits);
}

/// Wakes up to `to_wake` waiters of `from`, and makes up to `to_move` others wait for `to`. Returns
/// both counts, or `None` unless `is_expected`, which runs under the locks of both.
pub(super) fn requeue(
    [from, to]: [usize; 2],
    [to_wake, to_move]: [usize; 2],
    is_expected: impl FnOnce() -> bool,
) -> Option<[usize; 2]> {
    let (source, target) = (bucket(from), bucket(to));
    // As a waiter does: a waker of `to` either takes the lock, or has written before the check.
    target.announced.fetch_add(1, Ordering::SeqCst);
    // Two locks are taken in the order of their addresses.
    let lower = (core::ptr::from_ref(target) < source).then(|| target.lock());
    let mut locked = source.lock();
    let mut other = lower.or_else(|| (!core::ptr::eq(source, target)).then(|| target.lock()));
    let counts = is_expected().then(|| {
        let woken = locked.wake(from, to_wake, ANY_BIT);
        let waiting = locked.queue.iter().filter(|waiter| waiter.address == from).count();
        let moved = waiting.min(to_move);
        for _ in 0..moved {
            let waiter = locked.remove(|waiter| waiter.address == from).expect("it was counted");
            // SAFETY: the entry was in the queue, so its fiber needs this lock to return.
            unsafe { (*waiter.whereabouts).store(to, Ordering::Relaxed) };
            target.announced.fetch_add(1, Ordering::SeqCst);
            other.as_mut().unwrap_or(&mut locked).queue.push_back(Waiter { address: to, ..waiter });
        }
        [woken, moved]
    });
    target.announced.fetch_sub(1, Ordering::SeqCst);
    counts
}
