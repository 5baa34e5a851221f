//! The metrics of the whole cluster, which the root's leader takes from the balancer's overview.

use prometheus_client::registry::Registry;
use squall_api::partitions::{NodeState, NodeView, Overview, PartitionView, Scope};
use squall_health::rack_dependent_partitions;

use super::{gauges_of, register_family};
use crate::node::admin::parts::Admin;

const NODE_STATES: [&str; 5] = ["up", "down", "lost", "draining", "drained"];

/// Registers nothing at any other node.
pub(super) fn register(registry: &mut Registry, admin: &Admin) {
    let Some(overview) = admin.partitions.latest_overview() else { return };
    register_totals(registry, &overview, admin.cluster_memory_limit_bytes());
    register_partitions(registry, &overview.partitions);
    // A state without nodes has a sample, too, so that a graph returns to 0.
    let nodes = NODE_STATES.map(|state| {
        let count = overview.nodes.iter().filter(|node| state_of(node) == state).count();
        (vec![("state", state.to_owned())], count as f64)
    });
    register_family(registry, "nodes", "Members in the state", nodes);
}

/// Returns one of [`NODE_STATES`].
fn state_of(node: &NodeView) -> &'static str {
    match node.state {
        _ if node.is_drained() => "drained",
        NodeState::Lost => "lost",
        NodeState::Down => "down",
        NodeState::Up if node.is_draining => "draining",
        NodeState::Up => "up",
    }
}

fn register_totals(registry: &mut Registry, overview: &Overview, memory_limit_bytes: u64) {
    let mut gauge = gauges_of(registry);
    if !overview.partitions.is_empty() {
        let bytes = overview.partitions.iter().map(|view| view.bytes).sum();
        gauge("cluster_bytes", "Memory of keys and values, of each partition once", bytes);
        gauge("cluster_memory_limit_bytes", "That sum from which writes fail", memory_limit_bytes);
    }
    gauge("replicas_missing", "Replicas that partitions lack", overview.missing_replicas() as u64);
    let dependent = rack_dependent_partitions(overview).len() as u64;
    gauge("rack_dependent_partitions", "Partitions that the loss of a rack stops", dependent);
    let moves = overview.moving().count() as u64;
    gauge("moves_in_progress", "Partitions in which a replica joins or leaves", moves);
    gauge("balance_steps", "Steps that remain after those moves", overview.steps.len() as u64);
    gauge("balance_obstacles", "What prevents further steps", overview.obstacles.len() as u64);
    gauge("balance_stalled_seconds", "Time with work but no progress", overview.stalled_seconds);
    gauge("balance_paused", "1 while the balancer is paused", overview.is_paused.into());
}

fn register_partitions(registry: &mut Registry, partitions: &[PartitionView]) {
    let label = |view: &PartitionView| ("group", view.partition.group.to_string());
    let mut gauge = |name, help, value: fn(&PartitionView) -> usize| {
        let samples = partitions.iter().map(|view| (vec![label(view)], value(view) as f64));
        register_family(registry, name, help, samples);
    };
    gauge("partition_replicas_wanted", "Voters that it should have", |view| view.replicas_wanted);
    gauge("partition_replicas_up", "Voters that respond, with the data", |view| view.replicas_up);

    let divided = partitions.iter().filter_map(|view| {
        let Scope::Slots { database, .. } = view.partition.scope else { return None };
        Some((vec![label(view), ("database", database.to_string())], 1.0))
    });
    register_family(registry, "partition_database", "The database that it divides", divided);
}
