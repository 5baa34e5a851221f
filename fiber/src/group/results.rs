//! Carries the values of a group's members to their handles: [`Member`] and [`JoinSet`].

use super::Shared;
use crate::fiber::WaitKind;
use crate::handle::Builder;
use crate::heap;
use crate::interrupt::Interrupt;
use crate::lock::Lock;
use crate::sync::{Awaiting, Reason, Signal, WaitError, WaitLimit};
use core::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

/// Lives as long as a handle or an unfinished member, so an unwanted value is dropped at once.
///
/// Functions that take the lock are not inlined: a simulation preempts code in a program's frames.
pub(super) struct Results<T> {
    state: Lock<State<T>>,
    changed: Signal,
}

struct State<T> {
    /// Boxed, because the runtime's heap limits alignment.
    finished: heap::Queue<Box<T>>,
    unfinished: usize,
    /// A member has ended without a value.
    is_incomplete: bool,
}

/// The next value, or `None` if all have been taken.
type Next<T> = Result<Option<T>, Interrupt>;

impl<T> Results<T> {
    pub(super) fn new() -> Arc<Self> {
        let state = State { finished: heap::Queue::new(), unfinished: 0, is_incomplete: false };
        Arc::new(Self { state: Lock::new(state), changed: Signal::new() })
    }

    #[inline(never)]
    pub(super) fn promise(self: &Arc<Self>) -> Promise<T> {
        self.state.lock().unfinished += 1;
        Promise { results: Arc::clone(self), value: None, is_needed: true }
    }

    /// Returns `None` if the caller has to wait.
    #[inline(never)]
    fn try_next(&self) -> Option<Next<T>> {
        let mut state = self.state.lock();
        let Some(value) = state.finished.pop_front() else {
            let end = if state.is_incomplete { Err(Interrupt::Cancelled) } else { Ok(None) };
            return (state.unfinished == 0).then_some(end);
        };
        drop(state);
        Some(Ok(Some(*value)))
    }

    fn next(&self, limit: WaitLimit) -> Result<Option<T>, WaitError> {
        let reason = Reason::new(WaitKind::Receive, self);
        Ok(self.changed.until(reason, limit, || self.try_next())??)
    }
}

/// One member's place in [`Results`]. Dropping it reports the member's end.
pub(super) struct Promise<T> {
    results: Arc<Results<T>>,
    value: Option<Box<T>>,
    /// Without the value, the results are incomplete.
    is_needed: bool,
}

impl<T> Promise<T> {
    pub(super) fn keep(mut self, value: T) {
        self.value = Some(Box::new(value));
    }

    /// Ends a member that has failed alone.
    pub(super) fn withdraw(mut self) {
        self.is_needed = false;
    }
}

impl<T> Drop for Promise<T> {
    #[inline(never)]
    fn drop(&mut self) {
        let mut state = self.results.state.lock();
        state.unfinished -= 1;
        match self.value.take() {
            Some(value) => state.finished.push_back(value),
            None => state.is_incomplete |= self.is_needed,
        }
        drop(state);
        self.results.changed.notify();
    }
}

/// Owns the right to one member's value. Dropping it drops the value; the member still runs.
pub struct Member<'scope, T> {
    results: Arc<Results<T>>,
    scope: PhantomData<&'scope ()>,
}

