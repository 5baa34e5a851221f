//! The working copy of one site: its nodes, and their replicas with the planned changes.
//!
//! The stages read it and record their steps in it. It decides nothing but the best node for a new
//! replica. Nodes and partitions are named by their indexes here.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::cluster::{Cluster, Health, Holder, Node, NodeId, Partition, is_majority};
use crate::load::{self, Demand, Load};
use crate::step::{Action, Obstacle, Shortage};

pub struct Site<'a> {
    /// `None` for the active site.
    name: Option<&'a str>,
    pub hosts: Vec<Host<'a>>,
    /// One group for each partition of the cluster.
    pub groups: Vec<Group<'a>>,
    pub classes: usize,
}

/// A node with its load. Whichever steps run, the load stays between `least` and `most`.
pub struct Host<'a> {
    pub node: &'a Node,
    /// The index of the first host in its rack.
    pub rack: usize,
    /// The replicas that stay.
    pub least: Load,
    /// The load including the replicas that arrive or leave.
    pub most: Load,
}

/// The replicas of a partition at this site.
pub struct Group<'a> {
    pub partition: &'a Partition,
    pub demand: Demand,
    /// Invariant: a host has at most one, so no step reverts another.
    pub replicas: Vec<Replica>,
    /// The nodes that hold one too, but are no members any more. Steps remove them from here.
    pub former_members: Vec<NodeId>,
    /// The group allows steps that separate racks or rebalance.
    pub is_calm: bool,
    /// Set if no step is possible for lack of a majority.
    pub no_majority: Option<Obstacle>,
}

#[derive(Clone, Copy)]
pub struct Replica {
    pub host: usize,
    pub fate: Fate,
    pub is_pinned: bool,
    pub is_current: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fate {
    Stays,
    Arrives,
    Leaves,
}

impl<'a> Site<'a> {
    /// Returns the active site, followed by the standby sites.
    pub fn all(cluster: &'a Cluster) -> Vec<Self> {
        let names = cluster.nodes.iter().map(|node| node.standby_site.as_deref());
        let names: BTreeSet<_> = names.chain([None]).collect();
        let (demands, classes) = load::demands(cluster);
        let mut sites: Vec<_> =
            names.into_iter().map(|name| Site::new(cluster, name, classes)).collect();
        for (index, (partition, demand)) in cluster.partitions.iter().zip(demands).enumerate() {
            sites.iter_mut().for_each(|site| site.add_group(partition, demand));
            // The site of a former member is unknown. It is probably one that lacks a replica.
            for holder in partition.holders.iter().filter(|h| cluster.node(h.node).is_none()) {
                let is_short = |site: &Site| {
                    site.groups[index].count() < partition.replicas.min(site.hosts.len())
                };
                let site = sites.iter().position(is_short).unwrap_or(0);
                sites[site].groups[index].former_members.push(holder.node);
            }
            let no_majority = sites[0].no_majority(index);
            let is_calm = cluster.is_calm(partition) && sites[0].missing(index).is_empty();
            for site in &mut sites {
                site.groups[index].is_calm =
                    is_calm && no_majority.is_none() && site.missing(index).is_empty();
                site.groups[index].no_majority = no_majority.clone();
            }
        }
        sites
    }

    fn new(cluster: &'a Cluster, name: Option<&'a str>, classes: usize) -> Self {
        let nodes = cluster.nodes.iter().filter(|node| node.standby_site.as_deref() == name);
        let mut racks = BTreeMap::new();
        let hosts = nodes.enumerate().map(|(index, node)| Host {
            node,
            rack: node.rack.as_ref().map_or(index, |rack| *racks.entry(rack).or_insert(index)),
            least: Load::new(node.weight, classes),
            most: Load::new(node.weight, classes),
        });
        Site { name, hosts: hosts.collect(), groups: Vec::new(), classes }
    }

    fn add_group(&mut self, partition: &'a Partition, demand: Demand) {
        let mut replicas = Vec::new();
        for &Holder { node, is_pinned, is_current } in &partition.holders {
            let Some(host) = self.host_of(node) else { continue };
            replicas.push(Replica { host, fate: Fate::Stays, is_pinned, is_current });
            self.hosts[host].least.add(demand);
            self.hosts[host].most.add(demand);
        }
        self.groups.push(Group {
            partition,
            demand,
            replicas,
            former_members: Vec::new(),
            is_calm: false,
            no_majority: None,
        });
    }

    pub fn is_active(&self) -> bool {
        self.name.is_none()
    }

    pub fn host_of(&self, node: NodeId) -> Option<usize> {
        self.hosts.binary_search_by_key(&node, |host| host.node.id).ok()
    }

    /// Reports if a third or more of the nodes are missing. The cause is then probably the network,
    /// and new replicas would overload the remaining nodes.
    pub fn outage(&self) -> Option<Obstacle> {
        let is_used = |host: &&Host| {
            host.node.votes_in_root || host.most.counts.iter().any(|count| *count > 0)
        };
        let used = self.hosts.iter().filter(is_used).map(|host| host.node);
        let missing: Vec<_> = used.filter(|n| n.health.is_missing()).map(|n| n.id).collect();
        let present = self.hosts.iter().filter(|host| !host.node.health.is_missing()).count();
        let nodes = present + missing.len();
        let is_outage = !missing.is_empty() && 3 * missing.len() >= nodes;
        is_outage.then(|| Obstacle::Outage { site: self.name.map(Into::into), missing, nodes })
    }

