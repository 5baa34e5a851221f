//! Tracks the feature level that each member sends in its handshake. See [`crate::features`].

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;

use crate::features::{LEVEL, LEVEL_FIRST};
use crate::lock;

/// The level of an initial member that has never started, so that a majority can serve without it.
/// Consecutive releases work together, so the member may turn out to run the previous one.
const LEVEL_ASSUMED: u32 = LEVEL - 1;
/// Nodes that start together send their levels within this time, so nothing is assumed before.
const START_WAIT: Duration = Duration::from_secs(2);

pub(super) struct FeatureLevels {
    own: (NodeId, u32),
    reported: Mutex<BTreeMap<NodeId, u32>>,
    started: Instant,
}

impl FeatureLevels {
    pub fn new(node: NodeId, level: u32) -> Self {
        Self { own: (node, level), reported: Mutex::default(), started: Instant::now() }
    }

    pub fn own(&self) -> u32 {
        self.own.1
    }

    /// Records a peer's level. A release without levels sends 0.
    pub fn record(&self, node: NodeId, level: u32) {
        lock(&self.reported).insert(node, level.max(LEVEL_FIRST));
    }

    /// Returns the lowest level of `members`; `None` while one is unknown.
    pub fn common(&self, members: impl IntoIterator<Item = NodeId>) -> Option<u32> {
        let reported = lock(&self.reported);
        let (own, level) = self.own;
        let of = |id| if id == own { Some(level) } else { reported.get(&id).copied() };
        members.into_iter().map(of).try_fold(level, |common, level| Some(common.min(level?)))
    }

    /// Returns the level that a member has, or may be assumed to have.
    pub fn of_member(&self, members: &Membership, id: NodeId) -> Option<u32> {
        // A leader binds the incarnation at the first message, so a node that is down has one.
        let never_started =
            members.is_voter(id) && members.get(id).is_some_and(|member| member.incarnation == 0);
        let is_assumed = never_started && self.started.elapsed() >= START_WAIT;
        self.common([id]).or(is_assumed.then_some(LEVEL_ASSUMED))
    }

    /// Returns the level that the cluster may use; `None` while that of a member is unknown.
    pub fn usable(&self, members: &Membership) -> Option<u32> {
        members.ids().map(|id| self.of_member(members, id)).min()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_level_is_the_lowest_once_all_are_known() {
        let levels = FeatureLevels::new(1, 5);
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
    fn level_is_assumed_only_for_a_voter_that_never_started() {
        let mut levels = FeatureLevels::new(1, LEVEL);
        levels.record(2, LEVEL);
        let new = Membership::of_voters([1, 2, 3]).bound(&[(1, 7), (2, 8)]);
        levels.started -= START_WAIT;
        assert_eq!(levels.usable(&new), Some(LEVEL - 1));
        assert_eq!(levels.usable(&new.bound(&[(3, 9)])), None, "node 3 is down for its upgrade");
        levels.record(3, 2);
        assert_eq!(levels.usable(&new), Some(2));
    }
}
