//! States what the balancer owes: no voter loses its files, and without faults every replica ends
//! up in its place. Called by `run.rs` and by the step `expect balance`.

use crate::checker::Checker;
use crate::cluster::{Cluster, Member};
use crate::{lock, members, placement, slips};
use squall_api::partitions::{GroupId, NodeState, NodeView, Operation, Overview, PartitionView};
use squall_kvserver::admin_client::AdminClient;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time for all moves without faults. A move to a node that is down is undone only after a while.
const BALANCE_MAX: Duration = Duration::from_secs(240);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(500);
/// Shorter than any move.
const FILES_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the partitions of which a node has files.
pub fn stored_groups(member: &Member) -> BTreeSet<GroupId> {
    let group_of = |file: &String| {
        let (number, _) = file.split_once("/group-")?.1.split_once('/')?;
        GroupId::new(number.parse().ok()?)
    };
    member.host.files("/data").iter().filter_map(group_of).collect()
}

/// Checks until the run ends that no node deletes a replica while it is a voter of the committed
/// configuration.
pub fn watch_files(cluster: &Cluster) {
    loop {
        std::thread::sleep(FILES_INTERVAL);
        let needs = |group: &Arc<Checker>| (group.partition().group, group.needed_replicas());
        let needed = Vec::from_iter(cluster.checker.partitions().iter().map(needs));
        for member in &cluster.members {
            let own = needed.iter().filter(|(_, nodes)| nodes.contains(&member.id));
            let stored = LazyCell::new(|| stored_groups(member));
            for (group, _) in own.filter(|(group, _)| !stored.contains(group)) {
                cluster.fail(format!("node {} has deleted group {group} as a voter", member.id));
            }
        }
    }
}

/// Requires that the cluster gets there by itself, after the operator's pending changes.
pub fn expect(cluster: &Cluster, limit: Duration) {
    drop(lock(&cluster.operator));
    if let Some(failure) = wait(cluster, limit, |_, _| ()) {
        cluster.fail(failure);
    }
}

/// Requires the balance after the faults. Returns a failure otherwise.
pub fn require(cluster: &Cluster) -> Option<String> {
    wait(cluster, BALANCE_MAX, |operator, overview| clear_obstacles(cluster, operator, overview))
}

fn wait(
    cluster: &Cluster,
    limit: Duration,
    help: impl Fn(&mut AdminClient, &Overview),
) -> Option<String> {
    let until = cluster.world.now() + limit;
    let mut operator = AdminClient::new(&cluster.traffic.config, REQUEST_TIMEOUT);
    loop {
        let rest = match operator.overview() {
            Ok(overview) => {
                let checked = check(cluster, &overview)
                    .and_then(|()| slips::check_end(cluster, &mut operator, &overview));
                let Err(rest) = checked else {
                    let loads = overview.nodes.iter().map(|node| (node.replicas, node.leaders));
                    let loads = Vec::from_iter(loads);
                    cluster.world.note(format!("balanced, with replicas and leaders {loads:?}"));
                    return None;
                };
                help(&mut operator, &overview);
                format!("{rest}; obstacles: {:?}", overview.obstacles)
            }
            Err(error) => error.to_string(),
        };
        if cluster.world.now() > until {
            return Some(format!("no balance within {limit:?}: {rest}"));
        }
        std::thread::sleep(POLL);
    }
}

/// Does what only an operator can: the balancer rests while a third of the nodes are missing, and
/// it takes no replica from a dead or draining node unless another node can have it.
fn clear_obstacles(cluster: &Cluster, operator: &mut AdminClient, overview: &Overview) {
    let replicas = overview.replicas.iter().copied().max().unwrap_or(0);
    let are_too_few = takers(cluster, overview).len() < replicas.into();
    for node in overview.nodes.iter().filter(|node| are_too_few && node.is_draining) {
        placement::operate(cluster, operator, Operation::Undrain { node: node.id });
    }
    let dead = Vec::from_iter(overview.nodes.iter().filter(|node| !cluster.is_working(node.id)));
    if are_too_few || 3 * dead.len() >= overview.nodes.len() {
        dead.iter().for_each(|node| members::forget_now(cluster, node.id));
    }
}

/// Returns the nodes that can have voters.
fn takers<'a>(cluster: &Cluster, overview: &'a Overview) -> Vec<&'a NodeView> {
    let takes =
        |node: &&NodeView| cluster.is_working(node.id) && !node.is_draining && !node.is_standby;
    overview.nodes.iter().filter(takes).collect()
}

/// Compares the overview with the groups' logs and the nodes' disks. The error says what remains.
fn check(cluster: &Cluster, overview: &Overview) -> Result<(), String> {
    let groups = cluster.checker.partitions();
    if groups.is_empty() && overview.version == 0 {
        return Ok(());
    }
    require!(overview.version > 0, "the store is split, but has no layout");
    require!(overview.partitions.len() == groups.len(), "the overview lacks partitions");
    if let Some(view) = overview.moving().next() {
        return Err(format!("partition {} moves: {:?}", view.partition.group, view.seats));
    }
    require!(overview.is_balanced(), "balancer {:?}: {:?}", overview.balancer, overview.steps);
    for view in &overview.partitions {
        check_partition(cluster, overview, view)?;
    }
    for member in cluster.working().into_iter().filter(|member| member.host.is_up()) {
        let id = member.id;
        let node = overview.node(id).ok_or_else(|| format!("the overview lacks node {id}"))?;
        require!(node.state == NodeState::Up, "node {id} counts as {:?}", node.state);
        require!(!node.is_draining || node.is_drained(), "the drain of node {id} has not ended");
        let has_seat = |view: &&PartitionView| view.seats.iter().any(|seat| seat.node == id);
        let seats = overview.partitions.iter().filter(has_seat).map(|view| view.partition.group);
        let (seats, stored) = (BTreeSet::from_iter(seats), stored_groups(member));
        require!(seats == stored, "node {id} has seats in {seats:?}, and files of {stored:?}");
    }
    Ok(())
}

fn check_partition(
    cluster: &Cluster,
    overview: &Overview,
    view: &PartitionView,
) -> Result<(), String> {
    let id = view.partition.group;
    let group = cluster.checker.partitions().into_iter().find(|own| own.partition().group == id);
    let members = group.and_then(|group| group.membership()).unwrap_or_default();
    let seats = Vec::from_iter(view.seats.iter().map(|seat| seat.node));
    require!(
        !members.is_joint() && members.ids().eq(seats.iter().copied()),
        "partition {id} has the seats {seats:?}, and the members ({members})"
    );
    let takers = takers(cluster, overview);
    let voters = Vec::from_iter(takers.iter().filter(|node| members.is_voter(node.id)));
    let databases = view.partition.scope.databases();
    let replicas = databases.iter().map(|database| overview.replicas[usize::from(database)]).max();
    let wanted = takers.len().min(replicas.unwrap_or(0).into());
    require!(
        voters.len() == wanted && members.ids().all(|id| cluster.is_working(id)),
        "partition {id} lacks {wanted} working voters: ({members})"
    );
    require!(view.replicas_up == wanted, "partition {id} shows {} replicas", view.replicas_up);
    let racks = BTreeSet::from_iter(takers.iter().filter_map(|node| cluster.rack_of(node.id)));
    let used = BTreeSet::from_iter(voters.iter().filter_map(|node| cluster.rack_of(node.id)));
    require!(
        used.len() == wanted.min(racks.len()) || view.seats.iter().any(|seat| seat.is_pinned),
        "partition {id} is only in the racks {used:?} of {racks:?}"
    );
    Ok(())
}
