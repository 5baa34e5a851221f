//! Doubles the partitions of a divided database that has outgrown them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::cluster::{Cluster, Health, Partition};
use crate::step::{Action, Obstacle, Plan, Reason};

pub fn plan(cluster: &Cluster, plan: &mut Plan) {
    let Some(bytes_max) = cluster.partition_bytes_max else { return };
    let mut databases = BTreeMap::<u8, Vec<&Partition>>::new();
    for partition in &cluster.partitions {
        if let Some(database) = partition.divided_database {
            databases.entry(database).or_default().push(partition);
        }
    }
    let mut total = cluster.partitions.len();
    for (database, partitions) in databases {
        let Some(reason) = need(&partitions, bytes_max) else { continue };
        let partitions_max = cluster.partitions_max;
        if total + partitions.len() > partitions_max {
            plan.report(Obstacle::TooManyPartitions { database, partitions_max });
        } else if partitions.iter().all(|partition| can_split(cluster, partition)) {
            total += partitions.len();
            plan.add(Action::Split { database, count: 2 * partitions.len() }, reason);
        }
    }
}

/// A split cannot divide one large slot. It does halve the mean, so the splits end.
fn need(partitions: &[&Partition], bytes_max: u64) -> Option<Reason> {
    let &&Partition { id, bytes, .. } = partitions.iter().max_by_key(|p| p.bytes)?;
    let total: u128 = partitions.iter().map(|partition| u128::from(partition.bytes)).sum();
    let is_mean_large = 2 * total > u128::from(bytes_max) * partitions.len() as u128;
    let reason = Reason::LargePartition { partition: id, bytes, bytes_max };
    (bytes > bytes_max && is_mean_large).then_some(reason)
}

/// The children inherit the holders, so a lost voter is replaced first.
fn can_split(cluster: &Cluster, partition: &Partition) -> bool {
    let is_lost_voter =
        |id| cluster.node(id).is_none_or(|n| n.health == Health::Lost && n.standby_site.is_none());
    cluster.is_calm(partition) && !partition.holders.iter().any(|h| is_lost_voter(h.node))
}
