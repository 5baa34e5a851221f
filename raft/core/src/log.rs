//! The log: entries since the last compaction, and how far they are written, committed and applied.
//! `raft.rs` makes the decisions.
//!
//! ```text
//!   compacted | old: committed, and only on disk | in memory
//!        base ^                         last_old ^
//! ```

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter;

use bytes::Bytes;

use crate::deque::TakeFront;
use crate::membership::Membership;
use crate::message::POSITION_MAX;
use crate::outline::Outline;
use crate::rules;
use crate::types::{Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};

/// The memory of an entry in addition to its command.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The log recovered from disk is inconsistent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum LogError {
    #[error("recovered log: entry {found} where {expected} must follow")]
    Gap { expected: Index, found: Index },
    #[error("recovered log: entry {index} has term {term}, outside {least}..={most}")]
    Term { index: Index, term: Term, least: Term, most: Term },
    #[error(
        "recovered log: entry {index} should hold the group's members and cannot be read; was it \
         written by a later release?"
    )]
    Members { index: Index },
    #[error(
        "recovered log: it does not contain entry {} of term {}, at which the snapshot was taken",
        snapshot.index, snapshot.term
    )]
    Snapshot { snapshot: SnapshotMeta },
}

/// A write in flight.
#[derive(Debug, Clone, Copy)]
struct Write {
    seq: u64,
    /// The last index that this write makes durable. Truncation lowers it, so the write does not
    /// count for replaced entries, even if identical ones were appended again.
    covers: Index,
    hard_state: HardState,
}

/// [`Log::check_invariants`] states the order of the indices.
#[derive(Debug)]
pub(crate) struct Log {
    /// The entry before the first one kept.
    base: SnapshotMeta,
    /// The latest snapshot, for peers that need an entry at or below `base`.
    pub snapshot: SnapshotMeta,
    /// Invariant: exactly the entries after `base`, up to `last_old`.
    old: Outline,
    /// The entry before the first one in memory.
    last_old: SnapshotMeta,
    entries: VecDeque<Entry>,
    /// Bytes of commands in `entries`.
    pub bytes: u64,
    /// The configuration at the snapshot, then those in the log, by ascending index. Never empty.
    memberships: Vec<(Index, Arc<Membership>)>,
    /// An installed snapshot that no `Ready` has carried yet.
    restored: Option<SnapshotMeta>,
    /// The last index given to the caller to write.
    writing: Index,
    writes: VecDeque<Write>,
    write_seq: u64,
    pub persisted: Index,
    pub committed: Index,
    /// The last index given to the caller to apply.
    applying: Index,
    pub applied: Index,
}

impl Log {
    /// Takes the durable state; see [`Raft::new`](crate::Raft::new).
    pub fn new(
        snapshot: SnapshotMeta,
        membership: Membership,
        mut old: Outline,
        entries: Vec<Entry>,
        hard_state: HardState,
    ) -> Result<Log, LogError> {
        let mut entries = VecDeque::from(entries);
        // If the log overlaps the snapshot, its first entry becomes the base: it cannot be sent,
        // because the term before it is unknown.
        let first = old.first().or(entries.front().map(Entry::position));
        let base = first.filter(|first| first.index <= snapshot.index).unwrap_or(snapshot);
        old.drop_before(base.index.saturating_add(1));
        entries.take_front_if(|first| first.index == base.index);
        let mut previous = base;
        let runs = old.runs.iter().map(|run| (run.first, run.last, run.term));
        for (first, last, term) in runs.chain(entries.iter().map(|e| (e.index, e.index, e.term))) {
            if first != previous.index + 1 || last >= POSITION_MAX {
                return Err(LogError::Gap { expected: previous.index + 1, found: first });
            }
            if term < previous.term || term > hard_state.term {
                let (least, most) = (previous.term, hard_state.term);
                return Err(LogError::Term { index: first, term, least, most });
            }
            previous = SnapshotMeta { index: last, term };
        }
        let mut memberships = vec![(snapshot.index, Arc::new(membership))];
        for entry in old.configurations().iter().chain(&entries) {
            if entry.kind == EntryKind::Members && entry.index > snapshot.index {
                let membership = Membership::decode(&entry.data)
                    .ok_or(LogError::Members { index: entry.index })?;
                memberships.push((entry.index, Arc::new(membership)));
            }
        }
        let last_old = old.last().unwrap_or(base);
        let applying = snapshot.index.max(last_old.index);
        let log = Log {
            base,
            snapshot,
            old,
            last_old,
            bytes: entries.iter().map(|e| e.data.len() as u64).sum(),
            entries,
            memberships,
            restored: None,
            writing: previous.index,
            writes: VecDeque::new(),
            write_seq: 0,
            persisted: previous.index,
            committed: hard_state.commit.min(previous.index).max(applying),
            applying,
            applied: snapshot.index,
        };
        match log.matches(snapshot.index, snapshot.term) {
            true => Ok(log),
            false => Err(LogError::Snapshot { snapshot }),
        }
    }

