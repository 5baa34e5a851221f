//! Runs a pipeline in a store with partitions: one batch for each, in parallel.
//!
//! The calls of a partition keep their order, and so do the replies. A call that needs several
//! partitions runs alone, after all earlier ones.
//!
//! A partition may postpone calls, to bound the memory of replies. The replies of others then wait
//! here, and only the partition of the next reply runs, so that bound holds for each.

use std::collections::BTreeSet;
use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Call, flag};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_resp::Frame;

use super::Connection;
use super::script_reads::is_worth_a_try;
use crate::{BatchKind, Part};

/// A call of the pipeline whose reply is not written yet.
struct Unanswered {
    /// `None` while it is in a batch.
    call: Option<Call>,
    reply: Option<Frame>,
}

impl Connection<'_> {
    /// Whether `calls` can run as one batch, which is cheaper than dividing them.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn has_one_partition(&self, calls: &[Call]) -> bool {
        let partition_of = self.front.cluster.partitioner();
        let mut groups = calls.iter().map(|call| partition_of(self.database, call));
        groups.next().flatten().is_some_and(|first| groups.all(|group| group == Some(first)))
    }

    /// Executes calls whose access is confirmed, and writes their replies.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn drain_divided(&mut self, calls: Vec<Call>) {
        let unanswered = |call| Unanswered { call: Some(call), reply: None };
        let mut pipeline = Vec::from_iter(calls.into_iter().map(unanswered));
        loop {
            self.run_next_parts(&mut pipeline);
            let answered = pipeline.iter().take_while(|next| next.reply.is_some()).count();
            let done = pipeline.drain(..answered).filter_map(|done| done.call.zip(done.reply));
            let (calls, replies): (Vec<_>, Vec<_>) = done.unzip();
            if !calls.is_empty() {
                self.reply_to(&calls, replies);
            }
            if pipeline.is_empty() || self.has_left || self.has_failed() {
                return;
            }
            self.refuse_without_access(&mut pipeline);
        }
    }

    /// The user may have changed while earlier calls ran.
    fn refuse_without_access(&mut self, pipeline: &mut [Unanswered]) {
        let mut waiting = Vec::from_iter(pipeline.iter_mut().filter(|next| next.reply.is_none()));
        let calls = Vec::from_iter(waiting.iter_mut().filter_map(|next| next.call.take()));
        let refusal = self.confirm_access(&calls).err();
        for (next, call) in waiting.into_iter().zip(calls) {
            *next = Unanswered { call: Some(call), reply: refusal.clone() };
        }
    }

    fn run_next_parts(&mut self, pipeline: &mut [Unanswered]) {
        let positions = self.divide(pipeline);
        let mut part_at = |positions: &Vec<usize>| {
            self.part_of(positions.iter().filter_map(|at| pipeline[*at].call.take()).collect())
        };
        let parts = Vec::from_iter(positions.iter().map(&mut part_at));
        let outcomes = self.execute_parts(&parts);
        for ((Part { batch, .. }, mut outcome), positions) in
            parts.into_iter().zip(outcomes).zip(positions)
        {
            self.finish_postponed(&batch, &mut outcome);
            let mut replies = outcome.replies.into_iter();
            for (at, call) in positions.into_iter().zip(Arc::unwrap_or_clone(batch).calls) {
                pipeline[at] = Unanswered { call: Some(call), reply: replies.next() };
            }
        }
    }

    /// Returns the positions of the calls that run next, for each partition.
    fn divide(&self, pipeline: &[Unanswered]) -> Vec<Vec<usize>> {
        let has_waiting_replies = pipeline.iter().any(|next| next.reply.is_some());
        let partition_of = self.front.cluster.partitioner();
        let mut parts: Vec<(GroupId, Vec<usize>)> = Vec::new();
        let mut loaders = BTreeSet::new();
        for (at, next) in pipeline.iter().enumerate() {
            let Unanswered { call: Some(call), reply: None } = next else { continue };
            let Some(group) = partition_of(self.database, call) else {
                if parts.is_empty() {
                    return vec![vec![at]];
                }
                break;
            };
            // A script that an earlier call loads in another partition must be there first.
            let is_elsewhere = |loader: &GroupId| *loader != group;
            if call.script_digest().is_some() && loaders.iter().any(is_elsewhere) {
                break;
            }
            if call.spec.has(flag::LUA)
                && !call.spec.has(flag::CALLS_FUNCTION)
                && call.script_digest().is_none()
            {
                loaders.insert(group);
            }
            match parts.iter_mut().find(|(known, _)| *known == group) {
                Some((_, positions)) => positions.push(at),
                None => parts.push((group, vec![at])),
            }
        }
        if has_waiting_replies {
            parts.truncate(1);
        }
        parts.into_iter().map(|(_, positions)| positions).collect()
    }

    fn part_of(&self, calls: Vec<Call>) -> Part {
        let has_scripts = calls.iter().any(|call| call.spec.has(flag::LUA));
        let batch = Arc::new(self.pipelined_batch(calls, has_scripts));
        let is_read = batch.calls.iter().all(Call::is_query)
            || (batch.has(flag::LUA) && is_worth_a_try(self.front, &batch));
        Part { batch, kind: if is_read { BatchKind::Read } else { BatchKind::Write } }
    }

    fn execute_parts(&mut self, parts: &[Part]) -> Vec<BatchOutcome> {
        // A trace follows one batch.
        if parts.len() == 1 || self.trace_parent.is_some() {
            return parts.iter().map(|part| self.execute_each(&part.batch)).collect();
        }
        let mut results = Vec::new();
        // The first failure decides whether the connection ends.
        let _ = self.while_connected(|cluster, session, is_wanted| {
            results = cluster.execute_parts(session, parts.to_vec(), is_wanted);
            results.iter().find_map(|result| result.as_ref().err()).cloned().map_or(Ok(()), Err)
        });
        parts.iter().zip(results).map(|(part, result)| self.finish_part(part, result)).collect()
    }
}
