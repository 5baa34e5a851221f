//! Blocked clients, as part of the replicated state. Owned by the state machine.
//!
//! A waiter is a request that is not done. When a key changes, its waiters run their command
//! again, oldest first (`serve.rs`). The reply goes to the waiter's session, so a retry gets the
//! same element.
//!
//! An element must not go to a client whose node has died. The leader watches the nodes that have
//! had waiters ([`Presence`]), and suspends the waiters of one that it cannot reach. In a new term
//! no waiter is served before the leader has checked them all. A suspended waiter keeps its place,
//! and resumes when its node repeats the request. What its waiters have taken until the leader
//! notices the death returns (`deliveries.rs`).
//!
//! A client whose keys are in several partitions waits through `listeners.rs`.

mod deliveries;
mod encoding;
mod listeners;
mod serve;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;

use squall_api::features::DELIVERIES;
use squall_api::partitions::Partition;
use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::Term;

pub(super) use self::deliveries::Waited;
use self::deliveries::{Address, Deliveries};
pub(super) use self::serve::denial;
use super::sessions::Sessions;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Caller, Footprint, Owner, Wait, Waiting};
use crate::store::users::DEFAULT_USER;

/// A suspended waiter times out after this long, in log time.
const SUSPENDED_MS_MAX: u64 = 10 * 60 * 1000;

/// The client id of a session, and the number of a request in it.
pub(super) type RequestId = (u128, u64);

/// Identifies a waiter; a later one has a higher ticket. Only the order is replicated: a snapshot
/// numbers the waiters again.
pub(super) type Ticket = u64;

/// A notification for a blocked connection.
#[derive(Debug)]
#[non_exhaustive]
pub struct Wakeup {
    pub owner: Owner,
    /// Identifies the connection at its owner.
    pub token: u64,
    pub cause: WakeupCause,
}

#[derive(Debug, PartialEq)]
pub enum WakeupCause {
    /// The wait has ended. The reply may have a receipt; see `command/receipt.rs`.
    Reply(Frame),
    /// The waiter is suspended, or the listener woken, until its node repeats the request.
    Suspended,
}

/// The nodes that the leader watches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Presence {
    /// Invariant: has the owner of each delivery, and of each waiter that is not suspended. An
    /// owner stays after its last one, until the leader finds it absent.
    pub owners: BTreeSet<Owner>,
    /// The term in which the leader last checked the owners. Only its entries serve waiters.
    pub checked_term: Term,
}

impl Presence {
    /// Adds the owner of a request in an entry of `term`.
    fn add(&mut self, owner: Owner, term: Term) {
        // The request shows that its owner is there, and the leader has no other to check.
        if self.owners.is_empty() {
            self.checked_term = term;
        }
        self.owners.insert(owner);
    }
}

/// Returns the user of a blocking command, from the feature level on at which replicas check it.
pub(super) fn checked_user<'a>(db: &Writer, batch: &'a Batch) -> Option<&'a [u8]> {
    let user = batch.caller.as_ref().map_or(DEFAULT_USER, |caller| &caller.user);
    (db.store.level() >= DELIVERIES).then_some(user)
}

fn kept_caller(db: &Writer, batch: &Batch) -> Option<Arc<Caller>> {
    let user = Bytes::copy_from_slice(checked_user(db, batch)?);
    Some(Arc::new(Caller { user, ..Caller::default() }))
}

#[derive(Clone, Debug)]
struct Waiter {
    request: RequestId,
    /// Invariant: has one call, which may block or listens. It gets a caller by a request at
    /// feature level 7.
    batch: Batch,
    keys: Vec<Bytes>,
    /// The [`Type`] that it waits for.
    type_number: u8,
    /// In log time, as is `suspended_at_ms`.
    deadline_ms: Option<u64>,
    suspended_at_ms: Option<u64>,
    /// See [`Wait::retry_ms`].
    retry_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DatabaseKey {
    database: u8,
    key: Bytes,
}

/// Names the waiters for one type at one key. The order keeps those of a key and of a database
/// adjacent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    at: DatabaseKey,
    type_number: u8,
}

impl Waiter {
    fn queues(&self) -> impl Iterator<Item = QueueId> {
        paced(&self.keys).map(|key| QueueId {
            at: DatabaseKey { database: self.batch.database, key: key.clone() },
            type_number: self.type_number,
        })
    }

    fn is_suspended(&self) -> bool {
        self.suspended_at_ms.is_some()
    }

    /// Returns the log time at which it times out, if ever.
    fn end_ms(&self) -> Option<u64> {
        let abandoned_ms = self.suspended_at_ms.and_then(|at| at.checked_add(SUSPENDED_MS_MAX));
        [self.deadline_ms, abandoned_ms].into_iter().flatten().min()
    }

    fn address(&self) -> Address {
        match self.batch.waiting {
            Waiting::Allowed { owner, token } => (owner, token),
            // Only a snapshot that no node has written has this. No node has the id 0.
            _ => (Owner::default(), 0),
        }
    }

