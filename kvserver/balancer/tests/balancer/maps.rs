//! Builds clusters, and looks into them.

use squall_balancer::{Cluster, Health, Holder, Node, NodeId, Partition};

pub const GIB: u64 = 1 << 30;

/// Returns nodes 1 to `count` without partitions. The first three vote in the root.
pub fn cluster(count: usize) -> Cluster {
    let mut cluster = Cluster {
        nodes: Vec::new(),
        partitions: Vec::new(),
        root_voters_min: 3,
        partition_bytes_max: None,
        partitions_max: 1024,
    };
    (0..count).for_each(|index| add_node(&mut cluster).votes_in_root = index < 3);
    cluster
}

pub fn add_node(cluster: &mut Cluster) -> &mut Node {
    cluster.nodes.push(Node {
        id: cluster.nodes.last().map_or(1, |node| node.id + 1),
        standby_site: None,
        rack: None,
        weight: 1,
        health: Health::Up,
        is_draining: false,
        votes_in_root: false,
        capacity_bytes: None,
    });
    cluster.nodes.last_mut().unwrap()
}

/// Adds a partition of whole databases with 1 GiB, which its first holder leads.
pub fn add_partition<'a>(cluster: &'a mut Cluster, holders: &[NodeId]) -> &'a mut Partition {
    cluster.partitions.push(Partition {
        hot_rate: None,
        id: cluster.partitions.len() as u32,
        divided_database: None,
        bytes: GIB,
        replicas: 3,
        holders: holders.iter().copied().map(holder).collect(),
        leader: holders.first().copied(),
        is_busy: false,
    });
    cluster.partitions.last_mut().unwrap()
}

pub fn holder(node: NodeId) -> Holder {
    Holder { node, is_pinned: false, is_current: true }
}

pub fn node(cluster: &Cluster, id: NodeId) -> &Node {
    &cluster.nodes[id as usize - 1]
}

pub fn node_mut(cluster: &mut Cluster, id: NodeId) -> &mut Node {
    &mut cluster.nodes[id as usize - 1]
}

pub fn holds(partition: &Partition, node: NodeId) -> bool {
    partition.holders.iter().any(|holder| holder.node == node)
}

pub fn is_usable(node: &Node) -> bool {
    node.health == Health::Up && !node.is_draining
}

/// Returns the holders at the active site that are not lost.
pub fn voters(cluster: &Cluster, partition: &Partition) -> Vec<NodeId> {
    let nodes = partition.holders.iter().map(|holder| node(cluster, holder.node));
    nodes.filter(|n| n.standby_site.is_none() && n.health != Health::Lost).map(|n| n.id).collect()
}
