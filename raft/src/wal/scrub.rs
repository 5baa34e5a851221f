//! Verifies the synced records of a log that is in use. Read-only; the group's scrubber calls it.

use std::path::Path;

use super::codec::{HEADER_BYTES, Tail};
use super::recovery::{Found, FoundSegment, Window, noted_end, read_segment_header};
use super::repair::segment_files;
use super::{Identity, Result, WalError};

/// Reads all segments from the disk. `pace` gets each record's bytes, and ends the pass with false.
pub(crate) fn scrub(
    dir: &Path,
    identity: &Identity,
    pace: &mut dyn FnMut(u64) -> bool,
) -> Result<()> {
    // Newest first: a segment's header says where its predecessor ends.
    let mut successor: Option<(u64, Tail)> = None;
    for (sequence, path) in segment_files(dir)?.into_iter().rev() {
        let verified = read_segment_header(path.clone(), sequence, identity).and_then(|segment| {
            let end = match successor.replace((sequence, segment.header.previous)) {
                Some((next, previous)) if next == sequence + 1 => previous.end,
                _ => noted_end(&path, segment.chain)?,
            };
            verify(&segment, end, pace)
        });
        // A segment that was recycled meanwhile lost its name before its content changed.
        if path.exists() {
            verified?;
        }
    }
    Ok(())
}

fn verify(segment: &FoundSegment, end: u64, pace: &mut dyn FnMut(u64) -> bool) -> Result<()> {
    let mut window = Window::open(segment.path.clone(), end)?;
    let mut tail = Tail { end: HEADER_BYTES as u64, link: segment.chain.seed };
    while tail.end < end {
        let Found::Record { header, crc, .. } = window.record(segment.chain, tail)? else {
            let (file, index) = (segment.path.clone(), segment.header.state.next_index);
            let reason = "a synced record is damaged".into();
            return Err(WalError::Corrupt { file, offset: tail.end, index, reason });
        };
        tail = Tail { end: tail.end + header.record_bytes(), link: crc };
        if !pace(header.record_bytes()) {
            break;
        }
    }
    Ok(())
}
