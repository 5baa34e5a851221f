//! The pure Raft state machine: messages and ticks in, actions out.
//!
//! # Contract
//!
//! [`Raft`] has no I/O, clock, randomness or threads. The caller:
//!
//! 1. Calls [`tick`](Raft::tick) at a fixed rate, [`step`](Raft::step) for each peer message, and
//!    [`propose`](Raft::propose) or [`read_index`](Raft::read_index) for clients.
//! 2. Calls [`ready`](Raft::ready) until it returns `None`, and for each [`Ready`]:
//!    - Sends `messages` without waiting for the disk.
//!    - Writes and syncs `hard_state`, `snapshot` and `entries` in the order of [`Ready::seq`].
//!      When all writes up to `n` are durable, sends their `messages_after_persist` and calls
//!      [`persisted(n)`](Raft::persisted). Any number of writes may be in flight.
//!    - Restores `snapshot`, applies `committed` in order, and calls [`applied`](Raft::applied).
//!    - Serves each of `read_states` once its index is applied.
//!
//! Only a granted vote and an accepted append wait for the disk, because they must hold after a
//! crash. A leader replicates entries while it writes them, and counts itself in the quorum only
//! after `persisted`. A candidate becomes leader only when its own vote is durable.
//!
//! The same inputs give the same outputs: all iteration is in sorted order.
//!
//! # What it implements
//!
//! From the Raft paper: election, replication and commitment (5.2 to 5.4). From the dissertation:
//! pre-vote (9.6), check-quorum (6.2), the no-op entry and ReadIndex (6.4), leases (6.4.1), log
//! compaction (5), learners and joint consensus (4.2, 4.3), leadership transfer (3.10). Pre-vote
//! and check-quorum are always on: with only one of them, a partial partition can depose a working
//! leader or keep a useless one.
//!
//! # Quorum first
//!
//! A leader first sends entries and read heartbeats to just a quorum ("thrifty" in EPaxos), and the
//! commit index only with entries. This saves messages and syncs under load. While
//! [`has_deferred_peers`](Raft::has_deferred_peers) holds, the caller must call
//! [`flush_deferred`](Raft::flush_deferred) when idle and at regular intervals. A learner gets its
//! next entries only after it has acknowledged the previous ones.
//!
//! # Old entries
//!
//! A caller that can read its log may let applied entries leave memory. The core keeps their terms
//! (`outline.rs`), and requests the entries when a peer lacks them. `squall-raft` does that.
//!
//! # Quiescence
//!
//! An idle leader quiesces ([`Config::quiesce_ticks`]): it announces a longer heartbeat interval,
//! and uses it once all peers have responded. Followers extend their election timeout and refuse
//! votes for that long. Any append, read or transfer ends quiescence. So does a vote request, so a
//! node that calls [`unquiesce`](Raft::unquiesce) detects a dead leader in the usual time.
//!
//! # Members
//!
//! A configuration takes effect when it is appended to the log, and is rolled back if its entry is
//! truncated. A snapshot carries the configuration at its index. A leader starts one change at a
//! time, after it has committed an entry of its term, and leaves a joint configuration
//! automatically. A removed leader transfers leadership when its removal is committed.
//!
//! An incarnation identifies a member's disk. Responses from another incarnation do not count,
//! because a node that lost its data has forgotten its votes. A loss goes undetected until the
//! leader has bound the incarnation, and by a candidate that has only the initial configuration.
//! Vote requests are judged by their log alone, because the receiver's configuration may be stale
//! (dissertation, 4.1). Only the leader refuses non-members.
//!
//! # Files
//!
//! Start with `raft.rs`, the state machine, and `rules.rs`, the decisions that safety depends on.
#![no_std]
#![forbid(unsafe_code)]

#[macro_use]
extern crate alloc;

#[doc(hidden)]
pub mod bugs;
mod compat;
mod config;
#[doc(hidden)]
pub mod deque;
mod invariants;
mod log;
mod membership;
mod message;
mod outline;
mod progress;
pub mod quorum;
mod raft;
mod ready;
mod rules;
#[cfg(feature = "std")]
mod snapshot_view;
pub mod types;

pub use compat::*;
pub use config::{Config, ConfigError};
pub use log::LogError;
pub use membership::{Member, MemberChange, Membership, MembershipError, PeerRole};
pub use message::{Body, Message};
#[doc(hidden)]
pub use outline::Outline;
pub use progress::ProgressState;
pub use raft::{
    ChangeError, NewError, NotLeader, PeerStatus, Proposed, Raft, Status, StepError, TransferError,
};
#[doc(hidden)]
pub use ready::Fetch;
pub use ready::{ReadState, Ready, Role, SoftState};
#[cfg(feature = "std")]
pub use snapshot_view::SnapshotView;
