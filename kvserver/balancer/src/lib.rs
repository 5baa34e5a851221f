//! Decides where the replicas and the leaders of partitions go.
//!
//! [`plan`] is a pure function: it reads no clock, and keeps nothing between two calls. Each stage
//! has a file, and records its steps in a working copy of the site, which the later stages read.
//!
//! The caller starts some of the steps, and then plans again. So a plan contains no step that only
//! helps after another one, such as a transfer to a replica that does not exist yet.

#![no_std]
#![forbid(unsafe_code)]
#![doc(hidden)]
#![allow(missing_docs, reason = "hidden; what a name does not say has a comment")]

extern crate alloc;

mod balance;
mod cluster;
mod display;
mod drain;
mod leaders;
mod load;
mod racks;
mod repair;
mod root;
mod site;
mod split;
mod step;
mod surplus;

use alloc::vec::Vec;

pub use self::cluster::{Cluster, Health, Holder, Node, NodeId, Partition, PartitionId};
use self::site::Site;
pub use self::step::{Action, Obstacle, Plan, Reason, Shortage, Step};

/// Returns the steps that balance `cluster`, and what prevents others.
pub fn plan(cluster: &Cluster) -> Plan {
    let mut plan = Plan::default();
    let mut sites = Vec::new();
    let mut all = Site::all(cluster);
    if let Some(outage) = all[0].outage() {
        let mut plan = Plan::obstructed_by(outage);
        repair::plan_in_outage(&mut all, &mut plan);
        return plan;
    }
    for site in all {
        match site.outage() {
            None => sites.push(site),
            Some(outage) => plan.obstacles.push(outage),
        }
    }
    for stage in [repair::plan, drain::plan, surplus::plan] {
        sites.iter_mut().for_each(|site| stage(site, &mut plan));
    }
    root::plan(cluster, &mut plan);
    sites.iter_mut().for_each(|site| racks::plan(site, &mut plan));

    // Transfers copy nothing, so they precede the moves. But they must know which replicas stay.
    let mut moves = Plan::default();
    sites.iter_mut().for_each(|site| balance::plan(site, &mut moves));
    leaders::plan(&sites[0], &mut plan);
    plan.steps.append(&mut moves.steps);

    split::plan(cluster, &mut plan);
    plan
}

/// Checks that the other nodes can take all that `node` has, with the other drains in progress.
pub fn check_drain(cluster: &Cluster, node: NodeId) -> Result<(), Obstacle> {
    root::check_drain(cluster, cluster.node(node).ok_or(Obstacle::UnknownNode { node })?)?;
    drain::check(cluster, node)
}
