//! The sessions' part of a snapshot: their number, then each one, least recently active first, as
//!
//! ```text
//! client id      16 bytes, little-endian
//! seq            varint
//! last active    varint: log time in milliseconds
//! replies        varint length, then the replies in RESP3
//! ```

use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::limits::SessionLimits;
use squall_resp::Frame;

use super::{Session, Sessions};
use crate::codec;
use crate::host::io::{self, Read, Write};
use crate::store::SnapshotError;

/// The limit for the encoded replies of one request.
const REPLIES_BYTES_MAX: u64 = 16 << 30;

/// A point-in-time view of the table: client ids with their sessions, least recently active first.
#[derive(Clone, Debug)]
pub(crate) struct SessionsView(Vec<(u128, Session)>);

impl SessionsView {
    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut buffer = Vec::new();
        codec::put_varint(&mut buffer, self.0.len() as u64);
        for (client_id, session) in &self.0 {
            buffer.extend_from_slice(&client_id.to_le_bytes());
            codec::put_varint(&mut buffer, session.seq);
            codec::put_varint(&mut buffer, session.last_active_ms);
            let mut replies = Vec::new();
            for reply in session.replies.iter() {
                reply.encode_lossless(&mut replies);
            }
            codec::put_bytes(&mut buffer, &replies);
            out.write_all(&buffer)?;
            buffer.clear();
        }
        // Without a session, the count is still in the buffer.
        out.write_all(&buffer)
    }
}

impl Sessions {
    /// Returns a point-in-time view for another task.
    pub(crate) fn view(&self) -> SessionsView {
        let sessions = self.turns.iter().filter_map(|turn| {
            let session = turn.session_in(&self.by_client)?;
            Some((turn.client_id, session.clone()))
        });
        SessionsView(sessions.collect())
    }

    /// Reads what [`SessionsView::write`] has written.
    pub(crate) fn read(
        limits: SessionLimits,
        input: &mut impl Read,
    ) -> Result<Self, SnapshotError> {
        let mut sessions = Self::new(limits);
        let mut previous_ms = 0;
        for _ in 0..codec::read_varint(input)? {
            let client_id = u128::from_le_bytes(codec::read_array(input)?);
            let seq = codec::read_varint(input)?;
            let last_active_ms = codec::read_varint(input)?;
            if last_active_ms < previous_ms {
                return Err(SnapshotError::Damaged("sessions out of order"));
            }
            previous_ms = last_active_ms;
            let replies = read_replies(input)?;
            if sessions.by_client.contains_key(&client_id) {
                return Err(SnapshotError::Damaged("a session occurs twice"));
            }
            sessions.put(client_id, seq, last_active_ms, |kept| *kept = replies.into());
        }
        Ok(sessions)
    }
}

fn read_replies(input: &mut impl Read) -> Result<Vec<Frame>, SnapshotError> {
    let mut encoded = Bytes::from(codec::read_bytes(input, REPLIES_BYTES_MAX)?);
    let mut replies = Vec::new();
    while !encoded.is_empty() {
        let reply = Frame::decode(&mut encoded);
        replies.push(reply.map_err(|_| SnapshotError::Damaged("a malformed reply"))?);
    }
    Ok(replies)
}
