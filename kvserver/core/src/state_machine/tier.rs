//! What a node uses to keep cold values on disk; see `store/tier/`. None of it is replicated.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow::{Break, Continue};

use super::query::Reads;
use super::{BatchOutcome, KvStateMachine, MachineOptions, Stop};
use crate::command::budget::PIPELINE_BYTES_MAX;
use crate::command::{Batch, Call, Random};
use crate::store::{ColdRule, ColdSource, ColdValue, Manifest, Store};

/// One call, such as a transaction, fetches this much. The applier reads the rest one by one.
const CALL_BYTES_MAX: u64 = 64 << 20;

#[doc(hidden)]
impl KvStateMachine {
    /// Creates the state before the first entry, whose values can leave memory by `rule`.
    pub fn with_tier(options: MachineOptions, rule: ColdRule) -> Self {
        let mut machine = Self::new(options);
        machine.store.enable_tier(rule);
        machine
    }

    pub fn options(&self) -> MachineOptions {
        self.options
    }

    /// Begins to use a durable snapshot, which a view of this state has written with `manifest`.
    pub fn adopt_snapshot(&mut self, manifest: Manifest, source: Arc<dyn ColdSource>) {
        self.store.adopt_snapshot(manifest, source);
    }

    /// Does a short step of moving values out of memory, down to `warm_bytes_max`. Returns whether
    /// more is left.
    pub fn tidy(&mut self, warm_bytes_max: u64) -> bool {
        self.store.tidy(warm_bytes_max)
    }

    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Returns the values for which writes would wait.
    pub fn cold_values_of_writes<'a>(
        &self,
        batches: impl Iterator<Item = &'a Batch>,
    ) -> Vec<ColdValue> {
        self.cold_values(batches, u64::MAX, u64::MAX)
    }

    /// Returns the values for which the first calls of a read would wait. After these, the rest of
    /// a pipeline is postponed.
    pub fn cold_values_of_read(&self, batch: &Batch) -> Vec<ColdValue> {
        self.cold_values([batch].into_iter(), PIPELINE_BYTES_MAX as u64, CALL_BYTES_MAX)
    }

    /// Returns each value once. It takes no call after `calls_bytes_max`, and no value after
    /// `bytes_max`.
    fn cold_values<'a>(
        &self,
        batches: impl Iterator<Item = &'a Batch>,
        calls_bytes_max: u64,
        bytes_max: u64,
    ) -> Vec<ColdValue> {
        let (mut values, mut bytes, mut seen) = (Vec::new(), 0, BTreeSet::new());
        if self.store.tier_sizes().cold_bytes == 0 {
            return values;
        }
        for (batch, call) in
            batches.flat_map(|batch| batch.calls.iter().map(move |call| (batch, call)))
        {
            self.find_cold_values(batch, call, &mut |value| {
                if bytes <= bytes_max && seen.insert(value.id()) {
                    bytes += value.bytes();
                    values.push(value);
                }
            });
            if bytes > calls_bytes_max {
                break;
            }
        }
        values
    }

    fn find_cold_values(&self, batch: &Batch, call: &Call, add: &mut dyn FnMut(ColdValue)) {
        let database = self.store.database(batch.database.into());
        call.find_cold_values(&self.store, database, self.log_time_ms, add);
    }

    /// As [`Self::query_batch`], for a store with a tier. It waits for the values that were not
    /// fetched, unless it can postpone their calls.
    pub fn query_warming(
        &mut self,
        now_ms: u64,
        batch: &Batch,
        random: &mut Random,
    ) -> BatchOutcome {
        let Some(mut reads) = Reads::begin(self, now_ms, batch) else {
            return BatchOutcome::stopped(Vec::new(), Stop::Moved);
        };
        let (mut is_first, mut has_missed) = (true, false);
        BatchOutcome::collect(&batch.calls, |call| {
            if !core::mem::take(&mut is_first) && batch.may_postpone {
                self.find_cold_values(batch, call, &mut |_| has_missed = true);
                if has_missed {
                    return Break(Stop::Postponed);
                }
            }
            match call.warm(&mut self.store, batch.database.into()) {
                Ok(()) => reads.run(&self.store, call, random),
                Err(error) => Continue(error.into()),
            }
        })
    }
}
