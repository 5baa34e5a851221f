//! The intrusive wait queue. Each primitive keeps its state and its queues under one spin lock.
//!
//! # Types
//! A [`Ticket`] is one wait. A [`Node`] is its entry in one [`Queue`], with a payload such as a
//! permit count or a message. Both live on the waiter's stack. `select` has one ticket with a node
//! per channel. The *granter* is the fiber or thread that satisfies a wait.
//!
//! # Access rules
//! 1. The primitive's lock guards a queue and the links of its nodes.
//! 2. A node stays queued, and its frame alive, until it is *granted* or *withdrawn* under that
//!    lock.
//! 3. The payload of a queued node belongs to the lock's holder, otherwise to the waiter.
//! 4. The granter takes the ticket's `waiter`, once, under the lock.
//!
//! # The protocol
//! ```text
//! waiter                                        granter
//! lock
//!   check: it must wait
//!   push the node
//! unlock                                        lock
//! sleep ─────────────────────────┐                change the state
//!                                │                grant: remove the first node, write its payload,
//!                                │                       take its waiter
//!                                │              unlock
//! continue: the payload is set ◄─┴───────────── wake the waiter
//!
//! or, when time is up or the fiber is interrupted:
//! lock
//!   still in the queue? take it out: withdrawn, an error
//!   no? then it has been granted: success, however late
//! unlock
//! ```
//!
//! # Why no wake-up is lost
//! - *Before the sleep*: check and push are one critical section, so a later granter finds the
//!   node. A fiber's wait begins before its waker is published; a thread sleeps on the ticket's
//!   word.
//! - *On a timeout*: grant and withdrawal both remove the node under the lock, so only one happens,
//!   and a late grant counts. A withdrawal keeps the lock, so that the primitive can serve the
//!   waiters behind it.
//! - *In a `select`*: a compare-exchange claims the ticket. A granter that loses skips the node.
//!
//! # Why nothing dangles
//! - A *thread* may return once its word has changed. The granter then uses only the address.
//! - A *fiber*'s waker is uncounted, because counting would double the cost. A successful wake-up
//!   is the granter's last access. If a deadline or cancellation woke the fiber first, the fiber
//!   stays until the granter releases the ticket ([`Ticket::await_release`]).
//! - A *`select`* takes each queue's lock before it returns, so its granter has unlocked.

use super::error::WaitError;
use super::shim::{self, AtomicBool, AtomicU32, Ordering, Sleeper, SpinGuard, SpinLock, sleep};
use crate::context::with_current;
use crate::fiber::{UncountedWaker, WaitKind, Wake};
use core::cell::{Cell, UnsafeCell};
use core::hint;
use core::ptr;
use std::time::{Duration, Instant};

/// What may end a wait besides a grant.
#[derive(Clone, Copy)]
pub(crate) struct WaitLimit {
    deadline: Option<Instant>,
    is_interruptible: bool,
}

impl WaitLimit {
    pub(crate) const ENDLESS: Self = Self { deadline: None, is_interruptible: false };
    pub(crate) const INTERRUPTIBLE: Self = Self { deadline: None, is_interruptible: true };

    pub(crate) fn at_most(timeout: Duration) -> Self {
        // A deadline past the end of the clock never comes.
        Self { deadline: Instant::now().checked_add(timeout), is_interruptible: true }
    }

    /// Returns the limit that ends at `time`, if that is earlier.
    pub(super) fn shortened_to(self, time: Instant) -> Option<Self> {
        let is_earlier = self.deadline.is_none_or(|deadline| time < deadline);
        is_earlier.then_some(Self { deadline: Some(time), ..self })
    }
}

/// How a dump shows the wait.
#[derive(Clone, Copy)]
pub(crate) struct Reason {
    kind: WaitKind,
    detail: u64,
}

impl Reason {
    pub(crate) fn new<T>(kind: WaitKind, on: &T) -> Self {
        Self { kind, detail: ptr::from_ref(on) as u64 }
    }

    pub(crate) fn join(fiber_id: u64) -> Self {
        Self { kind: WaitKind::Join, detail: fiber_id }
    }

    pub(super) fn one_of(operations: usize) -> Self {
        Self { kind: WaitKind::Select, detail: operations as u64 }
    }
}

