//! The state from which a node's log starts. Nodes with different origins refuse each other.
//!
//! Raft takes two logs with the same index and term for equal. That is false if one starts from a
//! backup and the other from an empty store or another backup. So every batch of messages carries
//! its sender's origin, and the transport drops the batches of another origin.
//!
//! A node derives its origin from its files, which covers the directories of earlier releases. A
//! marker keeps it after the restored snapshot is gone. A node without entries of a leader has
//! nothing to disagree about, and takes the origin of the leader that reaches it.
//!
//! Voters that have all lost their disks bootstrap again, with the same origin. A member that was
//! out of reach then has the only copy of the data, so it refuses their leader; see
//! [`is_second_bootstrap`].
//!
//! A takeover gives its survivors a new origin, because their logs and those of the lost nodes may
//! differ from then on.
//!
//! `None` is an unknown origin, which is compatible with every origin. Nodes of an earlier release
//! have it, as does a cluster that such a release has restored and compacted. Only the comparison
//! of the replicas protects those nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::Mutex;
use squall_api::partitions::Takeover;
use squall_kvserver_core::state_machine::SnapshotSummary;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::Membership;
use squall_raft::core::types::{HardState, Index, NodeId, SnapshotMeta};
use squall_raft::group::Storage;

use crate::node::marker;
use crate::node::replica::RaftGroup;

/// How far a restore advances the revision. A state below it was therefore never restored.
pub(crate) const REVISIONS_SKIPPED: u64 = 1 << 40;

const MARKER_PREFIX: &str = "origin-";
/// The bits that tell two backups with the same index apart.
const FINGERPRINT_BITS: u32 = 24;
/// The entry that a node writes by itself when it bootstraps.
const BOOTSTRAP_INDEX: Index = 1;
/// A refusal ends after this long without a message. A quiesced leader sends more often.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// 1 for an empty store; a backup's index, followed by its fingerprint; or [`Self::TAKEOVER`] with
/// a takeover's number and its random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin(u64);

impl Origin {
    const EMPTY: Self = Self(1);
    const TAKEOVER: u64 = 1 << 62;

    fn of_takeover(Takeover { number, random }: Takeover) -> Self {
        Self(Self::TAKEOVER | u64::from(number) << u32::BITS | u64::from(random))
    }

    /// Returns the number of its takeover, or 0.
    fn takeovers(self) -> u16 {
        if self.0 & Self::TAKEOVER == 0 { 0 } else { (self.0 >> u32::BITS) as u16 }
    }

    /// 0 stands for an unknown origin.
    fn from_wire(number: u64) -> Option<Self> {
        (number != 0).then_some(Self(number))
    }

    fn of_backup(meta: SnapshotMeta, summary: SnapshotSummary) -> Self {
        let fields = [meta.term, summary.log_time_ms, summary.revision, summary.keys];
        let checksum = crc32c::crc32c(fields.map(u64::to_le_bytes).as_flattened());
        let fingerprint = checksum >> (u32::BITS - FINGERPRINT_BITS);
        Self(meta.index << FINGERPRINT_BITS | u64::from(fingerprint))
    }

    /// Returns the origin that a node's files prove, if any.
    fn derive(storage: &Storage, bootstraps: bool) -> Option<Self> {
        // The group's start reports unreadable files.
        let Some(oldest) = storage.snapshots.list().ok()?.pop() else {
            let is_whole = storage.first_index() == Some(BOOTSTRAP_INDEX);
            return (bootstraps || is_whole).then_some(Self::EMPTY);
        };
        let mut reader = storage.snapshots.open_reader(oldest).ok()?;
        let summary = SnapshotSummary::read(&mut reader).ok()?;
        if summary.revision < REVISIONS_SKIPPED {
            return Some(Self::EMPTY);
        }
        // The first leader binds incarnations, so a restore has written this snapshot.
        let is_restored = reader.members().iter().all(|(_, member, _)| member.incarnation == 0);
        is_restored.then(|| Self::of_backup(oldest, summary))
    }

