//! Lets a transaction across partitions read its own writes before it commits.
//!
//! A *draft* is a private store at one replica, which shares the locked records that it needs. The
//! client's node sends it the writes of its piece so far, and then the reads on which its next
//! commands depend. The piece later gives the same state in the log: it has the same records, time
//! and random numbers. Drafts are not replicated, and the loss of one only ends its attempt.
//!
//! Until the first write, reads run on the partition's own store.

use alloc::collections::{BTreeMap, BTreeSet};
use core::slice;

use squall_api::partitions::DatabaseSet;
use squall_raft_core::bugs::{Bug, planted};

use super::{BatchOutcome, KvStateMachine};
use crate::command::budget::Budget;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Context, DraftRequest, Footprint, Random, Reach, flag};
use crate::cross::{AttemptId, Claim, KeySet, Locks};
use crate::store::Store;

/// An empty database with room for keys takes 256 KiB, which is too slow to allocate each time.
const SPARE_STORES_MAX: usize = 16;

const COLD_RANGE: Frame = Frame::error(
    "ERR with cold values, a script across partitions must read its ranges before its first write",
);

#[derive(Debug, Default)]
pub(super) struct Drafts {
    /// Invariant: each attempt has its lock.
    by_attempt: BTreeMap<AttemptId, Draft>,
    /// Invariant: they have no records.
    spare: Vec<Store>,
}

#[derive(Debug)]
struct Draft {
    store: Store,
    /// The keys for which `store` is the truth, apart from those of `flushed`.
    known: BTreeSet<(u8, Bytes)>,
    flushed: DatabaseSet,
    /// The databases of which `store` has all keys, but not the cold values.
    listed: DatabaseSet,
    has_writes: bool,
    /// See [`DraftRequest`].
    edition: u64,
    requests: u64,
    seeds: Random,
}

impl Drafts {
    /// Drops the drafts whose locks have ended.
    pub fn follow(&mut self, locks: &Locks) {
        let ended = Vec::from_iter(self.by_attempt.keys().filter(|it| !locks.has(it)).copied());
        ended.iter().for_each(|attempt| self.discard(attempt));
    }

    fn discard(&mut self, attempt: &AttemptId) {
        let Some(Draft { mut store, known, .. }) = self.by_attempt.remove(attempt) else { return };
        paced(&known).for_each(|(database, key)| store.unshare(*database, key));
        if store.stored_len() > 0 || store.has_cleared() {
            offload_if(store.stored_len() >= LONG_COST, || drop(store));
        } else if self.spare.len() < SPARE_STORES_MAX {
            self.spare.push(store);
        }
    }

    /// Returns the draft for a request, unless another replica has run an earlier request, or this
    /// one is a repetition.
    fn advance(&mut self, request: &DraftRequest, original: &Store) -> Option<&mut Draft> {
        let &DraftRequest { attempt, edition, earlier_requests, .. } = request;
        if let Some(old) = self.by_attempt.get_mut(&attempt).filter(|it| it.edition < edition) {
            match planted(Bug::RetryKeepsDraft) {
                true => (old.edition, old.requests) = (edition, 0),
                false => self.discard(&attempt),
            }
        }
        let draft = self.by_attempt.entry(attempt).or_insert_with(|| Draft {
            store: original.draft(self.spare.pop()),
            known: BTreeSet::new(),
            flushed: DatabaseSet::NONE,
            listed: DatabaseSet::NONE,
            has_writes: false,
            edition,
            requests: 0,
            seeds: Random::of_piece(attempt),
        });
        ((draft.edition, draft.requests) == (edition, earlier_requests)).then(|| {
            draft.requests += 1;
            draft
        })
    }
}

impl Draft {
    /// Takes the records that the calls use, unless it has their keys already.
    fn prepare(&mut self, original: &Store, calls: &[Call], mut selected: u8) -> Parsed<()> {
        for call in paced(calls) {
            let KeySet { whole, keys } = Claim::of(slice::from_ref(call), selected).keys;
            Footprint::default().add(call, &mut selected);
            for (database, key) in paced(keys) {
                let is_new = self.known.insert((database, key.clone()));
                if is_new && !self.flushed.includes(DatabaseSet::of(database)) {
                    self.store.share(original, database, &key)?;
                }
            }
            if call.spec.has(flag::FLUSHES) {
                self.flushed = self.flushed.union(whole);
            } else if whole != DatabaseSet::NONE {
                let uses_values = call.spec.has(flag::RANGE_OF_VALUES);
                ensure!(!(uses_values && original.has_tier()), COLD_RANGE);
                whole.iter().for_each(|database| self.list(original, database));
            }
        }
        Ok(())
    }

    fn list(&mut self, original: &Store, database: u8) {
        if !self.listed.union(self.flushed).includes(DatabaseSet::of(database)) {
            self.listed = self.listed.union(DatabaseSet::of(database));
            let known = self.known.iter().filter(|(own, _)| *own == database);
            let known = BTreeSet::from_iter(known.map(|(_, key)| &key[..]));
            self.store.share_all(original, database, |key| !known.contains(key));
        }
    }
}

impl KvStateMachine {
    /// Runs a batch that [is for a draft](DraftRequest::before). It changes no replicated state.
    #[doc(hidden)]
    pub fn query_draft(&mut self, batch: &Batch, value_bytes_max: u64) -> BatchOutcome {
        let (written_bytes, reply) = self.run_in_draft(batch, value_bytes_max).unzip();
        BatchOutcome::complete(vec![written_bytes.into(), reply.unwrap_or(Frame::Nil)])
    }

    /// Returns the written bytes and the reply; `None` if the lock or the draft is lost.
    fn run_in_draft(&mut self, batch: &Batch, value_bytes_max: u64) -> Option<(u64, Frame)> {
        let request = DraftRequest::of(batch).filter(|it| self.store.locks().has(&it.attempt))?;
        let DraftRequest { attempt, time_ms, earlier_requests, .. } = request;
        let transaction = batch.calls.get(1)?;
        if transaction.has_guards() {
            return Some((0, transaction.test_guards(&self.store, batch.database, time_ms)));
        }
        let draft = self.drafts.advance(&request, &self.store)?;
        let only_reads = |call: &Call| call.is_query() || call.spec.action.reach == Reach::Select;
        draft.has_writes |= !transaction.inner.iter().all(only_reads);
        if draft.has_writes
            && let Err(error) = draft.prepare(&self.store, &transaction.inner, batch.database)
        {
            return Some((0, error));
        }
        let store = if draft.has_writes { &mut draft.store } else { &mut self.store };

        let context = Context { now_ms: time_ms, value_bytes_max };
        let budget = Budget::new(store, None, || batch.bytes());
        let seed_of_reads = Random::of_piece(attempt).0 ^ earlier_requests;
        let selected = store.select(batch.database.into());
        let mut db = Writer::new(store, &mut self.engine, &context, 0);
        (db.budget, db.protocol) = (budget, batch.protocol);
        (db.random, db.piece_seeds) = (Random(seed_of_reads), Some(draft.seeds));
        let reply = transaction.run(&mut db);
        db.store.select(selected);
        draft.seeds = db.piece_seeds?;
        let written_bytes = db.budget.as_ref()?.written_bytes();
        draft.store.discard_output();
        Some((written_bytes, reply))
    }
}
