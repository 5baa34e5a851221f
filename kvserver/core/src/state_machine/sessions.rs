//! Client sessions, which make a retried request run exactly once.
//!
//! A client picks a random `client_id` and numbers its requests from 1, with one outstanding at a
//! time. The table is replicated state, so it survives restarts, elections and snapshots.
//!
//! | request | result |
//! |---|---|
//! | number above the last one | executed, and its replies kept |
//! | the last number again | the kept replies, a few mebibytes of them at most; not executed |
//! | a smaller number | [`SessionError::Stale`]; not executed |
//! | above 1 of an unknown session | [`SessionError::Expired`]; not executed |
//!
//! Beyond the [`SessionLimits`], the table evicts the least recently active session. A retry of
//! request 1 then looks like a new session, so a strict client sends an empty batch as request 1.
//! That is harmless to repeat, and all later requests of an evicted session fail.
//!
//! From feature level 3 on, a session outlives the limits while its client may still retry: for a
//! quarter of the idle time, and up to 64 times the count. If the replies then take too much
//! memory, the table drops the oldest long ones and keeps their sessions.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use squall_api::SessionError;
use squall_api::limits::SessionLimits;
use squall_raft_core::planted::{PlantedBug, planted};
use squall_resp::Frame;

use crate::codec;
use crate::host::io::{self, Read, Write};
use crate::store::SnapshotError;

/// The memory accounted to a reply in addition to its content.
const REPLY_OVERHEAD_BYTES: u64 = 64;

/// `turns` is compacted when its stale entries exceed the sessions by this many.
const STALE_TURNS_MAX: usize = 1024;

/// Replies of one request beyond this size become [`NOT_KEPT`]. Otherwise a burst of reads with one
/// write could take any amount of memory on every replica, and evict all other sessions.
const KEPT_BYTES_MAX: u64 = 4 << 20;
/// Recent sessions may exceed [`SessionLimits::sessions_max`] by this factor.
const RECENT_SESSIONS_FACTOR: usize = 64;
/// Replies up to this size stay as long as their session.
const SHORT_REPLY_BYTES_MAX: u64 = 1024;

pub const NOT_KEPT: Frame = Frame::error(
    "ERR the command was executed, but its reply was lost on the way and is too long to have been \
     kept",
);

/// Replaces the dropped replies of a batch that the store may have executed only in part.
pub(crate) const PROGRESS_NOT_KEPT: Frame = Frame::error(
    "UNCERTAIN the command may or may not have been executed: the replies of its pipeline were \
     lost on the way and are too long to have been kept",
);

/// Whether the table keeps this reply for as long as its session.
pub(crate) fn is_always_kept(reply: &Frame) -> bool {
    reply_bytes(reply) <= SHORT_REPLY_BYTES_MAX
}

/// The limit for the encoded replies of one request in a snapshot.
const REPLIES_BYTES_MAX: u64 = 16 << 30;

#[derive(Clone, Debug)]
struct Session {
    seq: u64,
    last_active_ms: u64,
    /// Its position in the LRU order.
    turn: u64,
    replies: Arc<[Frame]>,
    reply_bytes: u64,
}

/// The table of sessions.
#[derive(Debug, Default)]
pub struct Sessions {
    limits: SessionLimits,
    by_client: BTreeMap<u128, Session>,
    /// The LRU queue of turns and client ids. A client's earlier turns are stale and removed
    /// lazily: searching for them would dominate the cost of a request.
    ///
    /// Invariants: the latest turn of each client of `by_client` is here; the first is not stale.
    turns: VecDeque<(u64, u128)>,
    next_turn: u64,
    /// No session was idle at this time. Saves time only, so snapshots lack it.
    checked_ms: u64,
    retains_recent: bool,
    /// No session before this turn has long replies. Saves time only, so snapshots lack it.
    shortened_to: u64,
    /// Invariant: the sum of the sessions' reply bytes.
    reply_bytes: u64,
}

impl Sessions {
    /// Creates an empty table.
    pub fn new(limits: SessionLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Counts the sessions.
    pub fn len(&self) -> usize {
        self.by_client.len()
    }

    /// Whether the table has no session.
    pub fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }

