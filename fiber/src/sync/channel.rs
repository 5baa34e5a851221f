//! Channels for any number of senders and receivers: unbounded, bounded, and of capacity zero.
//!
//! One lock guards the buffer and the queues of senders and receivers. A value goes directly to a
//! waiting receiver, or from a waiting sender to the buffer, so a woken waiter never retries.
//!
//! Invariants while the lock is free, ignoring nodes of a `select` that has completed elsewhere:
//! 1. While a receiver waits, the buffer is empty and no sender waits, except in the same `select`
//!    or for the slot of a permit (`permit.rs`).
//! 2. While a sender waits, values and permits fill the buffer.
//! 3. After a disconnection, any remaining waiter is about to be woken.
//!
//! No destructor, allocator or other user code runs under the lock: it could suspend the fiber.

use super::buffer::{Block, Buffer};
use super::error::{
    RecvError, RecvTimeoutError, SendError, SendTimeoutError, TryRecvError, TrySendError,
};
use super::permit::Promises;
use super::shim::{AtomicUsize, Ordering, SpinGuard, SpinLock};
use super::wait::{End, Node, Queue, Reason, Ticket, WaitLimit, Waiter, wait, wake, wake_all};
use crate::fiber::WaitKind;
use crate::worker::spend_in_long_turn;
use std::sync::Arc;
use std::time::Duration;

/// Creates a channel without a capacity limit, so that sending never waits.
///
/// ```
/// let (sender, receiver) = squall_fiber::sync::unbounded();
/// for n in 0..3 {
///     sender.send(n).unwrap();
/// }
/// drop(sender);
/// assert_eq!(receiver.iter().collect::<Vec<_>>(), [0, 1, 2]);
/// ```
pub fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    Channel::ends(usize::MAX, Buffer::unbounded())
}

/// Creates a channel that buffers `capacity` values. With 0, every send waits for a receiver.
///
/// ```
/// let (sender, receiver) = squall_fiber::sync::bounded(0);
/// let fiber = squall_fiber::spawn(move || sender.send("met").unwrap());
/// assert_eq!(receiver.recv(), Ok("met"));
/// fiber.join().unwrap();
/// ```
///
/// # Panics
/// If the buffer, which is allocated immediately, exceeds the address space.
pub fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    Channel::ends(capacity, Buffer::bounded(capacity))
}

pub(super) struct Channel<T> {
    state: SpinLock<State<T>>,
    capacity: usize,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Only with capacity 0.
    promises: Option<Box<Promises<T>>>,
}

struct State<T> {
    buffer: Buffer<T>,
    /// The values to send. A grant that leaves the value means that the receivers are gone. A
    /// sender without a value waits for a permit.
    senders: Queue<Option<T>>,
    /// Empty slots. A grant that leaves the slot empty is a promise, or the senders are gone.
    receivers: Queue<Option<T>>,
    /// The slots that permits hold. With capacity 0: the promises that no receiver waits for yet.
    reserved: usize,
    /// All senders or all receivers are gone.
    is_disconnected: bool,
}

impl<T> State<T> {
    /// Returns a waiter to wake after unlocking. A buffer that needs a block counts as full.
    #[inline(always)]
    fn send(&mut self, capacity: usize, value: T) -> Result<Option<Waiter>, TrySendError<T>> {
        if self.is_disconnected {
            return Err(TrySendError::Disconnected(value));
        }
        let mut value = Some(value);
        let receiver = self.receivers.grant(|slot| *slot = value.take());
        match value {
            None => Ok(receiver),
            Some(value) if self.has_slot(capacity) && !self.buffer.wants_block() => {
                self.buffer.push(value);
                Ok(None)
            }
            Some(value) => Err(TrySendError::Full(value)),
        }
    }

    #[inline(always)]
    fn has_slot(&self, capacity: usize) -> bool {
        self.buffer.len() + self.reserved < capacity
    }

