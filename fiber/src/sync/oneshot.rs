//! A channel for one value.

use super::error::{RecvError, RecvTimeoutError, TryRecvError};
use super::shim::SpinLock;
use super::wait::{End, Node, Queue, Reason, Ticket, WaitLimit, wait, wake, wake_all};
use crate::fiber::WaitKind;
use std::sync::Arc;
use std::time::Duration;

/// Creates a channel for one value. Sending never waits.
///
/// ```
/// let (answer, question) = squall_fiber::sync::oneshot();
/// squall_fiber::spawn(move || answer.send(42));
/// assert_eq!(question.recv(), Ok(42));
/// ```
pub fn oneshot<T>() -> (OneshotSender<T>, OneshotReceiver<T>) {
    let state = State { value: None, receivers: Queue::new(), is_disconnected: false };
    let slot = Arc::new(OneshotSlot { state: SpinLock::new(state) });
    (OneshotSender { slot: Some(Arc::clone(&slot)) }, OneshotReceiver { slot })
}

pub(super) struct OneshotSlot<T> {
    state: SpinLock<State<T>>,
}

struct State<T> {
    value: Option<T>,
    /// As in channel.rs.
    receivers: Queue<Option<T>>,
    /// Either end is gone.
    is_disconnected: bool,
}

impl<T> State<T> {
    fn receive(&mut self) -> Result<T, TryRecvError> {
        match self.value.take() {
            Some(value) => Ok(value),
            None if self.is_disconnected => Err(TryRecvError::Disconnected),
            None => Err(TryRecvError::Empty),
        }
    }
}

impl<T> OneshotSlot<T> {
    #[inline]
    fn recv(&self, limit: WaitLimit) -> Result<T, RecvTimeoutError> {
        let mut state = self.state.lock();
        match state.receive() {
            Ok(value) => Ok(value),
            Err(TryRecvError::Disconnected) => Err(RecvTimeoutError::Disconnected),
            Err(TryRecvError::Empty) => {
                let reason = (Reason::new(WaitKind::Receive, self), limit);
                let place = (End::Back, None);
                wait(&self.state, state, |state| &mut state.receivers, place, reason, || ())
                    .map_err(|withdrawn| withdrawn.error)?
                    .ok_or(RecvTimeoutError::Disconnected)
            }
        }
    }

    pub(super) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.state.lock().receive()
    }

    /// Queues a `select`'s node. Returns false instead if a receive would not wait.
    ///
    /// # Safety
    /// As [`Queue::push`]; withdraw by [`OneshotSlot::withdraw_recv`].
    pub(super) unsafe fn enqueue_recv(
        &self,
        node: &Node<Option<T>>,
        ticket: &Ticket,
        index: usize,
    ) -> bool {
        let mut state = self.state.lock();
        let must_wait = state.value.is_none() && !state.is_disconnected;
        if must_wait {
            // SAFETY: by the contract.
            unsafe { state.receivers.push(End::Back, node, ticket, index) };
        }
        must_wait
    }

    /// # Safety
    /// The node has been in no other queue since it was pushed.
    pub(super) unsafe fn withdraw_recv(&self, node: &Node<Option<T>>) {
        // SAFETY: by the contract.
        unsafe { self.state.lock().receivers.remove(node) };
    }
}

/// The sending end of a [`oneshot`].
#[must_use = "a sender that is dropped disconnects its receiver"]
pub struct OneshotSender<T> {
    /// `None` once the value has been sent.
    slot: Option<Arc<OneshotSlot<T>>>,
}

impl<T> OneshotSender<T> {
    /// Sends the value.
    ///
    /// # Errors
    /// Returns `value` if the receiver is gone.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn send(mut self, value: T) -> Result<(), T> {
        let Some(slot) = self.slot.take() else {
            unreachable!("only `send` takes it, and only once")
        };
        let mut state = slot.state.lock();
        if state.is_disconnected {
            return Err(value);
        }
        state.is_disconnected = true;
        let mut value = Some(value);
        let receiver = state.receivers.grant(|slot| *slot = value.take());
        state.value = value;
        // Other waiters on the same receiver see a disconnection.
        wake_all(&slot.state, state, |state| state.receivers.grant(|_| ()));
        wake(receiver);
        Ok(())
    }

    /// Whether the receiver is gone.
    pub fn is_disconnected(&self) -> bool {
        self.slot.as_ref().is_none_or(|slot| slot.state.lock().is_disconnected)
    }
}

impl<T> Drop for OneshotSender<T> {
    fn drop(&mut self) {
        if let Some(slot) = &self.slot {
            let mut state = slot.state.lock();
            state.is_disconnected = true;
            wake_all(&slot.state, state, |state| state.receivers.grant(|_| ()));
        }
    }
}

impl_debug!(<T> OneshotSender<T>);

/// The receiving end of a [`oneshot`].
pub struct OneshotReceiver<T> {
    pub(super) slot: Arc<OneshotSlot<T>>,
}

impl<T> OneshotReceiver<T> {
    /// Waits for the value.
    ///
    /// # Errors
    /// On interruption, if the sender was dropped unused, or if the value was already received.
    ///
    /// # Blocking
    /// Suspends the fiber; outside a fiber, blocks the thread.
    #[inline]
    pub fn recv(&self) -> Result<T, RecvError> {
        self.slot.recv(WaitLimit::INTERRUPTIBLE).map_err(RecvTimeoutError::without_timeout)
    }

    /// As [`OneshotReceiver::recv`], waiting no longer than `timeout`.
    ///
    /// # Errors
    /// On timeout, disconnection or interruption.
    ///
    /// # Blocking
    /// As [`OneshotReceiver::recv`].
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        self.slot.recv(WaitLimit::at_most(timeout))
    }

    /// Receives the value without waiting.
    ///
    /// # Errors
    /// If the channel is empty or disconnected.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.slot.try_recv()
    }
}

impl<T> Drop for OneshotReceiver<T> {
    fn drop(&mut self) {
        let unread = {
            let mut state = self.slot.state.lock();
            state.is_disconnected = true;
            state.value.take()
        };
        // Not under the lock: its destructor is user code.
        drop(unread);
    }
}

impl_debug!(<T> OneshotReceiver<T>);
