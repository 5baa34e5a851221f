//! The cluster's current members, for tasks that must not wait for the Raft loop.

use std::sync::Arc;

use parking_lot::Mutex;
use squall_api::status;
use squall_raft::core::types::NodeId;
use squall_raft::core::{Membership, PeerRole};

/// The members as Raft last reported them to its transport; none before that.
#[derive(Default)]
pub(crate) struct Members {
    current: Mutex<Arc<Membership>>,
    /// Held from the check of a change to its end: two changes may be safe only one by one. Its
    /// holder sleeps, which `parking_lot` allows here: others only try the lock, and never wait.
    /// A split holds it while it proposes a seal, which names the members.
    pub changing: Mutex<()>,
}

impl Members {
    pub fn get(&self) -> Arc<Membership> {
        self.current.lock().clone()
    }

    /// Whether `id` is a member whose disk no leader has seen yet.
    pub(super) fn is_unbound(&self, id: NodeId) -> bool {
        self.current.lock().get(id).is_some_and(|member| member.incarnation == 0)
    }

    pub(super) fn set(&self, members: &Membership) {
        *self.current.lock() = Arc::new(members.clone());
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
