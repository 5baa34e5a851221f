//! The balancer's output. `display.rs` prints it for an operator.

use alloc::string::String;
use alloc::vec::Vec;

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
    /// Adds a replica, and then removes the replica on node `from`, which may be lost.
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
pub enum Reason {
    Lost {
        node: NodeId,
    },
    TooFewReplicas {
        count: usize,
        wanted: usize,
    },
    Draining {
        node: NodeId,
    },
    TooManyReplicas {
        count: usize,
        wanted: usize,
    },
    TooFewRootVoters {
        count: usize,
        wanted: usize,
    },
    SharedRack {
        rack: String,
    },
    UnevenLeaders,
    /// The rates are the commands per second of the hot partitions that two nodes lead.
    HotLeaders {
        from_rate: u64,
        to_rate: u64,
    },
    UnevenReplicas,
    LargePartition {
        partition: PartitionId,
        bytes: u64,
        bytes_max: u64,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// A third or more of a site's nodes are missing. `site` is `None` for the active one.
    Outage {
        site: Option<String>,
        missing: Vec<NodeId>,
        nodes: usize,
    },
    /// The partition needs a step, but cannot change its members.
    NoMajority {
        partition: PartitionId,
        missing: Vec<NodeId>,
    },
    NoRootMajority {
        missing: Vec<NodeId>,
    },
    /// `partition` is the first one that lacks a replica for this cause.
    MissingReplica {
        partition: PartitionId,
        lost: Option<NodeId>,
        shortage: Shortage,
    },
    /// `partition` is the first one that cannot leave the node.
    BlockedDrain {
        node: NodeId,
        partition: PartitionId,
        shortage: Shortage,
    },
    /// A drain of `node` would block the drain of `other`.
    NeededForDrain {
        node: NodeId,
        other: NodeId,
    },
    /// The node is lost or draining, and no learner can take its vote.
    IrreplaceableRootVoter {
        node: NodeId,
    },
    LastRootVoter {
        node: NodeId,
    },
    /// A drain would leave only `remaining` nodes that can vote in the root.
    TooFewNodesForRoot {
        node: NodeId,
        remaining: usize,
        wanted: usize,
    },
    /// A split is due, but would exceed `partitions_max`.
    TooManyPartitions {
        database: u8,
        partitions_max: usize,
    },
    UnknownNode {
        node: NodeId,
    },
}

/// Why no node of a site can take a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Each node has a replica already, is draining or is lost.
    Nodes,
    Space {
        bytes: u64,
    },
    /// This node could take it, but is down or unready.
    Readiness {
        node: NodeId,
    },
}

impl Action {
    pub(crate) fn partition(self) -> Option<PartitionId> {
        match self {
            Action::Copy { partition, .. }
            | Action::Move { partition, .. }
            | Action::Drop { partition, .. }
            | Action::TransferLeader { partition, .. } => Some(partition),
            Action::ChangeRootVoter { .. } | Action::Split { .. } => None,
        }
    }
}

impl Plan {
    pub(crate) fn obstructed_by(obstacle: Obstacle) -> Self {
        Plan { steps: Vec::new(), obstacles: Vec::from([obstacle]) }
    }

    pub(crate) fn add(&mut self, action: Action, reason: Reason) {
        self.steps.push(Step { action, reason });
    }

    /// Adds `obstacle`, unless the plan has one with the same cause.
    pub(crate) fn report(&mut self, obstacle: Obstacle) {
        use Obstacle::{BlockedDrain, MissingReplica};
        let has_same_cause = |other: &Obstacle| match (other, &obstacle) {
            (MissingReplica { lost: a, .. }, MissingReplica { lost: b, .. }) => a == b,
            (BlockedDrain { node: a, .. }, BlockedDrain { node: b, .. }) => a == b,
            (a, b) => a == b,
        };
        if !self.obstacles.iter().any(has_same_cause) {
            self.obstacles.push(obstacle);
        }
    }
}
