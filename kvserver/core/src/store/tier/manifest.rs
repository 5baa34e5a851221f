//! Where a new snapshot or spill has each value. Its writer lists them, and the store then
//! points its records at the file.
//!
//! The list holds no record, so it keeps no value in memory. An item takes about 12 bytes.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::ValueId;
use crate::codec;
use crate::store::record::Digest;

/// The list frees its memory in pieces of this size, as it is read.
const CHUNK_BYTES: usize = 64 << 10;
const ITEM_BYTES_MAX: usize = 5 * codec::VARINT_BYTES_MAX;

#[derive(Clone, Copy, Default)]
pub(in crate::store) struct Item {
    pub id: ValueId,
    pub offset: u64,
    /// `None` for a string that was saved before: its version implies its digest.
    pub digest: Option<Digest>,
}

/// The places of the values in one snapshot, in its order.
#[derive(Debug, Default)]
pub struct Manifest {
    /// Positions and offsets are stored as differences.
    chunks: VecDeque<Vec<u8>>,
    /// How much of the first chunk is taken.
    taken_bytes: usize,
    /// The position and the offset of the last item that was added, and of the last one taken.
    last_added: (u64, u64),
    last_taken: (u64, u64),
}

impl Manifest {
    pub(in crate::store) fn push(&mut self, Item { id, offset, digest }: Item) {
        if self.chunks.back().is_none_or(|chunk| chunk.len() + ITEM_BYTES_MAX > CHUNK_BYTES) {
            self.chunks.push_back(Vec::with_capacity(CHUNK_BYTES));
        }
        let chunk = self.chunks.back_mut().expect("one was just added");
        // Positions begin again with each database.
        codec::put_varint(chunk, id.position.wrapping_sub(self.last_added.0));
        codec::put_varint(chunk, offset - self.last_added.1);
        codec::put_varint(chunk, id.version);
        codec::put_optional(chunk, digest.map(|digest| digest.length as u64));
        if let Some(digest) = digest {
            codec::put_varint(chunk, digest.checksum.into());
        }
        self.last_added = (id.position, offset);
    }

    pub(super) fn pop(&mut self) -> Option<Item> {
        let chunk = self.chunks.front()?;
        let rest = &mut &chunk[self.taken_bytes..];
        let position = self.last_taken.0.wrapping_add(codec::take_varint(rest)?);
        let offset = self.last_taken.1 + codec::take_varint(rest)?;
        let id = ValueId { position, version: codec::take_varint(rest)? };
        let digest = match codec::take_optional(rest)? {
            Some(length) => {
                Some(Digest { length: length as usize, checksum: codec::take_varint(rest)? as u32 })
            }
            None => None,
        };
        (self.last_taken, self.taken_bytes) = ((position, offset), chunk.len() - rest.len());
        if self.taken_bytes == chunk.len() {
            self.chunks.pop_front();
            self.taken_bytes = 0;
        }
        Some(Item { id, offset, digest })
    }
}
