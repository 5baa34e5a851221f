//! Waits for the first of several operations. Those that are not on channels are in `awaiting.rs`.
//!
//! A `select` tries each operation, then queues one node per channel, all with one ticket. The
//! first peer to claim the ticket invalidates the other nodes (see `wait.rs`).
//!
//! If an operation becomes ready during queueing, the ticket may already be claimed. So `select`
//! withdraws all nodes and restarts. A claimer is never queued, so two cannot claim each other.

use super::channel::{Channel, Receiver, Sender, Wish};
use super::error::{RecvError, SendError, TryRecvError, TrySendError, WaitError};
use super::oneshot::{OneshotReceiver, OneshotSlot};
use super::wait::{Node, Reason, Ticket, WaitLimit};
use crate::context::with_last_worker;
use crate::fiber::Wake;
use crate::interrupt::Interrupt;
use crate::worker::spend_in_long_turn;
use core::cell::Cell;
use core::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// What [`select`](select()) waits for: [`Receiving`], [`Sending`] or [`super::Awaiting`]. Sealed.
pub trait Operation: private::Operation {}

pub(super) mod private {
    use super::{Instant, Ticket};

    pub trait Operation {
        /// Does the operation if that needs no waiting. False if it would.
        fn attempt(&mut self) -> bool;

        /// Called before each wait. Returns when to attempt again without a grant.
        fn prepare(&mut self) -> Option<Instant> {
            None
        }

        /// Whether a grant completes the operation. Otherwise it calls for another attempt.
        fn is_hand_over(&self) -> bool {
            true
        }

        /// Called after a grant that completes the operation. False if it has come to nothing.
        fn settle(&mut self) -> bool {
            true
        }

        /// Queues a node. Returns false instead if the operation is ready.
        ///
        /// # Safety
        /// `withdraw` must follow. Until then the caller neither moves nor uses `self` or the
        /// ticket. Both methods take `&self`, because peers access the node in between.
        unsafe fn enqueue(&self, ticket: &Ticket, index: usize) -> bool;

        /// Undoes `enqueue`. `is_done`: the ticket was granted for this operation.
        fn withdraw(&self, is_done: bool);
    }
}

/// Completes one operation and returns its index. The choice among ready ones varies fairly.
///
/// Its `finish` gives the result; the others can be reused. See also [`macro@super::select`].
///
/// ```
/// use squall_fiber::sync::{select, unbounded};
///
/// let (sender, numbers) = unbounded();
/// let (_keep, words) = unbounded::<&str>();
/// sender.send(7).unwrap();
///
/// let (mut number, mut word) = (numbers.receiving(), words.receiving());
/// match select(&mut [&mut number, &mut word]).unwrap() {
///     0 => assert_eq!(number.finish(), Ok(7)),
///     _ => println!("{:?}", word.finish()),
/// }
/// ```
///
/// # Errors
/// What interrupted the wait; then none of the operations has happened.
///
/// # Panics
/// When there is no operation, or one that has been done already.
///
/// # Blocking
/// Suspends the fiber; outside a fiber, blocks the thread.
pub fn select(operations: &mut [&mut dyn Operation]) -> Result<usize, Interrupt> {
    wait_for_one(operations, || WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)
}

/// As [`select`](select()), waiting no longer than `timeout`.
///
/// # Errors
/// Why the wait ended; then none of the operations has happened.
///
/// # Panics
/// As [`select`](select()).
///
/// # Blocking
/// As [`select`](select()).
pub fn select_timeout(
    operations: &mut [&mut dyn Operation],
    timeout: Duration,
) -> Result<usize, WaitError> {
    wait_for_one(operations, || WaitLimit::at_most(timeout))
}

/// As [`select`](select()), if one of the operations is possible now.
///
/// # Panics
/// As [`select`](select()).
///
/// # Blocking
/// Only as [`Receiver::try_recv`](super::Receiver::try_recv) does.
pub fn try_select(operations: &mut [&mut dyn Operation]) -> Option<usize> {
    let start = rotation(operations.len());
    attempt_one(operations, start)
}

fn attempt_one(operations: &mut [&mut dyn Operation], start: usize) -> Option<usize> {
    let count = operations.len();
    (0..count).map(|n| (start + n) % count).find(|index| operations[*index].attempt())
}

