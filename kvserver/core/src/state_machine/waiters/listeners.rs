//! The waiters that only wake their clients, whose keys are in several partitions.
//!
//! A key with elements wakes only its oldest listener, since more would contend. That one keeps its
//! place until its node removes or repeats it. Its end passes the turn on, so an element also finds
//! a client if the woken one takes from another key, leaves or stalls.
//!
//! A listener has no session and takes nothing. So one too many only delays the others briefly.

use alloc::collections::BTreeMap;

use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::Term;

use super::{DatabaseKey, QueueId, Ticket, Waiter, Waiters, WakeupCause};
use crate::command::prelude::*;
use crate::command::{Batch, Call, Internal, Listener, Wait, Waiting};

/// Marks a listener's type, so that listeners have their own queues.
const LISTENS: u8 = 0x40;
/// A listener ends after this long, in log time. That wakes its client, which adds another.
const LEASE_MS: u64 = 2 * 60 * 1000;
/// The same for one that was woken.
const TURN_MS: u64 = 250;

impl Waiter {
    pub(super) fn listens(&self) -> bool {
        self.type_number & LISTENS != 0
    }
}

impl Waiters {
    /// Adds, repeats or removes a listener. `wait` is what its `listen` has left.
    #[inline(never)]
    pub fn listen(&mut self, listener: &Listener, wait: Wait, db: &Writer, term: Term) {
        let &Listener { owner, token, position, .. } = listener;
        let request = (u128::from(owner.run) << u64::BITS | u128::from(token), position);
        let ticket = self.ticket(request);
        if let Some(ticket) = ticket {
            self.end_listener(ticket);
        }
        if listener.wanted.is_none() {
            return;
        }
        let batch = Batch {
            database: db.store.selected_index() as u8,
            waiting: Waiting::Allowed { owner, token },
            calls: vec![Call::internal(Internal::Listen, wait.args.into_iter().skip(1))],
            ..Batch::default()
        };
        let waiter = Waiter {
            request,
            batch,
            keys: wait.keys,
            type_number: wait.value_type as u8 | LISTENS,
            deadline_ms: Some(db.now_ms + LEASE_MS),
            suspended_at_ms: None,
            retry_ms: None,
        };
        self.presence.add(owner, term);
        // An element may have arrived since the client's last attempt.
        self.ready.extend(waiter.queues().map(|queue| queue.at));
        match ticket {
            Some(ticket) => self.insert(ticket, waiter),
            None => self.push(waiter),
        }
    }

    /// Removes a listener, and passes its turn on.
    pub(super) fn end_listener(&mut self, ticket: Ticket) -> Waiter {
        let waiter = self.remove(ticket);
        if !planted(Bug::WakeNotPassedOn) {
            self.ready.extend(waiter.queues().map(|queue| queue.at));
        }
        waiter
    }

    /// Returns the oldest listener for what the waiters of `queue` wait for.
    pub(super) fn first_listener(&self, queue: &QueueId) -> Option<Ticket> {
        self.first_in_queue(
            &QueueId { type_number: queue.type_number | LISTENS, ..queue.clone() },
            0,
        )
    }

    /// Wakes as many listeners for one type as the key can supply.
    pub(super) fn wake_listeners(&mut self, db: &mut Writer, at: &DatabaseKey, value_type: Type) {
        let queue = QueueId { at: at.clone(), type_number: value_type as u8 | LISTENS };
        let (mut lowest_ticket, mut supplies) = (0, BTreeMap::new());
        for _ in paced(0_usize..) {
            let Some(ticket) = self.first_in_queue(&queue, lowest_ticket) else { return };
            lowest_ticket = ticket + 1;
            let call = &self.all[&ticket].batch.calls[0];
            let Some(wanted) = Listener::of(call).and_then(|it| it.wanted) else { continue };
            // A value that cannot be read stops this replica, as it does in any write.
            let may_be_cold = value_type == Type::Stream && db.store.has_tier();
            if may_be_cold && call.warm(db.store, at.database.into()).is_err() {
                return;
            }
            let due_ms = wanted.due_ms(db.read(), &at.key);
            let supply =
                supplies.entry(wanted).or_insert_with_key(|it| it.supply(db.read(), &at.key));
            if *supply > 0 {
                *supply -= 1;
                if self.end_by(ticket, db.now_ms + TURN_MS) {
                    self.wakeups.push(self.all[&ticket].wakeup(WakeupCause::Suspended));
                }
            } else if value_type != Type::Stream {
                // The later ones wait for the same.
                return;
            } else if let Some(due_ms) = due_ms {
                self.end_by(ticket, due_ms);
            }
        }
    }

    /// Brings a listener's end forward. Returns false if it ends by then anyway.
    fn end_by(&mut self, ticket: Ticket, end_ms: u64) -> bool {
        let is_earlier = self.all[&ticket].deadline_ms > Some(end_ms);
        if is_earlier {
            let waiter = Waiter { deadline_ms: Some(end_ms), ..self.remove(ticket) };
            self.insert(ticket, waiter);
        }
        is_earlier
    }
}