    fn owner(&self) -> Owner {
        let (owner, _) = self.address();
        owner
    }

    fn wakeup(&self, cause: WakeupCause) -> Wakeup {
        let (owner, token) = self.address();
        Wakeup { owner, token, cause }
    }
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    all: BTreeMap<Ticket, Waiter>,
    deliveries: Deliveries,
    presence: Presence,
    /// A lock has kept a waiter from being served. Replicated, as the fields above.
    pub has_met_lock: bool,

    // Indexes. Invariant: `all` has each of their tickets.
    by_request: BTreeMap<RequestId, Ticket>,
    /// Invariant: has each key of each waiter that is not suspended, and no others.
    by_queue: BTreeSet<(QueueId, Ticket)>,
    /// Invariant: has each waiter that has an [`end_ms`](Waiter::end_ms), by that time.
    by_end: BTreeSet<(u64, Ticket)>,
    /// Invariant: has each waiter that has a `retry_ms`, by that time.
    by_retry: BTreeSet<(u64, Ticket)>,

    /// The keys whose waiters are to be tried. Invariant: empty between entries.
    ready: VecDeque<DatabaseKey>,
    /// Not replicated: the node takes them after each entry.
    wakeups: Vec<Wakeup>,
}

impl Waiters {
    pub fn presence(&self) -> &Presence {
        &self.presence
    }

    #[inline]
    pub fn take_wakeups(&mut self) -> Vec<Wakeup> {
        core::mem::take(&mut self.wakeups)
    }

    /// Passes the reply of a request that has not waited to its node, as if it had.
    pub fn send_reply(&mut self, owner: Owner, token: u64, reply: Frame) {
        self.wakeups.push(Wakeup { owner, token, cause: WakeupCause::Reply(reply) });
    }

    /// Returns the log time of the next timeout, retry or return.
    pub fn next_end_ms(&self) -> Option<u64> {
        let firsts = [&self.by_end, &self.by_retry].map(|times| Some(times.first()?.0));
        firsts.into_iter().flatten().chain(self.deliveries.next_return_ms()).min()
    }

    pub fn ticket(&self, request: RequestId) -> Option<Ticket> {
        self.by_request.get(&request).copied()
    }

    /// Adds the only call of `batch` as the latest waiter.
    pub fn add(&mut self, request: RequestId, batch: &Batch, wait: Wait, db: &Writer, term: Term) {
        debug_assert!(matches!(batch.waiting, Waiting::Allowed { .. }));
        debug_assert!(self.ticket(request).is_none());
        let now_ms = db.now_ms;
        let caller = kept_caller(db, batch);
        let calls = vec![Call::unchecked(wait.args)];
        let waiter = Waiter {
            request,
            batch: Batch { calls, caller, waiting: batch.waiting.clone(), ..*batch }
                .with_may_cross(batch.may_cross()),
            keys: wait.keys,
            type_number: wait.value_type as u8,
            // The entry's time was rounded down, and a wait must not end early.
            deadline_ms: wait.timeout_ms.and_then(|timeout| now_ms.checked_add(timeout.get() + 1)),
            suspended_at_ms: None,
            retry_ms: wait.retry_ms,
        };
        self.presence.add(waiter.owner(), term);
        self.push(waiter);
    }

    /// Ends a wait with `reply`.
    pub fn finish(&mut self, ticket: Ticket, reply: Frame, sessions: &mut Sessions, now_ms: u64) {
        if self.all[&ticket].listens() {
            let listener = self.end_listener(ticket);
            return self.wakeups.push(listener.wakeup(WakeupCause::Suspended));
        }
        let waiter = self.remove(ticket);
        let (client_id, seq) = waiter.request;
        let kept = if planted(Bug::WaiterReplyNotKept) { &Frame::NilArray } else { &reply };
        sessions.cache_replies(client_id, seq, now_ms, core::slice::from_ref(kept));
        self.wakeups.push(waiter.wakeup(WakeupCause::Reply(reply)));
    }

    /// Ends the waits whose time is up, and marks the keys of those that retry now as ready.
    pub fn expire(&mut self, sessions: &mut Sessions, now_ms: u64) {
        while let Some(&(end_ms, ticket)) = self.by_end.first()
            && end_ms <= now_ms
        {
            self.finish(ticket, Frame::NilArray, sessions, now_ms);
        }
        while let Some(&(retry_ms, ticket)) = self.by_retry.first()
            && retry_ms <= now_ms
        {
            self.set_retry(ticket, None);
            self.ready.extend(self.all[&ticket].queues().map(|queue| queue.at));
        }
    }

