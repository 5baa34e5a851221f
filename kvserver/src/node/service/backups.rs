//! Serves the admin client's requests for backups.
//!
//! A backup is an unmodified snapshot file, whose checksums the receiver must verify. The node
//! holds the file open, so it stays readable when a newer snapshot replaces it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use squall_api::partitions::WrittenView;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::core::types::Index;
use squall_rpc::Status;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse};

use super::failure::failed;
use crate::node::replica::{Query, RaftGroup};

const CHUNK_BYTES: u64 = 1 << 20;
/// An idle backup is dropped after this time: its open file may hold the space of a deleted one.
const IDLE_MAX: Duration = Duration::from_secs(60);
pub(super) const BACKUPS_MAX: usize = 8;
/// The `backup_id` of a request that starts a backup.
pub(super) const NEW_BACKUP: u64 = 0;

/// The backups that are being read. The holder closes files.
#[derive(Default)]
pub(super) struct Backups(StdMutex<Open>);

#[derive(Default)]
struct Open {
    last_id: u64,
    /// The open backups, at most [`BACKUPS_MAX`].
    by_id: BTreeMap<u64, Backup>,
}

#[derive(Clone)]
struct Backup {
    file: Arc<File>,
    index: Index,
    total_bytes: u64,
    read_at: Instant,
}

impl Backups {
    /// Starts a backup, or reads its next chunk.
    pub fn serve(
        &self,
        group: &RaftGroup,
        request: &BackupRequest,
    ) -> Result<BackupResponse, Status> {
        match request.backup_id {
            NEW_BACKUP => self.begin(group, request),
            backup_id => self.read(backup_id, request.offset),
        }
    }

    fn begin(&self, group: &RaftGroup, request: &BackupRequest) -> Result<BackupResponse, Status> {
        // Also before the snapshot, which would otherwise be taken in vain.
        self.0.lock().make_room()?;
        if !request.any_node {
            // The backup must include every write acknowledged before this request.
            group.read(Query::barrier()).map_err(failed)?;
        }
        group.take_snapshot().map_err(failed)?;
        let (snapshot, file, _) = group.open_snapshot().map_err(failed)?;
        let WrittenView { backup_id, index, total_bytes } = self.add(file, snapshot.index)?;
        Ok(BackupResponse { backup_id, index, total_bytes, ..BackupResponse::default() })
    }

    /// Makes a snapshot file a backup, whose chunks a client can read.
    pub fn add(&self, file: File, index: Index) -> Result<WrittenView, Status> {
        let total_bytes = file.metadata().map_err(failed)?.len();
        let mut open = self.0.lock();
        open.make_room()?;
        open.last_id += 1;
        let backup_id = open.last_id;
        let backup = Backup { file: Arc::new(file), index, total_bytes, read_at: Instant::now() };
        open.by_id.insert(backup_id, backup);
        log::info!("the snapshot at {index} is read as backup {backup_id}, {total_bytes} bytes");
        Ok(WrittenView { backup_id, index, total_bytes })
    }

    fn read(&self, backup_id: u64, offset: u64) -> Result<BackupResponse, Status> {
        let mut open = self.0.lock();
        let Some(backup) = open.by_id.get_mut(&backup_id) else {
            return Err(failed("the backup has expired; start it again"));
        };
        backup.read_at = Instant::now();
        let Backup { file, index, total_bytes, .. } = backup.clone();
        let Some(left_bytes) = total_bytes.checked_sub(offset) else {
            return Err(failed("the offset is past the end"));
        };
        if left_bytes == 0 {
            // A read at the end shows that the client has everything.
            open.by_id.remove(&backup_id);
        }
        drop(open);
        let mut data = BytesMut::zeroed(left_bytes.min(CHUNK_BYTES) as usize);
        file.read_exact_at(&mut data, offset).map_err(failed)?;
        Ok(BackupResponse { backup_id, index, total_bytes, data: data.freeze() })
    }
}

impl Open {
    /// Drops the idle backups, and fails if that leaves no room for another.
    fn make_room(&mut self) -> Result<(), Status> {
        self.by_id.retain(|_, backup| backup.read_at.elapsed() < IDLE_MAX);
        if self.by_id.len() >= BACKUPS_MAX {
            return Err(failed(format!(
                "{BACKUPS_MAX} backups of this node are being read already"
            )));
        }
        Ok(())
    }
}