    pub fn first_index(&self) -> Index {
        self.base.index + 1
    }

    pub fn first_in_memory(&self) -> Index {
        self.last_old.index + 1
    }

    pub fn last_index(&self) -> Index {
        self.last_old.index + self.entries.len() as u64
    }

    pub fn last_term(&self) -> Term {
        self.entries.back().map_or(self.last_old.term, |e| e.term)
    }

    /// `None` if `index` is compacted or beyond the log.
    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        match self.position(index) {
            Some(at) => self.entries.get(at).map(|e| e.term),
            None => self.old.term(index),
        }
    }

    /// `None` unless the entry is in memory.
    pub fn get(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.position(index)?)
    }

    /// The latest configuration, and the index of its entry or snapshot.
    pub fn membership(&self) -> (Index, &Arc<Membership>) {
        self.memberships
            .last()
            .map(|(index, membership)| (*index, membership))
            .expect("never empty")
    }

    /// The configuration at `index`, not below the latest snapshot.
    pub fn membership_at(&self, index: Index) -> &Arc<Membership> {
        let known = self.memberships.partition_point(|(at, _)| *at <= index);
        &self.memberships[known.max(1) - 1].1
    }

    /// Whether `id` votes in the last committed configuration or a later one. Until its removal is
    /// committed, a voter may be the only one that can win an election (dissertation, 4.2.2).
    pub fn may_vote(&self, id: NodeId) -> bool {
        let committed = self.memberships.partition_point(|(index, _)| *index <= self.committed);
        self.memberships[committed.max(1) - 1..]
            .iter()
            .any(|(_, membership)| membership.is_voter(id))
    }

    pub fn memberships_uncommitted(&self) -> usize {
        self.memberships.iter().filter(|(index, _)| *index > self.committed).count()
    }

    pub fn matches(&self, index: Index, term: Term) -> bool {
        self.term(index) == Some(term)
    }

    /// The last position up to `index` with a term up to `term`, or the base. A log with `term` at
    /// `index` cannot match this one beyond it (Raft paper, 5.3).
    pub fn agree_at_most(&self, index: Index, term: Term) -> (Index, Term) {
        let known = self.entries.partition_point(|e| e.index <= index && e.term <= term);
        match known.checked_sub(1).and_then(|at| self.entries.get(at)) {
            Some(entry) => (entry.index, entry.term),
            None => {
                let base = (self.base.index.min(index), self.base.term);
                self.old.last_at_most(index, term).unwrap_or(base)
            }
        }
    }

    /// Entries from `from` on, as many as fit in `bytes_max`, but at least one if there is any.
    pub fn slice(&self, from: Index, bytes_max: usize) -> (Vec<Entry>, usize) {
        let start = self.position(from).unwrap_or(self.entries.len());
        batch(self.entries.range(start.min(self.entries.len())..), bytes_max)
    }

    /// The start of the longest run that ends at `last` and fits `count` and `bytes_max`.
    pub fn start_of_last(&self, last: Index, count: u64, bytes_max: u64) -> Index {
        let mut start = last + 1;
        let mut bytes = 0;
        while start > self.first_index() && last + 1 - start < count {
            if start <= self.first_in_memory() {
                let by_bytes = self.old.start_of_last(start - 1, bytes_max - bytes);
                return by_bytes.max((last + 1).saturating_sub(count));
            }
            let Some(entry) = self.get(start - 1) else { break };
            bytes += entry.data.len() as u64;
            if bytes > bytes_max {
                break;
            }
            start -= 1;
        }
        start
    }

    /// Appends as the leader of `term`. Returns the new entry's index.
    pub fn push(&mut self, term: Term, kind: EntryKind, data: Bytes) -> Index {
        let index = self.last_index() + 1;
        self.put(Entry { index, term, kind, data });
        index
    }

    fn put(&mut self, entry: Entry) {
        self.bytes += entry.data.len() as u64;
        if entry.kind == EntryKind::Members {
            // `Message::check_shape` has validated entries from peers.
            let membership = Membership::decode(&entry.data).expect("checked before it got here");
            self.memberships.push((entry.index, Arc::new(membership)));
        }
        self.entries.push_back(entry);
    }

    /// Replaces the log from the first of `entries` on, which must leave no gap and be uncommitted.
    pub fn replace_suffix(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut entries = entries.into_iter();
        let Some(first) = entries.next() else { return };
        let keep = first.index - 1;
        while self.last_index() > keep {
            let Some(cut) = self.entries.pop_back() else { break };
            self.bytes -= cut.data.len() as u64;
        }
        self.writing = self.writing.min(keep);
        self.persisted = self.persisted.min(keep);
        for write in &mut self.writes {
            write.covers = write.covers.min(keep);
        }
        // The first configuration is committed, so it is never truncated.
        while self.memberships.len() > 1 && rules::is_rolled_back(self.membership().0, keep) {
            self.memberships.pop();
        }
        for entry in iter::once(first).chain(entries) {
            self.put(entry);
        }
    }

    /// Returns whether the commit index rose.
    #[must_use]
    pub fn commit_to(&mut self, index: Index) -> bool {
        let news = index > self.committed;
        self.committed = self.committed.max(index);
        news
    }

    /// Replaces the log with a locally durable snapshot.
    pub fn restore(&mut self, snapshot: SnapshotMeta, membership: Membership) {
        self.memberships = vec![(snapshot.index, Arc::new(membership))];
        self.base = snapshot;
        self.snapshot = snapshot;
        (self.old, self.last_old) = (Outline::default(), snapshot);
        self.entries.clear();
        self.bytes = 0;
        self.restored = Some(snapshot);
        self.writing = snapshot.index;
        for write in &mut self.writes {
            write.covers = 0;
        }
        self.persisted = 0;
        self.committed = snapshot.index;
        self.applying = snapshot.index;
    }

    /// Records a local snapshot and drops the entries before `keep_from`.
    pub fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) {
        // A snapshot from the leader may have overtaken this one.
        if snapshot.index < self.snapshot.index || snapshot.index > self.applied {
            return;
        }
        self.snapshot = snapshot;
        let known = self.memberships.partition_point(|(at, _)| *at <= snapshot.index);
        self.memberships.drain(..known.max(1) - 1);
        let index = keep_from.saturating_sub(1).min(snapshot.index);
        if let Some(term) = self.term(index) {
            self.unload(index, 0);
            self.old.drop_before(index + 1);
            self.base = SnapshotMeta { index, term };
        }
    }

    pub fn memory_bytes(&self) -> u64 {
        self.bytes + self.entries.len() as u64 * ENTRY_OVERHEAD_BYTES
    }

    /// Frees the entries up to `last`, which must be applied, while more than `kept_bytes` remain.
    pub fn unload(&mut self, last: Index, kept_bytes: u64) {
        while self.memory_bytes() > kept_bytes
            && let Some(entry) = self.entries.take_front_if(|entry| entry.index <= last)
        {
            self.bytes -= entry.data.len() as u64;
            self.last_old = entry.position();
            self.old.push(&entry);
        }
    }

    pub fn take_unwritten(&mut self) -> (Option<SnapshotMeta>, Vec<Entry>) {
        let start = (self.writing - self.last_old.index) as usize;
        self.writing = self.last_index();
        (self.restored.take(), self.entries.range(start..).cloned().collect())
    }

    /// Returns the sequence number of a write of everything taken so far.
    pub fn begin_write(&mut self, hard_state: HardState) -> u64 {
        self.write_seq += 1;
        self.writes.push_back(Write { seq: self.write_seq, covers: self.writing, hard_state });
        self.write_seq
    }

    pub fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Marks the writes up to `seq` durable, and returns the last one's hard state.
    pub fn end_writes(&mut self, seq: u64) -> Option<HardState> {
        let mut durable = None;
        while let Some(write) = self.writes.take_front_if(|w| w.seq <= seq) {
            self.persisted = self.persisted.max(write.covers);
            durable = Some(write.hard_state);
        }
        durable
    }

    /// Marks committed entries durable that a snapshot has replaced on disk.
    pub fn end_writes_by_snapshot(&mut self, index: Index) {
        if (self.snapshot.index + 1..=self.committed.min(self.writing)).contains(&index) {
            self.persisted = self.persisted.max(index);
        }
    }

    /// Takes the new entries that are both committed and locally durable.
    pub fn take_committed(&mut self) -> Vec<Entry> {
        let to = self.committed.min(self.persisted);
        if to <= self.applying {
            return Vec::new();
        }
        let before = self.last_old.index;
        let range = (self.applying - before) as usize..(to - before) as usize;
        self.applying = to;
        self.entries.range(range).cloned().collect()
    }

    pub fn set_applied(&mut self, index: Index) {
        if index <= self.applying {
            self.applied = self.applied.max(index);
        }
    }

    pub fn check_invariants(&self) {
        let (base, last) = (self.base.index, self.last_index());
        let order = [base, self.snapshot.index, self.applying, self.committed, last];
        assert!(order.is_sorted() && self.applied <= self.applying, "{self:?}");
        assert!(self.persisted <= self.writing && self.writing <= self.last_index(), "{self:?}");
        assert!(self.writes.iter().all(|w| w.covers <= self.writing), "{self:?}");
        assert!(self.writes.iter().map(|w| w.seq).is_sorted_by(|a, b| a < b), "{self:?}");
        let rising = self.memberships.is_sorted_by(|(a, _), (b, _)| a < b);
        assert!(rising && self.memberships[0].0 <= self.snapshot.index, "{self:?}");
        assert!(self.membership().0 <= self.last_index(), "{self:?}");
        assert!(self.entries.front().is_none_or(|e| e.index == self.first_in_memory()), "{self:?}");
        assert!(self.old.first().is_none_or(|first| first.index == base + 1), "{self:?}");
        assert_eq!(self.old.last().unwrap_or(self.base), self.last_old, "{self:?}");
        assert!(self.last_old.index <= self.applying, "{self:?}");
    }

    /// The offset of `index` in `entries`, unless it precedes them.
    fn position(&self, index: Index) -> Option<usize> {
        index.checked_sub(self.first_in_memory()).map(|at| at as usize)
    }
}

