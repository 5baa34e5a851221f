//! Admits writes according to the free disk space of the members.
//!
//! Every Raft message carries a disk-full flag. While a quorum has free space all writes pass, and
//! the other nodes catch up later. Otherwise the leader admits only writes that cannot grow the
//! store, for which each log has a reserve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Shortage, Waiting};
use squall_raft::core::types::NodeId;
use squall_raft::group::DiskSpace;

use super::members::Members;
use super::sites::Sites;

/// A peer that is silent for this long no longer counts as having free space.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(crate) struct DiskAdmission {
    id: NodeId,
    own: Arc<DiskSpace>,
    members: Arc<Members>,
    sites: Arc<Sites>,
    /// Whether any of `reports` shows a full disk. While none does, admission takes no lock.
    is_any_peer_short: AtomicBool,
    reports: Mutex<Reports>,
}

/// Kept only while a peer's disk is full.
struct Reports {
    latest: BTreeMap<NodeId, Report>,
    /// When the first peer reported a full disk. Others are silent from then on.
    since: Instant,
}

struct Report {
    is_short: bool,
    at: Instant,
}

impl Report {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < SILENCE_MAX
    }
}

impl DiskAdmission {
    pub fn new(id: NodeId, own: Arc<DiskSpace>, members: Arc<Members>, sites: Arc<Sites>) -> Self {
        let reports = Mutex::new(Reports { latest: BTreeMap::new(), since: Instant::now() });
        Self { id, own, members, sites, is_any_peer_short: AtomicBool::new(false), reports }
    }

    pub fn is_own_short(&self) -> bool {
        self.own.is_short()
    }

    /// Whether this node or a member that it receives messages from is short of space.
    pub fn is_any_short(&self) -> bool {
        self.own.is_short()
            || (self.is_any_peer_short.load(Ordering::Relaxed)
                && self.members.get().ids().any(|id| self.is_short(id)))
    }

    /// As [`Self::is_any_short`], without the standby nodes, on which no write depends.
    #[inline]
    pub fn may_block_writes(&self) -> bool {
        let is_short = |id| self.is_short(id) && !self.sites.is_standby(id);
        self.own.is_short()
            || (self.is_any_peer_short.load(Ordering::Relaxed)
                && self.members.get().ids().any(is_short))
    }

    pub fn is_short(&self, peer: NodeId) -> bool {
        let reports = self.reports.lock();
        reports.latest.get(&peer).is_some_and(|report| report.is_short && report.is_recent())
    }

    /// Records a peer's disk-full flag.
    pub(super) fn record(&self, peer: NodeId, is_short: bool) {
        if !is_short && !self.is_any_peer_short.load(Ordering::Relaxed) {
            return;
        }
        let mut reports = self.reports.lock();
        let now = Instant::now();
        let before = reports.latest.insert(peer, Report { is_short, at: now });
        let is_any_short = reports.latest.values().any(|report| report.is_short);
        let was_any_short = self.is_any_peer_short.swap(is_any_short, Ordering::Relaxed);
        if !was_any_short {
            reports.since = now;
        }
        if !is_any_short {
            reports.latest.clear();
        }
        drop(reports);
        if is_short && !before.is_some_and(|report| report.is_short) {
            log::warn!("node {peer} reports that its disk is full");
        }
    }

    /// Refuses commands that may need space, unless a quorum has some.
    pub fn check(&self, batch: &Batch) -> Result<(), ExecuteFailure> {
        let Some(short) = self.blocking_nodes() else { return Ok(()) };
        if !batch.has(Shortage::Disk.refused_flags())
            || batch.waiting == Waiting::Cancel
            || batch.has_piece()
        {
            return Ok(());
        }
        let short: Vec<_> = short.iter().map(NodeId::to_string).collect();
        Err(ExecuteFailure::DiskFull(format!(
            "no room on the disk of node {}: delete keys, or make room there; reads go on",
            short.join(", ")
        )))
    }

    /// Whether a quorum of disks has free space.
    pub fn has_quorum(&self) -> bool {
        self.blocking_nodes().is_none()
    }

    /// Returns the nodes without free space, if the others are no quorum.
    fn blocking_nodes(&self) -> Option<Vec<NodeId>> {
        if !self.own.is_short() && !self.is_any_peer_short.load(Ordering::Relaxed) {
            return None;
        }
        let members = self.members.get();
        let active: Vec<_> = members.ids().filter(|id| !self.sites.is_standby(*id)).collect();
        let reports = self.reports.lock();
        let was_short = |id| reports.latest.get(id).is_some_and(|report| report.is_short);
        if !self.own.is_short() && !active.iter().any(was_short) {
            return None;
        }
        let has_space = |id: NodeId| match reports.latest.get(&id) {
            _ if id == self.id => !self.own.is_short(),
            Some(report) => !report.is_short && report.is_recent(),
            None => reports.latest.is_empty() || reports.since.elapsed() < SILENCE_MAX,
        };
        if members.has_quorum(has_space) {
            return None;
        }
        Some(active.into_iter().filter(|id| !has_space(*id)).collect())
    }
}

#[cfg(test)]
mod tests {
    use squall_raft::core::Membership;

    use super::*;

    #[test]
    fn full_standby_blocks_nothing_even_if_the_voters_are_quiet() {
        let (sites, membership) = crate::node::cluster::sites::tests::sites(3, "aaab");
        let members = Arc::<Members>::default();
        members.set(&membership);
        let disks = DiskAdmission::new(1, Arc::default(), members, sites);
        disks.record(4, true);
        disks.reports.lock().since -= SILENCE_MAX;
        assert!(disks.is_any_short() && !disks.may_block_writes() && disks.has_quorum());
    }

    #[test]
    fn writes_are_refused_when_no_quorum_has_space_and_deletes_never() {
        let members = Arc::<Members>::default();
        members.set(&Membership::of_voters([1, 2, 3]));
        let disk_admission = DiskAdmission::new(1, Arc::default(), members, Arc::default());
        let command = |line: &str| {
            Batch::from(vec![line.split(' ').map(|word| word.to_owned().into()).collect()])
        };
        let set = command("SET a 1");
        let del = command("DEL a");
        assert_eq!(disk_admission.check(&set), Ok(()));
        disk_admission.record(2, true);
        assert_eq!(disk_admission.check(&set), Ok(()), "two have room");
        disk_admission.record(3, true);
        let refused = disk_admission.check(&set);
        assert!(
            matches!(&refused, Err(ExecuteFailure::DiskFull(text)) if text.contains("node 2, 3")),
            "{refused:?}"
        );
        assert_eq!(disk_admission.check(&del), Ok(()));
        disk_admission.record(2, false);
        assert_eq!(disk_admission.check(&set), Ok(()));
        disk_admission.record(3, false);
        assert!(!disk_admission.is_any_peer_short.load(Ordering::Relaxed));
    }
}
