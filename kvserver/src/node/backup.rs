//! Serves the admin client's requests for compaction and backups.
//!
//! A backup is an unmodified snapshot file, whose checksums the receiver must verify. The node
//! holds the file open, so it stays readable when a newer snapshot replaces it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use squall_raft::core::types::Index;
use squall_raft::group::GroupHandle;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CompactResponse};
use squall_rpc::{Status, StatusCode};

use super::state_machine::{Query, ReplicatedMachine};
use crate::lock;

const CHUNK_BYTES: u64 = 1 << 20;
/// An idle backup is dropped after this time: its open file may hold the space of a deleted one.
const IDLE_MAX: Duration = Duration::from_secs(60);
const BACKUPS_MAX: usize = 8;
/// How long `compact` waits for the log to shrink after the snapshot.
const COMPACTION_WAIT: Duration = Duration::from_millis(300);

/// The backups that are being read.
#[derive(Default)]
pub(super) struct Backups(Mutex<Open>);

#[derive(Default)]
struct Open {
    last_id: u64,
    files: BTreeMap<u64, Backup>,
}

struct Backup {
    file: Arc<File>,
    index: Index,
    total_bytes: u64,
    read_at: Instant,
}

fn failed(error: impl ToString) -> Status {
    Status::new(StatusCode::Failed, error.to_string())
}

impl Backups {
    /// Starts a backup, or reads its next chunk.
    pub fn serve(
        &self,
        group: &GroupHandle<ReplicatedMachine>,
        request: &BackupRequest,
    ) -> Result<BackupResponse, Status> {
        if request.backup_id == 0 {
            self.begin(group, request.any_node)
        } else {
            self.read(request)
        }
    }

    fn begin(
        &self,
        group: &GroupHandle<ReplicatedMachine>,
        any_node: bool,
    ) -> Result<BackupResponse, Status> {
        lock(&self.0).forget_idle()?;
        if !any_node {
            // The backup must include every write acknowledged before this request.
            group.read(Query::default()).map_err(failed)?;
        }
        group.take_snapshot().map_err(failed)?;
        let (snapshot, file, total_bytes) = group.open_snapshot().map_err(failed)?;
        let mut open = lock(&self.0);
        open.forget_idle()?;
        open.last_id += 1;
        let (backup_id, index) = (open.last_id, snapshot.index);
        open.files.insert(
            backup_id,
            Backup { file: Arc::new(file), index, total_bytes, read_at: Instant::now() },
        );
        log::info!("the snapshot at {index} is read as backup {backup_id}, {total_bytes} bytes");
        Ok(BackupResponse { backup_id, index, total_bytes, ..BackupResponse::default() })
    }

    fn read(&self, request: &BackupRequest) -> Result<BackupResponse, Status> {
        let (backup_id, offset) = (request.backup_id, request.offset);
        let mut open = lock(&self.0);
        let gone = || failed("the backup has expired; start it again");
        let backup = open.files.get_mut(&backup_id).ok_or_else(gone)?;
        backup.read_at = Instant::now();
        let (file, index, total_bytes) =
            (Arc::clone(&backup.file), backup.index, backup.total_bytes);
        let left =
            total_bytes.checked_sub(offset).ok_or_else(|| failed("the offset is past the end"))?;
        if left == 0 {
            // A read at the end shows that the client has everything.
            open.files.remove(&backup_id);
        }
        drop(open);
        let mut data = BytesMut::zeroed(left.min(CHUNK_BYTES) as usize);
        file.read_exact_at(&mut data, offset).map_err(failed)?;
        Ok(BackupResponse { backup_id, index, total_bytes, data: data.freeze() })
    }
}

impl Open {
    /// # Errors
    /// If too many backups remain open.
    fn forget_idle(&mut self) -> Result<(), Status> {
        self.files.retain(|_, backup| backup.read_at.elapsed() < IDLE_MAX);
        match self.files.len() < BACKUPS_MAX {
            true => Ok(()),
            false => {
                Err(failed(format!("{BACKUPS_MAX} backups of this node are being read already")))
            }
        }
    }
}

/// Takes a snapshot, and waits for the log to be compacted.
pub(super) fn compact(group: &GroupHandle<ReplicatedMachine>) -> Result<CompactResponse, Status> {
    let log_size = || group.status().map(|status| status.log_disk_bytes);
    let stopped = || failed("the node is stopping");
    let log_bytes_before = log_size().ok_or_else(stopped)?;
    let snapshot = group.take_snapshot().map_err(failed)?;
    let (_, _, snapshot_bytes) = group.open_snapshot().map_err(failed)?;
    let started = Instant::now();
    let mut log_bytes = log_size().ok_or_else(stopped)?;
    // Compaction removes whole segments, so a short log may not shrink.
    while log_bytes >= log_bytes_before && started.elapsed() < COMPACTION_WAIT {
        std::thread::sleep(Duration::from_millis(20));
        log_bytes = log_size().ok_or_else(stopped)?;
    }
    let snapshot_index = snapshot.index;
    Ok(CompactResponse { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes })
}
