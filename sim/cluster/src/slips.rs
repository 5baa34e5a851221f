//! An operator's slips, and what the cluster owes in spite of them. Called by `placement.rs`.

use crate::checker::Checker;
use crate::cluster::{Cluster, Member};
use crate::members;
use crate::placement::{in_background, operate};
use crate::plan::{REPLICAS, Slip};
use squall_api::partitions::{GroupId, NodeState, Operation, Overview, Setting, Survey};
use squall_kvserver::admin_client::AdminClient;
use squall_kvserver::config::ConfigFile;
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Differs from every value of the other files.
const STALE_LOST_AFTER_MS: u64 = 1_500;
/// So does this one, which `kvctl config set` chooses.
const CHOSEN_LOST_AFTER_MS: u64 = 3_000;
const RESTART_TIME: Duration = Duration::from_secs(2);

pub fn make_stale(file: &mut ConfigFile) {
    (file.server.replicas, file.server.lost_after_ms) = (1, STALE_LOST_AFTER_MS);
}

pub fn inject(cluster: &Arc<Cluster>, slip: Slip) {
    match slip {
        Slip::StaleFile(_) => {}
        Slip::AbsentNode => members::add_absent(cluster),
        Slip::SizeWithoutUnit => in_background(cluster, |cluster, operator| {
            let (setting, value) = (Setting::PartitionBytesMax, Some(8));
            if operate(cluster, operator, Operation::Set { setting, node: None, value }) {
                cluster.fail("the cluster has accepted partitions of 8 bytes".into());
            }
        }),
        Slip::ChooseSetting => in_background(cluster, |cluster, operator| {
            let (setting, value) = (Setting::LostAfterMs, Some(CHOSEN_LOST_AFTER_MS));
            if operate(cluster, operator, Operation::Set { setting, node: None, value }) {
                cluster.world.count_fault("setting chosen");
                cluster.placement.iter().for_each(|it| it.has_chosen.store(true, Relaxed));
            }
        }),
        Slip::HastyWait => in_background(cluster, hasty_wait),
        Slip::HastyStop(node) => {
            let member = Arc::clone(cluster.find(node));
            in_background(cluster, move |cluster, operator| hasty_stop(cluster, operator, &member));
        }
    }
}

/// Returns the result of `ask`, and the nodes that have had no power for all of its time.
fn while_down<T>(cluster: &Cluster, ask: impl FnOnce() -> T) -> (T, Vec<NodeId>) {
    let down = || {
        let members = cluster.members.iter().filter(|member| !member.host.is_up());
        Vec::from_iter(members.map(|member| (member.id, member.starts.load(Relaxed))))
    };
    let (before, result) = (down(), ask());
    (result, down().into_iter().filter(|it| before.contains(it)).map(|(id, _)| id).collect())
}

/// `kvctl wait` must not end while a member is down that still matters.
fn hasty_wait(cluster: &Arc<Cluster>, operator: &mut AdminClient) {
    let (Ok(overview), down) = while_down(cluster, || operator.overview()) else { return };
    if !overview.is_balanced() || !overview.shortfalls().is_empty() {
        return cluster.world.count_fault("wait refused");
    }
    for node in overview.nodes.iter().filter(|node| down.contains(&node.id)) {
        let is_given_up = node.state == NodeState::Lost || node.is_drained();
        if !is_given_up || overview.redundancy.iter().any(|it| it.voters.contains(&node.id)) {
            cluster.fail(format!("the cluster counts as whole without node {}", node.id));
        }
    }
}

/// Restarts a node at once if `kvctl node ok-to-stop` allows it, which must then be safe.
fn hasty_stop(cluster: &Arc<Cluster>, operator: &mut AdminClient, member: &Arc<Member>) {
    let memberships = || -> Vec<(GroupId, Option<Membership>)> {
        let groups = [cluster.checker.clone()].into_iter().chain(cluster.checker.partitions());
        groups.map(|group: Arc<Checker>| (group.partition().group, group.membership())).collect()
    };
    let (id, before) = (member.id, memberships());
    let (Ok(reports), down) = while_down(cluster, || operator.partition_reports()) else { return };
    let groups = Survey::of(reports.values()).redundancies();
    if groups.iter().any(|group| group.objection_to_stop(&[id]).is_some()) {
        return cluster.world.count_fault("stop refused");
    }
    for (group, members) in memberships().into_iter().filter(|it| before.contains(it)) {
        let is_needed = |members: Membership| {
            members.is_voter(id)
                && !members.has_quorum(|other| other != id && !down.contains(&other))
        };
        let was_voter = groups.iter().any(|it| it.group == group && it.voters.contains(&id));
        if was_voter && members.is_some_and(is_needed) {
            cluster.fail(format!("node {id} may stop, and group {group} then has no quorum"));
        }
    }
    if !cluster.faults_ended() && member.host.is_up() {
        cluster.world.count_fault("stop allowed");
        cluster.power_off(member, RESTART_TIME);
    }
}

/// Checks the settings of a cluster without faults, and that it refuses a needless recovery.
pub fn check_end(
    cluster: &Cluster,
    operator: &mut AdminClient,
    overview: &Overview,
) -> Result<(), String> {
    let Some(placement) = cluster.placement.as_ref().filter(|_| overview.version > 0) else {
        return Ok(());
    };
    require!(
        overview.replicas.iter().all(|it| *it >= REPLICAS),
        "a stale file has set the replicas"
    );
    let view = overview.settings.iter().find(|view| view.setting == Setting::LostAfterMs);
    let lost_after_ms = view.map(|view| view.value);
    let is_outvoted = cluster.working().len() > 2;
    require!(lost_after_ms != Some(STALE_LOST_AFTER_MS) || !is_outvoted, "a stale file has won");
    let has_chosen = placement.has_chosen.load(Relaxed);
    require!(!has_chosen || lost_after_ms == Some(CHOSEN_LOST_AFTER_MS), "a setting is lost");
    if let Some((view, node)) = overview.partitions.iter().find_map(|it| Some((it, it.leader?))) {
        let rebuild = Operation::Rebuild { group: view.partition.group, node, index: u64::MAX };
        require!(operator.preview(rebuild).is_err(), "a healthy partition could be given up");
    }
    Ok(())
}
