//! What the state machine produces besides replies, and the trait through which the applier
//! reports it to the node's connections. None of it is replicated.

use squall_raft_core::types::Index;

use super::{KvStateMachine, Wakeup};
use crate::command::prelude::*;
use crate::command::{Batch, Call, Caller, ScriptObserver};
use crate::store::{Change, ChangeLog, Message, Store};

/// Receives the applier's reports. No method may wait, or influence the state.
pub trait Observer: ScriptObserver + Send {
    /// Follows each request of the entry at `index`. The store still has the request's changes and
    /// tracked reads.
    fn request_applied(
        &self,
        index: Index,
        caller: Option<&Caller>,
        notifications: Notifications,
        store: &Store,
    );

    /// Follows all requests of the entry at `index`.
    fn entry_applied(&self, index: Index, store: &Store);

    /// Follows the calls of an entry or a read, unless they leave their keys' idle times alone.
    fn keys_used(&self, calls: &[Call], store: &Store);

    /// Precedes a batch of reads without scripts.
    fn reads_starting(&self, batch: &Batch);

    /// Follows scripts that have run as a read. The store has their tracked reads.
    fn scripts_read(&self, caller: Option<&Caller>, store: &Store);

    /// Follows a snapshot, which has replaced entries that were never reported.
    fn state_restored(&self, store: &Store);
}

/// What entries have produced for connections other than their own.
#[derive(Debug)]
#[non_exhaustive]
pub struct Notifications {
    /// For subscribers.
    pub messages: Vec<Message>,
    /// For the blocked clients of all nodes.
    pub wakeups: Vec<Wakeup>,
}

/// How many keys the store has removed by itself.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RemovalCounts {
    pub expired_keys: u64,
    pub evicted_keys: u64,
}

impl KvStateMachine {
    /// Takes the notifications since the last call. They accumulate, so call it after each request.
    #[doc(hidden)]
    #[inline]
    pub fn take_notifications(&mut self) -> Notifications {
        let messages = core::mem::take(&mut self.store.messages);
        Notifications { messages, wakeups: self.waiters.take_wakeups() }
    }

    /// Takes the changes since the last call. They accumulate, so call it after each entry.
    pub fn take_changes(&mut self) -> impl Iterator<Item = Change> + '_ {
        self.store.take_changes()
    }

    /// As [`Self::take_changes`], but lends them to `record` instead of copying them.
    #[doc(hidden)]
    pub fn flush_changes(&mut self, record: impl FnOnce(&ChangeLog) + Send) {
        let changes = &mut self.store.changes;
        offload_if(changes.len() >= LONG_COST, || record(changes));
        changes.clear();
    }

    /// Takes the counts since the last call.
    #[doc(hidden)]
    #[inline]
    pub fn take_removal_counts(&mut self) -> RemovalCounts {
        RemovalCounts {
            expired_keys: core::mem::take(&mut self.store.expired_keys),
            evicted_keys: core::mem::take(&mut self.store.evicted_keys),
        }
    }
}
