//! What an import does differently in a store with partitions.
//!
//! The node that receives a batch gives each partition its commands, in their order. So commands of
//! one key need nothing, and a transaction is atomic within each partition.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use squall_api::partitions::Stage;

use super::Command;
use super::words::keyword;
use crate::AdminClient;

pub const CROSSSLOT_ADVICE: &str = "; no commands of single keys have the same effect, so import \
    with --scan, which copies whole keys, or into a database that is not split yet";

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
