//! Prints steps and obstacles for an operator. An obstacle ends with its remedy.

use core::fmt::{self, Display, Formatter};

use crate::cluster::NodeId;
use crate::step::{Action, Obstacle, Reason, Shortage};

impl Display for Action {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Action::Copy { partition, to } => write!(f, "copy partition {partition} to node {to}"),
            Action::Move { partition, from, to } => {
                write!(f, "move partition {partition} from node {from} to node {to}")
            }
            Action::Drop { partition, from } => {
                write!(f, "drop the replica of partition {partition} at node {from}")
            }
            Action::TransferLeader { partition, from, to } => write!(
                f,
                "transfer the leadership of partition {partition} from node {from} to node {to}"
            ),
            Action::ChangeRootVoter { from, to } => match (from, to) {
                (Some(from), Some(to)) => {
                    write!(f, "replace node {from} with node {to} as a voter in the root group")
                }
                (Some(from), None) => write!(f, "make node {from} a learner in the root group"),
                (None, Some(to)) => write!(f, "make node {to} a voter in the root group"),
                (None, None) => f.write_str("keep the voters of the root group"),
            },
            Action::Split { database, count } => {
                write!(f, "split database {database} into {count} partitions")
            }
        }
    }
}

impl Display for Reason {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Lost { node } => write!(f, "node {node} is lost"),
            Reason::TooFewReplicas { count, wanted } => {
                write!(f, "it has {count} of {wanted} replicas at that site")
            }
            Reason::Draining { node } => write!(f, "node {node} is draining"),
            Reason::TooManyReplicas { count, wanted } => {
                write!(f, "it has {count} replicas at that site, and needs {wanted}")
            }
            Reason::TooFewRootVoters { count, wanted } => {
                write!(f, "the root group has {count} of {wanted} voters")
            }
            Reason::SharedRack { rack } => write!(f, "too many of its members are in rack {rack}"),
            Reason::UnevenLeaders => f.write_str("the leaders are spread unevenly"),
            Reason::HotLeaders { from_rate, to_rate } => write!(
                f,
                "the hot partitions that these nodes lead get {from_rate} and {to_rate} commands a \
                 second"
            ),
            Reason::UnevenReplicas => f.write_str("the replicas are spread unevenly"),
            Reason::LargePartition { partition, bytes, bytes_max } => write!(
                f,
                "partition {partition} has {}, and partition_bytes_max is {}",
                Size(*bytes),
                Size(*bytes_max)
            ),
        }
    }
}

impl Display for Obstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Outage { site, missing, nodes } => {
                match site {
                    None => f.write_str("rebalancing is suspended")?,
                    Some(site) if site.is_empty() => {
                        f.write_str("rebalancing is suspended at the standby site")?;
                    }
                    Some(site) => write!(f, "rebalancing is suspended at site {site}")?,
                }
                write!(
                    f,
                    ", because a third or more of the nodes are missing ({} of {nodes}): start {}, \
                     add nodes, or remove dead ones with `kvctl node remove`",
                    missing.len(),
                    Nodes(missing)
                )
            }
            Obstacle::NoMajority { partition, missing } if missing.is_empty() => write!(
                f,
                "partition {partition} has no replica at the active site: see `kvctl partition \
                 recover --help`"
            ),
            Obstacle::NoMajority { partition, missing } => write!(
                f,
                "partition {partition} has no quorum, so its replicas cannot change: start {}, or \
                 see `kvctl partition recover --help` if the quorum is permanently lost",
                Nodes(missing)
            ),
            Obstacle::NoRootMajority { missing } => write!(
                f,
                "the root group has no quorum, so its voters cannot change: start {}",
                Nodes(missing)
            ),
            Obstacle::MissingReplica { partition, lost: Some(node), shortage } => write!(
                f,
                "node {node} is lost, and no node can take its replica of partition \
                 {partition}{shortage}"
            ),
            Obstacle::MissingReplica { partition, lost: None, shortage } => write!(
                f,
                "partition {partition} has too few replicas, and no node can take one{shortage}"
            ),
            Obstacle::BlockedDrain { node, partition, shortage } => write!(
                f,
                "node {node} cannot be drained, because no node can take its replica of partition \
                 {partition}{shortage}"
            ),
            Obstacle::NeededForDrain { node, other } => write!(
                f,
                "node {node} cannot be drained, because the drain of node {other} needs it: add a \
                 node to that site with `kvctl node add` first"
            ),
            Obstacle::IrreplaceableRootVoter { node } => write!(
                f,
                "no node can replace node {node} as a voter in the root group: start the nodes \
                 that are down, or add one with `kvctl node add`"
            ),
            Obstacle::LastRootVoter { node } => write!(
                f,
                "node {node} cannot be drained, because it is the only voter of the root group: \
                 add another with `kvctl node add` first"
            ),
            Obstacle::TooFewNodesForRoot { node, remaining, wanted } => write!(
                f,
                "node {node} cannot be drained, because the root group needs {wanted} voters and \
                 only {remaining} would remain: add a node with `kvctl node add` first"
            ),
            Obstacle::TooManyPartitions { database, partitions_max } => write!(
                f,
                "database {database} cannot be split, because the cluster would exceed \
                 {partitions_max} partitions: raise partition_bytes_max, or delete data"
            ),
            Obstacle::UnknownNode { node } => {
                write!(f, "node {node} is not a member: `kvctl node list` shows the members")
            }
        }
    }
}

/// Continues a sentence that ends with "no node can take it".
impl Display for Shortage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Shortage::Nodes => f.write_str(": add a node to that site with `kvctl node add`"),
            Shortage::Space { bytes } => {
                write!(f, " ({}) for lack of space: free some, or add a node", Size(bytes))
            }
            Shortage::Readiness { node } => write!(f, " now: bring node {node} up, or add a node"),
        }
    }
}

struct Nodes<'a>(&'a [NodeId]);

impl Display for Nodes<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        const LISTED_MAX: usize = 8;
        f.write_str(if self.0.len() == 1 { "node" } else { "nodes" })?;
        for (index, node) in self.0.iter().take(LISTED_MAX).enumerate() {
            write!(f, "{} {node}", if index == 0 { "" } else { "," })?;
        }
        match self.0.len().saturating_sub(LISTED_MAX) {
            0 => Ok(()),
            others => write!(f, " and {others} more"),
        }
    }
}

struct Size(u64);

impl Display for Size {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
        match units.into_iter().find(|(shift, _)| self.0 >> shift > 0) {
            Some((shift, unit)) => {
                write!(f, "{:.1} {unit}", self.0 as f64 / (1u64 << shift) as f64)
            }
            None => write!(f, "{} bytes", self.0),
        }
    }
}