    fn read(dir: &Path) -> io::Result<Option<Self>> {
        let parse = |name: &String| u64::from_str_radix(&name[MARKER_PREFIX.len()..], 16).ok();
        Ok(marker::list(dir, MARKER_PREFIX)?
            .iter()
            .filter_map(parse)
            .max()
            .and_then(Self::from_wire))
    }

    /// Replaces the marker. An empty origin needs none: every snapshot proves it.
    fn write(origin: Option<Self>, dir: &Path) -> io::Result<()> {
        let backup = origin.filter(|origin| *origin != Self::EMPTY);
        let wanted = backup.map(|origin| format!("{MARKER_PREFIX}{:x}", origin.0));
        // First, so that no crash leaves a survivor of a takeover without a fence.
        wanted.iter().try_for_each(|name| marker::create(dir, name))?;
        let mut others = marker::list(dir, MARKER_PREFIX)?;
        others.retain(|name| Some(name) != wanted.as_ref());
        others.iter().try_for_each(|name| marker::remove(dir, name))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::EMPTY {
            return f.write_str("an empty store");
        }
        if let number @ 1.. = self.takeovers() {
            return write!(f, "takeover {number} ({:08x})", self.0 as u32);
        }
        let index = self.0 >> FINGERPRINT_BITS;
        let fingerprint = self.0 % (1 << FINGERPRINT_BITS);
        write!(f, "backup {fingerprint:06x} of entry {index}")
    }
}

/// What the sender of a batch says about its cluster, in the field `group`.
#[derive(Clone, Copy)]
pub(super) struct Lineage {
    pub origin: Option<Origin>,
    /// The sender's configuration has no incarnation for the receiver yet.
    pub is_receiver_unbound: bool,
}

impl Lineage {
    const RECEIVER_UNBOUND: u64 = 1 << 63;

    pub fn from_wire(number: u64) -> Self {
        let origin = Origin::from_wire(number & !Self::RECEIVER_UNBOUND);
        Self { origin, is_receiver_unbound: number & Self::RECEIVER_UNBOUND != 0 }
    }

    pub fn to_wire(self) -> u64 {
        let flag = if self.is_receiver_unbound { Self::RECEIVER_UNBOUND } else { 0 };
        self.origin.map_or(0, |origin| origin.0) | flag
    }
}

/// Whether a leader that has never heard from node `own` leads another cluster than `members`.
///
/// Its disk alone does not show that: it may have been replaced while this node was down. But then
/// it would have the entry that has bound this node's disk.
pub(super) fn is_second_bootstrap(
    members: &Membership,
    own: NodeId,
    leader: NodeId,
    leader_incarnation: u64,
) -> bool {
    let is_bound = members.get(own).is_some_and(|member| member.incarnation != 0);
    is_bound && members.contains(leader) && !members.admits(leader, leader_incarnation)
}

/// Whether the group runs, and has no entry of a leader.
pub(crate) fn has_no_data(group: &RaftGroup) -> bool {
    group.applied() <= BOOTSTRAP_INDEX
        && group.status().is_some_and(|status| status.raft.last_index <= BOOTSTRAP_INDEX)
}

/// This node's origin, and the nodes that it refuses.
pub(crate) struct Origins {
    pub(super) id: NodeId,
    /// Where the marker is.
    dir: PathBuf,
    /// This node's origin, encoded as on the wire. It takes no lock, because each message of each
    /// group needs it.
    own: AtomicU64,
    /// When each node's latest message was refused.
    refused: Mutex<BTreeMap<NodeId, Instant>>,
    /// Until it is set, `refused` is empty.
    has_refused: AtomicBool,
}

impl Origins {
    /// Finds this node's origin, before the group changes the files in `dir`.
    pub fn load(id: NodeId, dir: &Path, storage: &Storage, joins: bool) -> io::Result<Self> {
        let is_new = storage.recovered.hard_state == HardState::default();
        let stored = Origin::read(dir)?;
        let derived = Origin::derive(storage, is_new && !joins);
        let origins = Self {
            id,
            dir: dir.into(),
            own: 0.into(),
            refused: Mutex::default(),
            has_refused: false.into(),
        };
        // Beside a new log, a marker may be left from other data.
        origins.set(if is_new { derived.or(stored) } else { stored.or(derived) });
        Ok(origins)
    }

