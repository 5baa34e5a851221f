//! Finds the id of a cluster whose file names none. Programs call it after loading the file.
//!
//! Such an id is derived from the initial addresses. It outlives a change of addresses, and must
//! then be read from a running node, or by `stored.rs` from a data directory.

#[cfg(feature = "storage")]
mod stored;

use std::sync::mpsc;

use squall_api::status::NodeStatus;

use crate::config::{ClusterConfig, NodeConfig, Settings};
use crate::http::get_json;

impl ClusterConfig {
    /// Takes the id from the first admin port that responds, unless the file names one. Returns
    /// whether an id was taken.
    ///
    /// # Blocking
    /// For a few seconds if no node responds.
    pub fn adopt_running_id(&mut self) -> bool {
        if !self.settings.cluster_id_is_derived {
            return false;
        }
        let (sender, ids) = mpsc::channel();
        for node in self.nodes.clone() {
            let settings = self.settings.clone();
            let sender = sender.clone();
            // In parallel: a frozen node must not delay the others.
            let _ = std::thread::Builder::new().spawn(move || {
                if let Some(id) = fetch_derived_id(&settings, &node) {
                    let _ = sender.send(id);
                }
            });
        }
        drop(sender);
        let Ok(id) = ids.recv() else { return false };
        self.settings.cluster_id = id;
        true
    }
}

fn fetch_derived_id(settings: &Settings, node: &NodeConfig) -> Option<u128> {
    let page = get_json(settings, node.admin_address(), "/status").ok()?;
    let status: NodeStatus = serde_json::from_value(page).ok()?;
    if status.node_id != node.id {
        return None;
    }
    u128::from_str_radix(&status.derived_cluster_id?, 16).ok()
}
