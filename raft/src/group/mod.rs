//! The driver: one member of a Raft group as a handful of blocking activities.
//!
//! ```text
//!   clients, peers --> mailbox --> owner (core) --> log writer (LogStore) --> acks to peers
//!                                    |  ^                     |
//!                                    |  +----- persisted -----+
//!                                    +--> applier (StateMachine) --> replies to clients
//!                                              |
//!                                              +--> snapshot keeper (SnapshotStore) --> owner
//! ```
//!
//! - The **owner** holds the core. It drains its mailbox, a batch at a time, so that many proposals become one
//!   append without an added wait, and ticks on a schedule that no flood of messages can delay by more than one batch.
//!   It never touches the disk and never waits for a peer.
//! - The **log writer** writes everything that waits for it and syncs once, then releases what depends on it.
//! - The **applier** owns the state machine, applies in log order and answers proposals and reads.
//! - The **snapshot keeper** writes snapshots out while the applier goes on, opens them to be sent, and
//!   removes old ones.
//! - The **scrubber** reads all files at intervals, and has damaged ones replaced.
//!
//! They share nothing but channels and a few counters. Nothing is acknowledged before a quorum has synced it.
//!
//! On a full disk a member goes on as one whose disk is slow ([`DiskSpace`]). Any other failed write or sync of the log, and a panic of any activity, stop the group for good: every waiting
//! client gets an error, and [`GroupHandle::wait`] returns the reason.

mod applier;
mod disk_space;
mod handle;
mod incoming;
mod lease;
mod log_writer;
mod raft_loop;
mod recovery;
mod reply;
mod schedule;
mod scrubber;
mod snapshot_worker;
mod timeline;
mod traits;

use std::sync::Arc;
use std::time::Duration;

use crate::core::{self, Membership};
use crate::error::RaftError;

pub use disk_space::DiskSpace;
pub use handle::{Group, GroupHandle, GroupStatus};
pub use incoming::{IncomingError, SnapshotHeader};
pub use recovery::Storage;
pub use reply::{MemberError, ProposeError, ReadError, TakeSnapshotError};
pub use timeline::{Stage, Timeline};
pub use traits::{
    LogStore, Observer, ReadCheck, RecoveredState, Sent, SnapshotTransfer, SnapshotView,
    StateMachine, Transport,
};

/// How a leader makes sure that it still leads when it answers a read. Both are linearizable; members may differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// It asks a quorum, once for all reads that wait. Depends on no clock.
    Quorum,
    /// It asks nobody as long as its lease lasts: since its latest heartbeats that a quorum has answered less time has passed than those
    /// members let pass before they vote for another. Stale reads are possible if the clocks are worse than said here.
    Lease {
        /// By how much, at most, the clocks of two members differ in speed. The lease is shorter than an election timeout by that.
        drift_percent: u32,
    },
}

/// Settings of one member.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// The algorithm's settings, in ticks. The incarnation is set by [`Group::start`]: it is the log's.
    pub raft: core::Config,
    /// The members of a group that is founded; looked at only if the disk holds nothing. Empty on a node that joins a group which
    /// exists. The same on every founder. Default empty.
    pub initial_members: Membership,
    /// The length of a tick. Default 50 ms: with the core's defaults a follower waits 0.5 to 1 s for its leader.
    pub tick: Duration,
    /// How this member answers reads when it leads. Default [`Reads::Quorum`].
    pub reads: ReadMode,
    /// Bytes of commands that may be proposed on this node and not yet answered; beyond it a proposal is
    /// refused as [`ProposeError::Overloaded`], unless it is the only one. Default 64 MiB.
    pub proposal_bytes_max: usize,
    /// A larger command is refused as [`ProposeError::TooLarge`]. Default 64 MiB.
    pub command_bytes_max: usize,
    /// A snapshot is taken when the commands committed since the last one have this many bytes. Default 64 MiB.
    pub snapshot_log_bytes: u64,
    /// A snapshot is taken when this many entries were committed since the last one. Default 1,000,000.
    pub snapshot_log_entries: u64,
    /// Entries before a snapshot that stay in the log, so that a follower that lags a little needs no snapshot; 0
    /// keeps none. Default 10,000.
    pub log_keep_entries: u64,
    /// And at most so many bytes of them. Default 16 MiB.
    pub log_keep_bytes: u64,
    /// But on the leader, for a follower that is heard from and lacks them, at most so many bytes of entries. Default 64 MiB.
    pub log_keep_lagging_bytes: u64,
    /// The pause between two passes that verify all files; zero for none. Default 1 hour.
    pub scrub_interval: Duration,
    /// Where the group notes when its log gets how far.
    pub timeline: Arc<Timeline>,
    /// Where the group tells whether its disk has room. Default one that nobody else reads.
    pub disk_space: Arc<DiskSpace>,
    /// Who watches. Default nobody.
    pub observer: Option<Arc<dyn Observer>>,
}

impl GroupConfig {
    /// The defaults for one member.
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
        }
    }

    /// How long after its heartbeats were sent a leader may rely on those who have answered them; zero for [`Reads::Quorum`].
    fn lease(&self) -> Duration {
        match self.reads {
            ReadMode::Quorum => Duration::ZERO,
            // A heartbeat may come just before a tick, so the first of them says nothing.
            ReadMode::Lease { drift_percent } => {
                self.tick * (self.raft.election_ticks - 1) * 100u32.saturating_sub(drift_percent)
                    / 100
            }
        }
    }

    /// Checks every field.
    ///
    /// # Errors
    /// [`RaftError::Config`], [`RaftError::Zero`].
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
