//! A worker's run queue, from which other workers may steal.
//!
//! A FIFO variant of Chase and Lev, "Dynamic Circular Work-Stealing Deque" (SPAA 2005). The owner
//! pushes at the tail without a read-modify-write. One compare-exchange on the head takes one item
//! (the owner) or up to half of them (a thief).
//!
//! The head only grows, so a successful compare-exchange proves that it has not moved.
//! The owner reuses a slot only after the head has passed it, so the thief has read valid items. A
//! full ring is copied to one of twice the size, at the same indices. Old rings live as long as the
//! queue, because thieves may still read them. Release and acquire on the tail publish an item.
//!
//! The owner may also remove a recent item, which lowers the tail. A flag excludes thieves
//! meanwhile. A thief or owner that finds the flag set gives up instead of waiting.

#[cfg(not(loom))]
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering};
#[cfg(loom)]
use loom::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize, Ordering};

use crate::heap;
use core::cell::UnsafeCell;

/// Slots of the first ring: a worker with fewer ready fibers than this never allocates.
const SLOTS_FIRST: usize = if cfg!(loom) { 2 } else { 256 };
/// Items per steal: enough to keep a thief busy, and quick to copy.
const STEAL_MAX: usize = 64;
/// How many of the newest items [`StealQueue::remove_recent`] searches.
const RECENT_MAX: usize = 16;

struct Ring<T> {
    slots: heap::Vec<AtomicPtr<T>>,
}

impl<T> Ring<T> {
    fn new(slots: usize) -> Self {
        debug_assert!(slots.is_power_of_two());
        Self { slots: heap::collect((0..slots).map(|_| AtomicPtr::new(core::ptr::null_mut()))) }
    }

