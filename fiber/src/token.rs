//! Cancellation tokens, and the graph along which a cancellation spreads.
//!
//! A token lists its dependents: other tokens, and the fibers whose innermost region it governs
//! (see `region.rs`). A [`Link`] owns each entry, so the list has only live dependents.
//!
//! 1. A fiber's region flag is set under the lock of the token that lists it. After the fiber has
//!    dropped its link, that token cannot set the flag any more.
//! 2. No code holds two tokens' locks, and none drops an entry under a lock.
//! 3. `cancel` marks everything before it wakes anything.

use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use crate::lock::Lock;
use crate::reference::FiberRef;
use crate::region::Region;
use crate::state::Causes;
use crate::sync::{Awaiting, Reason, Signal, WaitError, WaitLimit};
use crate::{asymmetric_fence, heap};
use core::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A request to stop, which any thread or fiber can make and observe. Clones share one state.
///
/// A token interrupts the code that [`run`](Self::run) calls, and the groups that were started
/// [with it](crate::GroupBuilder::token).
///
/// ```
/// use squall_fiber::{CancellationToken, Interrupt};
/// use std::time::Duration;
///
/// let stop = CancellationToken::new();
/// let token = stop.child_token();
/// let fiber = squall_fiber::spawn(move || token.run(|| squall_fiber::try_sleep(Duration::MAX)));
/// stop.cancel();
/// assert_eq!(fiber.join().unwrap(), Err(Interrupt::Cancelled));
/// ```
#[derive(Clone)]
pub struct CancellationToken(Arc<Node>);

struct Node {
    /// Set under the lock of `dependents`, which is empty from then on.
    is_cancelled: AtomicBool,
    dependents: Lock<Dependents>,
    signal: Signal,
    parent: Lock<Option<Link>>,
}

enum Dependent {
    Token(Weak<Node>),
    Fiber(FiberRef),
}

/// A slab. Its order depends only on the order of calls, which the simulation relies on.
struct Dependents {
    slots: heap::Vec<Option<Dependent>>,
    vacant: heap::Vec<usize>,
}

impl Dependents {
    const fn new() -> Self {
        Self { slots: heap::vec(), vacant: heap::vec() }
    }

    fn insert(&mut self, dependent: Dependent) -> usize {
        let index = self.vacant.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[index] = Some(dependent);
        index
    }

    /// Finds nothing after the cancellation.
    fn remove(&mut self, index: usize) -> Option<Dependent> {
        let dependent = self.slots.get_mut(index)?.take();
        self.vacant.push(index);
        dependent
    }
}

/// Keeps a dependent in a token's list until it is dropped.
pub(crate) struct Link {
    token: CancellationToken,
    index: usize,
}

impl Drop for Link {
    fn drop(&mut self) {
        let dependent = self.token.0.dependents.lock().remove(self.index);
        drop(dependent);
    }
}

impl Drop for Node {
    /// Drops the ancestors in a loop: recursion could overflow the stack.
    fn drop(&mut self) {
        let mut next = self.parent.lock().take();
        while let Some(link) = next {
            let parent = Arc::clone(&link.token.0);
            drop(link);
            next = Arc::into_inner(parent).and_then(|parent| parent.parent.lock().take());
        }
    }
}

impl CancellationToken {
    /// Creates a token that is not cancelled.
    pub fn new() -> Self {
        Self(Arc::new(Node {
            is_cancelled: AtomicBool::new(false),
            dependents: Lock::new(Dependents::new()),
            signal: Signal::new(),
            parent: Lock::new(None),
        }))
    }

    /// Creates a token that is cancelled with this one. Cancelling the child leaves this one as it
    /// is. A dropped child takes no memory.
    pub fn child_token(&self) -> Self {
        let child = Self::new();
        let link = self.link_token(&child);
        *child.0.parent.lock() = link;
        child
    }

    /// Cancels the token and its descendants, permanently. Not for signal handlers.
    ///
    /// # Blocking
    /// Never. It does not wait for the interrupted code to end.
    pub fn cancel(&self) {
        if self.is_cancelled() {
            return;
        }
        let (mut tokens, mut fibers) = (heap::collect([Arc::clone(&self.0)]), heap::vec());
        let mut marked = 0;
        while let Some(token) = tokens.get(marked) {
            for dependent in token.mark().slots.into_iter().flatten() {
                match dependent {
                    Dependent::Token(child) => tokens.extend(child.upgrade()),
                    Dependent::Fiber(fiber) => fibers.push(fiber),
                }
            }
            marked += 1;
        }
        tokens.iter().for_each(|token| token.signal.notify());
        // As in `State::cancel`, with one fence for all fibers.
        fibers.retain(|fiber| !fiber.end_cancelled_wait());
        if !fibers.is_empty() {
            asymmetric_fence::heavy();
            for fiber in fibers {
                fiber.end_cancelled_wait();
            }
        }
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether this token or an ancestor has been cancelled. A descendant follows before the
    /// ancestor's first `cancel` returns.
    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled.load(Ordering::Acquire)
    }

