//! Serves the waiters of the keys that have changed. The state machine calls it after each command,
//! so a waiter sees neither the middle of a script nor that of a transaction.

use alloc::collections::BTreeSet;

use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::Term;

use super::{DatabaseKey, QueueId, Ticket, Waited, Waiters};
use crate::command::prelude::*;
use crate::command::{Blocking, Call, attach_receipt};
use crate::state_machine::sessions::Sessions;
use crate::store::{ChangeRef, Mark};

/// The types that a command can wait for, in the order in which their waiters are served.
const AWAITED_TYPES: [Type; 3] = [Type::List, Type::SortedSet, Type::Stream];

impl Waiters {
    /// Serves the waiters of the ready keys, and of those that have changed after `since`.
    #[inline]
    pub fn serve(&mut self, db: &mut Writer, since: Mark, sessions: &mut Sessions, term: Term) {
        if !self.by_queue.is_empty() && term == self.presence.checked_term {
            self.serve_ready(db, since, sessions);
        }
        self.ready.clear();
    }

    /// Has the next [`Self::serve`] try again the waiters that a lock has held back.
    pub fn retry_after_unlock(&mut self) {
        if core::mem::take(&mut self.has_met_lock) {
            self.mark_databases_ready(|_| true);
        }
    }

    fn serve_ready(&mut self, db: &mut Writer, mut since: Mark, sessions: &mut Sessions) {
        // Each waiter has its own database and protocol. The entry's later calls need theirs.
        let selected = db.store.selected_index();
        let protocol = db.protocol;
        loop {
            // A waiter that moves an element may wake others.
            self.mark_changes_ready(db.store.changes.after(since));
            since = db.store.changes.end();
            let Some(at) = self.ready.pop_front() else { break };
            db.store.select(at.database.into());
            for value_type in AWAITED_TYPES {
                self.serve_queue(db, &at, value_type, sessions);
                self.wake_listeners(db, &at, value_type);
            }
        }
        db.store.select(selected);
        db.protocol = protocol;
    }

    /// Tries the waiters for one type at one key, oldest first, while the key has that type.
    fn serve_queue(
        &mut self,
        db: &mut Writer,
        at: &DatabaseKey,
        value_type: Type,
        sessions: &mut Sessions,
    ) {
        let queue = QueueId { at: at.clone(), type_number: value_type as u8 };
        let is_stream = value_type == Type::Stream;
        let mut lowest_ticket = 0;
        for _ in paced(0_usize..) {
            let Some(ticket) = self.first_in_queue(&queue, lowest_ticket) else { return };
            lowest_ticket = ticket + 1;
            // The readers of a group also learn that their stream is gone.
            if !is_stream && db.read().record(&at.key).map(Record::value_type) != Some(value_type) {
                return;
            }
            // An older listener has its turn first, and its end makes the key ready again.
            if !is_stream && self.first_listener(&queue).is_some_and(|first| first < ticket) {
                return;
            }
            let waiter = &self.all[&ticket];
            if db.store.locks().stop(&waiter.batch.calls[0], at.database)
                && !planted(Bug::WaiterIgnoresLock)
            {
                self.has_met_lock = true;
                continue;
            }
            if let Some(caller) = &waiter.batch.caller
                && let Some(denial) = denial(db, &caller.user, &waiter.batch.calls[0])
            {
                self.finish(ticket, denial, sessions, db.now_ms);
                continue;
            }
            let (address, batch) = (waiter.address(), &waiter.batch);
            let call = &batch.calls[0];
            db.protocol = batch.protocol;
            db.blocking = Blocking::Woken(at.key.clone());
            // Each reader of a stream gets a copy, which counts against the entry's budget. What a
            // pop takes must never be dropped.
            let reply = if is_stream { db.run_counted(call) } else { call.run(db) };
            let reply = attach_receipt(reply, db.receipt.take());
            match db.take_wait() {
                Some(wait) => self.set_retry(ticket, wait.retry_ms),
                None => {
                    let term = self.presence.checked_term;
                    let reply = self.record_delivery(address, reply, db, Waited::Yes, term);
                    self.finish(ticket, reply, sessions, db.now_ms);
                }
            }
        }
    }

    pub(super) fn first_in_queue(&self, queue: &QueueId, from: Ticket) -> Option<Ticket> {
        let mut waiting = self.by_queue.range((queue.clone(), from)..(queue.clone(), Ticket::MAX));
        waiting.next().map(|&(_, ticket)| ticket)
    }

    /// Marks the awaited keys among `changes` as ready, in the order of their first change.
    fn mark_changes_ready<'a>(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) {
        let mut marked = BTreeSet::new();
        for change in paced(changes) {
            let database = change.database;
            let Some(awaited) = self.first_awaited(database, change.key()) else { continue };
            if !marked.insert((database, change.key())) {
                continue;
            }
            match change.key() {
                Some(_) => self.ready.push_back(awaited.clone()),
                // The database was flushed or swapped.
                None => self.mark_databases_ready(|other| other == database),
            }
        }
    }

    /// Returns `key` if it has waiters. Without a key, returns the database's first such key.
    fn first_awaited(&self, database: u8, key: Option<&[u8]>) -> Option<&DatabaseKey> {
        let at = DatabaseKey { database, key: Bytes::copy_from_slice(key.unwrap_or_default()) };
        let (next, _) = self.by_queue.range((QueueId { at, type_number: 0 }, 0)..).next()?;
        let is_match = next.at.database == database && key.is_none_or(|key| next.at.key == key);
        is_match.then_some(&next.at)
    }

    /// Marks all awaited keys of some databases as ready.
    pub(super) fn mark_databases_ready(&mut self, has_changed: impl Fn(u8) -> bool) {
        for (queue, _) in &self.by_queue {
            if has_changed(queue.at.database) && self.ready.back() != Some(&queue.at) {
                self.ready.push_back(queue.at.clone());
            }
        }
    }
}

/// Returns the reply to a blocking command whose user has lost a permission since its node's check.
pub(in crate::state_machine) fn denial(db: &Writer, user: &[u8], call: &Call) -> Option<Frame> {
    Some(db.store.users.resolve(user).permit(call).err()?.reply(user))
}
