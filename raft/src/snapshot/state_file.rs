//! Reads any part of a snapshot's state or of a spill, for a state machine that leaves data there.
//!
//! A part is usually far smaller than a block, so this verifies no checksum: the caller must have
//! its own.

use std::io;
use std::path::Path;

use super::format::{BLOCK_HEADER_BYTES, HEADER_BYTES};
use super::spill::SpillName;
use crate::wal::reader::Reader;

/// An open file. It stays readable, and keeps its space, after it was removed.
pub struct StateFile {
    file: Reader,
    layout: Layout,
}

enum Layout {
    Snapshot {
        /// The data of each block but the last.
        block_bytes: u64,
        /// The bytes of data that precede the state.
        state_offset: u64,
    },
    Spill {
        _name: SpillName,
    },
}

impl StateFile {
    pub(super) fn new(file: Reader, block_bytes: u64, state_offset: u64) -> Self {
        Self { file, layout: Layout::Snapshot { block_bytes, state_offset } }
    }

    pub(super) fn of_spill(file: Reader, name: SpillName) -> Self {
        Self { file, layout: Layout::Spill { _name: name } }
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
        self.read_into(Vec::new(), offset, length)
    }

    /// As [`read_at`](Self::read_at), in the memory of an earlier result if that suffices.
    #[doc(hidden)]
    pub fn read_into(&self, buffer: Vec<u8>, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let Layout::Snapshot { block_bytes, state_offset } = self.layout else {
            return self.file.share().read_range(offset, length, buffer);
        };
        let file_offset = |data_offset: u64| {
            let block_headers = data_offset / block_bytes + 1;
            HEADER_BYTES as u64 + block_headers * BLOCK_HEADER_BYTES as u64 + data_offset
        };
        let first = state_offset + offset;
        let (start, end) = (file_offset(first), file_offset(first + length as u64));
        let mut bytes = self.file.share().read_range(start, (end - start) as usize, buffer)?;
        let filled = bytes.len();
        // Close the gaps that the headers of the blocks leave.
        let mut kept = filled.min((block_bytes - first % block_bytes) as usize);
        let step = BLOCK_HEADER_BYTES + block_bytes as usize;
        for from in (kept + BLOCK_HEADER_BYTES..filled).step_by(step) {
            let to = filled.min(from + block_bytes as usize);
            bytes.copy_within(from..to, kept);
            kept += to - from;
        }
        bytes.truncate(kept);
        Ok(bytes)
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
            let mut part = Vec::new();
            for start in (0..state.len()).step_by(3) {
                for end in (start..=state.len()).step_by(5) {
                    part = file.read_into(part, start as u64, end - start).unwrap();
                    assert_eq!(part, state[start..end]);
                }
            }
            assert!(file.read_at(90, 10_000).unwrap().starts_with(&state[90..]));
        }
    }
}