fn wait_for_one(
    operations: &mut [&mut dyn Operation],
    limit: impl FnOnce() -> WaitLimit,
) -> Result<usize, WaitError> {
    spend_in_long_turn();
    let start = rotation(operations.len());
    if let Some(index) = attempt_one(operations, start) {
        return Ok(index);
    }
    let limit = limit();
    loop {
        let due = operations.iter_mut().filter_map(|operation| operation.prepare()).min();
        let shortened = due.and_then(|due| limit.shortened_to(due));
        let ticket = Ticket::contested();
        let mut enqueued = 0;
        let wake =
            ticket.wait(Reason::one_of(operations.len()), shortened.unwrap_or(limit), || {
                operations.iter().enumerate().all(|(index, operation)| {
                    enqueued = index + 1;
                    // SAFETY: operations and ticket stay in place until the withdrawal below.
                    unsafe { operation.enqueue(&ticket, index) }
                })
            });
        let done = ticket.abandon();
        // Also the completed one: its peer may still use the node under the channel's lock.
        for (index, operation) in operations[..enqueued].iter().enumerate() {
            operation.withdraw(done == Some(index));
        }
        match (done, wake) {
            (Some(index), _) => {
                ticket.await_release();
                if operations[index].is_hand_over() && operations[index].settle() {
                    return Ok(index);
                }
            }
            (None, Wake::Ready) => {}
            (None, Wake::TimedOut) if shortened.is_some() => {}
            // A token that interrupts the caller may be one of the operations, too.
            (None, wake) => {
                return operations
                    .iter_mut()
                    .position(|operation| !operation.is_hand_over() && operation.attempt())
                    .ok_or(WaitError::of(wake));
            }
        }
        if let Some(index) = attempt_one(operations, start) {
            return Ok(index);
        }
    }
}

/// Varies the first operation to try, against starvation. Deterministic, for simulations.
fn rotation(count: usize) -> usize {
    thread_local! {
        static TURNS: Cell<u64> = const { Cell::new(0) };
    }
    assert!(count > 0, "a select needs an operation to wait for");
    // Loom needs identical runs.
    if cfg!(loom) {
        return 0;
    }
    // The counter starts at 0 in every fiber. Fiber ids would differ between two runs of a seed.
    let offset =
        with_last_worker(|here| here.map_or(0, |(_, worker)| worker.switches.load(Relaxed)));
    let turn = TURNS.with(|turns| turns.replace(turns.get() + 1)) + offset;
    // Fibonacci hashing avoids lockstep with a program that alternates too.
    (turn.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 33) as usize % count
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    NotDone,
    Enqueued,
    Done,
}

impl Progress {
    pub(super) fn assert_not_done(self) {
        assert!(
            self != Progress::Done,
            "this operation has been done, and its result not been taken"
        );
    }
}

/// `None` is an operation that is never ready.
impl<O: Operation> Operation for Option<O> {}

impl<O: Operation> private::Operation for Option<O> {
    fn attempt(&mut self) -> bool {
        self.as_mut().is_some_and(O::attempt)
    }

    fn prepare(&mut self) -> Option<Instant> {
        self.as_mut()?.prepare()
    }

    fn is_hand_over(&self) -> bool {
        self.as_ref().is_none_or(O::is_hand_over)
    }

    fn settle(&mut self) -> bool {
        self.as_mut().is_some_and(O::settle)
    }

    unsafe fn enqueue(&self, ticket: &Ticket, index: usize) -> bool {
        // SAFETY: by the contract.
        self.as_ref().is_none_or(|operation| unsafe { operation.enqueue(ticket, index) })
    }

    fn withdraw(&self, is_done: bool) {
        self.iter().for_each(|operation| operation.withdraw(is_done));
    }
}

enum Source<'a, T> {
    Channel(&'a Channel<T>),
    Oneshot(&'a OneshotSlot<T>),
}

/// Receiving a value, as an [`Operation`].
pub struct Receiving<'a, T> {
    source: Source<'a, T>,
    /// Once done, without a value if the channel is disconnected.
    node: Node<Option<T>>,
    progress: Cell<Progress>,
}

impl<'a, T> Receiving<'a, T> {
    fn new(source: Source<'a, T>) -> Self {
        Self { source, node: Node::new(None), progress: Cell::new(Progress::NotDone) }
    }

    /// Returns the received value.
    ///
    /// # Errors
    /// `Disconnected` if there will be no value any more.
    ///
    /// # Panics
    /// When this is not the operation that was done.
    pub fn finish(self) -> Result<T, RecvError> {
        assert!(self.progress.get() == Progress::Done, "this operation has not been done");
        self.node.into_payload().ok_or(RecvError::Disconnected)
    }
}

