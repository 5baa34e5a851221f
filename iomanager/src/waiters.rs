//! The fibers and the callback that wait for one direction of a descriptor. For `descriptor.rs`,
//! which changes them under a slot's lock, and fires them outside it.

use crate::reactor::Reactor;
use squall_fiber::{Builder, Wake, Waker, WorkGuard, heap};
use std::sync::Arc;

/// Runs once when a direction becomes ready.
pub(crate) struct Callback {
    pub(crate) function: Arc<dyn Fn() + Send + Sync>,
    pub(crate) scheduler: WorkGuard,
    /// The reactor to register with. It lives at least until the callback has run.
    pub(crate) reactor: Arc<Reactor>,
}

impl Callback {
    /// Runs the function in a new fiber if the descriptor is ready.
    pub(crate) fn fire(self, reason: Wake) {
        if reason == Wake::Ready {
            self.scheduler.spawn(Builder::new(), move || (self.function)());
        }
    }
}

pub(crate) enum Waiter {
    Fiber(Waker),
    Callback(Callback),
}

impl Waiter {
    pub(crate) fn fire(self, reason: Wake) {
        match self {
            Waiter::Fiber(waker) => {
                waker.wake(reason);
            }
            Waiter::Callback(callback) => callback.fire(reason),
        }
    }
}

/// The usual case, one waiting fiber, needs no allocation.
#[derive(Default)]
pub(crate) struct Waiters {
    pub(crate) first: Option<Waker>,
    /// Boxed, so that a slot stays small.
    more: Option<heap::Box<heap::Vec<Waiter>>>,
}

impl Waiters {
    #[inline]
    pub(crate) fn push(&mut self, waiter: Waiter) {
        match waiter {
            Waiter::Fiber(waker) if self.first.is_none() => self.first = Some(waker),
            waiter => self.more.get_or_insert_with(|| heap::boxed(heap::vec())).push(waiter),
        }
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Waiters {
        core::mem::take(self)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.first.is_none() && self.more.as_ref().is_none_or(|more| more.is_empty())
    }

    #[inline]
    pub(crate) fn fire(self, reason: Wake) {
        if let Some(waker) = self.first {
            waker.wake(reason);
        }
        for waiter in self.more.into_iter().flat_map(heap::Box::into_inner) {
            waiter.fire(reason);
        }
    }

    pub(crate) fn remove_fiber(&mut self, is_it: impl Fn(&Waker) -> bool) {
        if self.first.as_ref().is_some_and(&is_it) {
            // The next waiter takes this place. An edge wakes all, so the order hardly matters.
            self.first = None;
        } else if let Some(more) = &mut self.more {
            more.retain(|waiter| !matches!(waiter, Waiter::Fiber(waker) if is_it(waker)));
        }
    }

    /// There is at most one.
    pub(crate) fn take_callback(&mut self) -> Option<Callback> {
        let more = self.more.as_mut()?;
        let at = more.iter().position(|waiter| matches!(waiter, Waiter::Callback(_)))?;
        match more.remove(at) {
            Waiter::Callback(callback) => Some(callback),
            Waiter::Fiber(_) => unreachable!("the position of a callback was looked for"),
        }
    }

    pub(crate) fn has_callback(&self) -> bool {
        self.more
            .iter()
            .flat_map(|more| more.iter())
            .any(|waiter| matches!(waiter, Waiter::Callback(_)))
    }
}
