//! Finds out whether the other site has taken over by `kvserver recover`. `one_node.rs` then stops
//! the node.
//!
//! The clusters reject each other, but a lost site that returns would serve its old data to the
//! clients that find it first. So the new cluster's id begins with a checksum of the old one, and
//! nodes look for that at the other site. A node with a wrong id or password proves nothing.

use std::io;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use squall_api::status::NodeStatus;
use squall_client::config::{ConfigFile, Settings};
use squall_client::http;

const INTERVAL: Duration = Duration::from_secs(2);
/// Those after the 32 that `/status` shows.
const RANDOM_BITS: u32 = 96;

#[derive(Debug, thiserror::Error)]
#[error(
    "node {by} runs in a cluster that `kvserver recover` has made from this one, so this node has \
     stopped; its data are unchanged. To make it a standby node there, start it with that \
     cluster's file and an empty directory, and run `kvctl site add`"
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

/// Calls `stop` once a node at the other of two sites belongs to a successor. Does not block.
pub fn watch(
    file: &ConfigFile,
    id: u64,
    stop: impl Fn(Replaced) + Clone + Send + 'static,
) -> io::Result<()> {
    if file.sites().len() != 2 {
        return Ok(());
    }
    let settings = &file.cluster.settings;
    let successor = Settings { cluster_id: cluster_id(settings.cluster_id, 0), ..settings.clone() };
    for node in file.cluster.nodes.iter().filter(|node| file.site_of(node.id) != file.site_of(id)) {
        let (by, address) = (node.id, file.cluster.address(node));
        let (settings, stop) = (successor.clone(), stop.clone());
        let is_successor = move || {
            // The name may have had no address while its site was down.
            let mut resolved = *address.rpc_endpoint().resolve().ok()?.first()?;
            resolved.set_port(address.node.admin_port);
            let mut settings = settings.clone();
            if let Some(name) = &address.name {
                // Its certificate may have only the name.
                settings.tls = settings.tls.take().map(|tls| tls.with_name(resolved.ip(), name));
            }
            let page = http::get_json(&settings, resolved, "/status").ok()?;
            Some(NodeStatus::deserialize(page).ok()?.cluster_id == settings.cluster_id_short())
        };
        // One for each node, because one that is cut off takes the whole timeout.
        thread::Builder::new().name(format!("successor-{by}")).spawn(move || {
            while is_successor() != Some(true) {
                thread::sleep(INTERVAL);
            }
            stop(Replaced { by });
        })?;
    }
    Ok(())
}
