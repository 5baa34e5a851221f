//! Checks an operator's request for a split, and records it in the root.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::features;
use squall_api::partitions::{
    GroupId, NodeReport, PartitionMap, Scope, SplitRequest, SplitResponse,
};
use squall_client::execute::{ExecuteFailure, needs_upgrade};
use squall_kvserver_core::command::{Call, Internal};
use squall_raft::core::types::NodeId;
use squall_resp::Frame;

use crate::node::partitions::Partitions;
use crate::node::request::Request;

/// A command that the split would refuse prevents it for this long.
const CROSSING_SECONDS_MAX: u64 = 24 * 60 * 60;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

impl Partitions {
    pub fn plan(&self, request: SplitRequest) -> SplitResponse {
        self.try_plan(request).map_or_else(|refusal| refusal, SplitResponse::Planned)
    }

    /// As [`Self::plan`], but the root's map stays as it is.
    pub fn preview_split(&self, request: SplitRequest) -> SplitResponse {
        self.check(request).map_or_else(|refusal| refusal, |(_, new)| SplitResponse::Planned(new))
    }

    fn try_plan(&self, request: SplitRequest) -> Result<PartitionMap, SplitResponse> {
        use SplitResponse::NotNow;
        let (old, new) = self.check(request)?;
        if new == *old {
            return Ok(new);
        }
        match self.remap(&old, &new) {
            Ok(true) => Ok(new),
            Ok(false) => Err(NotNow("another split has changed the partitions meanwhile".into())),
            Err(failure) => Err(NotNow(failure.to_string())),
        }
    }

    /// Returns the root's map, and the one with the split.
    fn check(
        &self,
        request: SplitRequest,
    ) -> Result<(Arc<PartitionMap>, PartitionMap), SplitResponse> {
        use SplitResponse::{NotNow, Refused};
        let root = self.table.root();
        let is_current = root.follower.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT);
        is_current.map_err(|stale| NotNow(stale.to_string()))?;
        if root.shared.gauges.level() < features::PARTITIONS {
            // A cluster that has just started, or was just upgraded, is about to raise its level.
            return Err(NotNow(needs_upgrade(features::PARTITIONS)));
        }
        let old = root.shared.gauges.placement().map;
        let new = old
            .plan(request.database, request.count)
            .map_err(|error| Refused(error.to_string()))?;
        if new == *old {
            return Ok((old, new));
        }
        let reports = self.reports();
        check_disks(&reports).map_err(Refused)?;
        if !request.force {
            check_crossings(request, &old, &reports).map_err(Refused)?;
        }
        Ok((old, new))
    }

    /// Replaces the root's map, and returns whether that was still `old`.
    pub(super) fn remap(
        &self,
        old: &PartitionMap,
        new: &PartitionMap,
    ) -> Result<bool, ExecuteFailure> {
        let call = Call::internal(Internal::Remap, [old.encode().into(), new.encode().into()]);
        let outcome = self.table.send_to_group(GroupId::ROOT, Request::write(call), &|| true)?;
        Ok(outcome.replies == [Frame::Integer(1)])
    }
}

/// The children's snapshots need space beside the parent's files.
fn check_disks(reports: &BTreeMap<NodeId, NodeReport>) -> Result<(), String> {
    let is_full = |report: &&NodeReport| report.replicas.iter().any(|replica| replica.is_disk_full);
    match reports.values().find(is_full) {
        Some(report) => {
            Err(format!("the disk of node {} is full; free some space there first", report.node_id))
        }
        None => Ok(()),
    }
}

/// Refuses a split that would break commands which clients have sent lately.
fn check_crossings(
    SplitRequest { database, count, .. }: SplitRequest,
    map: &PartitionMap,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> Result<(), String> {
    let partitions = map.planned_partitions();
    let scope =
        partitions.iter().map(|partition| partition.scope).find(|scope| scope.has(database, 0));
    // What crosses the present partitions fails already.
    let Some(Scope::Databases(neighbours)) = scope else { return Ok(()) };
    let mut recent = Vec::new();
    for (id, report) in reports {
        for crossings in report.crossings.iter().filter(|crossings| crossings.database == database)
        {
            let of_slots = crossings.latest_of_slots.as_ref().filter(|_| count > 1);
            let of_databases =
                crossings.latest_of_databases.as_ref().filter(|_| neighbours.count() > 1);
            recent.extend(of_slots.map(|latest| (latest, id, "keys of several slots")));
            recent.extend(of_databases.map(|latest| (latest, id, "data beyond this database")));
        }
    }
    match recent.into_iter().min().filter(|((seconds, _), ..)| *seconds < CROSSING_SECONDS_MAX) {
        Some(((seconds, command), id, what)) => Err(format!(
            "clients use commands in database {database} that would fail after the split: \
             {seconds} s ago node {id} ran {} with {what}. Change the application, or add --force",
            command.to_uppercase()
        )),
        None => Ok(()),
    }
}
