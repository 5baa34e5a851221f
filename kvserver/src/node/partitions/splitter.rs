//! The task by which the root's leader advances a split. All that it knows is in the root and in
//! the nodes' reports, so any later leader continues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::features;
use squall_api::partitions::{NodeReport, Partition, PartitionMap, Split, Stage, Survey};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::Seal;
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;

use super::Partitions;
use super::roster::Roster;
use crate::node::request::Request;

const IDLE_INTERVAL: Duration = Duration::from_millis(250);
const BUSY_INTERVAL: Duration = Duration::from_millis(25);
/// After this long in one stage, a majority no longer waits for the other members that respond.
const LAGGARD_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(partitions: &Partitions) {
    let root = &partitions.table.root().shared;
    // The map, and since when this node has known it.
    let mut known = (root.gauges.placement().map, Instant::now());
    while root.is_running() {
        let map = root.gauges.placement().map;
        if map != known.0 {
            known = (map.clone(), Instant::now());
        }
        let is_new = starts_split(partitions, &map);
        let result = match map.current() {
            _ if !root.is_leader() => Ok(()),
            Some(split) => Splitter::new(partitions, &map, split, known.1)
                .map_or(Ok(()), |splitter| splitter.advance(split)),
            None if is_new => plan_first_split(partitions, &map),
            None => Ok(()),
        };
        if let Err(failure) = result {
            log::debug!("the split cannot continue now; retrying: {failure}");
        }
        std::thread::sleep(if is_new || map.current().is_some() {
            BUSY_INTERVAL
        } else {
            IDLE_INTERVAL
        });
    }
}

/// Whether the cluster is new, and its configuration has partitions.
pub(super) fn starts_split(partitions: &Partitions, map: &PartitionMap) -> bool {
    let gauges = &partitions.table.root().shared.gauges;
    partitions.settings().partitions > 1
        && map.splits.is_empty()
        && gauges.store_stats().revision == 0
}

fn plan_first_split(partitions: &Partitions, map: &PartitionMap) -> Result<(), ExecuteFailure> {
    let root = partitions.table.root();
    // A leader that replays its log has no keys yet, either.
    let is_current = root.follower.wait_until_current(Instant::now() + IDLE_INTERVAL).is_ok();
    if is_current
        && starts_split(partitions, map)
        && root.shared.gauges.level() >= features::PARTITIONS
        && let Ok(planned) = map.plan(0, partitions.settings().partitions as usize)
    {
        partitions.remap(map, &planned)?;
    }
    Ok(())
}

/// The state of one round of the splitter.
struct Splitter<'a> {
    partitions: &'a Partitions,
    map: &'a PartitionMap,
    /// The members that the children begin with.
    members: Arc<Membership>,
    /// `members` are the parent's members now, and no membership change is in progress.
    is_settled: bool,
    /// The reports of `members`.
    reports: BTreeMap<NodeId, NodeReport>,
    waits_for_all: bool,
}

impl<'a> Splitter<'a> {
    /// Returns `None` while the members of the parent are not known.
    fn new(
        partitions: &'a Partitions,
        map: &'a PartitionMap,
        split: &Split,
        since: Instant,
    ) -> Option<Self> {
        let root = &partitions.table.root().shared;
        let (raft, layout) = (root.group.status()?.raft, root.gauges.layout());
        let mut reports = partitions.reports();
        let mut members = raft.membership;
        let mut is_settled = !members.is_joint() && raft.membership_index <= raft.committed;
        if !split.parent.is_root() {
            let mut seats = layout.groups.get(&split.parent)?.clone();
            seats.retain(|seat| members.contains(seat.node));
            let standbys = partitions.node.sites.standbys_among(&members);
            let roster = Roster::of(&seats, &members, &standbys)?;
            let leader = Survey::of(reports.values()).leader(split.parent);
            is_settled &= leader.is_some_and(|leader| roster.is_met_by(leader));
            members = Arc::new(roster.wanted);
        }
        // The root's voters may have changed since the seal, and only the children's count.
        let survey = Survey::of(reports.values());
        let child = split.children.iter().find_map(|child| survey.leader(child.group));
        if let Some(child) = child.filter(|_| split.stage == Stage::Sealed) {
            let (voters, learners) = (child.voters.clone(), child.learners.clone());
            reports.retain(|id, _| voters.contains(id) || learners.contains(id));
            members = Arc::new(Membership::of_voters(voters));
        } else {
            reports.retain(|id, _| members.contains(*id));
        }
        let waits_for_all = since.elapsed() < LAGGARD_TIMEOUT;
        Some(Self { partitions, map, members, is_settled, reports, waits_for_all })
    }

