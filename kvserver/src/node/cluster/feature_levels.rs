//! Tracks the feature level that each member sends in its handshake. See [`squall_api::features`].

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::features::{LEVEL, LEVEL_FIRST, SITES};
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;

use super::sites::Sites;

/// The level of an initial member that has never started, so that a majority can serve without it.
/// Consecutive releases work together, so the member may turn out to run the previous one.
const LEVEL_ASSUMED: u32 = LEVEL - 1;
/// Nodes that start together send their levels within this time, so nothing is assumed before.
const START_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct FeatureLevels {
    id: NodeId,
    /// The highest level that this node supports.
    own: u32,
    /// The feature level in each peer's latest handshake.
    reported: Mutex<BTreeMap<NodeId, u32>>,
    sites: Arc<Sites>,
    started: Instant,
    /// The feature level that is assumed for a silent member, where `LEVEL_ASSUMED` is not.
    required: OnceLock<u32>,
}

impl FeatureLevels {
    pub fn new(id: NodeId, own: u32, sites: Arc<Sites>) -> Self {
        Self {
            id,
            own,
            reported: Mutex::default(),
            sites,
            started: Instant::now(),
            required: OnceLock::new(),
        }
    }

    /// Assumes `level` for the members that are down. Only for an empty cluster that cannot
    /// serve below `level`. In a cluster with data, such a member may await its upgrade.
    pub fn require(&self, level: u32) {
        self.required.get_or_init(|| level);
    }

    pub fn own(&self) -> u32 {
        self.own
    }

    /// Returns whether nodes that have started with this one may still send their first level.
    pub fn is_starting(&self) -> bool {
        self.started.elapsed() < START_WAIT
    }

    /// Records a peer's level. A release without levels sends 0.
    pub fn record(&self, node: NodeId, level: u32) {
        self.reported.lock().insert(node, level.max(LEVEL_FIRST));
    }

    /// Returns the lowest level of this node and `members`; `None` while one is unknown.
    pub fn common(&self, members: impl IntoIterator<Item = NodeId>) -> Option<u32> {
        let reported = self.reported.lock();
        let mut lowest = self.own;
        for id in members.into_iter().filter(|id| *id != self.id) {
            lowest = lowest.min(*reported.get(&id)?);
        }
        Some(lowest)
    }

    /// Returns the lowest level of this node and the peers that have sent theirs.
    pub fn lowest_known(&self) -> u32 {
        self.reported.lock().values().copied().fold(self.own, u32::min)
    }

    /// Returns the level that a member has, or may be assumed to have.
    pub fn of_member(&self, members: &Membership, id: NodeId) -> Option<u32> {
        // A leader binds the incarnation at the first message, so a node that is down has one.
        let never_started = members.get(id).is_some_and(|member| member.incarnation == 0);
        if self.sites.is_standby(id) {
            // A standby node must not hold up the active site, and runs a release that has sites.
            return self.common([id]).or(Some(if never_started { LEVEL } else { SITES }));
        }
        let assumed = if never_started && members.is_voter(id) {
            Some(LEVEL_ASSUMED)
        } else {
            self.required.get().copied()
        };
        self.common([id]).or(assumed.filter(|_| !self.is_starting()))
    }

    /// Returns the level that the cluster may use; `None` while a member's level is unknown.
    pub fn usable(&self, members: &Membership) -> Option<u32> {
        // `None` is the least of options.
        members.ids().map(|id| self.of_member(members, id)).min()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_level_is_the_lowest_once_all_are_known() {
        let levels = FeatureLevels::new(1, 5, Arc::default());
        assert_eq!(levels.common([1]), Some(5));
        assert_eq!(levels.common([1, 2]), None);
        levels.record(2, 9);
        levels.record(3, 0);
        assert_eq!(levels.common([1, 2]), Some(5));
        assert_eq!(levels.common([1, 2, 3]), Some(1));
        levels.record(3, 4);
        assert_eq!(levels.common([1, 2, 3]), Some(4));
    }

    #[test]
    fn standby_holds_the_level_down_only_if_it_reports_a_lower_one() {
        let (sites, members) = crate::node::cluster::sites::tests::sites(1, "ab");
        let levels = FeatureLevels::new(1, LEVEL, sites);
        assert_eq!(levels.usable(&members), Some(LEVEL));
        assert_eq!(levels.usable(&members.bound(&[(2, 7)])), Some(SITES));
        levels.record(2, 5);
        assert_eq!(levels.usable(&members), Some(5));
    }

    #[test]
    fn required_level_holds_for_a_member_that_is_down_until_it_reports() {
        let mut levels = FeatureLevels::new(1, LEVEL, Arc::default());
        let members = Membership::of_voters([1, 2]).bound(&[(1, 7), (2, 8)]);
        levels.started -= START_WAIT;
        levels.require(6);
        assert_eq!(levels.usable(&members), Some(6));
        levels.record(2, 5);
        assert_eq!(levels.usable(&members), Some(5));
    }

    #[test]
    fn level_is_assumed_only_for_a_voter_that_never_started() {
        let mut levels = FeatureLevels::new(1, LEVEL, Arc::default());
        levels.record(2, LEVEL);
        let new = Membership::of_voters([1, 2, 3]).bound(&[(1, 7), (2, 8)]);
        levels.started -= START_WAIT;
        assert_eq!(levels.usable(&new), Some(LEVEL - 1));
        assert_eq!(levels.usable(&new.bound(&[(3, 9)])), None, "node 3 is down for its upgrade");
        levels.record(3, 2);
        assert_eq!(levels.usable(&new), Some(2));
    }
}
