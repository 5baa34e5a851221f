//! The right to send one value without a wait. With it, `select!` evaluates the value of a `send`
//! arm only after it has chosen that arm.
//!
//! In a channel with a buffer, a permit holds a slot. In a rendezvous channel it holds a receiver,
//! which has left its wait with a *promise*, and takes the value from [`Promises`].

use super::channel::{Channel, Sender, Wish};
use super::error::SendError;
use super::select::{Operation, Progress, private};
use super::shim::SpinLock;
use super::signal::Signal;
use super::wait::{Node, Reason, Ticket, WaitLimit};
use crate::fiber::WaitKind;
use crate::heap;
use core::cell::Cell;
use std::sync::Arc;

/// Has one entry for each permit that has ended: its value, or `None` if it was dropped.
pub(super) struct Promises<T> {
    /// Boxed, because the runtime's heap limits alignment.
    ended: SpinLock<heap::Queue<Option<Box<T>>>>,
    changed: Signal,
}

impl<T> Promises<T> {
    pub(super) fn new() -> Self {
        Self { ended: SpinLock::new(heap::Queue::new()), changed: Signal::new() }
    }

    pub(super) fn end(&self, value: Option<T>) {
        let value = value.map(Box::new);
        self.ended.lock().push_back(value);
        self.changed.notify();
    }

    /// Waits for the end of a permit. Nothing interrupts that: its sender counts on the receiver.
    pub(super) fn take(&self) -> Option<T> {
        let reason = Reason::new(WaitKind::Receive, self);
        let ended =
            self.changed.until(reason, WaitLimit::ENDLESS, || self.ended.lock().pop_front());
        ended.expect("a wait without a limit does not fail").map(|value| *value)
    }
}

/// The wait for a [`Permit`], as an [`Operation`].
pub struct Reserving<'a, T> {
    channel: &'a Arc<Channel<T>>,
    /// It waits among the senders, without a value.
    node: Node<Option<T>>,
    progress: Cell<Progress>,
}

impl<T> Sender<T> {
    /// Prepares a send for [`select!`](crate::sync::select!).
    #[doc(hidden)]
    pub fn reserving(&self) -> Reserving<'_, T> {
        let progress = Cell::new(Progress::NotDone);
        Reserving { channel: &self.channel, node: Node::new(None), progress }
    }
}

impl<T> Reserving<'_, T> {
    /// # Panics
    /// When this is not the operation that was done.
    pub fn finish(self) -> Permit<T> {
        assert!(self.progress.get() == Progress::Done, "this operation has not been done");
        Permit { channel: Some(Arc::clone(self.channel)) }
    }
}

impl<T> private::Operation for Reserving<'_, T> {
    fn attempt(&mut self) -> bool {
        self.progress.get().assert_not_done();
        self.channel.try_reserve().then(|| self.progress.set(Progress::Done)).is_some()
    }

    unsafe fn enqueue(&self, ticket: &Ticket, index: usize) -> bool {
        // SAFETY: by the contract, and `withdraw` takes the node out of the same queue.
        let is_enqueued =
            unsafe { self.channel.enqueue_send(Wish::Permit, &self.node, ticket, index) };
        is_enqueued.then(|| self.progress.set(Progress::Enqueued)).is_some()
    }

    fn withdraw(&self, is_done: bool) {
        if self.progress.get() == Progress::Enqueued {
            // SAFETY: `enqueue` has put it into this queue.
            unsafe { self.channel.withdraw_send(&self.node) };
            self.progress.set(if is_done { Progress::Done } else { Progress::NotDone });
        }
    }
}

impl<T> Operation for Reserving<'_, T> {}

impl_debug!(<T> Reserving<'_, T>, |this| progress: this.progress.get());

/// Owns its channel, so that the other arms of a `select!` may drop the sender.
pub struct Permit<T> {
    /// `None` after the send.
    channel: Option<Arc<Channel<T>>>,
}

impl<T> Permit<T> {
    /// # Errors
    /// `Disconnected`, with the value, if the receivers are gone.
    pub fn send(mut self, value: T) -> Result<(), SendError<T>> {
        let channel = self.channel.take().expect("a permit sends once");
        channel.end_permit(Some(value)).map_or(Ok(()), |value| Err(SendError::Disconnected(value)))
    }
}

impl<T> Drop for Permit<T> {
    fn drop(&mut self) {
        self.channel.take().map(|channel| channel.end_permit(None));
    }
}

impl_debug!(<T> Permit<T>);
