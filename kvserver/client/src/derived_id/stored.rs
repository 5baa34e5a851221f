//! Reads a derived cluster id from a node's data directory.

use std::path::Path;

use squall_raft::wal::Wal;

use crate::config::{ClusterConfig, data_dir};

impl ClusterConfig {
    /// Takes the id from the data of node `id` below `data`, unless the file names one. Returns
    /// whether an id was taken. Needs the feature `storage`.
    ///
    /// # Blocking
    /// For disk I/O.
    pub fn adopt_stored_id(&mut self, data: &Path, id: u64) -> bool {
        if !self.settings.cluster_id_is_derived {
            return false;
        }
        let Some(stored) = Wal::stored_identity(&data_dir(data, id).join("wal")) else {
            return false;
        };
        self.settings.cluster_id = u128::from_be_bytes(stored.cluster_id);
        true
    }
}