    /// Returns a value or, as `None`, a promise. Also returns a waiter to wake after unlocking.
    #[inline(always)]
    fn receive(
        &mut self,
        capacity: usize,
        retired: &mut Option<Box<Block<T>>>,
    ) -> Result<(Option<T>, Option<Waiter>), TryRecvError> {
        let mut value = self.buffer.pop(retired);
        let sender = match value {
            // The first waiting sender gets the free slot.
            Some(_) => self.senders.grant(|slot| match slot.take() {
                Some(next) => self.buffer.push(next),
                None => self.reserved += 1,
            }),
            None if capacity == 0 && !self.is_disconnected => self.senders.grant(|slot| {
                value = slot.take();
                self.reserved += usize::from(value.is_none());
            }),
            None => None,
        };
        match (&value, &sender) {
            (None, None) if self.is_disconnected => Err(TryRecvError::Disconnected),
            (None, None) => Err(TryRecvError::Empty),
            _ => Ok((value, sender)),
        }
    }

    /// Gives a free slot to the first waiting sender. Returns it, and the receiver of its value.
    fn fill_slot(&mut self, capacity: usize) -> Option<(Waiter, Option<Waiter>)> {
        let mut value = None;
        let is_free = self.has_slot(capacity) && !self.is_disconnected;
        let sender = self.senders.grant_if(|_| is_free, |slot| value = slot.take())?;
        self.reserved += usize::from(value.is_none());
        let sent = value.map(|value| self.send(capacity, value).expect("a slot is free"));
        Some((sender, sent.flatten()))
    }
}

/// What a sender in a `select` waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wish {
    Send,
    Permit,
}

/// The lock, still held, and the result of a send.
type Attempt<'a, T> = (SpinGuard<'a, State<T>>, Result<Option<Waiter>, TrySendError<T>>);

impl<T> Channel<T> {
    fn ends(capacity: usize, buffer: Buffer<T>) -> (Sender<T>, Receiver<T>) {
        let state = State {
            buffer,
            senders: Queue::new(),
            receivers: Queue::new(),
            reserved: 0,
            is_disconnected: false,
        };
        let channel = Arc::new(Self {
            state: SpinLock::new(state),
            capacity,
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(1),
            promises: (capacity == 0).then(|| Box::new(Promises::new())),
        });
        (Sender { channel: Arc::clone(&channel) }, Receiver { channel })
    }

    /// Sends the value if that needs no waiting.
    #[inline(always)]
    fn send_locked<'a>(&'a self, mut state: SpinGuard<'a, State<T>>, value: T) -> Attempt<'a, T> {
        match state.send(self.capacity, value) {
            Err(TrySendError::Full(value)) if state.buffer.wants_block() => {
                self.send_with_new_block(state, value)
            }
            result => (state, result),
        }
    }