    fn set_retry(&mut self, ticket: Ticket, retry_ms: Option<u64>) {
        let waiter = self.all.get_mut(&ticket).expect("tickets come from the indexes");
        if let Some(old_ms) = core::mem::replace(&mut waiter.retry_ms, retry_ms) {
            self.by_retry.remove(&(old_ms, ticket));
        }
        self.by_retry.extend(retry_ms.map(|at_ms| (at_ms, ticket)));
    }

    /// Ends a waiter's suspension, if it has one, and marks its keys as ready.
    pub fn resume(&mut self, ticket: Ticket, request: &Batch, db: &Writer) {
        let mut waiter = Waiter { suspended_at_ms: None, ..self.remove(ticket) };
        // It may have begun at an earlier feature level.
        waiter.batch.caller = waiter.batch.caller.or_else(|| kept_caller(db, request));
        self.ready.extend(waiter.queues().map(|queue| queue.at));
        self.insert(ticket, waiter);
    }

    /// Suspends the waiters of `absent`, and lets the entries of `term` serve the others.
    pub fn suspend_absent(&mut self, absent: &[Owner], now_ms: u64, term: Term) {
        self.presence.owners.retain(|owner| !absent.contains(owner));
        self.presence.checked_term = term;
        let tickets: Vec<Ticket> = self.all.keys().copied().collect();
        for ticket in paced(tickets) {
            let waiter = &self.all[&ticket];
            if !waiter.is_suspended() && absent.contains(&waiter.owner()) {
                let waiter = Waiter { suspended_at_ms: Some(now_ms), ..self.remove(ticket) };
                self.wakeups.push(waiter.wakeup(WakeupCause::Suspended));
                self.insert(ticket, waiter);
            }
        }
        // Any key may have changed since the term began.
        self.mark_databases_ready(|_| true);
    }

    /// Moves each waiter to the child that has its keys. A wait that fits none ends.
    pub fn divide(
        &mut self,
        children: &[Partition],
        sessions: &mut Sessions,
        now_ms: u64,
    ) -> Vec<Self> {
        let empty = |_| Self { presence: self.presence.clone(), ..Self::default() };
        let mut divided = Vec::from_iter(children.iter().map(empty));
        for ticket in paced(Vec::from_iter(self.all.keys().copied())) {
            let batch = &self.all[&ticket].batch;
            let footprint = Footprint::of(&batch.calls, batch.database);
            let fits = if batch.may_cross() { Footprint::lies_in } else { Footprint::fits };
            match children.iter().position(|child| fits(&footprint, child)) {
                Some(_) if planted(Bug::WaitersLostInSplit) => drop(self.remove(ticket)),
                Some(child) => divided[child].push(self.remove(ticket)),
                None if batch.may_cross() => {
                    self.finish(ticket, batch.calls[0].scattered(), sessions, now_ms)
                }
                None => self.finish(ticket, footprint.refusal(), sessions, now_ms),
            }
        }
        self.deliveries.divide(children, &mut divided);
        self.presence = Presence::default();
        divided
    }

    fn push(&mut self, waiter: Waiter) {
        let ticket = self.all.last_key_value().map_or(0, |(last, _)| last + 1);
        self.insert(ticket, waiter);
    }

    fn insert(&mut self, ticket: Ticket, waiter: Waiter) {
        debug_assert_eq!(waiter.batch.calls.len(), 1);
        if !waiter.is_suspended() {
            self.by_queue.extend(waiter.queues().map(|queue| (queue, ticket)));
            self.presence.owners.insert(waiter.owner());
        }
        self.by_request.insert(waiter.request, ticket);
        if let Some(end_ms) = waiter.end_ms() {
            self.by_end.insert((end_ms, ticket));
        }
        self.by_retry.extend(waiter.retry_ms.map(|at_ms| (at_ms, ticket)));
        let replaced = self.all.insert(ticket, waiter);
        debug_assert!(replaced.is_none(), "ticket {ticket} is in use");
    }

    fn remove(&mut self, ticket: Ticket) -> Waiter {
        let waiter = self.all.remove(&ticket).expect("tickets come from the indexes");
        for queue in waiter.queues() {
            self.by_queue.remove(&(queue, ticket));
        }
        self.by_request.remove(&waiter.request);
        if let Some(retry_ms) = waiter.retry_ms {
            self.by_retry.remove(&(retry_ms, ticket));
        }
        if let Some(end_ms) = waiter.end_ms() {
            let was_indexed = self.by_end.remove(&(end_ms, ticket));
            debug_assert!(was_indexed, "ticket {ticket} has changed its end");
        }
        waiter
    }

    /// Checks what holds between entries, as far as that takes constant time.
    #[inline]
    pub fn assert_invariants(&self) {
        debug_assert!(self.ready.is_empty());
        debug_assert!(self.by_request.len() <= self.all.len());
        debug_assert!(self.by_end.len() <= self.all.len());
        debug_assert!(self.by_queue.is_empty() || !self.all.is_empty());
        debug_assert!(self.by_queue.is_empty() || !self.presence.owners.is_empty());
    }
}