    fn missing(&self, group: usize) -> Vec<NodeId> {
        let missing = self.nodes_of(group).filter(|node| node.health.is_missing());
        missing.map(|node| node.id).chain(self.groups[group].former_members.clone()).collect()
    }

    fn no_majority(&self, group: usize) -> Option<Obstacle> {
        let (missing, group) = (self.missing(group), &self.groups[group]);
        let has_majority = is_majority(group.count() - missing.len(), group.count());
        (!has_majority).then_some(Obstacle::NoMajority { partition: group.partition.id, missing })
    }

    /// Returns the members that have a replica of `group` after the steps so far.
    pub fn nodes_of(&self, group: usize) -> impl Iterator<Item = &'a Node> {
        self.groups[group].planned().map(|replica| self.hosts[replica.host].node)
    }

    /// Counts the replicas in the rack of `host` that remain once losses and drains are handled.
    pub fn count_in_rack(&self, group: usize, host: usize) -> usize {
        let hosts = self.groups[group].planned().map(|replica| &self.hosts[replica.host]);
        hosts.filter(|h| h.rack == self.hosts[host].rack && !h.node.is_departing()).count()
    }

    pub fn can_take(&self, group: usize, host: usize) -> bool {
        let (group, Host { node, most, .. }) = (&self.groups[group], &self.hosts[host]);
        node.is_available()
            && !group.involves(host)
            && most.has_room(group.demand, node.capacity_bytes)
    }

    /// Returns the host for a new replica: in the rack with the fewest, and there the lightest.
    pub fn best_target(&self, group: usize) -> Result<usize, Shortage> {
        let demand = self.groups[group].demand;
        let targets = (0..self.hosts.len()).filter(|host| self.can_take(group, *host));
        let rank = |host| (self.count_in_rack(group, host), self.hosts[host].most.cost(demand));
        least_by(targets, rank).ok_or_else(|| self.shortage(group))
    }

    fn shortage(&self, group: usize) -> Shortage {
        let group = &self.groups[group];
        let mut shortage = Shortage::Nodes;
        for (index, Host { node, most, .. }) in self.hosts.iter().enumerate() {
            if group.involves(index) || node.is_departing() {
                continue;
            }
            if most.has_room(group.demand, node.capacity_bytes) {
                return Shortage::Readiness { node: node.id };
            }
            shortage = Shortage::Space { bytes: group.demand.bytes };
        }
        shortage
    }

    pub fn copy(&mut self, group: usize, to: usize) -> Action {
        let group = &mut self.groups[group];
        debug_assert!(!group.involves(to));
        let replica =
            Replica { host: to, fate: Fate::Arrives, is_pinned: false, is_current: false };
        group.replicas.push(replica);
        self.hosts[to].most.add(group.demand);
        Action::Copy { partition: group.partition.id, to: self.hosts[to].node.id }
    }

    pub fn drop(&mut self, group: usize, from: NodeId) -> Action {
        let (host, group) = (self.host_of(from), &mut self.groups[group]);
        group.former_members.retain(|node| *node != from);
        if let Some(replica) = group.replicas.iter_mut().find(|r| Some(r.host) == host) {
            debug_assert_eq!(replica.fate, Fate::Stays);
            replica.fate = Fate::Leaves;
            self.hosts[replica.host].least.remove(group.demand);
        }
        Action::Drop { partition: group.partition.id, from }
    }

    pub fn relocate(&mut self, group: usize, from: NodeId, to: usize) -> Action {
        self.copy(group, to);
        self.drop(group, from);
        let partition = self.groups[group].partition.id;
        Action::Move { partition, from, to: self.hosts[to].node.id }
    }
}

impl Group<'_> {
    /// Returns the replicas at members after the steps so far.
    pub fn planned(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.fate != Fate::Leaves)
    }

    pub fn staying(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.fate == Fate::Stays)
    }

    /// Counts the replicas after the steps so far, including the lost ones.
    pub fn count(&self) -> usize {
        self.planned().count() + self.former_members.len()
    }

    /// Whether none of its replicas is moving, or planned to.
    pub fn is_at_rest(&self) -> bool {
        !self.partition.is_busy && self.staying().count() == self.replicas.len()
    }

    pub fn involves(&self, host: usize) -> bool {
        self.replicas.iter().any(|replica| replica.host == host)
    }

    /// Returns a node whose replica is lost, and which no step replaces yet.
    pub fn lost_holder(&self, hosts: &[Host]) -> Option<NodeId> {
        let mut nodes = self.staying().map(|replica| hosts[replica.host].node);
        let lost = nodes.find(|node| node.health == Health::Lost).map(|node| node.id);
        self.former_members.first().copied().or(lost)
    }
}

/// Returns the first item with the least rank, which may contain floats.
pub fn least_by<T: Copy, R: PartialOrd>(
    items: impl Iterator<Item = T>,
    rank: impl Fn(T) -> R,
) -> Option<T> {
    let ranked = items.map(|item| (rank(item), item));
    ranked.reduce(|best, next| if next.0 < best.0 { next } else { best }).map(|(_, item)| item)
}
