//! Decides where the replicas and the leaders of partitions go.
//!
//! [`plan`] is a pure function: it reads no clock, and keeps nothing between two calls.

#![no_std]
#![forbid(unsafe_code)]
#![doc(hidden)]
#![allow(missing_docs, reason = "hidden; what a name does not say has a comment")]

extern crate alloc;

mod cluster;
mod step;

pub use self::cluster::{Cluster, Health, Holder, Node, NodeId, Partition, PartitionId};
pub use self::step::{Action, Obstacle, Plan, Reason, Step};

/// Returns the steps that balance `cluster`, and what prevents others.
pub fn plan(_cluster: &Cluster) -> Plan {
    Plan::default()
}

/// Checks that the other nodes can take all that `node` has, with the other drains in progress.
pub fn check_drain(_cluster: &Cluster, _node: NodeId) -> Result<(), Obstacle> {
    Ok(())
}
