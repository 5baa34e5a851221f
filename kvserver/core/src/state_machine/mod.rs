//! The replicated state machine: the store, the sessions and the blocked clients. Only log entries
//! change them, and the same entries produce byte-identical snapshots.
//!
//! The leader stamps its time and its limits into each entry. Log time never decreases: an entry
//! with an earlier stamp runs at the time of its predecessor.
//!
//! Each entry purges a bounded number of expired keys. On an idle cluster the leader should propose
//! [`Proposal::tick`] while [`KvStateMachine::is_tick_due`] is true.
//!
//! | file | job |
//! |---|---|
//! | `proposal.rs`, `entry/` | The content of a log entry; its formats. |
//! | `apply.rs` | Applies an entry. |
//! | `query.rs`, `prefetch.rs` | Runs reads outside the log; loads records into the caches early. |
//! | `outcome.rs`, `observer.rs` | What a batch returns to its client; what the node receives. |
//! | `sessions/`, `waiters/` | Retried requests; blocked clients. |
//! | `steps.rs`, `drafts.rs` | Applies transactions across partitions; tries their writes. |
//! | `split.rs` | Passes the state to the children of a split. |
//! | `tier.rs` | Keeps cold values on disk. |
//! | `keys.rs` | Lets a tool compare single keys. |
//! | `snapshot.rs`, `checksum.rs` | The format of a snapshot. |

mod apply;
mod checksum;
mod drafts;
mod entry;
mod keys;
mod observer;
mod outcome;
mod prefetch;
mod proposal;
mod query;
pub mod sessions;
mod snapshot;
mod split;
mod steps;
#[cfg(test)]
mod tests;
mod tier;
mod waiters;

use alloc::boxed::Box;
use core::num::NonZeroU64;

use squall_api::features::LEVEL_FIRST;
use squall_api::limits::SessionLimits;
use squall_script::Engine;

use self::drafts::Drafts;
use self::sessions::Sessions;
use self::waiters::Waiters;
use crate::store::Store;
use crate::store::export::ExportView;

pub use apply::{ApplyError, LogPosition};
pub use entry::{Admission, EncodedBundle, Entry, LeaderMemory, ProposalError};
#[doc(hidden)]
pub use keys::Dump;
pub use observer::{Notifications, Observer, RemovalCounts};
pub use outcome::{BatchOutcome, Stop};
pub use proposal::Proposal;
pub use query::ScriptRead;
pub use snapshot::{MachineView, SnapshotSummary};
#[doc(hidden)]
pub use split::SplitResult;
pub use waiters::{Presence, Wakeup, WakeupCause};

/// Options that must be equal on all replicas, or they diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineOptions {
    /// Keys the hash that orders the store. The cluster id is suitable: clients do not see it.
    pub hash_key: u128,
    /// The bounds of the session table.
    pub sessions: SessionLimits,
}

/// Statistics about the state, for display.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineStats {
    /// The number of visible keys.
    pub keys: u64,
    /// The number of keys with an expiry, including expired ones that await a purge.
    pub expiring_keys: u64,
    /// The memory accounted to keys and values, in bytes.
    pub store_bytes: u64,
    /// The size of the session table.
    pub sessions: u64,
    /// The latest log time, in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// The cluster's feature level; see [`squall_api::features`].
    pub level: u32,
}

/// The replicated state of one node.
#[derive(Debug)]
pub struct KvStateMachine {
    options: MachineOptions,
    /// Invariant: between batches, database 0 is selected.
    store: Store,
    sessions: Sessions,
    waiters: Waiters,
    /// The latest time of any entry, in milliseconds since the Unix epoch. Never decreases.
    log_time_ms: u64,
    /// The highest feature level of any entry. Never decreases.
    level: u32,
    /// The trace of the entry that was applied last. Not replicated.
    trace: Option<NonZeroU64>,
    /// Not replicated: a used interpreter gives the same results as a new one.
    engine: Engine,
    drafts: Drafts,
    /// The output of a seal, until the node takes it.
    split_result: Option<Box<SplitResult>>,
}

impl KvStateMachine {
    /// Creates the state before the first entry.
    pub fn new(options: MachineOptions) -> Self {
        Self {
            options,
            store: Store::at_level(options.hash_key, LEVEL_FIRST),
            sessions: Sessions::new(options.sessions),
            waiters: Waiters::default(),
            log_time_ms: 0,
            level: LEVEL_FIRST,
            trace: None,
            engine: Engine::default(),
            drafts: Drafts::default(),
            split_result: None,
        }
    }

    /// Takes the number of a pending `CHECK`: every replica must checksum its current state.
    #[inline]
    pub fn take_check(&mut self) -> Option<u64> {
        self.store.take_check()
    }

    /// Returns whether an entry has skipped revisions since the last call.
    #[doc(hidden)]
    #[inline]
    pub fn take_skip(&mut self) -> bool {
        core::mem::take(&mut self.store.has_skipped)
    }

    /// Returns the trace id of the last applied entry.
    pub fn trace(&self) -> Option<NonZeroU64> {
        self.trace
    }

    /// Returns the cluster's feature level.
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> u64 {
        self.store.revision()
    }

    /// Advances the revision, so that a restored backup reuses none that clients may remember.
    pub fn skip_revisions(&mut self, count: u64) {
        self.store.skip_revisions(count);
    }

    #[doc(hidden)]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the keys and functions as of the last entry, for another task.
    #[doc(hidden)]
    pub fn export_view(&self) -> ExportView {
        self.store.export_view(self.log_time_ms)
    }

    /// Returns the nodes with blocked clients, which the leader must watch.
    #[doc(hidden)]
    pub fn presence(&self) -> &Presence {
        self.waiters.presence()
    }

    /// Returns log time minus Unix time, in milliseconds.
    #[doc(hidden)]
    #[inline]
    pub fn skew_ms(&self) -> i64 {
        self.store.skew_ms()
    }

    /// Whether an entry at `now_ms` would remove expired or cleared keys, or end a wait.
    pub fn is_tick_due(&self, now_ms: u64) -> bool {
        self.tick_due_ms().is_some_and(|due_ms| due_ms <= now_ms.max(self.log_time_ms))
    }

    /// Returns when [`Self::is_tick_due`] becomes true without further writes; `None` if never.
    pub fn tick_due_ms(&self) -> Option<u64> {
        if self.store.has_cleared() {
            return Some(0);
        }
        [self.store.next_purge_ms(), self.waiters.next_end_ms()].into_iter().flatten().min()
    }

    /// Returns statistics as of `now_ms`.
    pub fn stats(&self, now_ms: u64) -> MachineStats {
        let keys = self.store.len(now_ms.max(self.log_time_ms)) as u64;
        MachineStats { keys, ..self.stored_stats() }
    }

    /// Returns the statistics in constant time: expired keys count until they are removed.
    #[doc(hidden)]
    #[inline]
    pub fn stored_stats(&self) -> MachineStats {
        MachineStats {
            keys: self.store.stored_len() as u64,
            expiring_keys: self.store.expiring_len() as u64,
            store_bytes: self.store.bytes(),
            sessions: self.sessions.len() as u64,
            log_time_ms: self.log_time_ms,
            level: self.level,
        }
    }
}