    /// Returns the replies of request `seq` of a client if it has run, or `None` if it must run
    /// now. The replies are empty if the table has dropped them.
    ///
    /// # Errors
    /// [`SessionError`]; the request must not run.
    pub(crate) fn cached_replies(
        &mut self,
        client_id: u128,
        seq: u64,
        now_ms: u64,
    ) -> Result<Option<Vec<Frame>>, SessionError> {
        self.evict_idle(now_ms);
        let Some(session) = self.by_client.get(&client_id) else {
            let is_new = seq <= 1 || planted(PlantedBug::ForgottenSessionRuns);
            return if is_new { Ok(None) } else { Err(SessionError::Expired { seq }) };
        };
        if seq < session.seq && !planted(PlantedBug::StaleRequestRuns) {
            return Err(SessionError::Stale { seq, last_seq: session.seq });
        }
        if seq != session.seq || planted(PlantedBug::RepeatedRequestRuns) {
            return Ok(None);
        }
        let replies = session.replies.clone();
        self.put(client_id, seq, now_ms, replies.clone());
        Ok(Some(replies.to_vec()))
    }

    /// Caches the replies of an executed request, and evicts the oldest sessions beyond the limits.
    pub(crate) fn cache_replies(
        &mut self,
        client_id: u128,
        seq: u64,
        now_ms: u64,
        replies: &[Frame],
    ) {
        let mut left = KEPT_BYTES_MAX;
        let keep = |reply: &Frame| match left.checked_sub(reply_bytes(reply)) {
            Some(rest) => {
                left = rest;
                reply.clone()
            }
            None if reply_bytes(reply) <= reply_bytes(&NOT_KEPT) => reply.clone(),
            None => NOT_KEPT,
        };
        self.put(client_id, seq, now_ms, replies.iter().map(keep).collect());
        while self.len() > 1
            && (self.len() > self.limits.sessions_max
                || self.reply_bytes > self.limits.reply_bytes_max)
            && !self.retains_oldest(now_ms)
        {
            self.evict_oldest();
        }
        if self.reply_bytes > self.limits.reply_bytes_max {
            self.drop_long_replies();
        }
    }

    /// Whether a session was active after `now_ms`.
    pub(crate) fn is_ahead_of(&self, now_ms: u64) -> bool {
        self.by_client.values().any(|session| session.last_active_ms > now_ms)
    }

    /// Keeps recent sessions beyond the bounds from here on.
    pub(crate) fn retain_recent(&mut self) {
        self.retains_recent = true;
    }

    fn retains_oldest(&self, now_ms: u64) -> bool {
        let is_recent = |(_, client_id): &(u64, u128)| {
            now_ms.saturating_sub(self.by_client[client_id].last_active_ms)
                < self.limits.idle_ms_max / 4
        };
        self.retains_recent
            && self.len() <= self.limits.sessions_max.saturating_mul(RECENT_SESSIONS_FACTOR)
            && self.turns.front().is_some_and(is_recent)
    }

    /// Drops long replies, oldest first, until the rest fits. Those of the latest request stay.
    fn drop_long_replies(&mut self) {
        let first = self.turns.partition_point(|(turn, _)| *turn < self.shortened_to);
        for (turn, client_id) in self.turns.range(first..self.turns.len() - 1) {
            if self.reply_bytes <= self.limits.reply_bytes_max {
                return;
            }
            self.shortened_to = *turn;
            if let Some(session) = self.by_client.get_mut(client_id)
                && session.turn == *turn
                && session.reply_bytes > SHORT_REPLY_BYTES_MAX
            {
                self.reply_bytes -= core::mem::take(&mut session.reply_bytes);
                session.replies = Arc::default();
            }
        }
    }

    /// Returns a point-in-time view for another task.
    pub(crate) fn view(&self) -> SessionsView {
        let in_turn = self.turns.iter().filter_map(|(turn, client_id)| {
            let session = self.by_client.get(client_id).filter(|session| session.turn == *turn)?;
            Some((*client_id, session.clone()))
        });
        SessionsView(in_turn.collect())
    }

    pub(crate) fn read(
        limits: SessionLimits,
        input: &mut impl Read,
    ) -> Result<Self, SnapshotError> {
        let mut sessions = Self::new(limits);
        let mut last_active_ms = 0;
        for _ in 0..codec::read_varint(input)? {
            let client_id = u128::from_le_bytes(codec::read_array(input)?);
            let seq = codec::read_varint(input)?;
            let active_ms = codec::read_varint(input)?;
            if active_ms < last_active_ms {
                return Err(SnapshotError::Damaged("sessions out of order"));
            }
            last_active_ms = active_ms;
            let mut encoded = Bytes::from(codec::read_bytes(input, REPLIES_BYTES_MAX)?);
            let mut replies = Vec::new();
            while !encoded.is_empty() {
                let reply = Frame::decode(&mut encoded);
                replies.push(reply.map_err(|_| SnapshotError::Damaged("a malformed reply"))?);
            }
            if sessions.by_client.contains_key(&client_id) {
                return Err(SnapshotError::Damaged("a session occurs twice"));
            }
            sessions.put(client_id, seq, active_ms, replies.into());
        }
        Ok(sessions)
    }

