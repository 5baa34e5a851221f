//! What operators request of the balancer, and what it shows them. All of it is JSON.

use serde::{Deserialize, Serialize};

use super::{AssignmentState, GroupId, Partition, Redundancy, Setting, SettingView};

/// A change of the layout. A repetition changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Moves a replica, and pins it at its new node.
    Move {
        group: GroupId,
        from: u64,
        to: u64,
    },
    /// Undoes the move that is in progress. Refused once the new replica votes.
    Cancel {
        group: GroupId,
    },
    /// Lets the balancer move all replicas of a partition again.
    Unpin {
        group: GroupId,
    },
    /// `None` keeps a value. An empty rack restores that of the node's file.
    SetNode {
        node: u64,
        rack: Option<String>,
        weight: Option<u32>,
    },
    /// Refused if the other nodes are too few, or lack the space.
    Drain {
        node: u64,
    },
    /// Ends a drain, so that the node gets replicas again.
    Undrain {
        node: u64,
    },
    /// Counts a silent node as lost, so that it can be removed from the members. Refused if the
    /// node responds and has replicas, or if a partition would have no majority without it.
    Forget {
        node: u64,
    },
    /// Without a database, for all.
    SetReplicas {
        database: Option<u8>,
        replicas: u8,
    },
    Pause,
    Resume,
    /// Without a node, for the whole cluster. Without a value, the files apply again.
    Set {
        setting: Setting,
        node: Option<u64>,
        value: Option<u64>,
    },
    /// Without a site, the nodes' files apply again.
    SetSite {
        nodes: Vec<u64>,
        site: Option<String>,
    },
    /// Makes `node` the only member of a partition that has no quorum, with the state that the node
    /// has received for `index`.
    Rebuild {
        group: GroupId,
        node: u64,
        index: u64,
    },
}

/// The overview that an operation would lead to, or why it would be refused.
pub type Preview = Result<Overview, OperationResponse>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationResponse {
    /// The layout of this version has the change, and the cluster carries it out by itself.
    Done {
        version: u64,
    },
    /// A later attempt may succeed.
    NotNow(String),
    Refused(String),
}

/// The partitions on the nodes, and what the balancer makes of them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The root's leader, which has made the overview. With `None` another node has made it from
    /// what it could reach, and the balancer does not run.
    pub balancer: Option<u64>,
    /// The version of the layout. It is 0 in a cluster that has none, where nothing is balanced.
    pub version: u64,
    pub is_paused: bool,
    /// By database.
    pub replicas: Vec<u8>,
    /// The members of the root, by id.
    pub nodes: Vec<NodeView>,
    /// In the order of their keys. A cluster that was never split has none.
    pub partitions: Vec<PartitionView>,
    /// The steps that remain after those in progress, in their order.
    pub steps: Vec<StepView>,
    /// What prevents further steps, as sentences for an operator.
    pub obstacles: Vec<String>,
    /// For how long there has been work without progress; 0 without work.
    pub stalled_seconds: u64,
    /// Of the root, and then of each partition. Empty from an earlier release, as is `settings`.
    pub redundancy: Vec<Redundancy>,
    pub settings: Vec<SettingView>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeView {
    pub id: u64,
    pub state: NodeState,
    pub is_draining: bool,
    pub votes_in_root: bool,
    pub rack: Option<String>,
    pub site: Option<String>,
    pub is_standby: bool,
    pub weight: u32,
    /// Its seats, with those that join or leave.
    pub replicas: usize,
    /// The partitions that it leads.
    pub leaders: usize,
    /// The memory of their keys and values, once all that join have arrived.
    pub bytes: u64,
    /// What it can hold, by `memory_bytes_max` and its disk; `None` if unknown.
    pub capacity_bytes: Option<u64>,
    /// Of a node that is down: the time until it counts as lost.
    #[serde(default)]
    pub lost_in_seconds: Option<u64>,
}

impl NodeView {
    /// Whether a drain has ended, so that the node can be removed.
    pub fn is_drained(&self) -> bool {
        self.is_draining && self.replicas == 0 && !self.votes_in_root
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Up,
    /// It has not responded, and is expected back.
    Down,
    /// Its replicas are made again elsewhere.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionView {
    pub partition: Partition,
    pub leader: Option<u64>,
    pub keys: u64,
    pub bytes: u64,
    /// Counts its changes, so two overviews give a rate.
    pub revision: u64,
    /// As in [`Redundancy`]: the voters that it should have, and those that are ready.
    pub replicas_wanted: usize,
    pub replicas_up: usize,
    /// By node.
    pub seats: Vec<AssignmentView>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AssignmentView {
    pub node: u64,
    pub state: AssignmentState,
    pub is_pinned: bool,
    /// As the partition's leader reports it.
    pub is_voter: bool,
    /// The node responds, and its replica has the data.
    pub is_up: bool,
    /// While the leader sends it a snapshot.
    pub transfer: Option<Transfer>,
}

/// A snapshot on its way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub to: u64,
    pub sent_bytes: u64,
    pub total_bytes: u64,
}

/// One step of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepView {
    pub kind: StepKind,
    /// The root for a change of its voters; `None` for a split.
    pub group: Option<GroupId>,
    pub from: Option<u64>,
    pub to: Option<u64>,
    /// What it copies.
    pub bytes: u64,
    /// Such as `move partition 3 from node 1 to node 4`.
    pub action: String,
    /// Such as `node 1 is draining`.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    Copy,
    Move,
    Drop,
    TransferLeader,
    ChangeRootVoter,
    Split,
}