    #[cold]
    fn send_with_new_block<'a>(
        &'a self,
        mut state: SpinGuard<'a, State<T>>,
        value: T,
    ) -> Attempt<'a, T> {
        while state.buffer.wants_block() {
            drop(state);
            let block = Block::new();
            state = self.state.lock();
            if let Some(unwanted) = state.buffer.offer(block) {
                drop(state);
                drop(unwanted);
                state = self.state.lock();
            }
        }
        let result = state.send(self.capacity, value);
        (state, result)
    }

    #[inline]
    pub(super) fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        let (state, result) = self.send_locked(self.state.lock(), value);
        drop(state);
        result.map(wake)
    }

    #[inline]
    fn send(&self, value: T, limit: impl FnOnce() -> WaitLimit) -> Result<(), SendTimeoutError<T>> {
        // A caller may rely on an unbounded channel never to suspend it.
        if self.capacity().is_some() {
            spend_in_long_turn();
        }
        let (state, result) = self.send_locked(self.state.lock(), value);
        match result {
            Ok(receiver) => {
                drop(state);
                wake(receiver);
                Ok(())
            }
            Err(TrySendError::Disconnected(value)) => Err(SendTimeoutError::Disconnected(value)),
            Err(TrySendError::Full(value)) => self.wait_to_send(state, value, limit()),
        }
    }

    fn wait_to_send(
        &self,
        state: SpinGuard<'_, State<T>>,
        value: T,
        limit: WaitLimit,
    ) -> Result<(), SendTimeoutError<T>> {
        let reason = (Reason::new(WaitKind::Send, self), limit);
        let place = (End::Back, Some(value));
        match wait(&self.state, state, |state| &mut state.senders, place, reason, || ()) {
            Ok(None) => Ok(()),
            Ok(Some(value)) => Err(SendTimeoutError::Disconnected(value)),
            Err(withdrawn) => {
                let value = withdrawn.payload.expect("a withdrawn send keeps its value");
                Err(SendTimeoutError::new(withdrawn.error, value))
            }
        }
    }

    /// Takes a permit if that needs no waiting. A disconnected channel gives any number.
    pub(super) fn try_reserve(&self) -> bool {
        let mut state = self.state.lock();
        if state.is_disconnected {
            return true;
        }
        let receiver = state.receivers.grant_if(|_| self.capacity == 0, |_| ());
        let is_reserved = receiver.is_some() || state.has_slot(self.capacity);
        state.reserved += usize::from(is_reserved);
        drop(state);
        wake(receiver);
        is_reserved
    }

    /// Sends a permit's value, or gives the permit back. Returns the value if it cannot be sent.
    pub(super) fn end_permit(&self, value: Option<T>) -> Option<T> {
        let mut state = self.state.lock();
        if let Some(promises) = &self.promises {
            drop(state);
            // A receiver that has a promise is alive until it has the value.
            if self.receivers.load(Ordering::Acquire) == 0 {
                return value;
            }
            promises.end(value);
            return None;
        }
        if state.is_disconnected {
            return value;
        }
        state.reserved -= 1;
        let (state, result) = match value {
            Some(value) => self.send_locked(state, value),
            None => (state, Ok(None)),
        };
        // A value that goes to a receiver leaves its slot free, too.
        self.fill_slots(state);
        result
            .map(wake)
            .err()
            .map(|(TrySendError::Full(value) | TrySendError::Disconnected(value))| value)
    }

    fn fill_slots<'a>(&'a self, mut state: SpinGuard<'a, State<T>>) {
        while let Some((sender, receiver)) = state.fill_slot(self.capacity) {
            drop(state);
            sender.wake();
            wake(receiver);
            state = self.state.lock();
        }
    }

    /// Called by a receiver that has got no value. Waits for that of a promise, if any. `Empty`
    /// means that its permit was dropped.
    ///
    /// The end of the senders wakes a receiver in the same way. It may then redeem another one's
    /// promise, and that one reports the disconnection.
    #[cold]
    pub(super) fn redeem(&self) -> Result<T, TryRecvError> {
        let mut state = self.state.lock();
        let promises = self.promises.as_ref().filter(|_| state.reserved > 0);
        let promises = promises.ok_or(TryRecvError::Disconnected)?;
        state.reserved -= 1;
        drop(state);
        promises.take().ok_or(TryRecvError::Empty)
    }

    #[inline]
    pub(super) fn try_recv(&self) -> Result<T, TryRecvError> {
        let mut retired = None;
        let mut state = self.state.lock();
        let result = state.receive(self.capacity, &mut retired);
        drop(state);
        let (value, sender) = result?;
        wake(sender);
        value.map_or_else(|| self.redeem(), Ok)
    }

    #[inline]
    fn recv(&self, limit: impl Fn() -> WaitLimit) -> Result<T, RecvTimeoutError> {
        spend_in_long_turn();
        loop {
            match self.value_or_promise(&limit)?.map_or_else(|| self.redeem(), Ok) {
                Ok(value) => return Ok(value),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) => {}
            }
        }
    }

    #[inline(always)]
    fn value_or_promise(
        &self,
        limit: impl Fn() -> WaitLimit,
    ) -> Result<Option<T>, RecvTimeoutError> {
        let mut retired = None;
        let mut state = self.state.lock();
        match state.receive(self.capacity, &mut retired) {
            Ok((value, sender)) => {
                drop(state);
                wake(sender);
                Ok(value)
            }
            Err(TryRecvError::Disconnected) => Err(RecvTimeoutError::Disconnected),
            Err(TryRecvError::Empty) => {
                let reason = (Reason::new(WaitKind::Receive, self), limit());
                let place = (End::Back, None);
                wait(&self.state, state, |state| &mut state.receivers, place, reason, || ())
                    .map_err(|withdrawn| withdrawn.error.into())
            }
        }
    }

    /// Queues a `select`'s node. Returns false instead if the sender would not wait.
    ///
    /// # Safety
    /// As [`Queue::push`]; withdraw by [`Channel::withdraw_send`].
    pub(super) unsafe fn enqueue_send(
        &self,
        wish: Wish,
        node: &Node<Option<T>>,
        ticket: &Ticket,
        index: usize,
    ) -> bool {
        let mut state = self.state.lock();
        // With a buffer, a permit needs a slot even if a receiver waits.
        let goes_directly = self.capacity == 0 || wish == Wish::Send;
        let has_receiver = goes_directly && state.receivers.has_waiter_besides(ticket);
        let must_wait = !state.is_disconnected && !state.has_slot(self.capacity) && !has_receiver;
        if must_wait {
            // SAFETY: by the contract.
            unsafe { state.senders.push(End::Back, node, ticket, index) };
        }
        must_wait
    }

    /// Queues a `select`'s node. Returns false instead if a receive would not wait.
    ///
    /// # Safety
    /// As [`Queue::push`]; withdraw by [`Channel::withdraw_recv`].
    pub(super) unsafe fn enqueue_recv(
        &self,
        node: &Node<Option<T>>,
        ticket: &Ticket,
        index: usize,
    ) -> bool {
        let mut state = self.state.lock();
        let must_wait = !state.is_disconnected
            && state.buffer.len() == 0
            && (self.capacity != 0 || !state.senders.has_waiter_besides(ticket));
        if must_wait {
            // SAFETY: by the contract.
            unsafe { state.receivers.push(End::Back, node, ticket, index) };
        }
        must_wait
    }

    /// # Safety
    /// The node has been in no other queue since it was pushed.
    pub(super) unsafe fn withdraw_send(&self, node: &Node<Option<T>>) {
        // SAFETY: by the contract. The ticket, not the result, says what was granted.
        unsafe { self.state.lock().senders.remove(node) };
    }

    /// # Safety
    /// As [`Channel::withdraw_send`].
    pub(super) unsafe fn withdraw_recv(&self, node: &Node<Option<T>>) {
        // SAFETY: as above.
        unsafe { self.state.lock().receivers.remove(node) };
    }

    #[cold]
    fn senders_are_gone(&self) {
        let mut state = self.state.lock();
        state.is_disconnected = true;
        // If a receiver waits, the buffer is empty.
        wake_all(&self.state, state, |state| state.receivers.grant(|_| ()));
    }

    #[cold]
    fn receivers_are_gone(&self) {
        let mut state = self.state.lock();
        state.is_disconnected = true;
        let unread = core::mem::replace(&mut state.buffer, Buffer::unbounded());
        wake_all(&self.state, state, |state| state.senders.grant(|_| ()));
        // Drop them now: they may include senders of other channels whose receivers wait.
        drop(unread);
    }

    fn len(&self) -> usize {
        self.state.lock().buffer.len()
    }

    fn capacity(&self) -> Option<usize> {
        (self.capacity != usize::MAX).then_some(self.capacity)
    }
}