impl_debug!(<T> Member<'_, T>, |this| is_finished: this.is_finished());

impl<T> Member<'_, T> {
    pub(super) fn new(results: Arc<Results<T>>) -> Self {
        Self { results, scope: PhantomData }
    }

    /// Waits for the member's value.
    ///
    /// # Errors
    /// What interrupted the caller, or `Cancelled` if the member has failed or has not started.
    /// Pass it on with `?`: the group returns the first error, and not this one.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    pub fn join(self) -> Result<T, Interrupt> {
        let next = self.results.next(WaitLimit::INTERRUPTIBLE);
        next.map_err(WaitError::into_interrupt)?.ok_or(Interrupt::Cancelled)
    }

    /// As [`Member::join`], for at most `timeout`.
    ///
    /// # Errors
    /// Returns the handle if the member has not ended: on timeout, or if the caller is interrupted.
    ///
    /// # Blocking
    /// As [`Member::join`].
    pub fn join_timeout(self, timeout: Duration) -> Result<Result<T, Interrupt>, Self> {
        let reason = Reason::new(WaitKind::Receive, &*self.results);
        let is_finished = || self.is_finished().then_some(());
        let waited = self.results.changed.until(reason, WaitLimit::at_most(timeout), is_finished);
        if waited.is_ok() { Ok(self.join()) } else { Err(self) }
    }

    /// Whether the member has ended, so that [`Member::join`] would not wait.
    #[inline(never)]
    pub fn is_finished(&self) -> bool {
        self.results.state.lock().unfinished == 0
    }

    /// Prepares the wait for the member's end for [`select`](crate::sync::select()).
    pub fn finishing(&self) -> Awaiting<'_, ()> {
        Awaiting::until(&self.results.changed, || self.is_finished().then_some(()))
    }
}

/// Members of a group whose values arrive in the order in which they finish; see
/// [`Group::join_set`](super::Group::join_set). Clones share the members and the values.
pub struct JoinSet<'scope, T, E> {
    group: Arc<Shared<E>>,
    results: Arc<Results<T>>,
    /// Invariant, as in the group.
    scope: PhantomData<&'scope mut &'scope ()>,
}

impl<'scope, T: Send + 'scope, E: Send + 'scope> JoinSet<'scope, T, E> {
    /// # Safety
    /// `'scope` is that of the group.
    pub(super) unsafe fn new(group: Arc<Shared<E>>) -> Self {
        Self { group, results: Results::new(), scope: PhantomData }
    }

    /// As [`Group::spawn`](super::Group::spawn). The set keeps the value until it is taken.
    ///
    /// # Blocking
    /// As [`Group::spawn`](super::Group::spawn).
    pub fn spawn(&self, f: impl FnOnce() -> Result<T, E> + Send + 'scope) {
        self.spawn_with(Builder::new(), f);
    }

    /// As [`JoinSet::spawn`], with the builder's settings.
    ///
    /// # Blocking
    /// As [`Group::spawn`](super::Group::spawn).
    pub fn spawn_with(&self, builder: Builder, f: impl FnOnce() -> Result<T, E> + Send + 'scope) {
        // SAFETY: by the contract of `new`.
        let job = unsafe { self.group.job(&self.results, f) };
        self.group.roster.admit(builder, job);
    }

    /// Waits for the next value. Returns `None` if no member is unfinished and no value is left.
    ///
    /// # Errors
    /// What interrupted the caller. `Cancelled` replaces `None` if a value is missing, because a
    /// member has failed the group or has not started. A member that fails alone is left out.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    pub fn join_next(&self) -> Result<Option<T>, Interrupt> {
        self.results.next(WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)
    }

    /// As [`JoinSet::join_next`], for at most `timeout`.
    ///
    /// # Errors
    /// On timeout, and as [`JoinSet::join_next`].
    ///
    /// # Blocking
    /// As [`JoinSet::join_next`].
    pub fn join_next_timeout(&self, timeout: Duration) -> Result<Option<T>, WaitError> {
        self.results.next(WaitLimit::at_most(timeout))
    }

    /// Prepares [`JoinSet::join_next`] for [`select`](crate::sync::select()).
    pub fn joining_next(&self) -> Awaiting<'_, Result<Option<T>, Interrupt>> {
        Awaiting::until(&self.results.changed, || self.results.try_next())
    }

    /// Waits for all remaining values, and returns them in the order in which they have finished.
    ///
    /// # Errors
    /// As [`JoinSet::join_next`].
    ///
    /// # Blocking
    /// As [`JoinSet::join_next`].
    pub fn join_all(&self) -> Result<Vec<T>, Interrupt> {
        core::iter::from_fn(|| self.join_next().transpose()).collect()
    }
}

impl<T, E> Clone for JoinSet<'_, T, E> {
    fn clone(&self) -> Self {
        let (group, results) = (Arc::clone(&self.group), Arc::clone(&self.results));
        Self { group, results, scope: PhantomData }
    }
}

impl_debug!(<T, E> JoinSet<'_, T, E>);
