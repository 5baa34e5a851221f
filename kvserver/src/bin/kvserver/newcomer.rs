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

/// Returns whether a peer lists members, but no voter with this node's id and disk.
pub fn must_join(config: &ClusterConfig, id: u64, data: &Path) -> bool {
    let identity = Identity { cluster_id: config.settings.cluster_id.to_be_bytes(), node_id: id };
    let incarnation = Wal::stored_incarnation(&data_dir(data, id).join("wal"), identity);
    is_unlisted(&request_members(config, id), id, incarnation)
}

/// `incarnation` is `None` for a node without a log.
fn is_unlisted(
    lists: &mpsc::Receiver<Vec<MemberStatus>>,
    id: u64,
    incarnation: Option<u64>,
) -> bool {
    let is_own_vote = |member: &MemberStatus| {
        // Incarnation 0 is not bound yet.
        let bound = member.incarnation();
        member.node_id == id
            && member.role() != PeerRole::Learner
            && (bound == Some(0) || bound == incarnation)
    };
    let lacks_own_vote = |members: Vec<MemberStatus>| !members.iter().any(is_own_vote);
    match incarnation {
        Some(_) => lists.recv_timeout(RESTART_TIMEOUT).is_ok_and(lacks_own_vote),
        // A peer that has never caught up knows of no disk, so its list must not decide alone.
        None => lists.iter().any(lacks_own_vote),
    }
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
                // The caller may have decided already.
                let _ = sender.send(members.to_vec());
            }
            Some(())
        });
    }
    lists
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each peer lists node 1 as a voter with the given disk.
    fn empty_node_joins(disks: &[&str]) -> bool {
        let (sender, lists) = mpsc::channel();
        for disk in disks {
            let member = json!({"node_id": 1, "peer_role": "voter", "incarnation": disk});
            sender.send(vec![MemberStatus::deserialize(member).unwrap()]).unwrap();
        }
        drop(sender);
        is_unlisted(&lists, 1, None)
    }

    #[test]
    fn empty_node_joins_if_any_peer_knows_its_earlier_disk() {
        assert!(!empty_node_joins(&[]));
        assert!(!empty_node_joins(&["0", "0"]));
        assert!(empty_node_joins(&["0", "a7"]));
        assert!(empty_node_joins(&["a7", "0"]));
    }
}
