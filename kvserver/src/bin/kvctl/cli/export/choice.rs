//! Chooses the node of an export to a running server: `EXPORT` needs one with every partition.

use anyhow::{Result, bail};
use squall_api::partitions::{NodeReport, SeatState};
use squall_client::config::NodeConfig;

use super::Unfit;
use super::node::Node;
use crate::cli::Cluster;
use crate::cli::cluster::RoundRobin;

const NO_NODE: &str = "no node has every partition, which --to needs; export to a file, or first \
    raise the replicas to the number of nodes with `kvctl database set`";

/// Connects to a node that can export. The count of earlier `attempts` varies the first choice.
pub fn connect(cluster: &Cluster, any_node: &mut RoundRobin, attempts: usize) -> Result<Node> {
    let Some(mut nodes) = nodes_with_everything(cluster) else {
        return Node::connect_to_follower(cluster, any_node);
    };
    let Some(first) = attempts.checked_rem(nodes.len()) else { bail!(Unfit(NO_NODE.into())) };
    nodes.rotate_left(first);
    let connected = Node::connect_to(cluster, &nodes[0]);
    nodes[1..]
        .iter()
        .fold(connected, |so_far, node| so_far.or_else(|_| Node::connect_to(cluster, node)))
}

/// Returns `None` if all nodes of the file have every partition, or if no node reports.
fn nodes_with_everything(cluster: &Cluster) -> Option<Vec<NodeConfig>> {
    let mut admin = cluster.admin();
    if !admin.any_node_knows_split().ok()? {
        return None;
    }
    let reports = admin.partition_reports().ok()?.into_values();
    let NodeReport { map, layout, .. } = reports.max_by_key(|report| report.layout.version)?;
    let has_everything = |node: &NodeConfig| {
        let partitions = map.partitions().into_iter();
        partitions.filter_map(|it| layout.seats(it.group, it.parent)).all(|seats| {
            seats.iter().any(|seat| seat.node == node.id && seat.state == SeatState::Settled)
        })
    };
    if cluster.config.nodes.iter().all(has_everything) {
        return None;
    }
    Some(cluster.members().into_iter().filter(has_everything).collect())
}
