//! The task that keeps the IP addresses of the members' host names current.

use std::time::Duration;

use crate::node::shared::Shared;

/// How soon a name without an address is resolved again.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn resolve_names(shared: &Shared) {
    while let Some(status) = shared.group.status() {
        // This node may not be a member yet.
        for id in status.raft.membership.ids().chain([shared.id]) {
            shared.peers.refresh_name(id);
        }
        std::thread::sleep(INTERVAL);
    }
}
