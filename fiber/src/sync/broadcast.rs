//! A channel in which every receiver gets every value.
//!
//! The channel keeps the last `capacity` values, so a slow receiver never delays a sender. It loses
//! the oldest values instead, and [`RecvError::Lagged`] says how many.
//!
//! ```
//! use squall_fiber::sync::broadcast::{self, RecvError};
//!
//! let (sender, mut first) = broadcast::channel(2);
//! let mut second = sender.subscribe();
//! sender.send("a");
//! assert_eq!(first.recv(), Ok("a"));
//! sender.send("b");
//! sender.send("c");
//! assert_eq!(first.recv(), Ok("b"));
//! assert_eq!(second.recv(), Err(RecvError::Lagged(1)));
//! assert_eq!(second.recv(), Ok("b"));
//! ```

use super::awaiting::Awaiting;
use super::error::WaitError;
use super::shim::SpinLock;
use super::signal::Signal;
use super::wait::{Reason, WaitLimit};
use crate::fiber::WaitKind;
use crate::heap;
use crate::interrupt::Interrupt;
use crate::worker::spend_in_long_turn;
use std::sync::Arc;

/// Creates a channel that keeps the last `capacity` values, until newer ones replace them.
///
/// # Panics
/// If `capacity` is 0.
#[track_caller]
pub fn channel<T: Clone>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(capacity > 0, "a broadcast channel needs a capacity above 0");
    let state = State { values: heap::Queue::new(), first: 0, senders: 1, receivers: 0 };
    let channel = Channel { state: SpinLock::new(state), capacity, changed: Signal::new() };
    let sender = Sender(Arc::new(channel));
    let receiver = sender.subscribe();
    (sender, receiver)
}

struct Channel<T> {
    state: SpinLock<State<T>>,
    capacity: usize,
    changed: Signal,
}

struct State<T> {
    /// Counted, so that no value is cloned or dropped under the lock.
    values: heap::Queue<Arc<T>>,
    /// The sequence number of the oldest value.
    first: u64,
    senders: usize,
    receivers: usize,
}

impl<T: Clone> Channel<T> {
    /// Receives value number `next`. Returns `None` if it has not been sent yet.
    fn receive(&self, next: &mut u64) -> Option<Result<T, RecvError>> {
        let state = self.state.lock();
        let Some(index) = next.checked_sub(state.first) else {
            let lost = state.first - core::mem::replace(next, state.first);
            return Some(Err(RecvError::Lagged(lost)));
        };
        let Some(value) = state.values.get(index as usize).cloned() else {
            return (state.senders == 0).then_some(Err(RecvError::Disconnected));
        };
        drop(state);
        *next += 1;
        Some(Ok(T::clone(&value)))
    }
}

/// Why a [`Receiver`] returned no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// The receiver has lost this many values. It continues with the oldest one that is left.
    #[error("the receiver was too slow and has lost {0} values")]
    Lagged(u64),
    /// All senders are gone, and every value has been received.
    #[error("the channel is empty and disconnected")]
    Disconnected,
    /// The fiber has been cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The deadline of an enclosing [`crate::with_deadline`] has passed.
    #[error("deadline exceeded")]
    DeadlineExceeded,
}

impl From<Interrupt> for RecvError {
    fn from(interrupt: Interrupt) -> Self {
        match interrupt {
            Interrupt::Cancelled => Self::Cancelled,
            Interrupt::DeadlineExceeded => Self::DeadlineExceeded,
        }
    }
}

/// The sending end of a broadcast. Clone it for more senders.
pub struct Sender<T>(Arc<Channel<T>>);

impl<T> Sender<T> {
    /// Sends a value to all receivers, and returns their number. With none, it drops the value.
    ///
    /// # Blocking
    /// Never.
    pub fn send(&self, value: T) -> usize {
        let value = Arc::new(value);
        let mut state = self.0.state.lock();
        let receivers = state.receivers;
        if receivers == 0 {
            return 0;
        }
        state.values.push_back(value);
        let is_over = state.values.len() > self.0.capacity;
        state.first += u64::from(is_over);
        let oldest = is_over.then(|| state.values.pop_front());
        drop(state);
        self.0.changed.notify();
        drop(oldest);
        receivers
    }

    /// Creates a receiver of the values that are sent from now on.
    pub fn subscribe(&self) -> Receiver<T> {
        let mut state = self.0.state.lock();
        state.receivers += 1;
        Receiver { channel: Arc::clone(&self.0), next: state.first + state.values.len() as u64 }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            drop(state);
            self.0.changed.notify();
        }
    }
}

impl_debug!(<T> Sender<T>, |this| capacity: this.0.capacity);

/// The receiving end of a broadcast. A clone continues from the same value.
pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    /// The sequence number of the value to receive.
    next: u64,
}

impl<T: Clone> Receiver<T> {
    /// Waits for the next value. [`select!`](crate::select!) adds a timeout.
    ///
    /// # Errors
    /// On lost values, disconnection or interruption.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    pub fn recv(&mut self) -> Result<T, RecvError> {
        let Self { channel, next } = self;
        spend_in_long_turn();
        let reason = Reason::new(WaitKind::Receive, &**channel);
        let received =
            channel.changed.until(reason, WaitLimit::INTERRUPTIBLE, || channel.receive(next));
        received.map_err(WaitError::into_interrupt)?
    }

    /// Receives the next value, if it has been sent.
    ///
    /// # Errors
    /// On lost values or disconnection.
    ///
    /// # Blocking
    /// Never.
    pub fn try_recv(&mut self) -> Result<Option<T>, RecvError> {
        self.channel.receive(&mut self.next).transpose()
    }

    /// Prepares a receive for [`select`](super::select()).
    pub fn receiving(&mut self) -> Awaiting<'_, Result<T, RecvError>> {
        let (channel, next) = (&*self.channel, &mut self.next);
        Awaiting::until(&channel.changed, move || channel.receive(next))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel.state.lock().receivers += 1;
        Self { channel: Arc::clone(&self.channel), next: self.next }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel.state.lock().receivers -= 1;
    }
}

impl_debug!(<T> Receiver<T>, |this| next: this.next);
