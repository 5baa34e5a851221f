//! What an import does differently in a store with partitions.
//!
//! The node that receives a batch gives each partition its commands, in their order. So commands of
//! one key need nothing, and a transaction is atomic within each partition.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use squall_api::partitions::{NodeState, NodeView, Stage};
use squall_client::AdminClient;

use super::Command;
use super::words::keyword;

pub const CROSSSLOT_ADVICE: &str = "; it cannot be replaced by single-key commands, so import with \
    --scan, which copies whole keys, or into a database that is not split yet";

/// Returns the memory of the keys of all partitions; `None` if the store was never split.
pub fn used_bytes(admin: &mut AdminClient) -> Result<Option<u64>> {
    if !admin.any_node_knows_split()? {
        return Ok(None);
    }
    let reports = admin.partition_reports()?;
    let splits = || reports.values().flat_map(|report| &report.map.splits);
    // A node that lags may still have the keys in a parent.
    let is_sealed =
        |group| splits().any(|split| split.parent == group && split.stage > Stage::Planned);
    let replicas = reports.values().flat_map(|report| &report.replicas);
    let mut replicas = Vec::from_iter(replicas.filter(|own| !is_sealed(own.partition.group)));
    // So the map keeps the latest replica of each group.
    replicas.sort_by_key(|replica| replica.applied);
    let bytes = replicas.iter().map(|replica| (replica.partition.group, replica.bytes));
    Ok(splits().next().map(|_| BTreeMap::from_iter(bytes).values().sum()))
}

/// Returns the most memory that all partitions can have, if each node holds `node_bytes_max`.
pub fn capacity_bytes(admin: &mut AdminClient, node_bytes_max: u64) -> Result<u64> {
    let overview = admin.overview()?;
    let takes_replicas =
        |node: &&NodeView| !node.is_standby && !node.is_draining && node.state != NodeState::Lost;
    let nodes = overview.nodes.iter().filter(takes_replicas).count();
    let replicas = overview.partitions.iter().map(|partition| partition.replicas_wanted).min();
    Ok(spread_bytes(node_bytes_max, nodes, replicas.unwrap_or(nodes), overview.partitions.len()))
}

/// Assumes an even spread. No partition can be larger than a node.
fn spread_bytes(node_bytes_max: u64, nodes: usize, replicas: usize, partitions: usize) -> u64 {
    let times = |count: usize| node_bytes_max.saturating_mul(count as u64);
    (times(nodes) / replicas.max(1) as u64).min(times(partitions)).max(node_bytes_max)
}

/// Returns commands of one key each, if they have the effect of `command`. A primary sends only
/// commands that have changed something, so their conditions hold.
pub fn divide(command: Command) -> Vec<Command> {
    let of_words = |name: &str, words: &[Bytes]| [&command![name][..], words].concat();
    match (&*keyword(&command[0]), &command[1..]) {
        ("DEL", keys @ [_, _, ..]) => keys.chunks(1).map(|key| of_words("DEL", key)).collect(),
        ("UNLINK", keys @ [_, _, ..]) => {
            keys.chunks(1).map(|key| of_words("UNLINK", key)).collect()
        }
        ("MSET" | "MSETNX", pairs) => pairs.chunks(2).map(|pair| of_words("SET", pair)).collect(),
        ("SMOVE", [from, to, member]) if from != to => {
            vec![command!["SREM", from, member], command!["SADD", to, member]]
        }
        _ => vec![command],
    }
}
