//! Finds out whether a node's cluster already runs without it. `kvserver` calls it at each start.
//!
//! Such a node must join, also without `--join`: pods share one command line, and two nodes that
//! bootstrap again after losing their disks would form a second cluster.

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use squall_api::status::{MemberStatus, NodeStatus, PeerRole};
use squall_client::config::data_dir;
use squall_client::{ClusterConfig, http};
use squall_raft::wal::{Identity, Wal};

/// A node with a log is nearly always a voter, so frozen peers must not delay its restart.
const RESTART_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns whether the first peer that lists members has no voter with this node's id and disk.
pub fn must_join(config: &ClusterConfig, id: u64, data: &Path) -> bool {
    let identity = Identity { cluster_id: config.settings.cluster_id.to_be_bytes(), node_id: id };
    let incarnation = Wal::stored_incarnation(&data_dir(data, id).join("wal"), identity);
    let lists = request_members(config, id);
    let members = match incarnation {
        Some(_) => lists.recv_timeout(RESTART_TIMEOUT).ok(),
        None => lists.recv().ok(),
    };
    let is_own_vote = |member: &MemberStatus| {
        // Incarnation 0 is not bound yet.
        let bound = member.incarnation();
        member.node_id == id
            && member.role() != PeerRole::Learner
            && (bound == Some(0) || bound == incarnation)
    };
    members.is_some_and(|members| !members.iter().any(is_own_vote))
}

/// Requests the members from the other nodes of the file, in parallel.
fn request_members(config: &ClusterConfig, id: u64) -> mpsc::Receiver<Vec<MemberStatus>> {
    let (sender, lists) = mpsc::channel();
    for peer in config.nodes.iter().filter(|peer| peer.id != id) {
        let settings = config.settings.clone();
        let address = peer.admin_address();
        let sender = sender.clone();
        let _ = thread::Builder::new().spawn(move || {
            let page = http::get_json(&settings, address, "/status").ok()?;
            let status = NodeStatus::deserialize(page).ok()?;
            let is_same_cluster = status.cluster_id == settings.cluster_id_short();
            let members = status.members();
            if is_same_cluster && !members.is_empty() {
                // The caller takes only the first list.
                let _ = sender.send(members.to_vec());
            }
            Some(())
        });
    }
    lists
}