    fn at(&self, index: usize) -> &AtomicPtr<T> {
        &self.slots[index & (self.slots.len() - 1)]
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct QueuePosition(usize);

/// A queue of non-owning pointers with one owner and any number of thieves.
pub(crate) struct StealQueue<T> {
    head: AtomicUsize,
    tail: AtomicUsize,
    ring: AtomicPtr<Ring<T>>,
    has_thieves: bool,
    /// Set during a steal or a removal.
    is_reserved: AtomicBool,
    /// All rings, the current one last. Boxed, because thieves hold their addresses.
    rings: UnsafeCell<heap::Vec<heap::Box<Ring<T>>>>,
}

// SAFETY: the queue never dereferences its items, and only the owner uses `rings`.
unsafe impl<T> Send for StealQueue<T> {}
// SAFETY: as above.
unsafe impl<T> Sync for StealQueue<T> {}

impl<T> StealQueue<T> {
    /// Without `has_thieves`, `pop` needs no read-modify-write and `steal_into` is forbidden.
    pub(crate) fn new(has_thieves: bool) -> Self {
        let first = heap::boxed(Ring::new(SLOTS_FIRST));
        let ring = AtomicPtr::new(core::ptr::from_ref(&*first).cast_mut());
        Self {
            head: AtomicUsize::new(0),
            tail: AtomicUsize::new(0),
            ring,
            has_thieves,
            is_reserved: AtomicBool::new(false),
            rings: UnsafeCell::new(heap::collect([first])),
        }
    }

    pub(crate) fn tail_position(&self) -> QueuePosition {
        QueuePosition(self.tail.load(Ordering::Relaxed))
    }

    pub(crate) fn head_position(&self) -> QueuePosition {
        QueuePosition(self.head.load(Ordering::Relaxed))
    }

    /// Whether all items before a position have been taken.
    pub(crate) fn has_reached(&self, position: QueuePosition) -> bool {
        (self.head.load(Ordering::Relaxed).wrapping_sub(position.0) as isize) >= 0
    }

    /// Only a hint while other threads take items.
    pub(crate) fn len(&self) -> usize {
        let head = self.head.load(Ordering::Relaxed);
        (self.tail.load(Ordering::Relaxed).wrapping_sub(head) as isize).max(0) as usize
    }

    fn ring(&self, ordering: Ordering) -> &Ring<T> {
        // SAFETY: every ring lives in `rings` until the queue is dropped.
        unsafe { &*self.ring.load(ordering) }
    }

    /// # Safety
    /// Only the queue's owner calls `push` and `pop`.
    #[inline]
    pub(crate) unsafe fn push(&self, item: *mut T) {
        let tail = self.tail.load(Ordering::Relaxed);
        // Acquire: thieves have finished reading the slots that they have taken.
        let head = self.head.load(Ordering::Acquire);
        let mut ring = self.ring(Ordering::Relaxed);
        if tail.wrapping_sub(head) == ring.slots.len() {
            // SAFETY: the caller is the owner.
            ring = unsafe { self.grow(head, tail) };
        }
        ring.at(tail).store(item, Ordering::Relaxed);
        self.tail.store(tail.wrapping_add(1), Ordering::Release);
    }

    /// # Safety
    /// As [`StealQueue::push`].
    #[cold]
    unsafe fn grow(&self, head: usize, tail: usize) -> &Ring<T> {
        let old = self.ring(Ordering::Relaxed);
        let new = heap::boxed(Ring::new(old.slots.len() * 2));
        let mut index = head;
        while index != tail {
            new.at(index).store(old.at(index).load(Ordering::Relaxed), Ordering::Relaxed);
            index = index.wrapping_add(1);
        }
        self.ring.store(core::ptr::from_ref(&*new).cast_mut(), Ordering::Release);
        // SAFETY: only the owner touches `rings`, and it is here.
        unsafe { (*self.rings.get()).push(new) };
        self.ring(Ordering::Relaxed)
    }

    /// # Safety
    /// As [`StealQueue::push`].
    #[inline]
    pub(crate) unsafe fn pop(&self) -> Option<*mut T> {
        let tail = self.tail.load(Ordering::Relaxed);
        let mut head = self.head.load(Ordering::Acquire);
        loop {
            if head == tail {
                return None;
            }
            let item = self.ring(Ordering::Relaxed).at(head).load(Ordering::Relaxed);
            let next = head.wrapping_add(1);
            if !self.has_thieves {
                self.head.store(next, Ordering::Release);
                return Some(item);
            }
            match self.head.compare_exchange_weak(head, next, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return Some(item),
                Err(moved) => head = moved,
            }
        }
    }

    /// Returns the item at a distance from the head. A thief may take it meanwhile.
    ///
    /// # Safety
    /// As [`StealQueue::push`].
    #[inline(always)]
    pub(crate) unsafe fn peek(&self, distance: usize) -> Option<*mut T> {
        let head = self.head.load(Ordering::Relaxed);
        (self.len() > distance).then(|| {
            self.ring(Ordering::Relaxed).at(head.wrapping_add(distance)).load(Ordering::Relaxed)
        })
    }

    /// Runs `f` unless a steal or a removal is in progress.
    fn reserved(&self, f: impl FnOnce() -> Option<*mut T>) -> Option<*mut T> {
        if self.is_reserved.swap(true, Ordering::Acquire) {
            return None;
        }
        let item = f();
        self.is_reserved.store(false, Ordering::Release);
        item
    }

    /// Takes the newest wanted item among the recent ones. Leaves the head, which is next anyway.
    ///
    /// # Safety
    /// As [`StealQueue::push`].
    pub(crate) unsafe fn remove_recent(
        &self,
        is_wanted: impl Fn(*mut T) -> bool,
    ) -> Option<*mut T> {
        let (tail, ring) = (self.tail.load(Ordering::Relaxed), self.ring(Ordering::Relaxed));
        let slot = |age: usize| ring.at(tail.wrapping_sub(age));
        let age = (1..self.len().min(RECENT_MAX + 1))
            .find(|age| is_wanted(slot(*age).load(Ordering::Relaxed)))?;
        self.reserved(|| {
            // A thief may have taken it since the search.
            if self.len() < age {
                return None;
            }
            let item = slot(age).load(Ordering::Relaxed);
            for newer in (1..age).rev() {
                slot(newer + 1).store(slot(newer).load(Ordering::Relaxed), Ordering::Relaxed);
            }
            self.tail.store(tail.wrapping_sub(1), Ordering::Release);
            Some(item)
        })
    }

    /// Takes up to half of the items: returns the oldest and puts the others into `own`.
    ///
    /// # Safety
    /// The caller owns `own`, which is another queue.
    pub(crate) unsafe fn steal_into(&self, own: &Self) -> Option<*mut T> {
        if self.len() == 0 {
            return None;
        }
        // SAFETY: by the contract.
        self.reserved(|| unsafe { self.take_half(own) })
    }

    /// # Safety
    /// As [`StealQueue::steal_into`], with the queue reserved.
    unsafe fn take_half(&self, own: &Self) -> Option<*mut T> {
        let mut taken = [core::ptr::null_mut(); STEAL_MAX];
        loop {
            let head = self.head.load(Ordering::Acquire);
            let tail = self.tail.load(Ordering::Acquire);
            // The two loads are not one snapshot, so clamp the difference.
            let len = (tail.wrapping_sub(head) as isize).max(0) as usize;
            if len == 0 {
                return None;
            }
            let count = len.div_ceil(2).min(STEAL_MAX);
            let ring = self.ring(Ordering::Acquire);
            for (offset, item) in taken[..count].iter_mut().enumerate() {
                *item = ring.at(head.wrapping_add(offset)).load(Ordering::Relaxed);
            }
            let next = head.wrapping_add(count);
            if self.head.compare_exchange(head, next, Ordering::AcqRel, Ordering::Relaxed).is_ok() {
                for item in &taken[1..count] {
                    // SAFETY: the caller owns `own`.
                    unsafe { own.push(*item) };
                }
                return Some(taken[0]);
            }
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use std::sync::Mutex;

    fn pointer(number: usize) -> *mut u8 {
        core::ptr::without_provenance_mut(number)
    }

    #[test]
    fn items_come_out_in_order_across_growth() {
        let queue = StealQueue::new(false);
        for number in 1..=1000 {
            // SAFETY: one thread.
            unsafe { queue.push(pointer(number)) };
        }
        assert_eq!(queue.len(), 1000);
        for number in 1..=1000 {
            // SAFETY: one thread.
            assert_eq!(unsafe { queue.pop() }, Some(pointer(number)));
        }
        // SAFETY: one thread.
        assert_eq!(unsafe { queue.pop() }, None);
    }

    #[test]
    fn a_thief_takes_the_older_half() {
        let (queue, own) = (StealQueue::new(true), StealQueue::new(true));
        for number in 1..=5 {
            // SAFETY: one thread.
            unsafe { queue.push(pointer(number)) };
        }
        // SAFETY: one thread.
        unsafe {
            assert_eq!(queue.steal_into(&own), Some(pointer(1)));
            assert_eq!(
                (own.pop(), own.pop(), own.pop()),
                (Some(pointer(2)), Some(pointer(3)), None)
            );
            assert_eq!(
                (queue.pop(), queue.pop(), queue.pop()),
                (Some(pointer(4)), Some(pointer(5)), None)
            );
            assert_eq!(queue.steal_into(&own), None);
        }
    }

    #[test]
    fn removal_keeps_the_order_of_the_other_items() {
        let queue = StealQueue::new(true);
        // SAFETY: one thread.
        unsafe {
            (1..=20).for_each(|number| queue.push(pointer(number)));
            assert_eq!(queue.remove_recent(|item| item == pointer(4)), None);
            assert_eq!(queue.remove_recent(|item| item == pointer(5)), Some(pointer(5)));
            assert_eq!(queue.remove_recent(|_| true), Some(pointer(20)));
            assert!(core::iter::from_fn(|| queue.pop()).eq((1..5).chain(6..20).map(pointer)));
        }
    }

    #[test]
    fn every_item_is_taken_once_by_owner_and_thieves() {
        const ITEMS: usize = if cfg!(miri) { 500 } else { 200_000 };
        let queue = StealQueue::new(true);
        let finished = AtomicBool::new(false);
        let taken = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let own = StealQueue::new(true);
                    let mut mine = Vec::new();
                    loop {
                        let last_look = finished.load(Ordering::Acquire);
                        // SAFETY: `own` is this thread's.
                        let first = unsafe { queue.steal_into(&own) };
                        mine.extend(first.map(|item: *mut u8| item.addr()));
                        // SAFETY: as above.
                        mine.extend(
                            core::iter::from_fn(|| unsafe { own.pop() }).map(|item| item.addr()),
                        );
                        if first.is_none() && last_look {
                            break;
                        }
                    }
                    taken.lock().unwrap().extend(mine);
                });
            }
            let mut mine = Vec::new();
            for number in 1..=ITEMS {
                // SAFETY: this thread is the owner.
                unsafe { queue.push(pointer(number)) };
                if number % 5 == 0 {
                    // SAFETY: as above.
                    let removed = unsafe { queue.remove_recent(|item| item.addr() == number - 1) };
                    mine.extend(removed.map(|item| item.addr()));
                }
                if number % 3 == 0 {
                    // SAFETY: as above.
                    mine.extend(unsafe { queue.pop() }.map(|item| item.addr()));
                }
            }
            // SAFETY: as above.
            mine.extend(core::iter::from_fn(|| unsafe { queue.pop() }).map(|item| item.addr()));
            finished.store(true, Ordering::Release);
            taken.lock().unwrap().extend(mine);
        });
        let mut taken = taken.into_inner().unwrap();
        taken.sort_unstable();
        assert_eq!(taken, (1..=ITEMS).collect::<Vec<_>>());
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::sync::Arc;
    use loom::thread;

