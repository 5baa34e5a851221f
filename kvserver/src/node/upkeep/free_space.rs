//! The task that frees the memory and the disk space of deleted data.

use std::time::Duration;

use squall_raft::group::GroupStatus;

use crate::node::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(5);

/// Returns memory to the system, and takes a snapshot when a disk is full and the data have
/// shrunk: the log may never grow enough to cause one.
pub(crate) fn free_space(shared: &Shared) {
    loop {
        std::thread::sleep(INTERVAL);
        let Some(status) = shared.group.status() else { return };
        if shared.gauges.take_shrinkage() {
            squall_hook::release_free_memory();
        }
        if shared.disks.is_any_short() && would_snapshot_halve_files(shared, &status) {
            // The group logs a failure.
            let _ = shared.group.take_snapshot();
        }
    }
}

fn would_snapshot_halve_files(shared: &Shared, status: &GroupStatus) -> bool {
    let disk_bytes = || status.log_disk_bytes + shared.group.snapshot_disk_bytes();
    status.raft.applied > status.raft.snapshot.index
        && 2 * shared.gauges.store_bytes() < disk_bytes()
}
