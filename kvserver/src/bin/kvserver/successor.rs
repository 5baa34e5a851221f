//! Finds out whether other nodes have taken over, by `kvctl site takeover` or `kvserver recover`.
//! `one_node.rs` then stops the node.
//!
//! The clusters reject each other, but a lost site that returns would serve its old data to the
//! clients that find it first. So nodes look at the others for a later takeover, or for a
//! cluster whose id begins with a checksum of their own. A wrong id or password proves nothing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use squall_api::status::NodeStatus;
use squall_client::config::{ConfigFile, MemberAddress, NodeConfig, Settings};
use squall_client::http;
use squall_kvserver::node::Node;

const INTERVAL: Duration = Duration::from_secs(2);
/// Those after the 32 that `/status` shows.
const RANDOM_BITS: u32 = 96;

#[derive(Debug, thiserror::Error)]
#[error(
    "node {by} runs in a cluster that a recovery has made from this one, so this node has stopped; \
     its data are unchanged. To let it join, start it with that cluster's file and an empty \
     directory, and run `kvctl site add` or `kvctl node add`"
)]
pub struct Replaced {
    by: u64,
}

/// Returns an id for the cluster that replaces the one with `old_id`.
pub fn cluster_id(old_id: u128, random: u128) -> u128 {
    u128::from(crc32c::crc32c(&old_id.to_be_bytes())) << RANDOM_BITS | (random % (1 << RANDOM_BITS))
}

/// Whether [`cluster_id`] has made `id` from `old_id`.
pub fn is_successor_id(old_id: u128, id: u128) -> bool {
    cluster_id(old_id, id) == id
}

/// Calls `stop` once another node belongs to a successor. Does not block.
pub fn watch(
    file: &ConfigFile,
    node: Arc<Node>,
    id: u64,
    stop: impl Fn(Replaced) + Send + Sync + 'static,
) -> io::Result<()> {
    let settings = file.cluster.settings.clone();
    // A recovery may have left them out of this cluster's members, too.
    let is_elsewhere = |other: &&NodeConfig| file.site_of(other.id) != file.site_of(id);
    let in_file = file.cluster.nodes.iter().filter(is_elsewhere);
    let in_file = Vec::from_iter(in_file.map(|other| (other.id, file.cluster.address(other))));
    let run = move || {
        loop {
            let members =
                node.members_out_of_sight().into_iter().map(|other| (other.node.id, other));
            let others = BTreeMap::from_iter(members.chain(in_file.clone()));
            let examine = |other: &MemberAddress| {
                let by = other.node.id;
                let status = fetch_status(&settings, other)?;
                let successor = cluster_id(settings.cluster_id, 0);
                let successor = Settings { cluster_id: successor, ..settings.clone() };
                let has_taken_over = status.cluster_id == settings.cluster_id_short()
                    && node.has_missed_takeover(status.takeovers)
                    && status.leader().is_some()
                    && status.member(id).is_none();
                let is_recovered = status.cluster_id == successor.cluster_id_short();
                (has_taken_over || is_recovered).then(|| stop(Replaced { by }))
            };
            // In parallel, because a node that is cut off takes the whole timeout.
            thread::scope(|scope| {
                for other in others.values() {
                    let _ = thread::Builder::new().spawn_scoped(scope, || examine(other));
                }
            });
            thread::sleep(INTERVAL);
        }
    };
    thread::Builder::new().name("successor".into()).spawn(run).map(drop)
}

fn fetch_status(settings: &Settings, node: &MemberAddress) -> Option<NodeStatus> {
    // The name may have had no address while its site was down.
    let mut resolved = *node.rpc_endpoint().resolve().ok()?.first()?;
    resolved.set_port(node.node.admin_port);
    let mut settings = settings.clone();
    if let Some(name) = &node.name {
        // Its certificate may have only the name.
        settings.tls = settings.tls.take().map(|tls| tls.with_name(resolved.ip(), name));
    }
    NodeStatus::deserialize(http::get_json(&settings, resolved, "/status").ok()?).ok()
}