    /// Makes a session the most recently active one.
    fn put(&mut self, client_id: u128, seq: u64, now_ms: u64, replies: Arc<[Frame]>) {
        let reply_bytes = replies.iter().map(reply_bytes).sum();
        let turn = self.next_turn;
        self.next_turn += 1;
        let session = Session { seq, last_active_ms: now_ms, turn, replies, reply_bytes };
        self.reply_bytes += reply_bytes;
        self.turns.push_back((turn, client_id));
        let Some(previous) = self.by_client.insert(client_id, session) else { return };
        self.reply_bytes -= previous.reply_bytes;
        if self.turns[0].0 == previous.turn || self.turns.len() > 2 * self.len() + STALE_TURNS_MAX {
            self.drop_stale_turns();
        }
    }

    fn drop_stale_turns(&mut self) {
        let Self { by_client, turns, .. } = self;
        let is_stale = |(turn, client_id): &mut (u64, u128)| {
            by_client.get(client_id).is_none_or(|session| session.turn != *turn)
        };
        while turns.front_mut().is_some_and(is_stale) {
            turns.pop_front();
        }
        // Stale turns would pile up behind an idle session.
        if turns.len() > 2 * by_client.len() + STALE_TURNS_MAX {
            turns.retain_mut(|turn| !is_stale(turn));
        }
    }

    fn evict_idle(&mut self, now_ms: u64) {
        if core::mem::replace(&mut self.checked_ms, now_ms) == now_ms {
            return;
        }
        while let Some((_, client_id)) = self.turns.front()
            && now_ms.saturating_sub(self.by_client[client_id].last_active_ms)
                > self.limits.idle_ms_max
        {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let oldest =
            self.turns.pop_front().and_then(|(_, client_id)| self.by_client.remove(&client_id));
        self.reply_bytes -= oldest.map_or(0, |session| session.reply_bytes);
        self.drop_stale_turns();
    }
}

/// A point-in-time view of the table, least recently active first.
#[derive(Clone, Debug)]
pub(crate) struct SessionsView(Vec<(u128, Session)>);

impl SessionsView {
    /// Writes the count, then for each session: client id (16 bytes, little-endian), `seq`,
    /// `last_active_ms`, and the length-prefixed replies in RESP3. Numbers are varints.
    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        codec::put_varint(&mut buffer, self.0.len() as u64);
        for (client_id, session) in &self.0 {
            buffer.extend_from_slice(&client_id.to_le_bytes());
            codec::put_varint(&mut buffer, session.seq);
            codec::put_varint(&mut buffer, session.last_active_ms);
            let mut replies = Vec::new();
            session.replies.iter().for_each(|reply| reply.encode_lossless(&mut replies));
            codec::put_bytes(&mut buffer, &replies);
            out.write_all(&buffer)?;
            buffer.clear();
        }
        out.write_all(&buffer)
    }
}

