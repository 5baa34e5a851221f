//! Both sides of the transfer of a snapshot file from the leader to a follower.
//!
//! Each response names the offset that the follower needs next, so a transfer resumes after a
//! failure. One chunk is in flight at a time, so a slow disk uses no extra memory on either side.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use squall_api::partitions::GroupId;
use squall_client::config::Settings;
use squall_hook::spawn_named;
use squall_raft::core::types::{NodeId, Term};
use squall_raft::group::{IncomingError, SnapshotHeader, SnapshotTransfer};
use squall_rpc::proto::raft::{SnapshotChunkRequest, SnapshotChunkResponse};
use squall_rpc::{Client, Method, RpcError, Status, StatusCode, UNTRACED, proto};

use super::pace::Copying;
use super::wire;
use crate::node::replica::RaftGroup;

const CHUNK_BYTES_MAX: u64 = 1 << 20;
/// Each chunk takes a round trip. At 50 ms, small ones would be slower than the log grows.
const REMOTE_CHUNK_BYTES_MAX: u64 = 4 << 20;
/// A chunk is at most this fraction of `snapshot_log_bytes`, so small snapshots get small chunks.
const CHUNK_FRACTION: u64 = 4;
/// The timeout per chunk. For the last one the peer verifies and syncs the whole file, at
/// this rate or faster.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
const VERIFIED_BYTES_PER_SECOND: u64 = 16 << 20;
/// The bounds of the backoff before a failed transfer resumes.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this long without progress the leader starts again with its latest snapshot.
const STALL_MAX: Duration = Duration::from_secs(120);
/// After this many refusals the leader begins again, and verifies its latest snapshot for that.
const REFUSALS_MAX: u32 = 5;

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("cannot read the snapshot file: {0}")]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("the peer is in term {0}: this node is no longer the leader")]
    Superseded(Term),
    #[error("the peer wants byte {wanted} of {total}")]
    OutOfRange { wanted: u64, total: u64 },
    #[error("the peer's response is malformed")]
    Undecodable,
}

/// The size of a snapshot's chunks.
#[derive(Clone, Copy)]
pub(crate) struct ChunkSizes {
    pub(super) local_bytes: u64,
    /// The chunk size for a standby node.
    pub(super) remote_bytes: u64,
}

impl ChunkSizes {
    pub fn new(settings: &Settings) -> Self {
        let bytes = settings.snapshot_log_bytes / CHUNK_FRACTION;
        let fitting_bytes = bytes.min(settings.limits().command_bytes_max() as u64);
        Self {
            local_bytes: bytes.clamp(1, CHUNK_BYTES_MAX),
            remote_bytes: fitting_bytes.clamp(1, REMOTE_CHUNK_BYTES_MAX),
        }
    }
}

/// A part of the file. The default, which is empty, requests the offset that the peer needs.
#[derive(Default)]
struct Chunk {
    offset: u64,
    data: Bytes,
}

/// Decides whether a transfer continues after a failed chunk.
struct Retries {
    refusals: u32,
    /// The highest offset that the peer has requested, and when it did.
    stored_bytes: u64,
    progress_at: Instant,
    pause: Duration,
}

impl Retries {
    fn new() -> Self {
        Self { refusals: 0, stored_bytes: 0, progress_at: Instant::now(), pause: RETRY_PAUSE_MIN }
    }

    fn record_offset(&mut self, offset: u64) {
        if offset > self.stored_bytes {
            self.stored_bytes = offset;
            self.progress_at = Instant::now();
            self.pause = RETRY_PAUSE_MIN;
        }
    }

    /// Returns the pause before the next attempt; `None` to give up.
    fn pause_after(&mut self, error: &RpcError) -> Option<Duration> {
        if matches!(error, RpcError::Remote(_)) {
            self.refusals += 1;
        }
        let gives_up = *error == RpcError::Closed
            || self.refusals == REFUSALS_MAX
            || self.progress_at.elapsed() > STALL_MAX;
        let pause = self.pause;
        self.pause = (2 * pause).min(RETRY_PAUSE_MAX);
        (!gives_up).then_some(pause)
    }
}

/// Sends the snapshot in a task of its own. The transfer reports its end to the group. A transfer
/// to a new replica keeps to the rate limit of its `copy`.
pub(super) fn start_sending(
    client: Arc<Client>,
    group: GroupId,
    to: NodeId,
    transfer: SnapshotTransfer,
    chunk_bytes: u64,
    copy: Option<Copying>,
) {
    spawn_named(format!("snapshot-to-{to}"), move || {
        let index = transfer.header.snapshot.index;
        let bytes = transfer.header.total_bytes;
        log::info!("sending the snapshot at {index} to node {to}");
        match send(&client, group, transfer, chunk_bytes, copy) {
            Ok(()) => log::info!("node {to} has the snapshot at {index} ({bytes} bytes)"),
            Err(error) => log::warn!("the snapshot at {index} did not reach node {to}: {error}"),
        }
    });
}

