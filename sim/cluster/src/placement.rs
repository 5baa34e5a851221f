//! Moves, drains and loses nodes' replicas, with `kvctl`'s requests. Called by `faults.rs`.

use crate::cluster::{Cluster, Member};
use crate::plan::{PlacementFault, Target, Victims};
use crate::{balance, lock, members, slips};
use squall_api::partitions::{GroupId, NodeState, Operation, Overview, PartitionView};
use squall_kvserver::admin_client::AdminClient;
use squall_kvserver::config::ConfigFile;
use squall_raft::core::types::NodeId;
use squall_sim::Random;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a run in which the cluster may have a layout.
#[derive(Debug)]
pub struct Placement {
    pub racks: Option<u64>,
    /// The node whose file is out of date.
    stale: Option<NodeId>,
    /// `kvctl config set` has succeeded.
    pub has_chosen: AtomicBool,
    lost_after_ms: u64,
    move_bytes_per_second: u64,
}

/// The parties of the operator's latest move or drain.
#[derive(Debug, Clone, Copy, Default)]
pub struct Parties {
    group: Option<GroupId>,
    source: Option<NodeId>,
    destination: Option<NodeId>,
}

impl Placement {
    pub fn draw(racks: Option<u64>, stale: Option<NodeId>, random: &mut Random) -> Self {
        Self {
            racks,
            stale,
            has_chosen: AtomicBool::new(false),
            lost_after_ms: *random.choice(&[2_000, 4_000, 8_000]),
            // A partition has a few KiB, so the lower rates make a copy last seconds.
            move_bytes_per_second: *random.choice(&[2 << 10, 16 << 10, 64 << 20, 64 << 20]),
        }
    }
}

/// Adds the keys of the layout to a node's file.
pub fn configure(cluster: &Cluster, id: NodeId, file: &mut ConfigFile) {
    let Some(placement) = &cluster.placement else { return };
    file.server.lost_after_ms = placement.lost_after_ms;
    file.server.move_bytes_per_second = placement.move_bytes_per_second;
    file.server.nodes.entry(id).or_default().rack = cluster.rack_of(id).map(|n| format!("rack{n}"));
    if placement.stale == Some(id) {
        slips::make_stale(file);
    }
}

pub fn inject(cluster: &Arc<Cluster>, fault: PlacementFault) {
    use PlacementFault::*;
    let id = |target| cluster.find(target).id;
    match fault {
        StartRacks(_) => {}
        Slip(slip) => slips::inject(cluster, slip),
        Grow(count) => members::grow(cluster, count),
        Move(database) | MoveLeader(database) => {
            in_background(cluster, move |cluster, operator| {
                let chosen = operator.overview().ok().and_then(|overview| {
                    choose_move(cluster, &overview, database, fault == MoveLeader(database))
                });
                if chosen.is_some_and(|chosen| operate(cluster, operator, chosen)) {
                    cluster.world.count_fault("move");
                }
            })
        }
        Drain(node) => {
            *lock(&cluster.parties) = Parties { source: Some(id(node)), ..Parties::default() };
            request(cluster, "drain", Operation::Drain { node: id(node) });
        }
        Undrain(node) => request(cluster, "drain ended", Operation::Undrain { node: id(node) }),
        Weigh(node, weight) => {
            let operation = Operation::SetNode { node: id(node), rack: None, weight: Some(weight) };
            request(cluster, "weight set", operation);
        }
        SetReplicas(replicas) => {
            request(cluster, "replicas set", Operation::SetReplicas { database: None, replicas });
        }
        Lose(victims) => lose(cluster, &resolve(cluster, victims)),
        LoseFor(victims, time) => {
            cluster.world.count_fault("loss and return");
            resolve(cluster, victims).iter().for_each(|member| cluster.power_off(member, time));
        }
        Forget(node) => members::forget(cluster, cluster.find(node)),
        ExpectBalance(limit) => balance::expect(cluster, limit),
    }
}

