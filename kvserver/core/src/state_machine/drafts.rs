//! Lets a transaction across partitions read its own writes before it commits.
//!
//! A *draft* is a private store at one replica, which shares the locked records that it needs. The
//! client's node sends it the writes of its piece so far, and then the reads on which its next
//! commands depend. The piece later gives the same state in the log: it has the same records, time
//! and random numbers. Drafts are not replicated, and the loss of one only ends its attempt.

use alloc::collections::{BTreeMap, BTreeSet};

use squall_api::partitions::DatabaseSet;

use super::{BatchOutcome, KvStateMachine};
use crate::command::budget::Budget;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Context, DraftRequest, Random};
use crate::cross::{AttemptId, Claim, Locks};
use crate::store::{Store, Unreadable};

/// An empty database with room for keys takes 256 KiB, which is too slow to allocate each time.
const SPARE_STORES_MAX: usize = 16;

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
    requests: u64,
    seeds: Random,
}

impl Drafts {
    /// Drops the drafts whose locks have ended.
    pub fn follow(&mut self, locks: &Locks) {
        let ended = Vec::from_iter(self.by_attempt.keys().filter(|it| !locks.has(it)).copied());
        for draft in ended.iter().filter_map(|attempt| self.by_attempt.remove(attempt)) {
            let Draft { mut store, known, .. } = draft;
            paced(&known).for_each(|(database, key)| store.unshare(*database, key));
            if self.spare.len() < SPARE_STORES_MAX
                && store.stored_len() == 0
                && !store.has_cleared()
            {
                self.spare.push(store);
            }
        }
    }
}

impl Draft {
    /// Takes the records that the calls use, unless it has their keys already.
    fn prepare(
        &mut self,
        original: &Store,
        calls: &[Call],
        database: u8,
    ) -> Result<(), Unreadable> {
        let wanted = Claim::of(calls, database).keys;
        for (database, key) in paced(wanted.keys) {
            let is_new = self.known.insert((database, key.clone()));
            if is_new && !self.flushed.includes(DatabaseSet::of(database)) {
                self.store.share(original, database, &key)?;
            }
        }
        // Of the commands that use all keys, only flushes run in drafts.
        self.flushed = self.flushed.union(wanted.whole);
        Ok(())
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
        let DraftRequest { attempt, time_ms, earlier_requests } = request;
        let transaction = batch.calls.get(1)?;
        if transaction.has_guards() {
            return Some((0, transaction.test_guards(&self.store, batch.database, time_ms)));
        }
        let Drafts { by_attempt, spare } = &mut self.drafts;
        let draft = by_attempt.entry(attempt).or_insert_with(|| Draft {
            store: self.store.draft(spare.pop()),
            known: BTreeSet::new(),
            flushed: DatabaseSet::NONE,
            requests: 0,
            seeds: Random::of_piece(attempt),
        });
        // Another replica has run some requests, or this one is a repetition.
        if draft.requests != earlier_requests {
            return None;
        }
        draft.requests += 1;
        draft.prepare(&self.store, &transaction.inner, batch.database).ok()?;

        let context = Context { now_ms: time_ms, value_bytes_max };
        let budget = Budget::new(&draft.store, None, || batch.bytes());
        draft.store.select(batch.database.into());
        let mut db = Writer::new(&mut draft.store, &mut self.engine, &context, 0);
        (db.budget, db.piece_seeds) = (budget, Some(draft.seeds));
        let reply = transaction.run(&mut db);
        draft.seeds = db.piece_seeds?;
        let written_bytes = db.budget.as_ref()?.written_bytes();
        draft.store.discard_output();
        Some((written_bytes, reply))
    }
}