/// The first of `entries` with their size: as many as fit in `bytes_max`, but at least one.
pub(crate) fn batch<'a>(
    entries: impl IntoIterator<Item = &'a Entry>,
    bytes_max: usize,
) -> (Vec<Entry>, usize) {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        if !taken.is_empty() && bytes + entry.data.len() > bytes_max {
            break;
        }
        bytes += entry.data.len();
        taken.push(entry.clone());
    }
    (taken, bytes)
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};

    use super::*;

    fn entry(index: Index, term: Term) -> Entry {
        Entry { index, term, kind: EntryKind::Command, data: Bytes::from(vec![0; 10]) }
    }

    /// A log after a snapshot at index 2, term 1, with entries of these terms from index 3 on.
    fn log(terms: &[Term]) -> Log {
        let entries = (3..).zip(terms).map(|(index, &term)| entry(index, term)).collect();
        let snapshot = SnapshotMeta { index: 2, term: 1 };
        recovered(snapshot, entries, HardState { term: 9, vote: None, commit: 0 }).unwrap()
    }

    fn recovered(
        snapshot: SnapshotMeta,
        entries: Vec<Entry>,
        hard_state: HardState,
    ) -> Result<Log, LogError> {
        Log::new(snapshot, Membership::of_voters([1]), Outline::default(), entries, hard_state)
    }

    fn members(index: Index, term: Term, voters: &[u64]) -> Entry {
        let data = Membership::of_voters(voters.iter().copied()).encode();
        Entry { index, term, kind: EntryKind::Members, data }
    }

    fn in_force(log: &Log) -> (Index, String) {
        let (index, membership) = log.membership();
        (index, membership.to_string())
    }

    #[test]
    fn a_recovered_log_with_a_hole_or_falling_terms_is_refused() {
        let new = |entries| {
            recovered(SnapshotMeta::default(), entries, HardState { term: 5, ..Default::default() })
        };
        assert_eq!(new(vec![entry(2, 1)]).unwrap_err(), LogError::Gap { expected: 1, found: 2 });
        assert_eq!(
            new(vec![entry(1, 1), entry(3, 1)]).unwrap_err(),
            LogError::Gap { expected: 2, found: 3 }
        );
        assert!(matches!(
            new(vec![entry(1, 3), entry(2, 2)]),
            Err(LogError::Term { index: 2, .. })
        ));
        assert!(matches!(new(vec![entry(1, 6)]), Err(LogError::Term { index: 1, most: 5, .. })));
    }

    #[test]
    fn a_recovered_log_may_reach_back_behind_the_snapshot_if_it_contains_it() {
        let hard_state = HardState { term: 5, ..HardState::default() };
        let entries = || vec![entry(3, 1), entry(4, 2), entry(5, 2)];
        let log = recovered(SnapshotMeta { index: 4, term: 2 }, entries(), hard_state).unwrap();
        assert_eq!(
            (log.first_index(), log.term(3), log.last_index(), log.committed),
            (4, Some(1), 5, 4)
        );
        log.check_invariants();
        let snapshot = SnapshotMeta { index: 4, term: 3 };
        assert_eq!(
            recovered(snapshot, entries(), hard_state).unwrap_err(),
            LogError::Snapshot { snapshot }
        );
        let snapshot = SnapshotMeta { index: 9, term: 3 };
        assert_eq!(
            recovered(snapshot, entries(), hard_state).unwrap_err(),
            LogError::Snapshot { snapshot }
        );
    }

    #[test]
    fn a_configuration_is_in_force_while_it_is_in_the_log() {
        let mut log = log(&[1]);
        assert_eq!(in_force(&log), (2, "voters 1".into()), "the snapshot's");
        log.replace_suffix([members(4, 2, &[1, 2]), entry(5, 2), members(6, 2, &[1, 2, 3])]);
        assert_eq!(in_force(&log), (6, "voters 1 2 3".into()));
        assert_eq!(log.memberships_uncommitted(), 2);
        log.replace_suffix([entry(5, 3)]);
        assert_eq!(
            in_force(&log),
            (4, "voters 1 2".into()),
            "what was cut away is no longer in force"
        );
        log.replace_suffix([entry(4, 4)]);
        assert_eq!(in_force(&log), (2, "voters 1".into()));
        log.push(5, EntryKind::Members, Membership::of_voters([9]).encode());
        assert_eq!(in_force(&log), (5, "voters 9".into()));
        assert_eq!(log.membership_at(4).to_string(), "voters 1");
        log.check_invariants();
    }

    #[test]
    fn compaction_keeps_the_configuration_at_the_snapshot() {
        let mut log = log(&[]);
        log.replace_suffix([
            members(3, 2, &[1, 2]),
            members(4, 2, &[1, 2, 3]),
            members(5, 2, &[3]),
        ]);
        log.take_unwritten();
        let seq = log.begin_write(HardState::default());
        log.end_writes(seq);
        assert!(log.commit_to(4));
        log.take_committed();
        log.set_applied(4);
        log.compact(SnapshotMeta { index: 4, term: 2 }, 5);
        assert_eq!(log.membership_at(4).to_string(), "voters 1 2 3");
        assert_eq!(in_force(&log), (5, "voters 3".into()));
        log.replace_suffix([entry(5, 6)]);
        assert_eq!(in_force(&log), (4, "voters 1 2 3".into()));
        log.check_invariants();
    }

    #[test]
    fn recovered_configurations_count_from_the_snapshot_on() {
        let snapshot = SnapshotMeta { index: 4, term: 1 };
        let hard_state = HardState { term: 1, ..HardState::default() };
        let entries = vec![members(3, 1, &[8]), members(4, 1, &[9]), members(5, 1, &[1, 2])];
        let log = recovered(snapshot, entries, hard_state).unwrap();
        assert_eq!(in_force(&log), (5, "voters 1 2".into()));
        assert_eq!(log.membership_at(4).to_string(), "voters 1", "the snapshot's own");
        let damaged = Entry { data: Bytes::from_static(b"?"), ..members(1, 1, &[]) };
        let refused = recovered(SnapshotMeta::default(), vec![damaged], hard_state);
        assert_eq!(refused.unwrap_err(), LogError::Members { index: 1 });
    }

    #[test]
    fn retained_entries_are_limited_in_count_and_bytes() {
        let log = log(&[1, 1, 1, 1]);
        assert_eq!(log.start_of_last(5, 2, 1000), 4);
        assert_eq!(log.start_of_last(5, 9, 25), 4);
        assert_eq!(log.start_of_last(5, 9, 1000), 3);
        assert_eq!(log.start_of_last(5, 0, 1000), 6);
    }

    #[test]
    fn old_entries_give_the_same_answers_as_those_in_memory() {
        let applied = || {
            let mut log = log(&[1, 1, 4, 4, 4, 6]);
            assert!(log.commit_to(8));
            log.take_committed();
            log.set_applied(8);
            log
        };
        for (last_old, keep_from) in (2..=8).flat_map(|old| (3..=9).map(move |keep| (old, keep))) {
            let (mut whole, mut log) = (applied(), applied());
            log.unload(last_old, 0);
            assert_eq!(log.bytes, 10 * (8 - last_old));
            for log in [&mut whole, &mut log] {
                log.compact(SnapshotMeta { index: 8, term: 6 }, keep_from);
                log.check_invariants();
                assert_eq!((log.first_index(), log.last_term()), (keep_from, 6));
            }
            for (index, n) in (0..10).flat_map(|index| (0..8).map(move |n| (index, n))) {
                assert_eq!(log.term(index), whole.term(index));
                assert_eq!(log.agree_at_most(index, n), whole.agree_at_most(index, n));
                let start = |log: &Log| log.start_of_last(index, 4, 8 * n);
                assert_eq!(start(&log), start(&whole), "{index}, {n}: {log:?}");
            }
        }
    }

    #[test]
    fn recovered_old_entries_are_committed_and_keep_their_configuration() {
        let mut old = Outline::default();
        [entry(2, 1), members(3, 1, &[1, 2]), entry(4, 2)].iter().for_each(|it| old.push(it));
        let hard_state = HardState { term: 2, ..HardState::default() };
        let snapshot = SnapshotMeta { index: 2, term: 1 };
        let mut log =
            Log::new(snapshot, Membership::default(), old, vec![entry(5, 2)], hard_state).unwrap();
        log.check_invariants();
        assert_eq!((log.committed, in_force(&log)), (4, (3, "voters 1 2".into())));
        assert!(log.commit_to(5));
        assert_eq!(log.take_committed(), [entry(5, 2)]);
    }

    #[test]
    fn a_commit_hint_beyond_the_log_is_cut_to_it() {
        let hard_state = HardState { term: 1, vote: None, commit: 9 };
        let log = recovered(SnapshotMeta::default(), vec![entry(1, 1)], hard_state).unwrap();
        assert_eq!(log.committed, 1);
    }

    #[test]
    fn slices_respect_the_byte_limit_but_never_starve() {
        let log = log(&[1, 1, 1]);
        assert_eq!(log.slice(3, 25).0.len(), 2);
        assert_eq!(log.slice(4, 0).0, vec![entry(4, 1)]);
        assert_eq!(log.slice(6, 100), (vec![], 0));
        assert_eq!(log.slice(9, 100), (vec![], 0));
    }

    #[test]
    fn agree_at_most_skips_whole_terms_and_stops_at_the_base() {
        let log = log(&[1, 1, 4, 4, 6]);
        assert_eq!(log.agree_at_most(7, 5), (6, 4));
        assert_eq!(log.agree_at_most(6, 3), (4, 1));
        assert_eq!(log.agree_at_most(100, 6), (7, 6));
        assert_eq!(log.agree_at_most(6, 0), (2, 1));
    }

    #[test]
    fn a_write_that_ends_after_its_entries_were_replaced_counts_for_nothing() {
        let mut log = log(&[]);
        log.replace_suffix([entry(3, 2), entry(4, 2)]);
        assert_eq!(log.take_unwritten().1.len(), 2);
        let first = log.begin_write(HardState::default());
        log.replace_suffix([entry(4, 3)]);
        assert_eq!(log.take_unwritten().1, vec![entry(4, 3)]);
        let second = log.begin_write(HardState::default());
        // An identical entry returns, which a check of index and term alone would miss.
        log.replace_suffix([entry(4, 2)]);
        log.take_unwritten();
        let third = log.begin_write(HardState::default());
        log.end_writes(first);
        assert_eq!(log.persisted, 3);
        log.end_writes(second);
        assert_eq!(log.persisted, 3);
        log.end_writes(third);
        assert_eq!(log.persisted, 4);
        assert!(!log.is_writing());
    }

    #[test]
    fn only_durable_entries_are_delivered() {
        let mut log = log(&[]);
        log.replace_suffix([entry(3, 2), entry(4, 2)]);
        assert!(log.commit_to(4));
        assert!(log.take_committed().is_empty());
        log.take_unwritten();
        let seq = log.begin_write(HardState::default());
        log.end_writes(seq);
        assert_eq!(log.take_committed().len(), 2);
        assert!(log.take_committed().is_empty());
    }

    #[test]
    fn compaction_keeps_what_it_is_told_and_ignores_an_older_snapshot() {
        let mut log = log(&[1, 1, 2, 2]);
        assert!(log.commit_to(6));
        log.take_committed();
        log.compact(SnapshotMeta { index: 5, term: 2 }, 4);
        assert_eq!(log.first_index(), 3, "not applied yet");
        log.set_applied(6);
        log.compact(SnapshotMeta { index: 5, term: 2 }, 4);
        assert_eq!((log.first_index(), log.term(3), log.term(2)), (4, Some(1), None));
        assert_eq!(log.bytes, 30);
        log.compact(SnapshotMeta { index: 4, term: 1 }, 5);
        assert_eq!((log.snapshot.index, log.first_index()), (5, 4));
        log.check_invariants();
    }

    #[test]
    fn a_restored_snapshot_replaces_everything_and_is_durable_only_when_written() {
        let mut log = log(&[1, 1]);
        log.restore(SnapshotMeta { index: 50, term: 4 }, Membership::of_voters([7]));
        assert_eq!(in_force(&log), (50, "voters 7".into()));
        assert_eq!(
            (log.last_index(), log.last_term(), log.committed, log.persisted),
            (50, 4, 50, 0)
        );
        assert_eq!(log.take_unwritten(), (Some(SnapshotMeta { index: 50, term: 4 }), vec![]));
        let seq = log.begin_write(HardState::default());
        log.end_writes(seq);
        assert_eq!(log.persisted, 50);
    }

    #[test]
    fn entries_that_a_durable_snapshot_replaces_are_applied_before_their_write_ends() {
        let mut log = log(&[]);
        log.replace_suffix((3..=8).map(|index| entry(index, 1)));
        log.take_unwritten();
        assert!(log.commit_to(7));
        log.end_writes_by_snapshot(8);
        assert_eq!(log.take_committed(), []);
        log.end_writes_by_snapshot(4);
        assert_eq!(log.take_committed(), [entry(3, 1), entry(4, 1)]);

        log.restore(SnapshotMeta { index: 50, term: 1 }, Membership::of_voters([1]));
        log.end_writes_by_snapshot(6);
        assert_eq!(log.persisted, 0);
    }
}
