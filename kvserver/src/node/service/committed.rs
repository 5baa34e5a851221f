//! Serves committed entries to the backup process, from the log.
//!
//! No compaction waits for that process. If it is too far behind, its archive gets a gap.

use std::collections::BTreeSet;

use bytes::BytesMut;
use squall_api::partitions::SealPoint;
use squall_archive::{fingerprint, record_head};
use squall_kvserver_core::state_machine::Proposal;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Entry, EntryKind, Index};
use squall_raft::group::{CommittedEntries, ReadError};
use squall_rpc::Status;
use squall_rpc::proto::kv::{CommittedRequest, CommittedResponse};

use super::failure::failed;
use crate::node::cluster::Purpose;
use crate::node::replica::Excerpt;
use crate::node::shared::Shared;

/// The data of the entries that share a response.
const ENTRIES_BYTES_MAX: usize = 1 << 20;
/// The record of a single larger entry is sent in parts of this size.
const PART_BYTES: usize = 2 << 20;

/// A read index, and the cluster's time before it was confirmed.
#[derive(Clone, Copy)]
struct Confirmed {
    index: Index,
    time_ms: u64,
}

/// # Blocking
/// For the Raft loop, and with `confirm` for a round of heartbeats.
pub(super) fn serve(
    shared: &Shared,
    cluster_id: u128,
    request: &CommittedRequest,
) -> Result<CommittedResponse, Status> {
    if !request.knows_splits && shared.gauges.placement().is_sealed() {
        return Err(failed("the store has partitions; upgrade the backup process"));
    }
    if let Some(stored) = request.stored {
        // Also holds the last stored entry, for its fingerprint.
        shared.group.hold_entries(request.archive, stored);
    }
    let confirmed = request.confirm.then(|| confirm(shared)).transpose().map_err(failed)?;
    let Excerpt { committed, after, previous, entries } =
        read(shared, request.after).ok_or_else(|| failed(ReadError::Stopped))?;
    let is_compacted = entries.is_none();
    let entries = entries.unwrap_or_default();
    let last = entries.last().map_or(after, |entry| entry.index);

    let skew_ms = shared.gauges.skew_ms();
    let by_entries = entries.iter().rev().find_map(|entry| time_before(entry, skew_ms));
    let by_quorum = confirmed.filter(|read| read.index <= last).map(|read| read.time_ms);
    let (records, total_bytes) = records(&entries, request.offset);
    let members = shared.members.get();
    let incarnations = members.iter().map(|(_, member, _)| member.incarnation);
    Ok(CommittedResponse {
        cluster_id: cluster_id.to_be_bytes().to_vec().into(),
        leads: shared.is_leader(),
        committed,
        confirmed: confirmed.map(|read| read.index),
        is_compacted,
        previous: previous.as_ref().map_or(0, |entry| fingerprint(entry).get()),
        last,
        fingerprint: entries.last().or(previous.as_ref()).map_or(0, |last| fingerprint(last).get()),
        until_ms: by_entries.max(by_quorum).unwrap_or(0),
        skew_ms,
        records: records.freeze(),
        total_bytes,
        incarnations: incarnations.filter(|bound| *bound != 0).collect(),
        seals: SealPoint::encode_all(&seals(shared)).into(),
    })
}

fn read(shared: &Shared, after: Option<Index>) -> Option<Excerpt> {
    match shared.group.committed_entries(after, ENTRIES_BYTES_MAX) {
        Some(CommittedEntries { committed, after, previous, entries, .. }) => {
            Some(Excerpt { committed, after, previous, entries })
        }
        None => shared.last_entries.read(after, ENTRIES_BYTES_MAX),
    }
}

/// Returns the seals of all groups. A deleted group's is in the state of its descendants.
fn seals(shared: &Shared) -> Vec<SealPoint> {
    let mut all = BTreeSet::new();
    shared
        .node
        .gauges
        .iter()
        .for_each(|gauges| all.extend(gauges.placement().seals.iter().copied()));
    all.into_iter().collect()
}

fn confirm(shared: &Shared) -> Result<Confirmed, ReadError> {
    if planted(Bug::ArchiveTimeUnconfirmed) {
        let index = shared.group.status().map_or(0, |status| status.raft.committed);
        return Ok(Confirmed { index, time_ms: shared.cluster_time_ms() });
    }
    let log_time_ms = shared.log_time_ms(Purpose::Observe)?;
    let time_ms = log_time_ms.saturating_add_signed(shared.gauges.skew_ms().saturating_neg());
    Ok(Confirmed { index: shared.group.read_index()?, time_ms })
}

/// Returns the millisecond before the time of `entry`, which later entries may share.
fn time_before(entry: &Entry, skew_ms: i64) -> Option<u64> {
    let log_time_ms =
        Proposal::time_ms(&entry.data).filter(|_| entry.kind == EntryKind::Command)?;
    Some(log_time_ms.saturating_add_signed(skew_ms.saturating_neg()).saturating_sub(1))
}

/// Returns the records from `offset` on, and the size of all of them.
fn records(entries: &[Entry], offset: u64) -> (BytesMut, u64) {
    let bytes_max = if entries.len() == 1 { PART_BYTES } else { usize::MAX };
    let total_bytes: usize =
        entries.iter().map(|entry| record_head(entry).len() + entry.data.len()).sum();
    let mut to_skip = usize::try_from(offset).unwrap_or(usize::MAX);
    let mut out = BytesMut::with_capacity(total_bytes.saturating_sub(to_skip).min(bytes_max));
    for entry in entries {
        for bytes in [&record_head(entry)[..], &entry.data] {
            let rest = bytes.get(to_skip..).unwrap_or_default();
            to_skip = to_skip.saturating_sub(bytes.len());
            out.extend_from_slice(&rest[..rest.len().min(bytes_max - out.len())]);
        }
    }
    (out, total_bytes as u64)
}
