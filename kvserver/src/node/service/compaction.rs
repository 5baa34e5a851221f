//! Serves the admin client's request to compact the log.

use std::time::{Duration, Instant};

use squall_rpc::Status;
use squall_rpc::proto::kv::CompactResponse;

use super::failure::failed;
use crate::node::replica::RaftGroup;

/// How long the log may take to shrink after the snapshot.
const SHRINK_TIMEOUT: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Takes a snapshot, and waits for the log to be compacted.
///
/// The log may keep its size: compaction removes only whole segments, and a group that has become
/// idle may have compacted by itself just before.
pub(super) fn compact(group: &RaftGroup) -> Result<CompactResponse, Status> {
    let log_size = || match group.status() {
        Some(status) => Ok(status.log_disk_bytes),
        None => Err(failed("the node is stopping")),
    };
    let log_bytes_before = log_size()?;
    let snapshot_index = group.take_snapshot().map_err(failed)?.index;
    let (_, _, snapshot_bytes) = group.open_snapshot().map_err(failed)?;
    let started = Instant::now();
    let mut log_bytes = log_size()?;
    while log_bytes >= log_bytes_before && started.elapsed() < SHRINK_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
        log_bytes = log_size()?;
    }
    Ok(CompactResponse { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes })
}
