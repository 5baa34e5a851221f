//! The format of a journal's entry: one *piece* for each attachment. No I/O; checks every length.
//!
//! | bytes | field, little-endian |
//! |---|---|
//! | 8 | id of the attachment |
//! | 16 | index and term of the log's last entry in the journal; 0 before the first |
//! | 8 | commit index; 0 if the log has no part in this write |
//! | 4 | length of the rest |
//! | ... | the new entries, as in a record of kind 2; or nothing |
//!
//! Attachments without new entries have a piece, too. So the journal's last entry gives each log
//! its vote floor if earlier entries are damaged.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::core::types::{Entry, Index, SnapshotMeta};
use crate::wal::codec::{self, Attachment, Fields, Payload, put_u32, put_u64};

const HEAD_BYTES: usize = 36;

/// What a log has appended since its previous sync.
pub(super) struct Piece {
    pub attachment: Attachment,
    pub commit: Index,
    pub entries: Vec<Entry>,
}

/// A piece that was read.
pub(super) struct StoredPiece {
    pub attachment_id: u64,
    pub last: SnapshotMeta,
    pub commit: Index,
    pub entries: Vec<Entry>,
}

/// Encodes an entry of the journal, and advances the last positions in `attached`.
pub(super) fn encode(pieces: &[Piece], attached: &mut BTreeMap<Attachment, SnapshotMeta>) -> Bytes {
    let entry_bytes: usize = pieces.iter().map(|it| Payload::Entries(&it.entries).length()).sum();
    let mut out = Vec::with_capacity(attached.len() * HEAD_BYTES + entry_bytes);
    for (attachment, last) in attached {
        let piece = pieces.iter().find(|piece| piece.attachment.id == attachment.id);
        let (commit, entries) = piece.map_or((0, &[][..]), |it| (it.commit, &it.entries));
        *last = entries.last().map_or(*last, Entry::position);
        for number in [attachment.id, last.index, last.term, commit] {
            put_u64(&mut out, number);
        }
        if entries.is_empty() {
            put_u32(&mut out, 0);
        } else {
            let payload = Payload::Entries(entries);
            put_u32(
                &mut out,
                u32::try_from(payload.length()).expect("only small appends come here"),
            );
            payload.encode(&mut out);
        }
    }
    out.into()
}

/// Returns `None` if the entry is malformed.
pub(super) fn decode(data: &[u8]) -> Option<Vec<StoredPiece>> {
    let (mut fields, mut pieces) = (Fields(data), Vec::new());
    while !fields.0.is_empty() {
        let attachment_id = fields.u64()?;
        let last = SnapshotMeta { index: fields.u64()?, term: fields.u64()? };
        let (commit, length) = (fields.u64()?, fields.u32()?);
        let entries = match fields.take(length as usize)? {
            [] => Vec::new(),
            // A copy, so that one log's entries do not keep those of all others in memory.
            payload => codec::decode_entries(&Bytes::copy_from_slice(payload)).ok()?,
        };
        pieces.push(StoredPiece { attachment_id, last, commit, entries });
    }
    Some(pieces)
}