/// The sending end of a channel. Clone it for more senders.
pub struct Sender<T> {
    pub(super) channel: Arc<Channel<T>>,
}

impl<T> Sender<T> {
    /// Sends a value. The values of one sender arrive in order.
    ///
    /// # Errors
    /// The value, and why it was not sent.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread until there is free space or a waiting receiver.
    #[inline]
    pub fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.channel
            .send(value, || WaitLimit::INTERRUPTIBLE)
            .map_err(SendTimeoutError::without_timeout)
    }

    /// As [`Sender::send`], waiting no longer than `timeout`.
    ///
    /// # Errors
    /// The value, and why it was not sent.
    ///
    /// # Blocking
    /// As [`Sender::send`].
    pub fn send_timeout(&self, value: T, timeout: Duration) -> Result<(), SendTimeoutError<T>> {
        self.channel.send(value, || WaitLimit::at_most(timeout))
    }

    /// Sends a value if that needs no waiting.
    ///
    /// # Errors
    /// The value, and why it was not sent.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        self.channel.try_send(value)
    }

    /// Counts the buffered values.
    pub fn len(&self) -> usize {
        self.channel.len()
    }

    /// Whether no value is in the channel.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the capacity; `None` if unbounded.
    pub fn capacity(&self) -> Option<usize> {
        self.channel.capacity()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.channel.senders.fetch_add(1, Ordering::Relaxed);
        Self { channel: Arc::clone(&self.channel) }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.channel.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.channel.senders_are_gone();
        }
    }
}

