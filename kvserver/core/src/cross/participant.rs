//! A partition's side of transactions across partitions, as a pure state machine: a step and its
//! place in the log go in, and a verdict comes out. `state_machine/steps.rs` runs the commands.
//!
//! A *piece* is the list of a transaction's commands for one partition. One of the partitions is
//! its *home*. The client's node sends these steps, and each runs at most once, as any write does:
//!
//! ```text
//!    node             home                            other partition
//!     |---- Lock ----->|                                    |
//!     |---- Lock ------------------------------------------>|
//!     |---- Commit --->| runs its piece, unlocks, and       |
//!     |                | keeps the others in an outbox      |
//!     |---- Finish ---------------------------------------->| runs its piece, and unlocks
//!   reply              |                                    |
//!     |---- Forget --->| drops the outbox                   |
//! ```
//!
//! **The transaction takes place at its Commit.** From then on each of its keys has the new value,
//! or a lock at which all requests wait. So no client sees a part of it.
//!
//! **If the node fails**, its locks and its outbox become overdue. The home's leader then sends the
//! Finishes. The leader of an overdue lock sends Resolve to the home, and releases the lock if the
//! attempt has not committed. Resolve raises the home's *epoch*, so that the attempt cannot get its
//! lock there later. No decision depends on a clock: a wrong one only causes another attempt.
//!
//! **A script** finds keys as it runs, and adds them by further Locks. So its home need not be the
//! lowest of its groups.
//!
//! **A read lock** only holds back writes, so that a read of several partitions gets its turn. The
//! read itself checks that nothing has changed. So such a lock ends with its lease, without a home.
//!
//! **Needs** let a restore find stops in the logs between which no transaction is torn.
//!
//! `model/transactions.py` in this crate visits every state of a few small cases.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_raft_core::bugs::{Bug, planted};

use super::locks::{Lock, Locks};
use super::{Ack, AttemptId, Claim, IfLocked, KeySet, Mode, Position, Step, Verdict};

/// How long a node has for its Finishes and its Forget.
const OUTBOX_LEASE_MS: u64 = 500;

/// The pieces of a committed transaction that may not have run yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outbox {
    pub pieces: BTreeMap<GroupId, Bytes>,
    /// The log time at which they run.
    pub time_ms: u64,
    pub commit: Position,
    pub(super) overdue_ms: u64,
}

/// What a partition's leader must settle.
#[derive(Debug, PartialEq, Eq)]
pub enum Overdue {
    Lock(AttemptId),
    Outbox(AttemptId, Outbox),
}

/// Replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    pub(super) locks: Locks,
    /// Invariant: a committed attempt of this home is here while it has a lock in any partition.
    pub(super) outboxes: BTreeMap<AttemptId, Outbox>,
    /// Invariant: above that of each attempt that Resolve has ended here.
    pub(super) epoch: u64,
    /// The latest entry of each other group on which this partition's state depends.
    pub(super) needs: BTreeMap<GroupId, Position>,
}

impl Participant {
    /// Applies the step at `position` of this partition's log.
    pub fn step(&mut self, step: Step, position: Position, now_ms: u64) -> Ack {
        let verdict = match step {
            Step::Lock { attempt, if_locked: IfLocked::Overtake, .. }
                if !self.locks.has(&attempt) =>
            {
                Verdict::Gone
            }
            Step::Lock { attempt, claim, lease_ms, .. } => {
                let lock = Lock { claim, overdue_ms: now_ms.saturating_add(lease_ms) };
                self.lock(attempt, lock, position.group)
            }
            Step::Commit { attempt, time_ms, locks, pieces } => {
                let overdue_ms = now_ms + OUTBOX_LEASE_MS;
                self.commit(
                    attempt,
                    Outbox { pieces, time_ms, commit: position, overdue_ms },
                    locks,
                )
            }
            Step::Finish { attempt, commit, .. } => self.finish(attempt, commit),
            Step::Forget { attempts, finishes } => self.forget(&attempts, finishes),
            Step::Release { attempt, decision } => self.release(attempt, decision),
            Step::Resolve { attempt } => self.resolve(attempt),
        };
        self.needs.remove(&position.group);
        Ack { verdict, position, time_ms: now_ms, epoch: self.epoch, is_full: false }
    }

    fn lock(&mut self, attempt: AttemptId, lock: Lock, own: GroupId) -> Verdict {
        // Resolve may have ended the attempt, and other partitions may have released its locks.
        let may_be_ended = attempt.home == own && attempt.epoch < self.epoch;
        if lock.claim.mode == Mode::Write && may_be_ended && !self.locks.has(&attempt) {
            return Verdict::Gone;
        }
        if self.locks.grant(attempt, lock) { Verdict::Granted } else { Verdict::Busy }
    }