pub(super) enum Waiter {
    Fiber(UncountedWaker, *const Ticket),
    Thread(Sleeper),
}

// SAFETY: any thread may wake a waiter and reach its ticket; see the top of the file.
unsafe impl Send for Waiter {}

impl Waiter {
    /// Called after unlocking, so that the woken waiter finds the lock free.
    #[inline]
    pub(super) fn wake(self) {
        match self {
            Waiter::Fiber(waker, ticket) => {
                // SAFETY: a granted fiber stays until this wakes or releases it.
                unsafe {
                    if !waker.wake(Wake::Ready) {
                        (*ticket).is_released.store(true, Ordering::Release);
                    }
                }
            }
            Waiter::Thread(sleeper) => sleeper.wake(),
        }
    }
}

const WAITING: u32 = 0;
/// A `select` has given up; above any index of a node.
const ABANDONED: u32 = u32::MAX;

// `pub` only for the sealed trait in `select.rs`.
pub struct Ticket {
    /// `WAITING`, then the granted node's index + 1, or `ABANDONED`. A thread sleeps on it.
    state: AtomicU32,
    /// It has nodes in several queues, so `state` decides instead of a queue's lock.
    is_contested: bool,
    /// See rule 4.
    waiter: UnsafeCell<Option<Waiter>>,
    /// The waiter need not await a release: its granter woke it, or it is a thread.
    is_woken: Cell<bool>,
    /// The granter's wake-up was stale, and it is done with the ticket.
    is_released: AtomicBool,
}

impl Ticket {
    fn new() -> Self {
        Self {
            state: AtomicU32::new(WAITING),
            is_contested: false,
            waiter: UnsafeCell::new(None),
            is_woken: Cell::new(false),
            is_released: AtomicBool::new(false),
        }
    }

    pub(super) fn contested() -> Self {
        Self { is_contested: true, ..Self::new() }
    }

    /// Begins a wait, and sleeps if `enqueue` returns true. `enqueue` must not panic or suspend.
    #[inline(always)]
    pub(super) fn wait(
        &self,
        reason: Reason,
        limit: WaitLimit,
        enqueue: impl FnOnce() -> bool,
    ) -> Wake {
        with_current(|current| match current {
            Some(current) if current.may_suspend() => {
                let wait = match limit.is_interruptible {
                    true => current.begin_interruptible_wait(reason.kind, reason.detail),
                    false => current.begin_wait(reason.kind, reason.detail),
                };
                self.set_waiter(Waiter::Fiber(wait.uncounted_waker(), self));
                if !enqueue() {
                    self.is_woken.set(wait.abandon());
                    return Wake::Ready;
                }
                let wake = match limit.is_interruptible {
                    true => wait.block_interruptible(limit.deadline),
                    false => wait.block(limit.deadline),
                };
                // Only the granter wakes with `Ready`.
                self.is_woken.set(wake == Wake::Ready);
                wake
            }
            _ => {
                self.set_waiter(Waiter::Thread(Sleeper::new(&self.state)));
                self.is_woken.set(true);
                match !enqueue() || sleep(&self.state, WAITING, limit.deadline) {
                    true => Wake::Ready,
                    false => Wake::TimedOut,
                }
            }
        })
    }

    fn set_waiter(&self, waiter: Waiter) {
        // SAFETY: the ticket is not shared before its first node is queued.
        unsafe { *self.waiter.get() = Some(waiter) };
    }

