//! The balancer's input: the nodes, and the partitions that they hold.

use alloc::string::String;
use alloc::vec::Vec;

pub type NodeId = u64;
pub type PartitionId = u32;

#[derive(Clone, Debug, PartialEq)]
pub struct Cluster {
    /// Invariant: the ids ascend.
    pub nodes: Vec<Node>,
    pub partitions: Vec<Partition>,
    /// The fewest voters that the root should have, as far as there are nodes.
    pub root_voters_min: usize,
    /// A partition of a divided database is split above this size; never with `None`.
    pub partition_bytes_max: Option<u64>,
    /// No split leads to more partitions.
    pub partitions_max: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub id: NodeId,
    /// `None` at the site of the voters. Each standby site gets its own replicas, which do not
    /// vote or lead.
    pub standby_site: Option<String>,
    /// A node without one counts as a rack of its own.
    pub rack: Option<String>,
    /// The node's relative share of the replicas; at least 1.
    pub weight: u32,
    pub health: Health,
    pub is_draining: bool,
    pub votes_in_root: bool,
    /// The most that its partitions may have together; unlimited with `None`.
    pub capacity_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Up,
    /// The node responds, but takes no new replica, vote or leadership now: it has just started, is
    /// about to stop, or has a full disk. It is not missing.
    Unready,
    /// The node is missing, and expected back.
    Down,
    /// The node is missing, and its replicas must be replaced.
    Lost,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Partition {
    pub id: PartitionId,
    /// The database of which it has some slots; `None` if it has whole databases.
    pub divided_database: Option<u8>,
    pub bytes: u64,
    /// The commands per second of a *hot* partition, whose leader is placed by them; else `None`.
    pub hot_rate: Option<u64>,
    /// The replicas that it should have at each site.
    pub replicas: usize,
    /// The nodes that will have the replicas once the partition's change in progress has ended. A
    /// holder that is not among the nodes counts as lost.
    pub holders: Vec<Holder>,
    pub leader: Option<NodeId>,
    /// A move or a split is in progress, so no step may concern it. It counts for the loads.
    pub is_busy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    pub node: NodeId,
    /// The replica is not moved to separate racks or to rebalance.
    pub is_pinned: bool,
    /// The replica has caught up, so it can lead.
    pub is_current: bool,
}

impl Cluster {
    pub(crate) fn node(&self, id: NodeId) -> Option<&Node> {
        let index = self.nodes.binary_search_by_key(&id, |node| node.id).ok()?;
        Some(&self.nodes[index])
    }

    pub(crate) fn health_of(&self, id: NodeId) -> Health {
        self.node(id).map_or(Health::Lost, |node| node.health)
    }

    /// Whether `partition` allows steps that only improve the placement.
    pub(crate) fn is_calm(&self, partition: &Partition) -> bool {
        let is_down = |holder: &Holder| self.health_of(holder.node) == Health::Down;
        !partition.is_busy && partition.leader.is_some() && !partition.holders.iter().any(is_down)
    }
}

impl Node {
    /// Whether it takes a new replica, vote or leadership.
    pub(crate) fn is_available(&self) -> bool {
        self.health == Health::Up && !self.is_draining
    }

    /// Whether its replicas and its vote must go to other nodes.
    pub(crate) fn is_departing(&self) -> bool {
        self.health == Health::Lost || self.is_draining
    }
}

impl Health {
    pub(crate) fn is_missing(self) -> bool {
        matches!(self, Health::Down | Health::Lost)
    }
}

pub(crate) fn is_majority(part: usize, whole: usize) -> bool {
    2 * part > whole
}