    /// The home's lock proves that the attempt still has all others: Resolve removes it first.
    fn commit(&mut self, attempt: AttemptId, outbox: Outbox, locks: Vec<Position>) -> Verdict {
        if !self.locks.remove(&attempt) && !planted(Bug::CommitIgnoresLock) {
            return Verdict::Gone;
        }
        if !planted(Bug::OutboxDroppedEarly) {
            self.outboxes.insert(attempt, outbox);
        }
        if !planted(Bug::CommitNeedsNothing) {
            self.depend_on(locks);
        }
        Verdict::Run
    }

    /// Without the lock, another Finish has run the piece.
    fn finish(&mut self, attempt: AttemptId, commit: Position) -> Verdict {
        if !self.locks.remove(&attempt) && !planted(Bug::FinishIgnoresLock) {
            return Verdict::Committed;
        }
        if !planted(Bug::FinishNeedsNothing) {
            self.depend_on([commit]);
        }
        Verdict::Run
    }

    fn forget(&mut self, attempts: &[AttemptId], finishes: Vec<Position>) -> Verdict {
        for attempt in attempts {
            self.outboxes.remove(attempt);
        }
        if !planted(Bug::ForgetNeedsNothing) {
            self.depend_on(finishes);
        }
        Verdict::Gone
    }

    fn release(&mut self, attempt: AttemptId, decision: Option<Position>) -> Verdict {
        if self.locks.remove(&attempt) {
            self.depend_on(decision);
        }
        Verdict::Gone
    }

    /// An attempt whose outbox was forgotten is `Gone`, too. It has no lock left to release.
    fn resolve(&mut self, attempt: AttemptId) -> Verdict {
        if self.outboxes.contains_key(&attempt) {
            return Verdict::Committed;
        }
        self.locks.remove(&attempt);
        self.epoch = self.epoch.max(attempt.epoch.saturating_add(1));
        Verdict::Gone
    }

    fn depend_on(&mut self, entries: impl IntoIterator<Item = Position>) {
        for entry in entries {
            let latest = self.needs.entry(entry.group).or_insert(entry);
            // After a recovery that has lost entries, a later term has lower indexes.
            if (entry.term, entry.index) > (latest.term, latest.index) {
                *latest = entry;
            }
        }
    }

    /// Ends the read locks whose lease is over, and returns whether there were any.
    pub fn expire(&mut self, now_ms: u64) -> bool {
        let ended = Vec::from_iter(self.overdue_locks(Mode::Read, now_ms));
        for attempt in &ended {
            self.locks.remove(attempt);
        }
        !ended.is_empty()
    }

    /// Returns the log time from which [`Self::expire`] has an effect.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.leases(Mode::Read).map(|(_, overdue_ms)| overdue_ms).min()
    }

    pub fn overdue(&self, now_ms: u64) -> impl Iterator<Item = Overdue> {
        let outboxes = self.outboxes.iter().filter(move |(_, it)| it.overdue_ms <= now_ms);
        let outboxes = outboxes.map(|(attempt, outbox)| Overdue::Outbox(*attempt, outbox.clone()));
        outboxes.chain(self.overdue_locks(Mode::Write, now_ms).map(Overdue::Lock))
    }

    /// Whether a lock has outlasted its lease, and so may stay for long.
    pub fn has_overdue_lock(&self, now_ms: u64) -> bool {
        self.overdue_locks(Mode::Write, now_ms).next().is_some()
    }

    fn overdue_locks(&self, mode: Mode, now_ms: u64) -> impl Iterator<Item = AttemptId> {
        self.leases(mode).filter(move |(_, at_ms)| *at_ms <= now_ms).map(|(attempt, _)| attempt)
    }

    fn leases(&self, mode: Mode) -> impl Iterator<Item = (AttemptId, u64)> {
        let locks = self.locks.by_attempt().iter().filter(move |(_, lock)| lock.claim.mode == mode);
        locks.map(|(attempt, lock)| (*attempt, lock.overdue_ms))
    }

    /// Whether no request is in progress. Only then may the partition split.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.locks.is_empty() && self.outboxes.is_empty()
    }

    /// Returns a state in which the piece of `attempt` runs, for a tool.
    pub(crate) fn expecting(attempt: AttemptId) -> Self {
        let (mut state, claim) =
            (Self::default(), Claim { mode: Mode::Write, keys: KeySet::default() });
        state.locks.insert(attempt, Lock { claim, overdue_ms: 0 });
        state
    }

    /// Returns the state with which a child of a split begins.
    pub fn for_child(&self) -> Self {
        Self { epoch: self.epoch, needs: self.needs.clone(), ..Self::default() }
    }

    #[inline]
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    pub fn outboxes(&self) -> &BTreeMap<AttemptId, Outbox> {
        &self.outboxes
    }

    #[inline]
    pub fn has_needs(&self) -> bool {
        !self.needs.is_empty()
    }

    pub fn needs(&self) -> impl Iterator<Item = Position> {
        self.needs.values().copied()
    }
}
