//! Reads any part of the state in a snapshot file, for a state machine that leaves data there.
//!
//! A part is usually far smaller than a block, so this verifies no checksum: the caller must have
//! its own.

use std::io;
use std::path::Path;

use super::format::{BLOCK_HEADER_BYTES, HEADER_BYTES};
use crate::wal::reader::Reader;

/// A longer part is read in pieces, which bounds the buffer of a direct read.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// An open snapshot file. It stays readable, and keeps its space, after it was removed.
pub struct StateFile {
    file: Reader,
    /// The data of each block but the last.
    block_bytes: u64,
    /// The bytes of data that precede the state.
    state_offset: u64,
}

impl StateFile {
    pub(super) fn new(file: Reader, block_bytes: u64, state_offset: u64) -> Self {
        Self { file, block_bytes, state_offset }
    }

    /// Returns the path at which it was opened.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    /// Returns the size of the whole file.
    ///
    /// # Errors
    /// The errors of the file system.
    pub fn size_bytes(&self) -> io::Result<u64> {
        self.file.len()
    }

    /// Reads `length` bytes from `offset` of the state. Those beyond its end are missing or
    /// meaningless.
    ///
    /// # Errors
    /// The errors of the disk, after several attempts.
    ///
    /// # Blocking
    /// For the disk. Any number of tasks may read at once.
    pub fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let first = self.state_offset + offset;
        let start = self.file_offset(first);
        let mut bytes = vec![0; (self.file_offset(first + length as u64) - start) as usize];
        let (mut file, mut filled) = (self.file.share(), 0);
        for piece in bytes.chunks_mut(PIECE_BYTES_MAX) {
            filled += file.read_up_to(piece, start + filled as u64)?;
        }
        // Close the gaps that the headers of the blocks leave.
        let mut kept = filled.min((self.block_bytes - first % self.block_bytes) as usize);
        let step = BLOCK_HEADER_BYTES + self.block_bytes as usize;
        for from in (kept + BLOCK_HEADER_BYTES..filled).step_by(step) {
            let to = filled.min(from + self.block_bytes as usize);
            bytes.copy_within(from..to, kept);
            kept += to - from;
        }
        bytes.truncate(kept);
        Ok(bytes)
    }

    /// Returns where the file has a byte of the blocks' data.
    fn file_offset(&self, data_offset: u64) -> u64 {
        let block_headers = data_offset / self.block_bytes + 1;
        HEADER_BYTES as u64 + block_headers * BLOCK_HEADER_BYTES as u64 + data_offset
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use crate::core::Membership;
    use crate::core::types::SnapshotMeta;
    use crate::snapshot::{SnapshotOptions, SnapshotStore};
    use crate::wal::Identity;

    #[test]
    fn each_part_is_read_across_blocks_after_the_file_is_removed() {
        let state = Vec::from_iter(0..100);
        for block_bytes in [1, 7, 64, 4096] {
            let dir = tempfile::tempdir().unwrap();
            let identity = Identity { cluster_id: [1; 16], node_id: 1 };
            let store = SnapshotStore::open(dir.path(), identity, SnapshotOptions { block_bytes });
            let (store, meta) = (store.unwrap(), SnapshotMeta { index: 1, term: 1 });
            let mut out = store.create(meta, &Membership::of_voters([1])).unwrap();
            out.write_all(&state).unwrap();
            out.finish().unwrap();
            let file = store.open_uncached(meta).unwrap().state_file();
            store.remove(meta).unwrap();
            for start in (0..state.len()).step_by(3) {
                for end in (start..=state.len()).step_by(5) {
                    assert_eq!(file.read_at(start as u64, end - start).unwrap(), state[start..end]);
                }
            }
            assert!(file.read_at(90, 10_000).unwrap().starts_with(&state[90..]));
        }
    }
}
