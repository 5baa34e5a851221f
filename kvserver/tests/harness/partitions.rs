//! Splits a cluster's databases, and finds where the replicas of its partitions are.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use squall_api::partitions::{Overview, PartitionView};

use super::{Cluster, eventually};

impl Cluster {
    /// Splits a database into this many partitions, and waits for the end of the split.
    #[track_caller]
    pub fn split(&self, database: &str, into: &str) {
        self.kvctl_ok(&["database", "split", database, "--into", into]);
    }

    /// Returns the numbers of the groups that have a directory at a node.
    pub fn groups_on_disk(&self, id: u64) -> BTreeSet<u8> {
        let names = fs::read_dir(self.node_dir(id)).unwrap().map(|file| file.unwrap().file_name());
        names.filter_map(|name| name.to_str()?.strip_prefix("group-")?.parse().ok()).collect()
    }

    /// Polls the balancer's overview until it meets a condition.
    #[track_caller]
    pub fn wait_for_overview(&self, what: &str, holds: impl Fn(&Overview) -> bool) -> Overview {
        let mut admin = self.admin();
        eventually(what, || {
            std::thread::sleep(Duration::from_millis(100));
            admin.overview().ok().filter(&holds)
        })
    }

    /// Waits until rebalancing has ended, and each partition has a leader and exactly its replicas.
    #[track_caller]
    pub fn wait_for_balance(&self) -> Overview {
        let is_settled = |view: &PartitionView| {
            view.leader.is_some()
                && [view.seats.len(), view.replicas_up] == [view.replicas_wanted; 2]
        };
        self.wait_for_overview("the cluster is balanced", |overview| {
            overview.version > 0
                && overview.is_balanced()
                && overview.missing_replicas() == 0
                && !overview.partitions.is_empty()
                && overview.partitions.iter().all(is_settled)
        })
    }
}