impl_debug!(<T> Sender<T>, |this| capacity: this.capacity());

/// The receiving end of a channel. Clone it for more receivers; each value goes to one of them.
pub struct Receiver<T> {
    pub(super) channel: Arc<Channel<T>>,
}

impl<T> Receiver<T> {
    /// Waits for a value.
    ///
    /// # Errors
    /// On disconnection or interruption. A cancelled fiber still receives an available value.
    ///
    /// # Blocking
    /// Suspends the fiber while the channel is empty; outside a fiber, blocks the thread.
    #[inline]
    pub fn recv(&self) -> Result<T, RecvError> {
        self.channel.recv(|| WaitLimit::INTERRUPTIBLE).map_err(RecvTimeoutError::without_timeout)
    }

    /// As [`Receiver::recv`], waiting no longer than `timeout`.
    ///
    /// # Errors
    /// On timeout, disconnection or interruption.
    ///
    /// # Blocking
    /// As [`Receiver::recv`]. The timeout does not end the wait of [`Receiver::try_recv`].
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        let limit = core::cell::LazyCell::new(|| WaitLimit::at_most(timeout));
        self.channel.recv(|| *limit)
    }

    /// Receives a value without waiting.
    ///
    /// # Errors
    /// If the channel is empty or disconnected.
    ///
    /// # Blocking
    /// Only with capacity 0, while the `send` arm of a `select!` evaluates the value for this call.
    #[inline]
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.channel.try_recv()
    }

    /// Yields values until the senders are gone or the fiber is interrupted.
    ///
    /// # Blocking
    /// The iterator, as [`Receiver::recv`].
    pub fn iter(&self) -> Iter<'_, T> {
        Iter { receiver: self }
    }

    /// Yields values until the channel is empty.
    ///
    /// # Blocking
    /// Never.
    pub fn try_iter(&self) -> TryIter<'_, T> {
        TryIter { receiver: self }
    }

    /// Counts the buffered values.
    pub fn len(&self) -> usize {
        self.channel.len()
    }

    /// Whether no value is in the channel.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the capacity; `None` if unbounded.
    pub fn capacity(&self) -> Option<usize> {
        self.channel.capacity()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel.receivers.fetch_add(1, Ordering::Relaxed);
        Self { channel: Arc::clone(&self.channel) }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        if self.channel.receivers.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.channel.receivers_are_gone();
        }
    }
}

impl_debug!(<T> Receiver<T>, |this| capacity: this.capacity());

/// See [`Receiver::iter`].
#[derive(Debug)]
pub struct Iter<'a, T> {
    receiver: &'a Receiver<T>,
}

impl<T> Iterator for Iter<'_, T> {
    type Item = T;
    fn next(&mut self) -> Option<T> {
        self.receiver.recv().ok()
    }
}

/// See [`Receiver::try_iter`].
#[derive(Debug)]
pub struct TryIter<'a, T> {
    receiver: &'a Receiver<T>,
}

impl<T> Iterator for TryIter<'_, T> {
    type Item = T;
    fn next(&mut self) -> Option<T> {
        self.receiver.try_recv().ok()
    }
}

/// As [`Receiver::iter`], and owns the receiver.
#[derive(Debug)]
pub struct IntoIter<T> {
    receiver: Receiver<T>,
}

impl<T> Iterator for IntoIter<T> {
    type Item = T;
    fn next(&mut self) -> Option<T> {
        self.receiver.recv().ok()
    }
}

impl<T> IntoIterator for Receiver<T> {
    type Item = T;
    type IntoIter = IntoIter<T>;
    fn into_iter(self) -> IntoIter<T> {
        IntoIter { receiver: self }
    }
}

impl<'a, T> IntoIterator for &'a Receiver<T> {
    type Item = T;
    type IntoIter = Iter<'a, T>;
    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}
