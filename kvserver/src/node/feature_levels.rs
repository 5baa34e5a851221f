//! Tracks the feature level that each member sends in its handshake. See [`crate::features`].

use std::collections::BTreeMap;
use std::sync::Mutex;

use squall_raft::core::types::NodeId;

use crate::features::LEVEL_FIRST;
use crate::lock;

pub(super) struct FeatureLevels {
    own: (NodeId, u32),
    reported: Mutex<BTreeMap<NodeId, u32>>,
}

impl FeatureLevels {
    pub fn new(node: NodeId, level: u32) -> Self {
        Self { own: (node, level), reported: Mutex::default() }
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
}
