//! Takes a snapshot before a partition is copied. Only the snapshot is sent at a limited rate, so
//! the log after it must be a small part of the copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_hook::{JoinHandle, spawn_named};

use crate::node::cluster::Pace;
use crate::node::request::Replica;

/// A log may go as it is up to this fraction of the data, or of one second's rate.
const LOG_DIVISOR: u64 = 8;

pub(super) struct FreshSnapshots {
    pace: Arc<Pace>,
    writers: BTreeMap<GroupId, JoinHandle<()>>,
}

impl FreshSnapshots {
    pub fn new(pace: Arc<Pace>) -> Self {
        Self { pace, writers: BTreeMap::new() }
    }

    /// Whether a copy may begin. If not, a snapshot is being written. One is enough, however long
    /// the log grows meanwhile.
    pub fn prepare(&mut self, replica: &Arc<Replica>) -> bool {
        let group = replica.group_id();
        match self.writers.get(&group) {
            Some(writer) => writer.is_finished() && self.writers.remove(&group).is_some(),
            None if self.has_long_log(replica) => {
                let shared = replica.shared.clone();
                let write = move || {
                    if let Err(error) = shared.group.take_snapshot() {
                        log::debug!(
                            "cannot take a snapshot of group {group}; copying an older one: {error}"
                        );
                    }
                };
                self.writers.insert(group, spawn_named(format!("snapshot-{group}"), write));
                false
            }
            None => true,
        }
    }

    fn has_long_log(&self, replica: &Replica) -> bool {
        let bytes_max =
            self.pace.bytes_per_second().max(replica.shared.gauges.store_bytes()) / LOG_DIVISOR;
        replica.shared.group.status().is_some_and(|status| status.log_disk_bytes > bytes_max)
    }
}