    /// Calls `f`, whose waits fail once the token is cancelled. The cancellation also reaches the
    /// groups and scopes inside `f`. It ends when `f` returns: the fiber can then wait again.
    ///
    /// Nothing interrupts a plain thread. There it prints a warning, once, and only calls `f`.
    ///
    /// # Blocking
    /// As `f` does.
    #[track_caller]
    pub fn run<T>(&self, f: impl FnOnce() -> T) -> T {
        crate::interrupt::warn_outside_fiber("CancellationToken::run");
        let _region = Region::open(Some(self));
        f()
    }

    /// Waits until the token is cancelled.
    ///
    /// # Errors
    /// What interrupted the caller first.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    pub fn wait(&self) -> Result<(), Interrupt> {
        self.wait_within(WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)
    }

    /// As [`wait`](Self::wait), for at most `timeout`.
    ///
    /// # Errors
    /// Why the wait ended before the cancellation.
    ///
    /// # Blocking
    /// As [`wait`](Self::wait).
    pub fn wait_timeout(&self, timeout: Duration) -> Result<(), WaitError> {
        self.wait_within(WaitLimit::at_most(timeout))
    }

    /// Prepares [`wait`](Self::wait) for [`select`](crate::sync::select()).
    pub fn waiting(&self) -> Awaiting<'_, ()> {
        Awaiting::until(&self.0.signal, || self.is_cancelled().then_some(()))
    }

    fn wait_within(&self, limit: WaitLimit) -> Result<(), WaitError> {
        let reason = Reason::new(WaitKind::Receive, &*self.0);
        let attempt = || self.is_cancelled().then_some(());
        // The token may interrupt the caller too.
        self.0.signal.until(reason, limit, attempt).or_else(|error| attempt().ok_or(error))
    }

    /// Makes `child` depend on this token. If that is cancelled, cancels `child` instead.
    pub(crate) fn link_token(&self, child: &Self) -> Option<Link> {
        let link = self.link(Dependent::Token(Arc::downgrade(&child.0)));
        if link.is_none() {
            child.cancel();
        }
        link
    }

    /// Makes the calling fiber depend on this token. If that is cancelled, sets its flag instead.
    pub(crate) fn link_fiber(&self, fiber: &FiberRef) -> Option<Link> {
        let link = self.link(Dependent::Fiber(fiber.clone()));
        if link.is_none() {
            fiber.state.mark(Causes::REGION);
        }
        link
    }

    fn link(&self, dependent: Dependent) -> Option<Link> {
        let mut dependents = self.0.dependents.lock();
        if self.is_cancelled() {
            drop(dependents);
            return None;
        }
        Some(Link { index: dependents.insert(dependent), token: self.clone() })
    }
}

impl Node {
    /// Sets the flags of this token and its fibers, and takes its dependents.
    fn mark(&self) -> Dependents {
        let mut dependents = self.dependents.lock();
        self.is_cancelled.store(true, Ordering::Release);
        for dependent in dependents.slots.iter().flatten() {
            if let Dependent::Fiber(fiber) = dependent {
                fiber.state.mark(Causes::REGION);
            }
        }
        core::mem::replace(&mut dependents, Dependents::new())
    }
}

impl Default for CancellationToken {
    fn default() -> Self {
        Self::new()
    }
}

impl_debug!(CancellationToken, |this| is_cancelled: this.is_cancelled());

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn dropped_children_take_no_memory() {
        let parent = CancellationToken::new();
        (0..1000).for_each(|_| drop(parent.child_token()));
        assert_eq!(parent.0.dependents.lock().slots.len(), 1);
    }

    #[test]
    fn long_chain_is_cancelled_and_dropped_without_recursion() {
        let root = CancellationToken::new();
        let leaf = (0..50_000).fold(root.clone(), |parent, _| parent.child_token());
        root.cancel();
        assert!(leaf.is_cancelled());
    }
}