/// Invariant: a reply counts the same after a snapshot has stored it.
fn reply_bytes(reply: &Frame) -> u64 {
    let content = match reply {
        Frame::Status(text) | Frame::Error(text) => text.len() as u64,
        Frame::BigNumber(digits) => digits.len() as u64,
        Frame::Bulk(bytes) | Frame::Verbatim(bytes) => bytes.len() as u64,
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
            items.iter().map(reply_bytes).sum()
        }
        Frame::Map(pairs) => {
            pairs.iter().map(|(key, value)| reply_bytes(key) + reply_bytes(value)).sum()
        }
        Frame::Bulks(_, bulks) => {
            bulks.iter().map(|string| string.len() as u64 + REPLY_OVERHEAD_BYTES).sum()
        }
        Frame::Integer(_) | Frame::Nil | Frame::NilArray | Frame::Double(_) | Frame::Boolean(_) => {
            0
        }
    };
    content + REPLY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use squall_resp::Reply;

    use super::*;
    use crate::Admission;

    const LIMITS: SessionLimits =
        SessionLimits { sessions_max: 3, idle_ms_max: 100, reply_bytes_max: 1000 };

    fn request(
        sessions: &mut Sessions,
        client_id: u128,
        seq: u64,
        now_ms: u64,
    ) -> Result<bool, SessionError> {
        let reply = || vec![Reply::Integer(seq as i64)];
        match sessions.admit(client_id, seq, now_ms)? {
            Admission::Execute => {
                sessions.record(client_id, seq, now_ms, &reply());
                Ok(true)
            }
            Admission::Repeat(replies) => {
                assert_eq!(replies, reply());
                Ok(false)
            }
        }
    }

    #[test]
    fn a_request_runs_once() {
        let mut sessions = Sessions::new(LIMITS);
        assert_eq!(request(&mut sessions, 1, 1, 0), Ok(true));
        assert_eq!(request(&mut sessions, 1, 1, 1), Ok(false));
        assert_eq!(request(&mut sessions, 1, 2, 2), Ok(true));
        assert_eq!(
            request(&mut sessions, 1, 1, 3),
            Err(SessionError::Stale { seq: 1, last_seq: 2 })
        );
        assert_eq!(request(&mut sessions, 1, 9, 4), Ok(true), "numbers may skip");
        assert_eq!(request(&mut sessions, 2, 1, 5), Ok(true), "clients are independent");
        assert_eq!(request(&mut sessions, 3, 2, 6), Err(SessionError::Expired { seq: 2 }));
    }

    #[test]
    fn long_replies_are_not_kept_and_the_repetition_says_so() {
        let mut sessions = Sessions::new(SessionLimits::DEFAULT);
        let long = Reply::Bulk(Bytes::from(vec![0; KEPT_BYTES_MAX as usize / 2]));
        let replies = [Reply::OK, long.clone(), long.clone(), Reply::Integer(1), long.clone()];
        sessions.record(1, 1, 0, &replies);
        let repeated = sessions.admit(1, 1, 0);
        assert_eq!(
            repeated,
            Ok(Admission::Repeat(vec![
                Reply::OK,
                long,
                NOT_KEPT.into(),
                Reply::Integer(1),
                NOT_KEPT.into()
            ]))
        );
    }

    #[test]
    fn the_least_recently_active_session_is_forgotten_first() {
        let mut sessions = Sessions::new(LIMITS);
        for client_id in 1..=3 {
            assert_eq!(request(&mut sessions, client_id, 1, 0), Ok(true));
        }
        // A repetition counts as activity.
        assert_eq!(request(&mut sessions, 1, 1, 0), Ok(false));
        assert_eq!(request(&mut sessions, 4, 1, 0), Ok(true));
        assert_eq!(sessions.len(), 3);
        assert_eq!(request(&mut sessions, 2, 2, 0), Err(SessionError::Expired { seq: 2 }));
        assert_eq!(request(&mut sessions, 1, 2, 0), Ok(true));
    }

    #[test]
    fn an_idle_session_is_forgotten() {
        let mut sessions = Sessions::new(LIMITS);
        request(&mut sessions, 1, 1, 0).unwrap();
        assert_eq!(request(&mut sessions, 1, 2, 100), Ok(true));
        assert_eq!(request(&mut sessions, 1, 3, 201), Err(SessionError::Expired { seq: 3 }));
        assert!(sessions.is_empty());
        assert_eq!(sessions.reply_bytes, 0);
    }

    #[test]
    fn large_replies_push_old_sessions_out_but_never_their_own() {
        let mut sessions = Sessions::new(LIMITS);
        request(&mut sessions, 1, 1, 0).unwrap();
        let large = [Reply::bulk([0; 2000])];
        sessions.record(2, 1, 0, &large);
        assert_eq!(sessions.len(), 1);
        assert_eq!(sessions.admit(2, 1, 0), Ok(Admission::Repeat(large.to_vec())));
        request(&mut sessions, 3, 1, 0).unwrap();
        assert_eq!(sessions.len(), 1);
        assert_eq!(sessions.reply_bytes, REPLY_OVERHEAD_BYTES);
    }

    #[test]
    fn the_table_round_trips_with_its_order() {
        let mut sessions = Sessions::new(LIMITS);
        for client_id in [3, 1, 2, 1] {
            let seq = sessions.by_client.get(&client_id).map_or(1, |session| session.seq + 1);
            request(&mut sessions, client_id, seq, seq * 10).unwrap();
        }
        let mut bytes = Vec::new();
        sessions.view().write(&mut bytes).unwrap();
        let mut input = &bytes[..];
        let mut restored = Sessions::read(LIMITS, &mut input).unwrap();
        assert!(input.is_empty());
        let mut again = Vec::new();
        restored.view().write(&mut again).unwrap();
        assert_eq!(again, bytes);
        for sessions in [&mut sessions, &mut restored] {
            request(sessions, 9, 1, 20).unwrap();
            assert_eq!(request(sessions, 3, 2, 20), Err(SessionError::Expired { seq: 2 }));
            assert_eq!(request(sessions, 1, 2, 20), Ok(false));
        }
    }
}
