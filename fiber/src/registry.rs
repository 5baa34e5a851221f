//! The registry of a scheduler's live fibers. It holds one reference to each.
//!
//! A slot holds each fiber's address. Workers cache free slots, so a spawn and an exit need no lock
//! and no read-modify-write. The rare listing bears the cost.
//!
//! Listing: the lister sets `listers`, then runs the heavy fence. A worker that retires a fiber
//! clears the slot, runs the light fence and reads `listers`. If that is 0, the lister cannot find
//! the fiber. Otherwise the worker keeps the reference until the lister is done.
//!
//! Termination: each worker counts entered and retired fibers. If the sum of the retired, read
//! first, equals the sum of the entered, there was a moment without a live fiber. After it only an
//! outside thread can spawn, and it checks `Outside::is_closed`.

use crate::debugger::{CHUNK, Chunk};
use crate::fiber::Inner;
use crate::lock::Lock;
use crate::reference::FiberRef;
use crate::{asymmetric_fence, heap};
use core::ptr::{self, NonNull};
use core::sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, Ordering};

/// A live fiber's address, or null. Slots live as long as the registry.
pub(crate) type Slot = NonNull<AtomicPtr<Inner>>;

/// The scheduler has ended: it takes no more fibers.
#[derive(Debug)]
pub(crate) struct Closed;

/// One worker's part: written by the worker alone, and so on a cache line of its own.
#[repr(align(128))]
pub(crate) struct Entries {
    entered: AtomicU64,
    retired: AtomicU64,
    free: core::cell::UnsafeCell<heap::Vec<Slot>>,
}

// SAFETY: only the worker's thread uses `free`, and slots are atomic.
unsafe impl Sync for Entries {}
// SAFETY: as above.
unsafe impl Send for Entries {}

/// The part for threads that are not workers.
struct Outside {
    entered: u64,
    /// Live work guards.
    guards: u64,
    is_closed: bool,
    free: heap::Vec<Slot>,
    chunks: heap::Vec<heap::Box<Chunk>>,
}

// SAFETY: slots are shared memory, and the vector is behind a lock.
unsafe impl Send for Outside {}

pub(crate) struct Registry {
    workers: Box<[Entries]>,
    outside: Lock<Outside>,
    /// Nonzero during a listing, which holds the lock.
    listers: AtomicU32,
}

impl Registry {
    pub(crate) fn new(workers: usize) -> Self {
        asymmetric_fence::prepare();
        let entries = || Entries {
            entered: AtomicU64::new(0),
            retired: AtomicU64::new(0),
            free: core::cell::UnsafeCell::new(heap::vec()),
        };
        Self {
            workers: (0..workers).map(|_| entries()).collect(),
            outside: Lock::new(Outside {
                entered: 0,
                guards: 0,
                is_closed: false,
                free: heap::vec(),
                chunks: heap::vec(),
            }),
            listers: AtomicU32::new(0),
        }
    }

    /// Takes a slot for a fiber that is spawned on a worker. The spawner keeps the registry open.
    ///
    /// # Safety
    /// The caller is a fiber on the thread that runs the worker.
    #[inline]
    pub(crate) unsafe fn enter(&self, worker: usize) -> Slot {
        let entries = &self.workers[worker];
        // SAFETY: on the worker's thread, without re-entry.
        let free = unsafe { &mut *entries.free.get() };
        let slot = free.pop().unwrap_or_else(|| self.refill(free));
        entries.entered.store(entries.entered.load(Ordering::Relaxed) + 1, Ordering::Release);
        slot
    }

    #[cold]
    fn refill(&self, free: &mut heap::Vec<Slot>) -> Slot {
        let mut outside = self.outside.lock();
        outside.make_free();
        let keep = outside.free.len().saturating_sub(CHUNK);
        free.extend(outside.free.drain(keep..));
        free.pop().expect("free slots were made")
    }

    pub(crate) fn enter_from_outside(&self) -> Result<Slot, Closed> {
        let mut outside = self.outside.lock();
        if outside.is_closed {
            return Err(Closed);
        }
        outside.make_free();
        outside.entered += 1;
        Ok(outside.free.pop().expect("free slots were made"))
    }