    fn advance(&self, split: &Split) -> Result<(), ExecuteFailure> {
        let is_saved = |report: &NodeReport| {
            let mut children = split.children.iter().map(|child| report.replica(child.group));
            children.all(|child| child.is_some_and(|child| child.is_saved))
        };
        let is_done = match split.stage {
            Stage::Planned => self.is_sealed(split) || self.seal(split)?,
            Stage::Sealed | Stage::Retired => self.holds(is_saved),
        };
        if is_done && self.partitions.remap(self.map, &self.map.advanced())? {
            let verb = if split.stage == Stage::Planned {
                "has passed its keys to the new partitions"
            } else {
                "is no longer needed"
            };
            log::info!("split in progress: group {} {verb}", split.parent);
        }
        Ok(())
    }

    /// Whether `test` holds for a majority, and for a while also for all that respond.
    fn holds(&self, test: impl Fn(&NodeReport) -> bool) -> bool {
        self.members.has_quorum(|id| self.reports.get(&id).is_some_and(&test))
            && (!self.waits_for_all || self.reports.values().all(&test))
    }

    fn is_sealed(&self, split: &Split) -> bool {
        self.reports
            .values()
            .filter_map(|report| report.replica(split.parent))
            .any(|parent| parent.is_sealed)
    }

    /// Proposes the seal if the members are ready for it, and returns whether it is applied.
    fn seal(&self, split: &Split) -> Result<bool, ExecuteFailure> {
        let Some(parent) = self.partitions.table.handle(split.parent) else { return Ok(false) };
        let is_prepared = |report: &NodeReport| {
            // A member whose incarnation is unknown would not vote in the children.
            self.members.get(report.node_id).is_some_and(|member| member.incarnation != 0)
                && report.replica(split.parent).is_some_and(|parent| parent.is_prepared)
                // The children could not start their logs.
                && report.replicas.iter().all(|replica| !replica.is_disk_full)
        };
        if !self.is_settled || !self.holds(is_prepared) {
            return Ok(false);
        }
        let is_ready = |id: &NodeId| {
            self.members.is_voter(*id) && self.reports.get(id).is_some_and(is_prepared)
        };
        let ready = Vec::from_iter(self.members.ids().filter(is_ready));
        let seal = Seal {
            split: split.clone(),
            members: (*self.members).clone(),
            candidates: first_candidates(self.map, split, &ready),
        };
        let request = Request::write(seal.to_call());
        Ok(self.partitions.table.send_to_group(parent.group_id(), request, &|| true)?.replies
            == [Frame::OK])
    }
}

/// Returns the first candidate of each child: the voters take them in turn. The partitions of a
/// database are adjacent, so each database is spread evenly, too.
fn first_candidates(map: &PartitionMap, split: &Split, voters: &[NodeId]) -> Vec<NodeId> {
    let planned = map.planned_partitions();
    let candidate = |(at, child): (usize, &Partition)| {
        // A child that splits again is not among them.
        let turn = planned.iter().position(|partition| partition == child).unwrap_or(at);
        voters[turn % voters.len()]
    };
    split.children.iter().enumerate().map(candidate).collect()
}
