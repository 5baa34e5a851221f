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

mod snapshot;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use squall_api::SessionError;
use squall_api::limits::SessionLimits;
use squall_raft_core::bugs::{Bug, planted};
use squall_resp::Frame;

pub(crate) use self::snapshot::SessionsView;

/// The memory accounted to a reply in addition to its content.
const REPLY_OVERHEAD_BYTES: u64 = 64;

/// `turns` is compacted when its stale entries exceed the sessions by this many.
const STALE_TURNS_MAX: usize = 1024;

/// Replies of one request beyond this size become [`NOT_KEPT`]. Otherwise a burst of reads with one
/// write could take any amount of memory on every replica, and evict all other sessions.
const KEPT_BYTES_MAX: u64 = 4 << 20;
/// Recent sessions may exceed [`SessionLimits::sessions_max`] by this factor.
const RECENT_SESSIONS_FACTOR: usize = 64;
/// A session is recent for this fraction of [`SessionLimits::idle_ms_max`].
const RECENT_TIME_DIVISOR: u64 = 4;
/// Replies up to this size stay as long as their session.
const SHORT_REPLY_BYTES_MAX: u64 = 1024;

/// Replaces a reply that the table has not kept, or has dropped.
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

#[derive(Clone, Debug)]
struct Session {
    /// The number of its last request.
    seq: u64,
    /// In log time.
    last_active_ms: u64,
    /// The number of its latest [`Turn`].
    turn: u64,
    /// Of request `seq`. Empty if the table has dropped them.
    replies: Arc<[Frame]>,
    /// Invariant: the sum of [`reply_bytes`] over `replies`.
    reply_bytes: u64,
}

impl Session {
    fn new(turn: u64) -> Self {
        Self { seq: 0, last_active_ms: 0, turn, replies: Arc::default(), reply_bytes: 0 }
    }

    fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.last_active_ms)
    }
}

/// One activity of a client, in the LRU queue. It is *stale* once the client has a later one.
#[derive(Clone, Copy, Debug)]
struct Turn {
    number: u64,
    client_id: u128,
}

impl Turn {
    /// Returns `None` if the turn is stale.
    fn session_in(self, by_client: &BTreeMap<u128, Session>) -> Option<&Session> {
        by_client.get(&self.client_id).filter(|session| session.turn == self.number)
    }
}

