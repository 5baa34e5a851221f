//! Deprecated aliases of renamed items.
#![allow(missing_docs, reason = "each deprecation note names the documented item")]

pub mod planted;

use bytes::Bytes;

use crate::types::{NodeId, SnapshotMeta};
use crate::{Config, Membership, PeerRole, Raft, Ready};

#[deprecated = "renamed to `PeerRole`"]
pub type Part = PeerRole;

#[allow(deprecated)]
impl Config {
    /// Copies the deprecated fields that are set to their replacements.
    pub(crate) fn with_aliases(mut self) -> Config {
        if self.rest_ticks != 0 {
            self.quiesce_ticks = self.rest_ticks;
        }
        self.joining |= self.joins;
        self
    }
}

#[allow(deprecated)]
impl Ready {
    pub(crate) fn set_removed(&mut self, is_removed: bool) {
        (self.is_removed, self.evicted) = (is_removed, is_removed);
    }
}

impl Membership {
    #[deprecated = "renamed to `bootstrap`"]
    pub fn founding(voters: impl IntoIterator<Item = (NodeId, Bytes)>) -> Membership {
        Membership::bootstrap(voters)
    }

    #[deprecated = "renamed to `peer_role`"]
    pub fn part(&self, id: NodeId) -> Option<PeerRole> {
        self.peer_role(id)
    }
}

impl Raft {
    #[deprecated = "renamed to `set_vote_floor`"]
    pub fn promise(&mut self, last: SnapshotMeta) {
        self.set_vote_floor(last);
    }

    #[deprecated = "renamed to `is_below_vote_floor`"]
    pub fn lacks_entries(&self) -> bool {
        self.is_below_vote_floor()
    }

    #[deprecated = "renamed to `has_deferred_peers`"]
    pub fn is_sparing(&self) -> bool {
        self.has_deferred_peers()
    }

    #[deprecated = "renamed to `in_leader_lease`"]
    pub fn withholds_votes(&self) -> bool {
        self.in_leader_lease()
    }

    #[deprecated = "renamed to `step_down`"]
    pub fn abdicate(&mut self) {
        self.step_down();
    }

    #[deprecated = "renamed to `unquiesce`"]
    pub fn rouse(&mut self) {
        self.unquiesce();
    }

    #[deprecated = "renamed to `flush_deferred`"]
    pub fn hurry(&mut self) {
        self.flush_deferred();
    }

    #[deprecated = "renamed to `broadcast`"]
    pub fn tell_all(&mut self) {
        self.broadcast();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(deprecated)]
    fn old_field_sets_the_quiesced_interval() {
        let old = Config { rest_ticks: 40, ..Config::new(1) };
        let new = Config { quiesce_ticks: 30, ..Config::new(1) };
        assert_eq!([old, new].map(|config| config.with_aliases().quiesce_ticks), [40, 30]);
    }
}
