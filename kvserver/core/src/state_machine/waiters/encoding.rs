//! The waiters in a snapshot. Numbers are varints, and an absent time is 2^64 - 1.
//!
//! ```text
//! checked term
//! owners         their number, then for each: node id, run
//! waiters        oldest first, up to the end:
//!   client id      16 bytes, little-endian
//!   type           u8; bit 6: a listener; with bit 7, the time of the retry follows
//!   seq, deadline, time of the suspension
//!   keys           their number, then for each: length, bytes
//!   batch          length, then see command/batch/encoding.rs
//! ```

use bytes::Buf;
use squall_raft_core::bugs::{Bug, planted};

use super::{Waiter, Waiters};
use crate::codec::{put_bytes, put_varint, take_slice, take_varint};
use crate::command::prelude::*;
use crate::command::{Batch, Listener, Owner};

const NO_TIME: u64 = u64::MAX;
/// In the type, from feature level 6 on.
const HAS_RETRY: u8 = 0x80;

impl Waiters {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.presence.checked_term);
        put_varint(&mut out, self.presence.owners.len() as u64);
        for owner in &self.presence.owners {
            owner.encode(&mut out);
        }
        let mut batch_buffer = Vec::new();
        for waiter in self.all.values() {
            debug_assert!(waiter.is_suspended() || self.presence.owners.contains(&waiter.owner()));
            waiter.encode(&mut out, &mut batch_buffer);
        }
        out
    }

    /// Returns `None` for malformed bytes. Keys and arguments share the memory of `whole`.
    pub fn decode(whole: &Bytes) -> Option<Self> {
        let rest = &mut &whole[..];
        let mut waiters = Self::default();
        waiters.presence.checked_term = take_varint(rest)?;
        for _ in 0..take_varint(rest)? {
            waiters.presence.owners.insert(Owner::take(rest)?);
        }
        while !rest.is_empty() && !planted(Bug::WaitersLostInSnapshot) {
            waiters.push(Waiter::take(whole, rest)?);
        }
        Some(waiters)
    }
}

impl Waiter {
    fn encode(&self, out: &mut Vec<u8>, batch_buffer: &mut Vec<u8>) {
        let (client_id, seq) = self.request;
        out.extend(client_id.to_le_bytes());
        match self.retry_ms {
            Some(retry_ms) => {
                out.push(self.type_number | HAS_RETRY);
                put_varint(out, retry_ms);
            }
            None => out.push(self.type_number),
        }
        put_varint(out, seq);
        put_varint(out, self.deadline_ms.unwrap_or(NO_TIME));
        put_varint(out, self.suspended_at_ms.unwrap_or(NO_TIME));
        put_varint(out, self.keys.len() as u64);
        for key in &self.keys {
            put_bytes(out, key);
        }
        batch_buffer.clear();
        self.batch.encode(batch_buffer);
        put_bytes(out, batch_buffer);
    }

    fn take(whole: &Bytes, rest: &mut &[u8]) -> Option<Self> {
        let time = |stored: u64| (stored != NO_TIME).then_some(stored);
        let client_id = rest.try_get_u128_le().ok()?;
        let type_byte = rest.try_get_u8().ok()?;
        let type_number = type_byte & !HAS_RETRY;
        let retry_ms = if type_byte & HAS_RETRY == 0 { None } else { Some(take_varint(rest)?) };
        let seq = take_varint(rest)?;
        let deadline_ms = time(take_varint(rest)?);
        let suspended_at_ms = time(take_varint(rest)?);
        let mut keys = Vec::new();
        for _ in 0..take_varint(rest)? {
            keys.push(whole.slice_ref(take_slice(rest)?));
        }
        let batch = Batch::decode(whole, take_slice(rest)?)?;
        if !matches!(&batch.calls[..], [call] if call.may_block() || Listener::of(call).is_some()) {
            return None;
        }
        let request = (client_id, seq);
        Some(Self { request, batch, keys, type_number, deadline_ms, suspended_at_ms, retry_ms })
    }
}