/// The table of sessions.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    limits: SessionLimits,
    /// Whether recent sessions outlive the limits: from feature level 3 on.
    retains_recent: bool,
    by_client: BTreeMap<u128, Session>,
    /// The LRU queue. Stale turns are removed lazily: searching for them would dominate the cost
    /// of a request.
    ///
    /// Invariants: the numbers ascend; the latest turn of each session is here; the first is not
    /// stale.
    turns: VecDeque<Turn>,
    /// Invariant: above the number of every turn.
    next_turn: u64,
    /// Invariant: the sum of the sessions' reply bytes.
    reply_bytes: u64,
    /// No session was idle at this time. Saves time only, so snapshots lack it.
    idle_checked_ms: u64,
    /// No session before this turn has long replies. Saves time only, so snapshots lack it.
    long_replies_from: u64,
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
            let is_new = seq <= 1 || planted(Bug::ForgottenSessionRuns);
            return if is_new { Ok(None) } else { Err(SessionError::Expired { seq }) };
        };
        if seq < session.seq && !planted(Bug::StaleRequestRuns) {
            return Err(SessionError::Stale { seq, last_seq: session.seq });
        }
        if seq != session.seq || planted(Bug::RepeatedRequestRuns) {
            return Ok(None);
        }
        let replies = session.replies.clone();
        self.put(client_id, seq, now_ms, |kept| *kept = replies.clone());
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
        self.put(client_id, seq, now_ms, |kept| keep_bounded(replies, kept));
        // The session of this request is the newest, and always stays.
        while self.len() > 1 && self.exceeds_limits() && !self.retains_oldest(now_ms) {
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

    fn exceeds_limits(&self) -> bool {
        self.len() > self.limits.sessions_max || self.reply_bytes > self.limits.reply_bytes_max
    }

    /// Whether the oldest session outlives the limits, because its client may still retry.
    fn retains_oldest(&self, now_ms: u64) -> bool {
        let recent_ms = self.limits.idle_ms_max / RECENT_TIME_DIVISOR;
        self.retains_recent
            && self.len() <= self.limits.sessions_max.saturating_mul(RECENT_SESSIONS_FACTOR)
            && self.oldest().is_some_and(|oldest| oldest.idle_ms(now_ms) < recent_ms)
    }

    /// Drops long replies, oldest first, until the rest fits. Those of the latest request stay.
    fn drop_long_replies(&mut self) {
        let first = self.turns.partition_point(|turn| turn.number < self.long_replies_from);
        let latest = self.turns.len() - 1;
        for turn in self.turns.range(first..latest) {
            if self.reply_bytes <= self.limits.reply_bytes_max {
                return;
            }
            self.long_replies_from = turn.number;
            if let Some(session) = self.by_client.get_mut(&turn.client_id)
                && session.turn == turn.number
                && session.reply_bytes > SHORT_REPLY_BYTES_MAX
            {
                self.reply_bytes -= session.reply_bytes;
                session.reply_bytes = 0;
                session.replies = Arc::default();
            }
        }
    }

    /// Makes a session the most recently active one. `keep` replaces its replies.
    fn put(
        &mut self,
        client_id: u128,
        seq: u64,
        now_ms: u64,
        keep: impl FnOnce(&mut Arc<[Frame]>),
    ) {
        let turn = self.next_turn;
        self.next_turn += 1;
        self.turns.push_back(Turn { number: turn, client_id });
        let session = self.by_client.entry(client_id).or_insert_with(|| Session::new(turn));
        let previous_turn = core::mem::replace(&mut session.turn, turn);
        session.seq = seq;
        session.last_active_ms = now_ms;
        keep(&mut session.replies);
        self.reply_bytes -= session.reply_bytes;
        session.reply_bytes = session.replies.iter().map(reply_bytes).sum();
        self.reply_bytes += session.reply_bytes;
        if self.turns[0].number == previous_turn || self.has_many_stale_turns() {
            self.drop_stale_turns();
        }
        self.debug_assert_invariants();
    }

    /// Returns the least recently active session.
    fn oldest(&self) -> Option<&Session> {
        self.turns.front().map(|turn| &self.by_client[&turn.client_id])
    }

    fn evict_idle(&mut self, now_ms: u64) {
        if self.idle_checked_ms == now_ms {
            return;
        }
        self.idle_checked_ms = now_ms;
        while self.oldest().is_some_and(|oldest| oldest.idle_ms(now_ms) > self.limits.idle_ms_max) {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(turn) = self.turns.pop_front()
            && let Some(session) = self.by_client.remove(&turn.client_id)
        {
            self.reply_bytes -= session.reply_bytes;
        }
        self.drop_stale_turns();
        self.debug_assert_invariants();
    }

    fn drop_stale_turns(&mut self) {
        while self.turns.front().is_some_and(|turn| turn.session_in(&self.by_client).is_none()) {
            self.turns.pop_front();
        }
        // Stale turns would pile up behind an idle session.
        if self.has_many_stale_turns() {
            self.turns.retain(|turn| turn.session_in(&self.by_client).is_some());
        }
    }

    fn has_many_stale_turns(&self) -> bool {
        self.turns.len() > 2 * self.len() + STALE_TURNS_MAX
    }

    fn debug_assert_invariants(&self) {
        debug_assert!(self.turns.len() >= self.len());
        debug_assert!(
            self.turns.front().is_none_or(|turn| turn.session_in(&self.by_client).is_some())
        );
        debug_assert!(self.turns.back().is_none_or(|turn| turn.number < self.next_turn));
        debug_assert!(!self.is_empty() || self.reply_bytes == 0);
    }
}

/// Copies the replies of one request to `kept`, and replaces those beyond [`KEPT_BYTES_MAX`].
fn keep_bounded(replies: &[Frame], kept: &mut Arc<[Frame]>) {
    let mut bytes_left = KEPT_BYTES_MAX;
    let mut copy = |reply: &Frame| {
        let bytes = reply_bytes(reply);
        if bytes <= bytes_left {
            bytes_left -= bytes;
        } else if bytes > reply_bytes(&NOT_KEPT) {
            return NOT_KEPT;
        }
        reply.clone()
    };
    // A snapshot may still share the replies of the previous request.
    match Arc::get_mut(kept).filter(|slots| slots.len() == replies.len()) {
        Some(slots) => slots.iter_mut().zip(replies).for_each(|(slot, reply)| *slot = copy(reply)),
        None => *kept = replies.iter().map(copy).collect(),
    }
}

/// Returns the memory accounted to a reply, which is the same after a snapshot has stored it.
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
