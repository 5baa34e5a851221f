//! Runs a call that concerns all keys, such as `KEYS` or `FLUSHALL`, on each partition that has
//! some of them.

use squall_api::partitions::{DatabaseSet, GroupId, Partition};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Merge, Reach};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::change_feed::SlotRange;
use squall_kvserver_frontend::{BatchKind, ClientSession, IsWanted};

use super::dispatch::{Dispatched, Dispatcher};
use super::merge::merge_replies;
use super::routes::Routes;
use crate::node::request::Request;

impl Dispatcher {
    /// Runs a batch of one call on each partition of `databases`, and merges the replies.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn execute_merged(
        &self,
        request: &Request,
        databases: DatabaseSet,
        merge: Merge,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        // These look for scripts; see `scripts.rs`.
        let skips_lost = matches!(merge, Merge::Or | Merge::Found)
            && databases == DatabaseSet::ALL
            && self.table.nearest().has_leader();
        let has_database = |Partition { group, scope, .. }: &Partition| {
            (databases.includes(scope.databases()) || scope.databases().includes(databases))
                && !(skips_lost && self.table.of(*group).leader_loss().is_some())
        };
        self.merge_among(request, has_database, merge, connection, is_wanted)
    }

    /// As [`Self::execute_merged`], on the partitions that have any of these slots.
    pub fn execute_in_slots(
        &self,
        request: &Request,
        slots: &[SlotRange],
        merge: Merge,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let has_slot = |Partition { scope, .. }: &Partition| {
            let (first, last) = scope.slots();
            scope.has(request.batch.database, first)
                && slots.iter().any(|slots| *slots.start() <= last && first <= *slots.end())
        };
        self.merge_among(request, has_slot, merge, connection, is_wanted)
    }

    fn merge_among(
        &self,
        request: &Request,
        is_needed: impl Fn(&Partition) -> bool + Sync,
        merge: Merge,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let request_for = |_: &Routes, it: &Partition| is_needed(it).then(|| request.clone());
        let gathered = self.table.scatter(&request_for, Some(connection), is_wanted);
        let outcomes = gathered.into_outcomes(request.kind)?.into_iter();
        let replies = outcomes.flat_map(|(_, outcome)| outcome.replies).collect();
        let reply = merge_replies(merge, &request.batch.calls[0], replies);
        self.check_root(&request.batch, is_wanted)?;
        Ok(BatchOutcome::complete(vec![reply]))
    }

    /// Repeats each `CHECK` of a batch in the root, whose replicas must be equal, too.
    pub(super) fn check_root(
        &self,
        batch: &Batch,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        let checks = batch.calls.iter().filter(|call| call.spec.action.reach == Reach::Group);
        let calls = Vec::from_iter(checks.cloned());
        if calls.is_empty() || !self.table.routes().is_split() {
            return Ok(());
        }
        let request = Request::new(BatchKind::Write, Batch { calls, ..Batch::default() });
        self.table.send_to_group(GroupId::ROOT, request, is_wanted).map(drop).map_err(|failure| {
            ExecuteFailure::Indefinite(format!("the root has not run it: {failure}"))
        })
    }
}
