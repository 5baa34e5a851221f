//! Divides a database by slots.
//!
//! The buckets are ordered by slot, so they move as pointers. The totals and the expiries are not,
//! and counting them for each part takes a pass over all records. A replica makes that pass in
//! small steps before the seal, and follows the changes of the records that it has passed.
//!
//! This is derived data. A replica that lacks it, as after a restart or a flush, counts at the
//! seal.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use squall_raft_core::bugs::{Bug, planted};

use super::{Database, Indexed};
use crate::store::account::Account;
use crate::store::bucket::Bucket;
use crate::store::hash::{SLOTS, slot_of};

#[derive(Debug)]
pub(super) struct Division {
    /// Of each part, ascending.
    first_slots: Vec<u16>,
    /// They have no buckets. Invariant: their totals and expiries are those of the records below
    /// `next_position`.
    parts: Vec<Database>,
    next_position: u64,
}

impl Division {
    const COMPLETE: u64 = u64::MAX;

    fn new(database: &Database, first_slots: &[u16]) -> Self {
        let emptied = |account: &Account| Account { bytes: 0, ..account.clone() };
        let part = |_| Database {
            counts_names: database.counts_names,
            cold_rule: database.cold_rule,
            accounts: database.accounts.iter().map(emptied).collect(),
            ..Database::new(database.order)
        };
        let parts = first_slots.iter().map(part).collect();
        Self { first_slots: first_slots.to_vec(), parts, next_position: 0 }
    }

    /// Follows the change of a record.
    #[cold]
    pub(super) fn follow(&mut self, position: u64, key: &[u8], old: Indexed, new: Indexed) {
        if position < self.next_position && !planted(Bug::PreparedSplitMissesChanges) {
            self.count(position, key, old, new);
        }
    }

    fn count(&mut self, position: u64, key: &[u8], old: Indexed, new: Indexed) {
        let slot = slot_of(position);
        let after = self.first_slots.partition_point(|first| usize::from(*first) <= slot);
        let part = &mut self.parts[after.saturating_sub(1)];
        // Only an absent record has no bytes.
        part.len = part.len + usize::from(new.bytes > 0) - usize::from(old.bytes > 0);
        part.reindex(key, old, new);
    }
}

impl Database {
    /// Counts about `records` more records for parts that begin at `first_slots`. Returns whether
    /// all are counted.
    pub(in crate::store) fn prepare_division(
        &mut self,
        first_slots: &[u16],
        records: usize,
    ) -> bool {
        let begun = self.division.take().filter(|division| division.first_slots == first_slots);
        let mut division = begun.unwrap_or_else(|| Box::new(Division::new(self, first_slots)));
        let start = mem::replace(&mut division.next_position, Division::COMPLETE);
        let mut last_position = None;
        for (counted, record) in self.records_from(start).enumerate() {
            let position = record.position();
            // The next step cannot begin between the keys of one position.
            if counted >= records && last_position != Some(position) {
                division.next_position = position;
                break;
            }
            last_position = Some(position);
            let indexed = Indexed::of(record, self.counting());
            division.count(position, record.key(), Indexed::default(), indexed);
        }
        let is_complete = division.next_position == Division::COMPLETE;
        self.division = Some(division);
        is_complete
    }

    /// Forgets the preparation, whose accounts are no longer those of the database.
    pub(in crate::store) fn forget_division(&mut self) {
        self.division = None;
    }

    /// Moves the records into the prepared parts. The invariants of this database end here.
    pub(in crate::store) fn divide(&mut self) -> Vec<Database> {
        let division = self.division.take().expect("the caller has prepared it");
        let Division { first_slots, mut parts, next_position } = *division;
        debug_assert_eq!(next_position, Division::COMPLETE);
        let mut buckets = mem::take(&mut self.buckets);
        for (part, first) in parts.iter_mut().zip(first_slots).rev() {
            part.removed.clone_from(&self.removed);
            if !buckets.is_empty() {
                part.buckets = Vec::with_capacity(SLOTS);
                part.buckets.resize(first.into(), Bucket::Empty);
                part.buckets.extend(buckets.drain(usize::from(first)..));
                part.buckets.resize(SLOTS, Bucket::Empty);
            }
        }
        parts
    }
}