    fn set(&self, origin: Option<Origin>) {
        // A full disk must not keep the node from running. The next start tries again.
        if let Err(error) = Origin::write(origin, &self.dir) {
            log::warn!("cannot record the origin of the data in {}: {error}", self.dir.display());
        }
        self.own.store(origin.map_or(0, |origin| origin.0), Relaxed);
    }

    pub fn own(&self) -> Option<Origin> {
        Origin::from_wire(self.own.load(Relaxed))
    }

    /// Takes the origin of a takeover, unless the node has been part of a later one.
    pub fn fence(&self, takeover: Takeover) -> io::Result<()> {
        if takeover.number <= self.takeovers() && !self.is_fenced_by(takeover) {
            return Err(io::Error::other("another takeover has begun meanwhile"));
        }
        let origin = Origin::of_takeover(takeover);
        Origin::write(Some(origin), &self.dir)?;
        self.own.store(origin.0, Relaxed);
        log::warn!("node {} refuses all nodes that are not part of {origin}", self.id);
        Ok(())
    }

    pub fn is_fenced_by(&self, takeover: Takeover) -> bool {
        self.own() == Some(Origin::of_takeover(takeover))
    }

    /// Returns the number of the node's last takeover, or 0.
    pub fn takeovers(&self) -> u16 {
        self.own().map_or(0, Origin::takeovers)
    }

    /// Takes a leader's origin if this node has no data yet. May block for the disk.
    pub(super) fn follow(&self, group: &RaftGroup, of_leader: Option<Origin>) {
        if self.own() != of_leader && has_no_data(group) {
            self.set(of_leader);
        }
    }

    /// Returns whether this node accepts messages of node `from`, and logs a new refusal.
    pub(super) fn admit(&self, from: NodeId, origin: Option<Origin>) -> bool {
        let (own, other) = match (self.own(), origin) {
            (Some(own), Some(other)) if own != other && !planted(Bug::OriginIgnored) => {
                (own, other)
            }
            _ => {
                if self.has_refused.load(Relaxed) {
                    self.refused.lock().remove(&from);
                }
                return true;
            }
        };
        if !self.record_refusal(from) {
            return false;
        }
        if own.takeovers() != other.takeovers() {
            let (id, left_out) = (self.id, if own.0 < other.0 { self.id } else { from });
            log::warn!(
                "node {id} refuses node {from}: a takeover has left node {left_out} out. Start \
                 that node with an empty directory, and add it again"
            );
        } else {
            log::warn!(
                "node {} refuses node {from}: they did not start from the same state, but from \
                 {own} and from {other}. Stop all nodes, and restore the same backup for each \
                 into a new directory; or replace the members whose data you do not want",
                self.id
            );
        }
        false
    }

    /// Records a message of a leader for which [`is_second_bootstrap`] holds.
    pub(super) fn refuse_second_bootstrap(&self, leader: NodeId) {
        if self.record_refusal(leader) {
            log::warn!(
                "node {} refuses node {leader}, which has lost its data and has started a second \
                 cluster. This node may have the only copy: see `kvserver recover --help`. To \
                 discard that copy, empty this node's directory",
                self.id
            );
        }
    }

    /// Returns whether the refusal is new.
    fn record_refusal(&self, from: NodeId) -> bool {
        self.has_refused.store(true, Relaxed);
        let refused_before = self.refused.lock().insert(from, Instant::now());
        refused_before.is_none_or(|at| at.elapsed() >= REFUSAL_TIME)
    }

    /// Returns the nodes whose latest messages were refused.
    pub fn refused(&self) -> Vec<NodeId> {
        let mut refused = self.refused.lock();
        refused.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        refused.keys().copied().collect()
    }
}