impl Overview {
    pub fn node(&self, id: u64) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the partitions in which a replica joins or leaves.
    pub fn moving(&self) -> impl Iterator<Item = &PartitionView> {
        let moves = |assignment: &AssignmentView| assignment.state != AssignmentState::Settled;
        self.partitions.iter().filter(move |view| view.seats.iter().any(moves))
    }

    /// Whether the balancer runs, and has no step in progress or planned.
    pub fn is_balanced(&self) -> bool {
        self.balancer.is_some() && self.steps.is_empty() && self.moving().next().is_none()
    }

    /// Says what keeps the cluster from being whole, apart from the balancer's steps.
    pub fn shortfalls(&self) -> Vec<String> {
        self.shortfalls_by(&self.redundancy)
    }

    /// As [`Self::shortfalls`], for the overview of an earlier release, which lacks the `groups`.
    pub fn shortfalls_by(&self, groups: &[Redundancy]) -> Vec<String> {
        let Some((root, partitions)) = groups.split_first() else { return Vec::new() };
        let of_node = |node: &NodeView| {
            let id = node.id;
            // An absent voter raises a group's quorum, even if the group has enough other voters.
            let votes = node.votes_in_root || groups.iter().any(|it| it.voters.contains(&id));
            Some(match (node.state, node.lost_in_seconds) {
                _ if root.ready.contains(&id) || (node.is_drained() && !votes) => return None,
                // Only the replicas of partitions are made again.
                (NodeState::Lost, _) if !votes && !partitions.is_empty() => return None,
                (NodeState::Up, _) => format!("node {id} has not caught up"),
                (NodeState::Down, Some(seconds)) if node.replicas > 0 => format!(
                    "node {id} does not respond; its replicas are made again in {seconds} s, or at \
                 once after `kvctl node remove {id}`"
                ),
                _ => {
                    format!("node {id} does not respond; start it, or run `kvctl node remove {id}`")
                }
            })
        };
        let of_partitions = |lack: &str, lacks: fn(&Redundancy) -> bool| {
            let groups = partitions.iter().filter(|it| lacks(it)).map(|it| it.group.to_string());
            let groups = Vec::from_iter(groups);
            (!groups.is_empty()).then(|| format!("partitions {lack}: {}", groups.join(" ")))
        };
        let lacks = [
            of_partitions("without a leader", |it| it.leader.is_none()),
            of_partitions("that lack a replica", |it| it.leader.is_some() && !it.is_full()),
            of_partitions("that lack a standby replica", |it| {
                it.standbys_ready < it.standbys_wanted
            }),
        ];
        self.nodes.iter().filter_map(of_node).chain(lacks.into_iter().flatten()).collect()
    }

    /// Counts the replicas that the partitions lack.
    pub fn missing_replicas(&self) -> usize {
        let missing = |view: &PartitionView| view.replicas_wanted.saturating_sub(view.replicas_up);
        self.partitions.iter().map(missing).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group whose voters 1 to 3 are ready, and suffice.
    fn group(id: u8, voters: &[u64]) -> Redundancy {
        Redundancy {
            group: GroupId::new(id).unwrap(),
            leader: Some(1),
            voters: voters.to_vec(),
            learners: Vec::new(),
            ready: vec![1, 2, 3],
            voters_wanted: 3,
            standbys_ready: 0,
            standbys_wanted: 0,
            is_changing_members: false,
            progress: 0,
        }
    }

    #[test]
    fn absent_node_is_missed_while_it_votes_in_a_partition() {
        for (state, is_draining) in [(NodeState::Lost, false), (NodeState::Down, true)] {
            let absent = NodeView {
                id: 4,
                state,
                is_draining,
                votes_in_root: false,
                rack: None,
                site: None,
                is_standby: false,
                weight: 1,
                replicas: 0,
                leaders: 0,
                bytes: 0,
                capacity_bytes: None,
                lost_in_seconds: None,
            };
            let overview = Overview { nodes: vec![absent], ..Overview::default() };
            let with = |voters| overview.shortfalls_by(&[group(0, &[1, 2, 3]), group(1, voters)]);
            assert!(with(&[1, 2, 3]).is_empty());
            assert_eq!(
                with(&[1, 2, 3, 4]),
                ["node 4 does not respond; start it, or run `kvctl node remove 4`"]
            );
        }
    }
}
