//! The cluster's current members, for tasks that must not wait for the Raft loop.

use std::sync::Arc;

use parking_lot::Mutex;
use squall_api::status;
use squall_raft::core::types::NodeId;
use squall_raft::core::{Membership, PeerRole};

/// The members as Raft last reported them to its transport; none before that.
#[derive(Default)]
pub(crate) struct Members(Mutex<Arc<Membership>>);

impl Members {
    pub fn get(&self) -> Arc<Membership> {
        self.0.lock().clone()
    }

    /// Whether `id` is a member whose disk no leader has seen yet.
    pub(super) fn is_unbound(&self, id: NodeId) -> bool {
        self.0.lock().get(id).is_some_and(|member| member.incarnation == 0)
    }

    pub(super) fn set(&self, members: &Membership) {
        *self.0.lock() = Arc::new(members.clone());
    }
}

/// Returns a member's role for `/status` and for the list of members.
pub(crate) fn reported_peer_role(role: PeerRole) -> status::PeerRole {
    match role {
        PeerRole::Voter => status::PeerRole::Voter,
        PeerRole::Learner => status::PeerRole::Learner,
        PeerRole::Incoming => status::PeerRole::Incoming,
        PeerRole::Outgoing => status::PeerRole::Outgoing,
    }
}
