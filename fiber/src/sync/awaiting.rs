//! The operations of `select` that are not hand-overs: each waits until a condition holds.
//!
//! A channel's peer completes an operation itself. Here a grant only says that the [`Signal`] has
//! changed, so `select` attempts the operation again.

use super::select::{Operation, private};
use super::signal::Signal;
use super::wait::{Node, Ticket};
use core::cell::Cell;
use std::time::Instant;

/// What an [`Awaiting`] waits for.
pub(crate) trait Source {
    type Output;

    /// Does the operation if that needs no waiting.
    fn attempt(&mut self) -> Option<Self::Output>;

    /// Returns what is notified when an attempt may succeed. It is the same in each call.
    fn signal(&self) -> Option<&Signal> {
        None
    }

    /// Called before each wait. Returns when to attempt again without a notification.
    fn prepare(&mut self) -> Option<Instant> {
        None
    }
}

/// Waiting for a fiber, a token, a tick, a descriptor or a broadcast, as an [`Operation`].
pub struct Awaiting<'a, T> {
    source: Box<dyn Source<Output = T> + 'a>,
    output: Option<T>,
    /// The signal's version before the last attempt.
    seen: u64,
    node: Node<u64>,
    is_enqueued: Cell<bool>,
}

impl<'a, T> Awaiting<'a, T> {
    pub(crate) fn new(source: impl Source<Output = T> + 'a) -> Self {
        let (source, node) = (Box::new(source), Node::new(0));
        Self { source, output: None, seen: 0, node, is_enqueued: Cell::new(false) }
    }

    /// Waits until `attempt` returns a value. `signal` is notified after each change.
    pub(crate) fn until(signal: &'a Signal, attempt: impl FnMut() -> Option<T> + 'a) -> Self {
        struct Until<'a, F>(&'a Signal, F);

        impl<T, F: FnMut() -> Option<T>> Source for Until<'_, F> {
            type Output = T;

            fn attempt(&mut self) -> Option<T> {
                (self.1)()
            }

            fn signal(&self) -> Option<&Signal> {
                Some(self.0)
            }
        }

        Self::new(Until(signal, attempt))
    }

    /// Returns the operation's result.
    ///
    /// # Panics
    /// When this is not the operation that was done.
    pub fn finish(self) -> T {
        self.output.expect("this operation has not been done")
    }
}

impl<T> private::Operation for Awaiting<'_, T> {
    fn attempt(&mut self) -> bool {
        assert!(
            self.output.is_none(),
            "this operation has been done, and its result not been taken"
        );
        self.seen = self.source.signal().map_or(0, Signal::version);
        *self.node.payload_mut() = self.seen;
        self.output = self.source.attempt();
        self.output.is_some()
    }

    fn prepare(&mut self) -> Option<Instant> {
        self.source.prepare()
    }

    unsafe fn enqueue(&self, ticket: &Ticket, index: usize) -> bool {
        let Some(signal) = self.source.signal() else { return true };
        // SAFETY: by the contract, and `withdraw` takes the node out of the same queue.
        self.is_enqueued.set(unsafe { signal.enqueue(self.seen, &self.node, ticket, index) });
        self.is_enqueued.get()
    }

    fn withdraw(&self, _is_granted: bool) {
        if let (true, Some(signal)) = (self.is_enqueued.replace(false), self.source.signal()) {
            // SAFETY: `enqueue` has put it into this queue.
            unsafe { signal.withdraw(&self.node) };
        }
    }

    fn is_hand_over(&self) -> bool {
        false
    }
}

impl<T> Operation for Awaiting<'_, T> {}

impl_debug!(<T> Awaiting<'_, T>, |this| is_done: this.output.is_some());