    /// Takes a fiber out of its slot and returns the registry's reference.
    ///
    /// # Safety
    /// Called on the worker's thread, once per fiber. The fiber's slot here is set and counted.
    #[inline]
    pub(crate) unsafe fn retire(&self, worker: usize, fiber: *const Inner) -> FiberRef {
        let entries = &self.workers[worker];
        // SAFETY: the registry's reference keeps it.
        let slot = unsafe { (*fiber).slot };
        // SAFETY: slots live as long as the registry.
        unsafe { slot.as_ref() }.store(ptr::null_mut(), Ordering::Release);
        asymmetric_fence::light();
        if self.listers.load(Ordering::Relaxed) != 0 {
            // The lister holds the lock until it is done.
            drop(self.outside.lock());
        }
        // SAFETY: on the worker's thread, without re-entry.
        let free = unsafe { &mut *entries.free.get() };
        free.push(slot);
        if free.len() > 4 * CHUNK {
            // Otherwise all slots pile up on a worker that ends more fibers than it spawns.
            let keep = free.len() - CHUNK;
            self.outside.lock().free.extend(free.drain(keep..));
        }
        entries.retired.store(entries.retired.load(Ordering::Relaxed) + 1, Ordering::Release);
        // SAFETY: by the contract there is a count for the register.
        unsafe { FiberRef::from_raw(fiber) }
    }

    /// Keeps the registry open until the matching release.
    pub(crate) fn add_guard(&self) -> Result<(), Closed> {
        let mut outside = self.outside.lock();
        if outside.is_closed {
            return Err(Closed);
        }
        outside.guards += 1;
        Ok(())
    }

    pub(crate) fn remove_guard(&self) {
        self.outside.lock().guards -= 1;
    }

    pub(crate) fn has_guards(&self) -> bool {
        self.outside.lock().guards != 0
    }

    /// Returns whether the registry is closed.
    pub(crate) fn close_if_empty(&self) -> bool {
        let mut outside = self.outside.lock();
        if !outside.is_closed {
            outside.is_closed = outside.guards == 0 && self.count(&outside) == 0;
        }
        outside.is_closed
    }

    /// Whether there is neither a fiber nor a guard.
    pub(crate) fn is_idle(&self) -> bool {
        let outside = self.outside.lock();
        outside.guards == 0 && self.count(&outside) == 0
    }

    /// Counts the live fibers. A result of 0 was exact at some moment of the call.
    fn count(&self, outside: &Outside) -> u64 {
        let sum = |counter: fn(&Entries) -> &AtomicU64| {
            self.workers.iter().map(|entries| counter(entries).load(Ordering::Acquire)).sum::<u64>()
        };
        let retired = sum(|entries| &entries.retired);
        (outside.entered + sum(|entries| &entries.entered)).saturating_sub(retired)
    }

    pub(crate) fn len(&self) -> usize {
        self.count(&self.outside.lock()) as usize
    }

    /// Counts all fibers ever spawned.
    pub(crate) fn entered(&self) -> u64 {
        let outside = self.outside.lock().entered;
        outside
            + self
                .workers
                .iter()
                .map(|entries| entries.entered.load(Ordering::Relaxed))
                .sum::<u64>()
    }

    /// Lists the live fibers. Workers that retire a fiber block meanwhile.
    pub(crate) fn all(&self) -> heap::Vec<FiberRef> {
        let mut all = heap::vec();
        self.any(|fiber| {
            // SAFETY: the registry's reference keeps it during the call.
            all.push(unsafe { FiberRef::from_borrowed(fiber) });
            false
        });
        all
    }

    /// Calls `f`, under a lock, with each live fiber until it returns true.
    pub(crate) fn any(&self, mut f: impl FnMut(&Inner) -> bool) -> bool {
        let outside = self.outside.lock();
        self.listers.store(1, Ordering::SeqCst);
        asymmetric_fence::heavy();
        let is_found = outside.chunks.iter().flat_map(|chunk| &chunk.slots).any(|slot| {
            // SAFETY: found after the fence, so its reference stays until `listers` is 0.
            unsafe { slot.load(Ordering::Acquire).as_ref() }.is_some_and(&mut f)
        });
        self.listers.store(0, Ordering::SeqCst);
        is_found
    }
}

impl Outside {
    fn make_free(&mut self) {
        if !self.free.is_empty() {
            return;
        }
        let chunk = Chunk::new();
        // The slots keep their addresses when the box moves.
        self.free.extend(chunk.slots.iter().map(NonNull::from));
        self.chunks.push(chunk);
    }
}