/// Requests a change of the layout, and returns whether the root has recorded it.
pub fn operate(cluster: &Cluster, operator: &mut AdminClient, operation: Operation) -> bool {
    let result = operator.operate(operation.clone());
    let text = result.as_ref().map_or_else(ToString::to_string, |_| "done".to_owned());
    cluster.world.note(format!("operator: {operation:?}: {text}"));
    result.is_ok()
}

pub fn in_background(
    cluster: &Arc<Cluster>,
    act: impl FnOnce(&Arc<Cluster>, &mut AdminClient) + Send + 'static,
) {
    let cluster = Arc::clone(cluster);
    squall_hook::spawn(move || {
        let _running = cluster.requests.read();
        act(&cluster, &mut AdminClient::new(&cluster.traffic.config, REQUEST_TIMEOUT));
    });
}

fn request(cluster: &Arc<Cluster>, fault: &'static str, operation: Operation) {
    in_background(cluster, move |cluster, operator| {
        if operate(cluster, operator, operation) {
            cluster.world.count_fault(fault);
        }
    });
}

fn choose_move(
    cluster: &Cluster,
    overview: &Overview,
    database: u8,
    is_of_leader: bool,
) -> Option<Operation> {
    let mut random = cluster.world.random(&format!("move at {:?}", cluster.world.now()));
    let has_database =
        |view: &&PartitionView| view.partition.scope.databases().iter().any(|own| own == database);
    let view = pick(overview.partitions.iter().filter(has_database), &mut random)?;
    let seated = || view.seats.iter().map(|seat| seat.node);
    let from = if is_of_leader { view.leader } else { pick(seated(), &mut random) }?;
    let up = overview.nodes.iter().filter(|node| node.state == NodeState::Up).map(|node| node.id);
    let to = pick(up.filter(|id| seated().all(|other| other != *id)), &mut random)?;
    let group = view.partition.group;
    *lock(&cluster.parties) =
        Parties { group: Some(group), source: Some(from), destination: Some(to) };
    Some(Operation::Move { group, from, to })
}

fn pick<T>(items: impl Iterator<Item = T>, random: &mut Random) -> Option<T> {
    let mut items = Vec::from_iter(items);
    random.shuffle(&mut items);
    items.pop()
}

/// Returns the node that has a role in the operator's latest move, or else in one of the balancer.
pub fn find_party(cluster: &Cluster, role: Target) -> Option<NodeId> {
    let (parties, groups) = (*lock(&cluster.parties), cluster.checker.partitions());
    let learner_of = |index: usize| {
        let members = groups[index].membership()?;
        Some((index, members.ids().find(|id| !members.is_voter(*id))?))
    };
    let (busy, learner) = (0..groups.len()).find_map(learner_of).unzip();
    let named = groups.iter().position(|own| Some(own.partition().group) == parties.group);
    match role {
        Target::Source => parties.source,
        Target::Destination => parties.destination.or(learner),
        _ => groups.get(named.or(busy).unwrap_or(0))?.leader(),
    }
}

fn resolve(cluster: &Cluster, victims: Victims) -> Vec<&Arc<Member>> {
    match victims {
        Victims::One(target) => vec![cluster.find(target)],
        Victims::Rack(rack) => {
            cluster.members.iter().filter(|own| cluster.rack_of(own.id) == Some(rack)).collect()
        }
        Victims::RootMajority => {
            let mut voters = cluster.voters();
            voters.sort_by_key(|voter| Some(voter.id) != cluster.checker.leader());
            voters.truncate(voters.len() / 2 + 1);
            voters
        }
    }
}

fn lose(cluster: &Cluster, victims: &[&Arc<Member>]) {
    let ids = Vec::from_iter(victims.iter().map(|member| member.id));
    if !cluster.is_operator_idle() || !cluster.can_spare(&ids) {
        return cluster.world.note(format!("the cluster cannot spare the nodes {ids:?}"));
    }
    for member in victims.iter().filter(|member| cluster.is_working(member.id)) {
        cluster.world.count_fault("loss");
        member.is_gone.store(true, Relaxed);
        member.retired.store(true, Relaxed);
        member.host.power_off();
    }
}