impl<T> private::Operation for Receiving<'_, T> {
    fn attempt(&mut self) -> bool {
        self.progress.get().assert_not_done();
        let result = match self.source {
            Source::Channel(channel) => channel.try_recv(),
            Source::Oneshot(slot) => slot.try_recv(),
        };
        match result {
            Ok(value) => *self.node.payload_mut() = Some(value),
            Err(TryRecvError::Disconnected) => {}
            Err(TryRecvError::Empty) => return false,
        }
        self.progress.set(Progress::Done);
        true
    }

    fn settle(&mut self) -> bool {
        let (Source::Channel(channel), slot @ None) = (&self.source, self.node.payload_mut())
        else {
            return true;
        };
        match channel.redeem() {
            Ok(value) => *slot = Some(value),
            Err(TryRecvError::Disconnected) => {}
            Err(TryRecvError::Empty) => self.progress.set(Progress::NotDone),
        }
        self.progress.get() == Progress::Done
    }

    unsafe fn enqueue(&self, ticket: &Ticket, index: usize) -> bool {
        // SAFETY: by the contract, and `withdraw` takes the node out of the same queue.
        let is_enqueued = unsafe {
            match self.source {
                Source::Channel(channel) => channel.enqueue_recv(&self.node, ticket, index),
                Source::Oneshot(slot) => slot.enqueue_recv(&self.node, ticket, index),
            }
        };
        if is_enqueued {
            self.progress.set(Progress::Enqueued);
        }
        is_enqueued
    }

    fn withdraw(&self, is_done: bool) {
        if self.progress.get() == Progress::Enqueued {
            // SAFETY: `enqueue` has put it into this queue.
            unsafe {
                match self.source {
                    Source::Channel(channel) => channel.withdraw_recv(&self.node),
                    Source::Oneshot(slot) => slot.withdraw_recv(&self.node),
                }
            }
            self.progress.set(if is_done { Progress::Done } else { Progress::NotDone });
        }
    }
}

impl<T> Operation for Receiving<'_, T> {}

impl_debug!(<T> Receiving<'_, T>, |this| progress: this.progress.get());

/// Sending a value, as an [`Operation`].
pub struct Sending<'a, T> {
    channel: &'a Channel<T>,
    /// Holds the value until it has been sent.
    node: Node<Option<T>>,
    progress: Cell<Progress>,
}

impl<T> Sending<'_, T> {
    /// Returns the result of the send.
    ///
    /// # Errors
    /// `Disconnected`, with the value, if the receivers are gone.
    ///
    /// # Panics
    /// When this is not the operation that was done.
    pub fn finish(self) -> Result<(), SendError<T>> {
        assert!(self.progress.get() == Progress::Done, "this operation has not been done");
        self.node.into_payload().map_or(Ok(()), |value| Err(SendError::Disconnected(value)))
    }

    /// Takes back the value of an operation that was not done.
    ///
    /// # Panics
    /// When it has been sent.
    pub fn into_value(self) -> T {
        self.node.into_payload().expect("the value has not been sent")
    }
}

impl<T> private::Operation for Sending<'_, T> {
    fn attempt(&mut self) -> bool {
        self.progress.get().assert_not_done();
        let slot = self.node.payload_mut();
        let value = slot.take().expect("an operation that is not done has its value");
        match self.channel.try_send(value) {
            Ok(()) => {}
            Err(TrySendError::Disconnected(value)) => *slot = Some(value),
            Err(TrySendError::Full(value)) => {
                *slot = Some(value);
                return false;
            }
        }
        self.progress.set(Progress::Done);
        true
    }

    unsafe fn enqueue(&self, ticket: &Ticket, index: usize) -> bool {
        // SAFETY: by the contract, and `withdraw` takes the node out of the same queue.
        let is_enqueued =
            unsafe { self.channel.enqueue_send(Wish::Send, &self.node, ticket, index) };
        if is_enqueued {
            self.progress.set(Progress::Enqueued);
        }
        is_enqueued
    }

    fn withdraw(&self, is_done: bool) {
        if self.progress.get() == Progress::Enqueued {
            // SAFETY: `enqueue` has put it into this queue.
            unsafe { self.channel.withdraw_send(&self.node) };
            self.progress.set(if is_done { Progress::Done } else { Progress::NotDone });
        }
    }
}

impl<T> Operation for Sending<'_, T> {}

impl_debug!(<T> Sending<'_, T>, |this| progress: this.progress.get());

impl<T> Receiver<T> {
    /// Prepares a receive for [`select`](select()).
    pub fn receiving(&self) -> Receiving<'_, T> {
        Receiving::new(Source::Channel(&self.channel))
    }
}

impl<T> OneshotReceiver<T> {
    /// Prepares a receive for [`select`](select()).
    pub fn receiving(&self) -> Receiving<'_, T> {
        Receiving::new(Source::Oneshot(&self.slot))
    }
}

impl<T> Sender<T> {
    /// Prepares a send for [`select`](select()).
    pub fn sending(&self, value: T) -> Sending<'_, T> {
        Sending {
            channel: &self.channel,
            node: Node::new(Some(value)),
            progress: Cell::new(Progress::NotDone),
        }
    }
}
