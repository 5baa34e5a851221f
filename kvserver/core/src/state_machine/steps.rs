//! Passes the steps of transactions across partitions to the participant, and runs their pieces.

use squall_raft_core::bugs::{Bug, planted};

use super::apply::Execution;
use super::{
    ApplyError, BatchOutcome, Entry, KvStateMachine, LeaderMemory, LogPosition, Proposal, Stop,
};
use crate::command::prelude::*;
use crate::command::{Batch, Call, REDIS_STRING_BYTES_MAX, Random, flag};
use crate::cross::{Ack, AttemptId, Encoded, Outbox, Participant, Position, Runner, Step, Verdict};

/// The home's Finish leaves its reply under this number, in a session that the attempt names.
const KEPT_SEQ: u64 = 1;

impl Execution<'_> {
    /// Runs a batch that begins with `step`. The reply to a piece is nil if it is not known.
    #[inline(never)]
    pub(super) fn run_step(&mut self, step: Step) -> BatchOutcome {
        let calls = &self.proposal.commands.calls;
        if let Step::Lock { added_bytes, .. } = step
            && let Err(refusal) = self.admit_lock(&calls[0], added_bytes)
        {
            return BatchOutcome::complete(vec![refusal]);
        }
        let piece = step.piece().zip(calls.get(1));
        let is_from_home = matches!(step, Step::Finish { runner: Runner::Home, .. });
        let (group, LogPosition { term, index }) =
            (self.db.store.placement.partition.group, self.position);
        let (now_ms, start) = (self.db.now_ms, self.db.store.changes.end());

        let ack = self.db.store.participant.step(step, Position { group, term, index }, now_ms);
        if ack.verdict == Verdict::Busy {
            return BatchOutcome::stopped(Vec::new(), Stop::Locked);
        }
        // Before the piece, which would otherwise copy the values that its draft shares.
        self.drafts.follow(self.db.store.locks());
        let mut replies = vec![Ack { is_full: self.db.is_full, ..ack }.encode().into()];
        if let Some(((attempt, time_ms), piece)) = piece {
            replies.push(match ack.verdict {
                Verdict::Run => self.run_piece(piece, attempt, time_ms),
                _ => self.kept_reply(attempt).unwrap_or(Frame::Nil),
            });
            if is_from_home && ack.verdict == Verdict::Run {
                self.sessions.cache_replies(attempt.nonce, KEPT_SEQ, now_ms, &replies[1..]);
            }
        }
        self.waiters.retry_after_unlock();
        self.serve_waiters(start);
        BatchOutcome::complete(replies)
    }

    /// Makes the checks that the transaction's commands would get, because its pieces get none.
    fn admit_lock(&self, lock: &Call, added_bytes: u64) -> Parsed<()> {
        self.db.check_writable(lock)?;
        match self.db.quota_error().filter(|_| lock.has(flag::DENYOOM)) {
            Some(error) => Err(self.db.report_quota_error(error)),
            None => self.db.check_reserve(added_bytes as usize),
        }
    }

    /// Its keys have not expired since the lock, so it can run before the partition's log time.
    fn run_piece(&mut self, piece: &Call, attempt: AttemptId, time_ms: u64) -> Frame {
        let db = &mut self.db;
        let own_ms = db.now_ms;
        let time_ms = if planted(Bug::PieceAtOwnTime) { own_ms } else { time_ms };
        (db.now_ms, db.client) = (time_ms.min(own_ms), None);
        db.piece_seeds = Some(Random::of_piece(attempt));
        if let Some(budget) = &mut db.budget
            && piece.drafted_names().is_some()
        {
            budget.admit_all_writes();
        }
        let reply = self.run_delivering(piece);
        (self.db.now_ms, self.db.piece_seeds) = (own_ms, None);
        reply
    }

    fn kept_reply(&mut self, attempt: AttemptId) -> Option<Frame> {
        self.sessions.cached_replies(attempt.nonce, KEPT_SEQ, self.db.now_ms).ok()??.pop()
    }
}

#[doc(hidden)]
impl KvStateMachine {
    #[inline]
    pub fn participant(&self) -> &Participant {
        &self.store.participant
    }

    /// Returns the time against which leases count.
    pub fn log_time_ms(&self) -> u64 {
        self.log_time_ms
    }

    /// Whether the partition still has its keys as of `revision`, and lacks no transaction's piece.
    pub fn is_whole_at(&self, revision: u64) -> bool {
        let store = &self.store;
        store.revision() == revision && !store.locks().has_writers() && !store.placement.is_sealed()
    }

    /// Applies an entry to a [settled](Self::settle) state, where a piece runs without its lock.
    pub fn apply_without_locks(
        &mut self,
        entry: &Entry,
        position: LogPosition,
    ) -> Result<BatchOutcome, ApplyError> {
        let Some((attempt, _)) = entry.batch().step().as_ref().and_then(Step::piece) else {
            return self.apply_entry(entry, position, None);
        };
        self.store.participant = Participant::expecting(attempt);
        let outcome = self.apply_entry(entry, position, None);
        self.store.participant = Participant::default();
        outcome
    }

    /// Ends the transactions of a state that has left its cluster. It runs the pieces of these
    /// `outboxes` whose locks it still has, and drops all else. Returns `None` if one is malformed.
    pub fn settle<'a>(
        &mut self,
        outboxes: impl IntoIterator<Item = (&'a AttemptId, &'a Outbox)>,
    ) -> Option<()> {
        let own = self.store.placement.partition.group;
        // The cluster's own limit is not known here, and must not tear a transaction.
        let value_bytes_max = REDIS_STRING_BYTES_MAX;
        for (&attempt, &Outbox { ref pieces, time_ms, commit, .. }) in outboxes {
            if !self.store.locks().has(&attempt) {
                continue;
            }
            let piece = pieces.get(&own)?;
            let finish = Step::Finish { attempt, time_ms, commit, runner: Runner::ClientsNode };
            let batch = finish.with_piece(Batch::decode(piece, piece)?);
            let proposal = Proposal { value_bytes_max, ..Proposal::tick(time_ms) }.map(|_| batch);
            let entry = Entry::new(proposal, LeaderMemory::default(), 0);
            self.apply_entry(&entry, LogPosition::default(), None).ok()?;
            self.store.discard_output();
        }
        self.store.participant = Participant::default();
        Some(())
    }
}
