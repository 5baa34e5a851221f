//! Finds the id of a cluster whose file names none. Programs call it after loading the file.
//!
//! Such an id is derived from the initial addresses. It outlives a change of addresses, and must
//! then be read from a data directory or a running node.

use std::path::Path;
use std::sync::mpsc;

use squall_raft::wal::Wal;

use super::{ClusterConfig, data_dir};
use crate::http::get_json;

impl ClusterConfig {
    /// Takes the id from the data of node `id` below `data`, unless the file names one. Returns
    /// whether an id was taken.
    ///
    /// # Blocking
    /// For disk I/O.
    pub fn adopt_stored_id(&mut self, data: &Path, id: u64) -> bool {
        let stored = || Wal::stored_identity(&data_dir(data, id).join("wal"));
        let found = self.settings.cluster_id_is_derived.then(stored).flatten();
        found
            .inspect(|found| self.settings.cluster_id = u128::from_be_bytes(found.cluster_id))
            .is_some()
    }

    /// Takes the id from the first admin port that responds, unless the file names one. Returns
    /// whether an id was taken.
    ///
    /// # Blocking
    /// For a few seconds if no node responds.
    pub fn adopt_running_id(&mut self) -> bool {
        if !self.settings.cluster_id_is_derived {
            return false;
        }
        let (sender, found) = mpsc::channel();
        for node in self.nodes.clone() {
            let (settings, sender) = (self.settings.clone(), sender.clone());
            // In parallel: a frozen node must not delay the others.
            let _ = std::thread::Builder::new().spawn(move || {
                let status = get_json(&settings, node.admin_address(), "/status").ok()?;
                let id = status["derived_cluster_id"]
                    .as_str()
                    .filter(|_| status["node_id"] == node.id)?;
                sender.send(u128::from_str_radix(id, 16).ok()?).ok()
            });
        }
        drop(sender);
        found.recv().inspect(|id| self.settings.cluster_id = *id).is_ok()
    }
}
