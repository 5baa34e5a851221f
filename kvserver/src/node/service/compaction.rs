//! Serves the admin client's request to compact the logs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_rpc::Status;
use squall_rpc::proto::kv::CompactResponse;

use super::failure::failed;
use crate::node::replica::RaftGroup;
use crate::node::request::Replica;
use crate::node::routing::RoutingTable;

/// How long the logs may take to shrink after the snapshots.
const SHRINK_TIMEOUT: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Takes a snapshot of each group in turn, and waits for the logs to be compacted. The response has
/// the sums of the sizes, and the root's index.
///
/// A log may keep its size: compaction removes only whole segments, and a group that has become
/// idle may have compacted by itself just before.
pub(super) fn compact(table: &RoutingTable) -> Result<CompactResponse, Status> {
    if table.replicas().any(|replica| replica.shared.gauges.has_unsaved_children.load(Relaxed)) {
        return Err(failed("a split in progress needs the log; repeat this when it has ended"));
    }
    // A replica that joins has nothing to compact.
    let serves = |own: &Arc<Replica>| own.group_id().is_root() || own.shared.serves_keys();
    let groups = Vec::from_iter(
        table.root_and_partitions().filter(serves).map(|own| own.shared.group.clone()),
    );
    let log_size = |group: &RaftGroup| match group.status() {
        Some(status) => Ok(status.log_disk_bytes),
        None => Err(failed("the node is stopping")),
    };
    let log_sizes = || groups.iter().map(log_size).collect::<Result<Vec<u64>, Status>>();
    let before = log_sizes()?;
    let (mut snapshot_index, mut snapshot_bytes) = (None, 0);
    for group in &groups {
        snapshot_index.get_or_insert(group.take_snapshot().map_err(failed)?.index);
        let (_, _, bytes) = group.open_snapshot().map_err(failed)?;
        snapshot_bytes += bytes;
    }
    let started = Instant::now();
    let mut now = log_sizes()?;
    while now.iter().zip(&before).any(|(now, before)| now >= before)
        && started.elapsed() < SHRINK_TIMEOUT
    {
        std::thread::sleep(POLL_INTERVAL);
        now = log_sizes()?;
    }
    Ok(CompactResponse {
        snapshot_index: snapshot_index.unwrap_or(0),
        snapshot_bytes,
        log_bytes_before: before.iter().sum(),
        log_bytes: now.iter().sum(),
    })
}
