//! Chooses the nodes of an export to a running server, which together have every partition.

use std::io;

use anyhow::Result;
use squall_api::partitions::{Assignment, AssignmentState, GroupId, NodeReport, Partition, Survey};

use super::Setback;
use super::node::Node;
use crate::cli::Cluster;
use crate::cli::cluster::RoundRobin;

/// A node, and the partitions that it exports.
type Share = (u64, Vec<GroupId>);

/// Connects to nodes that can export. The count of earlier `attempts` varies the choice.
pub fn connect(cluster: &Cluster, any_node: &mut RoundRobin, attempts: usize) -> Result<Node> {
    let Some(shares) = choose(cluster, attempts)? else {
        return Node::connect_to_follower(cluster, any_node);
    };
    let members = cluster.members();
    let locate = |(id, groups): Share| {
        let node = members.iter().find(|node| node.id == id);
        Ok((node.ok_or_else(|| setback(format!("node {id} is no longer a member")))?, groups))
    };
    Node::connect_to_all(cluster, &shares.into_iter().map(locate).collect::<Result<Vec<_>>>()?)
}

fn setback(reason: String) -> Setback {
    Setback::Cluster(io::Error::other(reason))
}

/// Returns `None` if the cluster was never split, or if no node reports.
fn choose(cluster: &Cluster, attempts: usize) -> Result<Option<Vec<Share>>> {
    let mut admin = cluster.admin();
    let is_split = admin.any_node_knows_split().unwrap_or(false);
    let Some(reports) = is_split.then(|| admin.partition_reports().ok()).flatten() else {
        return Ok(None);
    };
    let survey = Survey::of(reports.values());
    let (mut left, standbys) = (survey.partitions(), survey.standbys());
    let Some(NodeReport { layout, .. }) = survey.newest().filter(|_| !left.is_empty()) else {
        return Ok(None);
    };
    let mut nodes = Vec::from_iter(reports.values());
    nodes.rotate_left(attempts % reports.len());
    let mut shares = Vec::new();
    while let Some(first) = left.first() {
        let share_of = |report: &&NodeReport| {
            let id = report.node_id;
            let has = |it: &&Partition| {
                let seats = layout.assignments(it.group, it.parent);
                let stays = |seats: &[_]| is_settled(seats, id);
                seats.is_none_or(stays)
                    && report.replica(it.group).is_some_and(|own| !own.is_joining)
            };
            (id, Vec::from_iter(left.iter().filter(has).map(|partition| partition.group)))
        };
        let useful = nodes.iter().map(share_of).filter(|(_, groups)| !groups.is_empty());
        let best = useful.max_by_key(|(id, groups)| (!standbys.contains(id), groups.len()));
        let best = best.ok_or_else(|| setback(format!("no node has partition {}", first.group)))?;
        left.retain(|partition| !best.1.contains(&partition.group));
        shares.push(best);
    }
    Ok(Some(shares))
}

fn is_settled(seats: &[Assignment], id: u64) -> bool {
    seats.iter().any(|seat| seat.node == id && seat.state == AssignmentState::Settled)
}
