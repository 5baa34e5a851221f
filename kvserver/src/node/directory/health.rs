//! Decides whether this node is *cut off*: it then fails its health checks, and sends its clients
//! away. That helps only if another node would serve them better. A partition that is down for all
//! nodes fails only its own requests.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use squall_kvserver_frontend::LeaderLoss;
use squall_raft::bugs::{Bug, planted};

use super::{Directory, Report};
use crate::node::request::GroupHandle;

/// The nodes notice the loss and the return of a leader at slightly different times.
const OUTDONE_ROUNDS_MIN: u32 = 2;

/// What a node that lacks some leaders knows of itself and of the others.
struct Standing {
    partitions: usize,
    lost: usize,
    /// The fewest leaders that any responding node lacks.
    lost_elsewhere: Option<usize>,
    /// Together with the responding nodes, it is more than half of the active site.
    is_with_majority: bool,
}

impl Standing {
    fn is_outdone(&self) -> bool {
        // The nodes that it cannot reach may be serving all that it has lost.
        let is_on_smaller_side = !self.is_with_majority && 2 * self.lost >= self.partitions;
        is_on_smaller_side || self.lost_elsewhere.is_some_and(|lost| lost < self.lost)
    }
}

impl Directory {
    /// Returns `None` unless the node is cut off, and for as long as an ordinary election takes.
    pub fn leader_loss(&self) -> Option<LeaderLoss> {
        let losses = self.table.serving().filter_map(|handle| handle.leader_loss());
        let worst = losses.max_by_key(|loss| *loss == LeaderLoss::Lasting)?;
        let is_cut_off = self.table.serving().all(|handle| handle.leader_loss().is_some())
            || self.outdone_rounds.load(Relaxed) >= OUTDONE_ROUNDS_MIN
            || planted(Bug::LostPartitionFailsNode);
        is_cut_off.then_some(worst)
    }

    /// Returns whether the leader of a partition has applied no more than this node, which cannot
    /// read it. A long command then delays all replicas alike.
    pub fn is_level_with_leader(&self, partition: &GroupHandle, timeout: Duration) -> bool {
        let (group, Some(leader)) = (partition.group_id(), partition.leader()) else { return true };
        let own = self.node.front_state.applied_index(group);
        let is_level = |report: Report| {
            report.applied.iter().any(|(other, applied)| *other == group && *applied <= own)
        };
        leader == self.node.id || self.request_report(leader, timeout).is_some_and(is_level)
    }

    /// Ends a round. Only one that `has_probed` the other nodes can compare them with this one.
    pub(super) fn check_health(&self, has_probed: bool) {
        let standing = has_probed.then(|| self.standing()).filter(|standing| standing.lost > 0);
        let rounds = match standing.is_some_and(|standing| standing.is_outdone()) {
            true => self.outdone_rounds.load(Relaxed).saturating_add(1),
            false => 0,
        };
        self.outdone_rounds.store(rounds, Relaxed);
        if self.leader_loss() == Some(LeaderLoss::Lasting) {
            self.node.front_state.disconnect_waiting_clients();
        }
        self.wake_stranded_clients();
    }

    /// Makes the blocked clients repeat their commands. Those of a lost partition then leave.
    fn wake_stranded_clients(&self) {
        let is_long_lost =
            |handle: &&GroupHandle| handle.leader_loss() == Some(LeaderLoss::Lasting);
        let now = Vec::from_iter(self.table.lost().filter(is_long_lost).map(GroupHandle::group_id));
        let before = std::mem::replace(&mut *self.long_lost.lock(), now.clone());
        if now.iter().any(|group| !before.contains(group)) {
            self.node.front_state.blocked.wake_all();
        }
    }

    fn standing(&self) -> Standing {
        let is_active = |id: &_| !self.node.sites.is_standby(*id);
        let active = Vec::from_iter(self.node.members.get().ids().filter(is_active));
        let up_count = active.iter().filter(|id| self.is_up(**id)).count();
        let (partitions, lost) = (self.table.serving().count(), self.table.lost().count());
        let peers = self.peers.lock();
        let reports = active.iter().filter_map(|id| peers.get(id)?.current());
        // A node that is joining, or has missed a split, counts other partitions.
        let reports = reports.filter(|report| report.applied.len() == partitions);
        Standing {
            partitions,
            lost,
            lost_elsewhere: reports.filter_map(|report| report.leaderless).min(),
            is_with_majority: 2 * up_count > active.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_outdone_only_if_another_may_serve_more() {
        for (lost, lost_elsewhere, is_with_majority, expected) in [
            (1, Some(1), true, false),
            (3, Some(3), true, false),
            (1, Some(2), true, false),
            (1, None, true, false),
            (1, Some(0), true, true),
            (1, None, false, false),
            (2, Some(2), false, true),
        ] {
            let standing = Standing { partitions: 4, lost, lost_elsewhere, is_with_majority };
            assert_eq!(standing.is_outdone(), expected, "{lost} {lost_elsewhere:?}");
        }
    }
}
