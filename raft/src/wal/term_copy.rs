//! `wal.term`: a second copy of the member's term and incarnation.
//!
//! Its 52 bytes lie in one sector: magic `SQUALTRM`, cluster id, node id, incarnation, term, and a
//! CRC-32C of these. Numbers are little-endian.
//!
//! Only `Wal` calls this. The copy lets a member continue if its last segment is unreadable. It is
//! durable before the member votes or acknowledges in a term. If it holds term `T`:
//!
//! - The member has not voted in `T + 1`, so it continues in that term without a vote.
//! - Every acknowledged entry has a term of at most `T`, so the first position of `T + 1` is a safe
//!   vote floor (`repair.rs`). The new term forces an election, whose winner's log passes it.

use std::path::Path;

use super::codec::LogState;
use super::disk::{Access, Disk, DiskFault};
use super::found_entries::FoundEntries;
use super::reader::Reader;
use super::repair::{RepairPlan, segment_files};
use super::{Identity, WalError};
use crate::core::types::{HardState, SnapshotMeta, Term};

const NAME: &str = "wal.term";

fn encode(identity: &Identity, incarnation: u64, term: Term) -> Vec<u8> {
    let numbers = [identity.node_id, incarnation, term].map(u64::to_le_bytes);
    let mut bytes = [b"SQUALTRM", &identity.cluster_id[..], numbers.as_flattened()].concat();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Returns incarnation and term of a valid copy.
fn read(dir: &Path, identity: &Identity) -> Option<(u64, Term)> {
    let mut bytes = [0; 52];
    Reader::open(&dir.join(NAME), Access::Direct).ok()?.read_exact_at(&mut bytes, 0).ok()?;
    let (words, _) = bytes.as_chunks();
    let (incarnation, term) = (u64::from_le_bytes(words[4]), u64::from_le_bytes(words[5]));
    (encode(identity, incarnation, term) == bytes).then_some((incarnation, term))
}

/// Writes the copy durably. A full disk leaves none: an outdated one would permit a second vote.
pub(super) fn write(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    incarnation: u64,
    term: Term,
) -> Result<(), DiskFault> {
    let path = dir.join(NAME);
    let bytes = encode(&identity, incarnation, term);
    let write = || {
        let Ok(file) = std::fs::OpenOptions::new().write(true).open(&path) else {
            let file = disk.create(&path)?;
            disk.write_at(&file, &bytes, 0)?;
            return disk.sync_data(&file).and_then(|()| disk.sync_dir(dir));
        };
        disk.write_at(&file, &bytes, 0)?;
        disk.sync_data(&file)
    };
    match write().map_err(DiskFault::of("write", &path)) {
        Err(fault) if fault.is_full() && !path.exists() => Ok(()),
        Err(fault) if fault.is_full() => disk
            .remove(&path)
            .and_then(|()| disk.sync_dir(dir))
            .map_err(DiskFault::of("remove", &path)),
        written => written,
    }
}

/// Moves to the next term, and returns a vote floor above every entry of the earlier ones.
pub(super) fn leave_term(hard_state: &mut HardState) -> SnapshotMeta {
    (hard_state.term, hard_state.vote) = (hard_state.term.saturating_add(1), None);
    SnapshotMeta { index: 1, term: hard_state.term }
}

/// Plans an empty log from the copy; `None` without a valid one.
pub(super) fn plan_empty_log(
    dir: &Path,
    identity: &Identity,
) -> Result<Option<RepairPlan>, WalError> {
    let Some((incarnation, term)) = read(dir, identity) else { return Ok(None) };
    let mut hard_state = HardState { term, ..HardState::default() };
    let vote_floor = leave_term(&mut hard_state);
    let files = segment_files(dir)?;
    Ok(Some(RepairPlan {
        state: LogState::after(SnapshotMeta::default(), hard_state, vote_floor),
        entries: FoundEntries::default(),
        incarnation,
        needs_quorum_of_peers: true,
        journal_error: None,
        last_sequence: files.last().map_or(0, |(sequence, _)| *sequence),
        files: files.into_iter().map(|(_, path)| path).collect(),
    }))
}