    /// Tries to win the ticket for node `index`. Called under the lock of that node's queue.
    #[inline]
    fn claim(&self, index: u32) -> bool {
        !self.is_contested
            || self
                .state
                .compare_exchange(WAITING, index + 1, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
    }

    /// Completes a claim. It is the last access to the waiter's frame under the lock.
    #[inline]
    fn settle(&self, index: u32) -> Waiter {
        // SAFETY: rule 4: the claim was ours, and happens once.
        let waiter =
            unsafe { (*self.waiter.get()).take() }.expect("a ticket in a queue has its waiter");
        if !self.is_contested {
            self.state.store(index + 1, Ordering::Release);
        }
        waiter
    }

    /// Prevents grants. Returns the node's index if one came first.
    pub(super) fn abandon(&self) -> Option<usize> {
        match self.state.compare_exchange(WAITING, ABANDONED, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => None,
            Err(granted) => Some(granted as usize - 1),
        }
    }

    /// Keeps a granted fiber alive until its granter has used the uncounted waker.
    #[inline]
    pub(super) fn await_release(&self) {
        if !self.is_woken.get() {
            self.await_release_of_fiber();
        }
    }

    #[cold]
    fn await_release_of_fiber(&self) {
        while !self.is_released.load(Ordering::Acquire) {
            hint::spin_loop();
            // The granter's thread may be preempted.
            crate::yield_now();
        }
    }

    fn is_waiting(&self) -> bool {
        self.state.load(Ordering::Relaxed) == WAITING
    }
}

pub(super) struct Node<P> {
    links: UnsafeCell<Links<P>>,
    payload: shim::UnsafeCell<P>,
}

struct Links<P> {
    previous: *const Node<P>,
    next: *const Node<P>,
    /// Null outside a queue.
    ticket: *const Ticket,
    index: u32,
}

impl<P> Node<P> {
    pub(super) fn new(payload: P) -> Self {
        let links =
            Links { previous: ptr::null(), next: ptr::null(), ticket: ptr::null(), index: 0 };
        Self { links: UnsafeCell::new(links), payload: shim::UnsafeCell::new(payload) }
    }

    pub(super) fn into_payload(self) -> P {
        self.payload.into_inner()
    }

