//! A one-time event that fibers, threads and async tasks can wait for.

use crate::context::with_current;
use crate::fiber::{WaitKind, Wake, Waker};
use crate::future::wake_task;
use crate::lock::Lock;
use crate::sync::{Awaiting, Reason, Signal, WaitLimit};
use crate::{heap, sys};
use core::mem::ManuallyDrop;
use core::sync::atomic::{AtomicU32, Ordering};
use core::task;
use std::time::Duration;

enum Waiter {
    Fiber(Waker),
    /// Sleeps on the state.
    Thread,
    /// At most one.
    Task(task::Waker),
}

/// The list may have waiters.
const AWAITED: u32 = 1;
const DONE: u32 = 2;
/// The join handle was dropped.
const DETACHED: u32 = 4;

/// A waiter sets `AWAITED` and enters the list under one lock. So `set` needs no lock if that bit
/// is clear: a later waiter sees `DONE`.
pub(crate) struct Completion {
    state: AtomicU32,
    /// Dropped only if it owns something: the usual drop is then three comparisons.
    waiters: ManuallyDrop<Lock<Waiters>>,
}

impl Drop for Completion {
    #[inline(always)]
    fn drop(&mut self) {
        let Waiters { first, others, signal } = self.waiters.get_mut();
        if first.is_some() || others.capacity() != 0 || signal.is_some() {
            // SAFETY: this is the last use.
            unsafe { ManuallyDrop::drop(&mut self.waiters) };
        }
    }
}

/// The usual one waiter takes no allocation.
struct Waiters {
    first: Option<Waiter>,
    others: heap::Vec<Waiter>,
    /// For waits that can give up. Once made, it lives as long as the completion.
    signal: Option<heap::Box<Signal>>,
}

impl Waiters {
    fn push(&mut self, waiter: Waiter) {
        if self.first.is_none() {
            self.first = Some(waiter);
        } else {
            self.others.push(waiter);
        }
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Waiter> {
        self.first.iter_mut().chain(&mut self.others)
    }
}

impl Completion {
    #[inline(always)]
    pub(crate) const fn new() -> Self {
        Self {
            state: AtomicU32::new(0),
            waiters: ManuallyDrop::new(Lock::new(Waiters {
                first: None,
                others: heap::vec(),
                signal: None,
            })),
        }
    }

    #[inline]
    pub(crate) fn is_done(&self) -> bool {
        (self.state.load(Ordering::Acquire) & DONE) != 0
    }

    /// Gives up the result. Returns true if the event has happened.
    pub(crate) fn detach(&self) -> bool {
        (self.state.fetch_or(DETACHED, Ordering::AcqRel) & DONE) != 0
    }

    pub(crate) fn is_detached(&self) -> bool {
        (self.state.load(Ordering::Acquire) & DETACHED) != 0
    }

    /// Wakes all waiters. Returns true if detached.
    pub(crate) fn set(&self) -> bool {
        let before = self.state.swap(DONE, Ordering::AcqRel);
        if (before & AWAITED) != 0 {
            self.wake_all();
        }
        (before & DETACHED) != 0
    }

    #[cold]
    fn wake_all(&self) {
        let mut waiters = self.waiters.lock();
        let first = waiters.first.take();
        let others = core::mem::replace(&mut waiters.others, heap::vec());
        let has_signal = waiters.signal.is_some();
        drop(waiters);
        if has_signal {
            self.signal().notify();
        }
        for waiter in first.into_iter().chain(others) {
            match waiter {
                Waiter::Fiber(waker) => {
                    waker.wake(Wake::Ready);
                }
                Waiter::Thread => sys::futex_wake(&self.state, u32::MAX >> 1),
                Waiter::Task(waker) => wake_task(waker),
            }
        }
    }

    /// Suspends the fiber, or blocks the thread outside one, until [`Completion::set`].
    pub(crate) fn wait(&self, kind: WaitKind, detail: u64) {
        while !self.is_done() {
            with_current(|current| match current {
                Some(current) if current.may_suspend() => {
                    let wait = current.begin_wait(kind, detail);
                    if self.add(|| Waiter::Fiber(wait.waker())) {
                        wait.block(None);
                    } else {
                        wait.abandon();
                    }
                }
                _ => {
                    let expected = (self.state.load(Ordering::Relaxed) | AWAITED) & !DONE;
                    if self.add(|| Waiter::Thread) {
                        // Spurious returns only lead to one more registration.
                        sys::futex_wait(&self.state, expected, None);
                    }
                }
            });
        }
    }

    /// Waits for at most `timeout`, or until the caller is interrupted. True if it has happened.
    pub(crate) fn wait_timeout(&self, fiber_id: u64, timeout: Duration) -> bool {
        let (reason, limit) = (Reason::join(fiber_id), WaitLimit::at_most(timeout));
        self.signal().until(reason, limit, || self.is_done().then_some(())).is_ok()
    }

    pub(crate) fn awaiting(&self) -> Awaiting<'_, ()> {
        Awaiting::until(self.signal(), || self.is_done().then_some(()))
    }

    /// Returns a signal that is notified at the event, unless that has happened.
    fn signal(&self) -> &Signal {
        let mut waiters = self.waiters.lock();
        self.announce();
        let signal: *const Signal =
            &**waiters.signal.get_or_insert_with(|| heap::boxed(Signal::new()));
        // SAFETY: the box is neither replaced nor dropped before `self` is.
        unsafe { &*signal }
    }

    /// Sets or replaces the task to wake. Returns false if the event has happened.
    pub(crate) fn add_task(&self, waker: &task::Waker) -> bool {
        // Clone and drop call the executor's code, so both happen outside the lock.
        let mut waiter = Waiter::Task(waker.clone());
        let mut waiters = self.waiters.lock();
        if !self.announce() {
            return false;
        }
        if let Some(before) = waiters.all().find(|waiter| matches!(waiter, Waiter::Task(_))) {
            core::mem::swap(before, &mut waiter);
            return true;
        }
        waiters.push(waiter);
        true
    }

    /// Returns false if the event has happened. The caller holds the list's lock.
    fn announce(&self) -> bool {
        (self.state.fetch_or(AWAITED, Ordering::AcqRel) & DONE) == 0
    }

    /// Returns false if the event has happened.
    fn add(&self, waiter: impl FnOnce() -> Waiter) -> bool {
        let mut waiters = self.waiters.lock();
        let awaited = self.announce();
        if awaited {
            waiters.push(waiter());
        }
        awaited
    }
}
