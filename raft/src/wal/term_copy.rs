//! `wal.term`: a second copy of the member's term and incarnation, in the form of a segment header.
//!
//! Called by the log only. With the copy a member can continue whose last segment is unreadable.
//! The copy is durable before the member votes or acknowledges in a term. If it holds term `T`:
//!
//! - The member has not voted in `T + 1`, so it continues in that term without a vote.
//! - Every entry that it acknowledged has a term of at most `T`, so the first position of `T + 1`
//!   is a safe promise (`salvage.rs`). The new term causes an election, whose winner fulfils it.

use std::path::Path;

use super::codec::{LogState, SegmentHeader, Tail};
use super::disk::{Disk, DiskFault};
use super::recovery::read_segment_header;
use super::salvage::{Salvage, segment_files};
use super::{Identity, WalError};
use crate::core::types::{HardState, SnapshotMeta, Term};

const NAME: &str = "wal.term";

/// Writes the copy durably. A full disk leaves none: an outdated one would permit a second vote.
pub(super) fn write(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    incarnation: u64,
    term: Term,
) -> Result<(), DiskFault> {
    let path = dir.join(NAME);
    let state = LogState { hard_state: HardState { term, ..HardState::default() }, ..LogState::EMPTY };
    let previous = Tail { end: 0, link: 0 };
    let (block, _) =
        SegmentHeader { identity, incarnation, sequence: 0, salt: 1, restarts: true, previous, state }
            .encode();
    let write = || {
        let Ok(file) = std::fs::OpenOptions::new().write(true).open(&path) else {
            let file = disk.create(&path)?;
            disk.write_at(&file, &block[..], 0)?;
            return disk.sync_data(&file).and_then(|()| disk.sync_dir(dir));
        };
        disk.write_at(&file, &block[..], 0)?;
        disk.sync_data(&file)
    };
    match write().map_err(DiskFault::of("write", &path)) {
        Err(fault) if fault.is_full() && !path.exists() => Ok(()),
        Err(fault) if fault.is_full() => {
            disk.remove(&path).and_then(|()| disk.sync_dir(dir)).map_err(DiskFault::of("remove", &path))
        }
        written => written,
    }
}

/// Plans an empty log from the copy; `None` without a valid one.
pub(super) fn plan_empty_log(dir: &Path, identity: &Identity) -> Result<Option<Salvage>, WalError> {
    let Ok(copy) = read_segment_header(dir.join(NAME), 0, identity) else { return Ok(None) };
    let term = copy.header.state.hard_state.term.saturating_add(1);
    let hard_state = HardState { term, ..HardState::default() };
    let files = segment_files(dir)?;
    Ok(Some(Salvage {
        state: LogState { hard_state, promised: SnapshotMeta { index: 1, term }, ..LogState::EMPTY },
        entries: Vec::new(),
        incarnation: copy.header.incarnation,
        last_sequence: files.last().map_or(0, |(sequence, _)| *sequence),
        files: files.into_iter().map(|(_, path)| path).collect(),
    }))
}