    /// The payload of a node that is in no queue.
    pub(super) fn payload_mut(&mut self) -> &mut P {
        // SAFETY: `&mut self`, and rule 3.
        self.payload.with_mut(|payload| unsafe { &mut *payload })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// For a waiter that has been passed over.
    Front,
    Back,
}

pub(super) struct Queue<P> {
    first: *const Node<P>,
    last: *const Node<P>,
}

// SAFETY: rule 1 orders all accesses to the nodes. Only payloads move between threads.
unsafe impl<P: Send> Send for Queue<P> {}

impl<P> Queue<P> {
    pub(super) const fn new() -> Self {
        Self { first: ptr::null(), last: ptr::null() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_null()
    }

    pub(super) fn first(&self) -> Option<&P> {
        // SAFETY: rule 2: a node in the queue exists.
        let node = unsafe { self.first.as_ref() }?;
        // SAFETY: rule 3: the payload is ours while the lock is held, as `&self` proves.
        Some(node.payload.with(|payload| unsafe { &*payload }))
    }

    /// Whether a ticket other than `besides` is queued here and not yet claimed.
    pub(super) fn has_waiter_besides(&self, besides: &Ticket) -> bool {
        let mut node = self.first;
        while !node.is_null() {
            // SAFETY: rules 1 and 2. A queued node's ticket is alive.
            let (ticket, next) = unsafe {
                let links = &*(*node).links.get();
                (&*links.ticket, links.next)
            };
            if !ptr::eq(ticket, besides) && ticket.is_waiting() {
                return true;
            }
            node = next;
        }
        false
    }

    /// # Safety
    /// The node is in no queue. Its owner neither moves, drops nor uses it or the ticket until it
    /// is granted or removed (rules 2 and 3).
    pub(super) unsafe fn push(&mut self, end: End, node: &Node<P>, ticket: &Ticket, index: usize) {
        let node: *const Node<P> = node;
        let (previous, next) = match end {
            End::Front => (ptr::null(), self.first),
            End::Back => (self.last, ptr::null()),
        };
        // SAFETY: rule 1: `&mut self` proves that the lock is held.
        unsafe { *(*node).links.get() = Links { previous, next, ticket, index: index as u32 } };
        self.set_next(previous, node);
        self.set_previous(next, node);
    }

    /// Returns false if a granter has removed the node already.
    ///
    /// # Safety
    /// The node has been in no queue but this one since its last removal.
    pub(super) unsafe fn remove(&mut self, node: &Node<P>) -> bool {
        // SAFETY: rule 1: the lock is held.
        let links = unsafe { &mut *node.links.get() };
        if links.ticket.is_null() {
            return false;
        }
        links.ticket = ptr::null();
        let (previous, next) = (links.previous, links.next);
        self.set_next(previous, next);
        self.set_previous(next, previous);
        true
    }

    /// A null `node` means the head of the queue.
    fn set_next(&mut self, node: *const Node<P>, next: *const Node<P>) {
        match node.is_null() {
            true => self.first = next,
            // SAFETY: rules 1 and 2: the callers pass neighbours of a node in the queue.
            false => unsafe { (*(*node).links.get()).next = next },
        }
    }

    /// A null `node` means the tail of the queue.
    fn set_previous(&mut self, node: *const Node<P>, previous: *const Node<P>) {
        match node.is_null() {
            true => self.last = previous,
            // SAFETY: as in `set_next`.
            false => unsafe { (*(*node).links.get()).previous = previous },
        }
    }

    /// Removes the first waiter and lets `give` write its payload. Wake it after unlocking.
    #[must_use = "a waiter that has been granted must be woken"]
    pub(super) fn grant(&mut self, give: impl FnOnce(&mut P)) -> Option<Waiter> {
        while !self.is_empty() {
            // SAFETY: rule 2: a node in the queue exists. This is its queue.
            let node = unsafe { &*self.first };
            // SAFETY: rule 1.
            let (ticket, index) =
                unsafe { ((*node.links.get()).ticket, (*node.links.get()).index) };
            // SAFETY: as above.
            unsafe { self.remove(node) };
            // SAFETY: the waiter returns only after `settle` or this critical section.
            let ticket = unsafe { &*ticket };
            if ticket.claim(index) {
                // SAFETY: rule 3: this call won the claim, and the waiter does not know yet.
                node.payload.with_mut(|payload| give(unsafe { &mut *payload }));
                return Some(ticket.settle(index));
            }
        }
        None
    }

    #[must_use = "a waiter that has been granted must be woken"]
    pub(super) fn grant_if(
        &mut self,
        may_have: impl FnOnce(&P) -> bool,
        give: impl FnOnce(&mut P),
    ) -> Option<Waiter> {
        if self.first().is_some_and(may_have) { self.grant(give) } else { None }
    }
}

/// A failed wait. The lock has been held since its node was removed.
pub(super) struct Withdrawn<'a, S, P> {
    pub(super) error: WaitError,
    pub(super) payload: P,
    pub(super) guard: SpinGuard<'a, S>,
}

/// Queues the caller, unlocks, calls `after_push` and sleeps. Returns the granted payload.
/// `after_push` must not panic or suspend.
#[inline]
pub(super) fn wait<'a, S, P>(
    lock: &'a SpinLock<S>,
    mut guard: SpinGuard<'a, S>,
    queue: impl for<'s> Fn(&'s mut S) -> &'s mut Queue<P>,
    place: (End, P),
    (reason, limit): (Reason, WaitLimit),
    after_push: impl FnOnce(),
) -> Result<P, Withdrawn<'a, S, P>> {
    let (end, payload) = place;
    let node = Node::new(payload);
    let ticket = Ticket::new();
    let wake = ticket.wait(reason, limit, || {
        // SAFETY: both stay untouched in this frame until the grant or the removal.
        unsafe { queue(&mut guard).push(end, &node, &ticket, 0) };
        drop(guard);
        after_push();
        true
    });
    if wake != Wake::Ready {
        let mut guard = lock.lock();
        // SAFETY: this is the only queue that it was ever in.
        if unsafe { queue(&mut guard).remove(&node) } {
            return Err(Withdrawn {
                error: WaitError::of(wake),
                payload: node.into_payload(),
                guard,
            });
        }
        drop(guard);
        ticket.await_release();
    }
    Ok(node.into_payload())
}

const BATCH: usize = 16;

/// Wakes every waiter that `next` grants, and releases the lock between batches.
pub(super) fn wake_all<'a, S>(
    lock: &'a SpinLock<S>,
    mut guard: SpinGuard<'a, S>,
    mut next: impl FnMut(&mut S) -> Option<Waiter>,
) {
    loop {
        let mut batch: [Option<Waiter>; BATCH] = [const { None }; BATCH];
        let granted = batch.iter_mut().map_while(|place| {
            *place = next(&mut guard);
            place.as_ref().map(|_| ())
        });
        let is_full = granted.count() == BATCH;
        drop(guard);
        batch.into_iter().flatten().for_each(Waiter::wake);
        if !is_full {
            return;
        }
        guard = lock.lock();
    }
}

#[inline]
pub(super) fn wake(waiter: Option<Waiter>) {
    if let Some(waiter) = waiter {
        waiter.wake();
    }
}
