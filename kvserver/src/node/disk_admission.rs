//! Admits writes according to the free disk space of the members.
//!
//! Every Raft message carries a disk-full flag. While a quorum has free space all writes pass, and
//! the other nodes catch up later. Otherwise the leader admits only writes that cannot grow the
//! store, for which each log has a reserve.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Shortage, Waiting};
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;
use squall_raft::group::DiskSpace;

use crate::lock;

/// A peer that is silent for this long no longer counts as having free space.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(super) struct DiskAdmission {
    id: NodeId,
    own: Arc<DiskSpace>,
    /// Whether any peer reports a full disk. While none does, admission takes no lock.
    is_any_short: AtomicBool,
    peers: Mutex<Peers>,
}

struct Peers {
    members: Membership,
    /// Each peer's latest flag and its arrival time, tracked while any disk is full.
    reported: BTreeMap<NodeId, (Instant, bool)>,
    since: Instant,
}

impl DiskAdmission {
    pub fn new(id: NodeId, own: Arc<DiskSpace>) -> Self {
        let peers = Peers {
            members: Membership::default(),
            reported: BTreeMap::new(),
            since: Instant::now(),
        };
        Self { id, own, is_any_short: AtomicBool::new(false), peers: Mutex::new(peers) }
    }

    pub fn is_own_short(&self) -> bool {
        self.own.is_short()
    }

    /// Whether this node or a member that it receives messages from is short of space.
    pub fn is_any_short(&self) -> bool {
        self.own.is_short()
            || (self.is_any_short.load(Ordering::Relaxed)
                && self.members().ids().any(|id| self.is_short(id)))
    }

    pub fn is_short(&self, peer: NodeId) -> bool {
        lock(&self.peers)
            .reported
            .get(&peer)
            .is_some_and(|(at, is_short)| *is_short && at.elapsed() < SILENCE_MAX)
    }

    pub fn members(&self) -> Membership {
        lock(&self.peers).members.clone()
    }

    pub fn members_changed(&self, members: &Membership) {
        lock(&self.peers).members = members.clone();
    }

    /// Records a peer's disk-full flag.
    pub fn note(&self, peer: NodeId, is_short: bool) {
        if !is_short && !self.is_any_short.load(Ordering::Relaxed) {
            return;
        }
        let mut peers = lock(&self.peers);
        let now = Instant::now();
        let before = peers.reported.insert(peer, (now, is_short));
        if is_short && !before.is_some_and(|(_, is_short)| is_short) {
            log::warn!("node {peer} reports that its disk is full");
        }
        let is_any_short = peers.reported.values().any(|(_, is_short)| *is_short);
        if !self.is_any_short.swap(is_any_short, Ordering::Relaxed) {
            peers.since = now;
        }
        if !is_any_short {
            peers.reported.clear();
        }
    }

    /// Refuses commands that may need space, unless a quorum has some.
    pub fn check(&self, batch: &Batch) -> Result<(), ExecuteFailure> {
        let Some(short) = self.blocking_nodes() else { return Ok(()) };
        if !batch.has(Shortage::Disk.refused_flags()) || batch.waiting == Waiting::Cancel {
            return Ok(());
        }
        Err(ExecuteFailure::DiskFull(format!(
            "no room on the disk of node {}: delete keys, or make room there; reads go on",
            short.join(", ")
        )))
    }

    /// Whether a quorum of disks has free space.
    pub fn has_quorum(&self) -> bool {
        self.blocking_nodes().is_none()
    }

    /// Names the nodes without free space, if the others are no quorum.
    fn blocking_nodes(&self) -> Option<Vec<String>> {
        if !self.own.is_short() && !self.is_any_short.load(Ordering::Relaxed) {
            return None;
        }
        let peers = lock(&self.peers);
        let has_space = |id: NodeId| match peers.reported.get(&id) {
            _ if id == self.id => !self.own.is_short(),
            Some((at, is_short)) => !is_short && at.elapsed() < SILENCE_MAX,
            None => {
                !self.is_any_short.load(Ordering::Relaxed) || peers.since.elapsed() < SILENCE_MAX
            }
        };
        let short = peers.members.ids().filter(|id| !has_space(*id)).map(|id| id.to_string());
        (!peers.members.has_quorum(has_space)).then(|| short.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_refused_when_no_quorum_has_space_and_deletes_never() {
        let disk_admission = DiskAdmission::new(1, Arc::default());
        disk_admission.members_changed(&Membership::of_voters([1, 2, 3]));
        let command = |line: &str| {
            Batch::from(vec![line.split(' ').map(|word| word.to_owned().into()).collect()])
        };
        let (set, del) = (command("SET a 1"), command("DEL a"));
        assert_eq!(disk_admission.check(&set), Ok(()));
        disk_admission.note(2, true);
        assert_eq!(disk_admission.check(&set), Ok(()), "two have room");
        disk_admission.note(3, true);
        let refused = disk_admission.check(&set);
        assert!(
            matches!(&refused, Err(ExecuteFailure::DiskFull(text)) if text.contains("node 2, 3")),
            "{refused:?}"
        );
        assert_eq!(disk_admission.check(&del), Ok(()));
        disk_admission.note(2, false);
        assert_eq!(disk_admission.check(&set), Ok(()));
        disk_admission.note(3, false);
        assert!(!disk_admission.is_any_short.load(Ordering::Relaxed));
    }
}