fn send(
    client: &Client,
    group: GroupId,
    transfer: SnapshotTransfer,
    chunk_bytes: u64,
    mut copy: Option<Copying>,
) -> Result<(), SendError> {
    let chunk_bytes = copy.as_ref().map_or(chunk_bytes, |copy| copy.chunk_bytes(chunk_bytes));
    let header = transfer.header;
    let total = header.total_bytes;
    let mut chunk = Chunk::default();
    let mut retries = Retries::new();
    loop {
        let response = match send_chunk(client, group, &header, chunk) {
            Ok(response) => response,
            Err(error) => {
                let Some(pause) = retries.pause_after(&error) else { return Err(error.into()) };
                log::debug!(
                    "the transfer of the snapshot at {} is paused: {error}",
                    header.snapshot.index
                );
                std::thread::sleep(pause);
                // Request the offset again: the peer may have restarted or found damage.
                chunk = Chunk::default();
                continue;
            }
        };
        let SnapshotChunkResponse { term, next_offset: offset, accepted } =
            proto::decode(response).map_err(|_| SendError::Undecodable)?;
        if term > header.term {
            return Err(SendError::Superseded(term));
        }
        if accepted {
            copy.into_iter().for_each(Copying::finish);
            transfer.finish();
            return Ok(());
        }
        if offset >= total {
            return Err(SendError::OutOfRange { wanted: offset, total });
        }
        retries.record_offset(offset);
        if let Some(copy) = &mut copy {
            copy.wait_for_turn(offset, chunk_bytes.min(total - offset));
        }
        let mut data = BytesMut::zeroed(chunk_bytes.min(total - offset) as usize);
        transfer.file.read_exact_at(&mut data, offset)?;
        chunk = Chunk { offset, data: data.freeze() };
    }
}

fn send_chunk(
    client: &Client,
    group: GroupId,
    header: &SnapshotHeader,
    chunk: Chunk,
) -> Result<Bytes, RpcError> {
    let Chunk { offset, data } = chunk;
    let request = SnapshotChunkRequest {
        group: 0,
        from: header.from,
        term: header.term,
        meta: Some(wire::meta_to_wire(header.snapshot)),
        total_bytes: header.total_bytes,
        offset,
        data_crc: crc32c::crc32c(&data),
        done: !data.is_empty() && offset + data.len() as u64 == header.total_bytes,
        data,
    };
    let method = Method::RAFT_SNAPSHOT_CHUNK.of_group(group.into());
    let verified_bytes = if request.done { header.total_bytes } else { 0 };
    let timeout = CHUNK_TIMEOUT + Duration::from_secs(verified_bytes / VERIFIED_BYTES_PER_SECOND);
    client.call(method, proto::encode(&request), timeout, UNTRACED)
}

/// Stores a chunk from `sender`, which is `None` for a client. Blocks for the disk. A copy for
/// a new replica yields the disk to those that serve.
pub(crate) fn receive_snapshot_chunk(
    group: &RaftGroup,
    sender: Option<NodeId>,
    chunk: &SnapshotChunkRequest,
    is_copy: bool,
) -> Result<SnapshotChunkResponse, Status> {
    let bad = |problem: &str| Status::new(StatusCode::BadRequest, problem);
    if sender != Some(chunk.from) {
        return Err(bad("only a node sends snapshots, and only its own"));
    }
    let meta = chunk.meta.ok_or_else(|| bad("a chunk without its snapshot"))?;
    let header = SnapshotHeader {
        from: chunk.from,
        to: group.id(),
        term: chunk.term,
        snapshot: wire::meta_from_wire(meta),
        total_bytes: chunk.total_bytes,
    };
    let term = group.soft_state().term;
    if term > chunk.term {
        return Ok(SnapshotChunkResponse { term, next_offset: 0, accepted: false });
    }
    if group.applied() >= header.snapshot.index {
        // The last response was lost, or the log has caught up meanwhile.
        return Ok(SnapshotChunkResponse { term, next_offset: 0, accepted: true });
    }
    store(group, &header, chunk, term, is_copy).map_err(|error| {
        log::warn!("the snapshot from node {} is rejected: {error}", chunk.from);
        Status::new(StatusCode::Failed, error.to_string())
    })
}

fn store(
    group: &RaftGroup,
    header: &SnapshotHeader,
    chunk: &SnapshotChunkRequest,
    term: Term,
    is_copy: bool,
) -> Result<SnapshotChunkResponse, IncomingError> {
    let mut next_offset = group.begin_snapshot(*header)?;
    if is_copy {
        group.sync_snapshot_often();
    }
    if next_offset == chunk.offset && !chunk.data.is_empty() {
        next_offset = group.snapshot_chunk(header, chunk.offset, &chunk.data, chunk.data_crc)?;
    }
    let accepted = chunk.done && next_offset == header.total_bytes;
    if accepted {
        group.finish_snapshot(header)?;
    }
    Ok(SnapshotChunkResponse { term, next_offset, accepted })
}