    fn pointer(number: usize) -> *mut u8 {
        core::ptr::without_provenance_mut(number)
    }

    fn take_all(queue: &StealQueue<u8>, into: &mut Vec<usize>) {
        // SAFETY: the caller owns the queue.
        into.extend(core::iter::from_fn(|| unsafe { queue.pop() }).map(|item| item.addr()));
    }

    /// Four items through a ring of two: the owner pushes, grows the ring, pops and removes while
    /// a thief steals.
    #[test]
    fn loom_owner_and_thief_share_without_loss_or_repeat() {
        let mut model = loom::model::Builder::new();
        // More switches than that make the model take minutes.
        model.preemption_bound = Some(3);
        model.check(|| {
            let queue = Arc::new(StealQueue::<u8>::new(true));
            let thief = {
                let queue = Arc::clone(&queue);
                thread::spawn(move || {
                    let own = StealQueue::new(true);
                    let mut taken = Vec::new();
                    // SAFETY: `own` is this thread's.
                    taken.extend(unsafe { queue.steal_into(&own) }.map(|item| item.addr()));
                    take_all(&own, &mut taken);
                    taken
                })
            };
            let mut taken = Vec::new();
            // SAFETY: this thread is the owner.
            unsafe {
                queue.push(pointer(1));
                queue.push(pointer(2));
                taken.extend(queue.pop().map(|item| item.addr()));
                queue.push(pointer(3));
                queue.push(pointer(4));
                taken.extend(queue.remove_recent(|item| item.addr() == 3).map(|item| item.addr()));
            }
            take_all(&queue, &mut taken);
            taken.extend(thief.join().unwrap());
            taken.sort_unstable();
            assert_eq!(taken, [1, 2, 3, 4]);
        });
    }
}
