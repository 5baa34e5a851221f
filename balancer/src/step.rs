//! The balancer's output. Each type prints itself for an operator.

use alloc::vec::Vec;
use core::fmt;

use crate::cluster::{NodeId, PartitionId};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The most urgent comes first.
    pub steps: Vec<Step>,
    pub obstacles: Vec<Obstacle>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub action: Action,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Adds a replica.
    Copy {
        partition: PartitionId,
        to: NodeId,
    },
    /// Adds a replica, and then removes that of `from`, which may be lost.
    Move {
        partition: PartitionId,
        from: NodeId,
        to: NodeId,
    },
    /// Removes a replica beyond the partition's number.
    Drop {
        partition: PartitionId,
        from: NodeId,
    },
    TransferLeader {
        partition: PartitionId,
        from: NodeId,
        to: NodeId,
    },
    /// In the root, `from` becomes a learner, and `to` a voter. At least one is set.
    ChangeRootVoter {
        from: Option<NodeId>,
        to: Option<NodeId>,
    },
    /// Gives a database `count` partitions, twice as many as before.
    Split {
        database: u8,
        count: usize,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum Reason {}

#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}
