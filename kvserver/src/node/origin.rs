//! The state from which a node's log starts. Nodes with different origins refuse each other.
//!
//! Raft takes two logs with the same index and term for equal. That is false if one starts from a
//! backup and the other from an empty store or another backup. So every batch of messages carries
//! its sender's origin, and the RPC service drops those of another.
//!
//! A node derives its origin from its files, which covers the directories of earlier releases. A
//! marker keeps it after the restored snapshot is gone. A node without entries of a leader has
//! nothing to disagree about, and takes the origin of the leader that reaches it.
//!
//! `None` is an unknown origin, which fits any: that of an earlier release, or of a cluster that
//! such a release has restored and compacted. Only `comparison.rs` protects those.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fmt, io};

use squall_kvserver_core::state_machine::SnapshotSummary;
use squall_raft::core::types::{HardState, Index, NodeId, SnapshotMeta};
use squall_raft::group::{GroupHandle, Storage};
use squall_raft::planted::{PlantedBug, planted};

use super::marker;
use super::state_machine::ReplicatedMachine;
use crate::backup::REVISIONS_SKIPPED;
use crate::lock;

const MARKER_PREFIX: &str = "origin-";
/// The bits that tell two backups with the same index apart.
const FINGERPRINT_BITS: u32 = 24;
/// The entry that a node writes by itself when it bootstraps.
const BOOTSTRAP_INDEX: Index = 1;
/// A refusal ends after this long without a message. A quiesced leader sends more often.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// 1 for an empty store; otherwise a backup's index, followed by its fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin(u64);

impl Origin {
    const EMPTY: Self = Self(1);

    pub fn from_wire(number: u64) -> Option<Self> {
        (number != 0).then_some(Self(number))
    }

    pub fn to_wire(origin: Option<Self>) -> u64 {
        origin.map_or(0, |origin| origin.0)
    }

    fn of_backup(meta: SnapshotMeta, summary: SnapshotSummary) -> Self {
        let fields = [meta.term, summary.log_time_ms, summary.revision, summary.keys];
        let checksum = crc32c::crc32c(fields.map(u64::to_le_bytes).as_flattened());
        Self(meta.index << FINGERPRINT_BITS | u64::from(checksum >> (32 - FINGERPRINT_BITS)))
    }

    /// Returns the origin that a node's files prove, if any.
    fn derive(storage: &Storage, bootstraps: bool) -> Option<Self> {
        // The group's start reports unreadable files.
        let Some(oldest) = storage.snapshots.list().ok()?.pop() else {
            let first = storage.recovered.entries.first();
            let is_whole = first.is_some_and(|entry| entry.index == BOOTSTRAP_INDEX);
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
        Ok(marker::list(dir, MARKER_PREFIX)?.iter().find_map(parse).and_then(Self::from_wire))
    }

    /// Replaces the marker. An empty origin needs none: every snapshot proves it.
    fn write(origin: Option<Self>, dir: &Path) -> io::Result<()> {
        let backup = origin.filter(|origin| *origin != Self::EMPTY);
        let wanted = backup.map(|origin| format!("{MARKER_PREFIX}{:x}", origin.0));
        for name in marker::list(dir, MARKER_PREFIX)? {
            if Some(&name) != wanted.as_ref() {
                marker::remove(dir, &name)?;
            }
        }
        wanted.map_or(Ok(()), |name| marker::create(dir, &name))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::EMPTY {
            return f.write_str("an empty store");
        }
        let (index, fingerprint) = (self.0 >> FINGERPRINT_BITS, self.0 % (1 << FINGERPRINT_BITS));
        write!(f, "backup {fingerprint:06x} of entry {index}")
    }
}

/// This node's origin, and the nodes that it refuses.
#[derive(Default)]
pub(super) struct Origins(Mutex<State>);

#[derive(Default)]
struct State {
    own: Option<Origin>,
    /// When each node's latest message was refused.
    refused: BTreeMap<NodeId, Instant>,
}

impl Origins {
    /// Finds this node's origin, before the group changes the files in `dir`.
    pub fn load(&self, dir: &Path, storage: &Storage, joins: bool) -> io::Result<()> {
        let is_new = storage.recovered.hard_state == HardState::default();
        let (stored, derived) = (Origin::read(dir)?, Origin::derive(storage, is_new && !joins));
        // Beside a new log, a marker may be left from other data.
        self.set(dir, if is_new { derived.or(stored) } else { stored.or(derived) });
        Ok(())
    }

    fn set(&self, dir: &Path, origin: Option<Origin>) {
        // A full disk must not keep the node from running. The next start tries again.
        if let Err(error) = Origin::write(origin, dir) {
            log::warn!("cannot record the origin of the data in {}: {error}", dir.display());
        }
        lock(&self.0).own = origin;
    }

    pub fn own(&self) -> Option<Origin> {
        lock(&self.0).own
    }

    /// Takes a leader's origin if this node has no data yet. May block for the disk.
    pub fn follow(&self, dir: &Path, group: &GroupHandle<ReplicatedMachine>, of: Option<Origin>) {
        let has_no_data = || {
            group.applied() <= BOOTSTRAP_INDEX
                && group.status().is_some_and(|status| status.raft.last_index <= BOOTSTRAP_INDEX)
        };
        if self.own() != of && has_no_data() {
            self.set(dir, of);
        }
    }

    /// Returns whether node `id` accepts messages of node `from`, and logs a new refusal.
    pub fn admit(&self, id: NodeId, from: NodeId, origin: Option<Origin>) -> bool {
        let mut state = lock(&self.0);
        let conflict = state.own.zip(origin).filter(|(own, other)| own != other);
        let Some((own, other)) = conflict.filter(|_| !planted(PlantedBug::OriginIgnored)) else {
            state.refused.remove(&from);
            return true;
        };
        let before = state.refused.insert(from, Instant::now());
        if before.is_none_or(|at| at.elapsed() >= REFUSAL_TIME) {
            log::warn!(
                "node {id} refuses node {from}: they did not start from the same state, but from \
                 {own} and from {other}. Stop all nodes, and restore the same backup for each \
                 into a new directory; or replace the members whose data you do not want"
            );
        }
        false
    }

    /// Returns the nodes whose latest messages were refused.
    pub fn refused(&self) -> Vec<NodeId> {
        let refused = &mut lock(&self.0).refused;
        refused.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        refused.keys().copied().collect()
    }
}
