//! Runs one member of a Raft group as five blocking tasks.
//!
//! ```text
//! clients, peers --> mailbox --> Raft loop --> log writer (LogStore) --> acks to peers
//!                                  |  ^                 |
//!                                  |  +--- persisted ---+
//!                                  +--> applier (StateMachine) --> results to clients
//!                                         +--> snapshot worker (SnapshotStore) --> Raft loop
//! ```
//!
//! - The **Raft loop** owns the core. It drains its mailbox in batches, so many proposals become
//!   one append, and a tick is at most one batch late. It never waits for the disk or a peer.
//! - The **log writer** writes all queued jobs, syncs once, and sends the acknowledgements.
//! - The **applier** owns the state machine, applies entries, and completes proposals and reads.
//! - The **snapshot worker** writes snapshots, opens them for sending, and removes old ones.
//! - The **scrubber** verifies all files periodically and reports damage.
//!
//! Applied entries leave memory. A short-lived task reads them from the log for a peer that lags.
//!
//! The tasks share only channels and counters. A proposal succeeds after a quorum has synced it.
//!
//! A full disk acts like a slow one ([`DiskSpace`]). Any other failure of the log, or a panic in a
//! task, stops the group: waiting clients get an error, and [`GroupHandle::wait`] the cause.

mod applier;
mod disk_space;
mod handle;
mod held_entries;
mod incoming;
mod lease;
mod log_writer;
mod old_entries;
mod raft_loop;
mod recovery;
mod replay_time;
mod reply;
mod schedule;
mod scrubber;
mod sizes;
mod snapshot_worker;
mod start_options;
mod stopped;
mod timeline;
mod traits;

use std::sync::Arc;
use std::time::Duration;

use crate::core::{self, Membership};
use crate::error::RaftError;

pub use crate::compat::*;
pub use disk_space::DiskSpace;
#[doc(hidden)]
pub use handle::LogTail;
pub use handle::{CommittedEntries, Group, GroupHandle, GroupStatus};
pub use incoming::{IncomingError, SnapshotHeader};
pub use recovery::Storage;
pub use reply::{MemberError, ProposeError, ReadError, TakeSnapshotError};
#[doc(hidden)]
pub use sizes::{DiskPressure, DiskUse, StateSize};
pub use start_options::{Seed, StartOptions};
pub use stopped::{Replay, StoppedMember};
pub use timeline::{Stage, Timeline};
#[doc(hidden)]
pub use traits::FileBacked;
pub use traits::{
    LogStore, Observer, ReadCheck, RecoveredState, Sent, SnapshotTransfer, SnapshotView,
    StateMachine, Transport,
};

/// How a leader confirms leadership for reads. Both are linearizable; members may differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// One heartbeat round for all waiting reads (ReadIndex). Independent of clocks.
    Quorum,
    /// No messages while the leader's lease holds. Excess clock drift can cause stale reads.
    Lease {
        /// Maximum difference in clock rate between members. It shortens the lease.
        drift_percent: u32,
    },
}

/// Settings of one member.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// Settings of the core. [`Group::start`] sets `incarnation` and `joining`.
    pub raft: core::Config,
    /// Bootstraps a group if the disk is empty, and must be equal on all these members. Empty, the
    /// default, on a node that joins an existing group.
    pub initial_members: Membership,
    /// Default 50 ms, which gives an election timeout of 0.5 to 1 s with the core's defaults.
    pub tick: Duration,
    /// Default [`ReadMode::Quorum`].
    pub reads: ReadMode,
    /// Limit of pending proposals; see [`ProposeError::Overloaded`]. Default 64 MiB.
    pub proposal_bytes_max: usize,
    /// A larger command is refused as [`ProposeError::TooLarge`]. Default 64 MiB.
    pub command_bytes_max: usize,
    /// Committed bytes that trigger a snapshot. Default 64 MiB.
    ///
    /// Entries also trigger one once they have taken 2 s to apply, and 1 s for every 16 MiB of the
    /// last snapshot.
    pub snapshot_log_bytes: u64,
    /// Committed entries that trigger a snapshot. Default 1,000,000.
    pub snapshot_log_entries: u64,
    /// Entries that a compaction keeps for lagging followers. Default 10,000.
    pub log_keep_entries: u64,
    /// Size limit of those entries, and of the applied entries in memory. Default 16 MiB.
    pub log_keep_bytes: u64,
    /// The leader's limit while an active follower needs older entries. Default 64 MiB.
    pub log_keep_lagging_bytes: u64,
    /// The pause between two passes that verify all files; zero for none. Default 1 hour.
    pub scrub_interval: Duration,
    /// Records when entries reach each [`Stage`].
    pub timeline: Arc<Timeline>,
    /// Reports whether the disk is full.
    pub disk_space: Arc<DiskSpace>,
    /// For simulations and tests. Default `None`.
    pub observer: Option<Arc<dyn Observer>>,
    #[doc(hidden)]
    #[deprecated = "renamed to `initial_members`"]
    pub founders: Membership,
}

impl GroupConfig {
    /// Returns the defaults.
    #[allow(deprecated)]
    pub fn new(raft: core::Config) -> GroupConfig {
        GroupConfig {
            raft,
            initial_members: Membership::default(),
            tick: Duration::from_millis(50),
            reads: ReadMode::Quorum,
            proposal_bytes_max: 64 << 20,
            command_bytes_max: 64 << 20,
            snapshot_log_bytes: 64 << 20,
            snapshot_log_entries: 1_000_000,
            log_keep_entries: 10_000,
            log_keep_bytes: 16 << 20,
            log_keep_lagging_bytes: 64 << 20,
            scrub_interval: Duration::from_secs(3600),
            timeline: Arc::default(),
            disk_space: Arc::default(),
            observer: None,
            founders: Membership::default(),
        }
    }

    /// The lease duration, counted from the sending of a heartbeat.
    fn lease(&self) -> Duration {
        match self.reads {
            ReadMode::Quorum => Duration::ZERO,
            // The first tick does not count: it may directly follow the heartbeat.
            ReadMode::Lease { drift_percent } => {
                self.tick * (self.raft.election_ticks - 1) * 100u32.saturating_sub(drift_percent)
                    / 100
            }
        }
    }

    /// Checks every field.
    ///
    /// # Errors
    /// [`RaftError::Config`], [`RaftError::Drift`], [`RaftError::Zero`].
    pub fn validate(&self) -> Result<(), RaftError> {
        self.raft.validate()?;
        if let ReadMode::Lease { drift_percent: percent @ 100.. } = self.reads {
            return Err(RaftError::Drift { percent });
        }
        for (field, value) in [
            ("tick", self.tick.as_nanos()),
            ("command_bytes_max", self.command_bytes_max as u128),
            ("snapshot_log_bytes", self.snapshot_log_bytes.into()),
            ("snapshot_log_entries", self.snapshot_log_entries.into()),
        ] {
            if value == 0 {
                return Err(RaftError::Zero { field });
            }
        }
        Ok(())
    }
}
