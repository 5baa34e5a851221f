//! A channel that keeps only its latest value, such as a configuration or a state.
//!
//! Readers get the value as an `Arc`, so none holds a lock or delays a sender.
//!
//! ```
//! use squall_fiber::sync::watch;
//!
//! let (sender, mut level) = watch::channel(0);
//! let fiber = squall_fiber::spawn(move || level.wait_for(|level| *level >= 3));
//! (1..=3).for_each(|level| sender.send(level));
//! assert_eq!(*fiber.join().unwrap().unwrap(), 3);
//! ```

use super::awaiting::Awaiting;
use super::error::{RecvError, WaitError};
use super::shim::SpinLock;
use super::signal::Signal;
use super::wait::{Reason, WaitLimit};
use crate::fiber::WaitKind;
use crate::worker::spend_in_long_turn;
use std::sync::Arc;

/// Creates a channel. The receiver counts `initial` as seen.
pub fn channel<T>(initial: T) -> (Sender<T>, Receiver<T>) {
    let state = State { value: Arc::new(initial), version: 0, senders: 1 };
    let sender = Sender(Arc::new(Channel { state: SpinLock::new(state), changed: Signal::new() }));
    let receiver = sender.subscribe();
    (sender, receiver)
}

struct Channel<T> {
    state: SpinLock<State<T>>,
    changed: Signal,
}

struct State<T> {
    value: Arc<T>,
    version: u64,
    senders: usize,
}

impl<T> Channel<T> {
    fn latest(&self) -> (Arc<T>, u64) {
        let state = self.state.lock();
        (Arc::clone(&state.value), state.version)
    }

    /// Stores the value if `is_wanted` accepts the current version.
    fn store_if(&self, mut value: Arc<T>, is_wanted: impl FnOnce(u64) -> bool) -> bool {
        let mut state = self.state.lock();
        if !is_wanted(state.version) {
            return false;
        }
        core::mem::swap(&mut state.value, &mut value);
        state.version += 1;
        drop(state);
        self.changed.notify();
        true
    }

    /// Returns `None` if version `seen` is the latest and can still change.
    fn receive(&self, seen: &mut u64) -> Option<Result<Arc<T>, RecvError>> {
        let state = self.state.lock();
        if core::mem::replace(seen, state.version) != state.version {
            return Some(Ok(Arc::clone(&state.value)));
        }
        (state.senders == 0).then_some(Err(RecvError::Disconnected))
    }
}

/// The sending end of a watch channel. Clone it for more senders.
pub struct Sender<T>(Arc<Channel<T>>);

impl<T> Sender<T> {
    /// Replaces the value and wakes the receivers. It needs no receiver.
    ///
    /// # Blocking
    /// Never.
    pub fn send(&self, value: T) {
        self.0.store_if(Arc::new(value), |_| true);
    }

    /// Replaces the value by one computed from it. If another sender comes between, `change` runs
    /// again, so no update is lost.
    ///
    /// # Blocking
    /// As `change` does.
    pub fn update(&self, mut change: impl FnMut(&T) -> T) {
        loop {
            let (value, read) = self.0.latest();
            if self.0.store_if(Arc::new(change(&value)), |version| version == read) {
                return;
            }
        }
    }

    /// Returns the latest value.
    pub fn get(&self) -> Arc<T> {
        self.0.latest().0
    }

    /// Creates a receiver that counts the latest value as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver { channel: Arc::clone(&self.0), seen: self.0.state.lock().version }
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

impl_debug!(<T> Sender<T>);

/// The receiving end of a watch channel. A clone has seen the same values.
pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: u64,
}

impl<T> Receiver<T> {
    /// Returns the latest value, and does not mark it as seen.
    pub fn get(&self) -> Arc<T> {
        self.channel.latest().0
    }

    /// Whether a value has been sent that this receiver has not seen.
    pub fn has_changed(&self) -> bool {
        self.channel.state.lock().version != self.seen
    }

    /// Waits for a value that this receiver has not seen. Returns the latest, and marks it as seen.
    ///
    /// # Errors
    /// On interruption, or if the senders are gone and the last value has been seen.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    pub fn changed(&mut self) -> Result<Arc<T>, RecvError> {
        let Self { channel, seen } = self;
        spend_in_long_turn();
        let reason = Reason::new(WaitKind::Receive, &**channel);
        let received =
            channel.changed.until(reason, WaitLimit::INTERRUPTIBLE, || channel.receive(seen));
        received.map_err(WaitError::into_interrupt)?
    }

    /// Waits until the latest value satisfies `is_wanted`, which it may do already.
    ///
    /// # Errors
    /// As [`Receiver::changed`].
    ///
    /// # Blocking
    /// As [`Receiver::changed`].
    pub fn wait_for(&mut self, mut is_wanted: impl FnMut(&T) -> bool) -> Result<Arc<T>, RecvError> {
        let (mut value, version) = self.channel.latest();
        self.seen = version;
        while !is_wanted(&value) {
            value = self.changed()?;
        }
        Ok(value)
    }

    /// Prepares [`Receiver::changed`] for [`select`](super::select()).
    pub fn receiving(&mut self) -> Awaiting<'_, Result<Arc<T>, RecvError>> {
        let (channel, seen) = (&*self.channel, &mut self.seen);
        Awaiting::until(&channel.changed, move || channel.receive(seen))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { channel: Arc::clone(&self.channel), seen: self.seen }
    }
}

impl_debug!(<T> Receiver<T>, |this| has_changed: this.has_changed());
