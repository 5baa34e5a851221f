//! Chooses the voters of the root among the nodes of the active site. All others are learners.

use alloc::vec::Vec;

use crate::cluster::{Cluster, Health, Node, is_majority};
use crate::step::{Action, Obstacle, Plan, Reason};

/// The working copy.
struct Root<'a> {
    voters: Vec<&'a Node>,
    /// The learners that can become voters.
    candidates: Vec<&'a Node>,
    voters_min: usize,
}

pub fn plan(cluster: &Cluster, plan: &mut Plan) {
    let (voters, mut candidates): (Vec<_>, Vec<_>) =
        active_nodes(cluster).partition(|node| node.votes_in_root);
    candidates.retain(|node| node.is_available());
    let missing: Vec<_> = voters.iter().filter(|n| n.health.is_missing()).map(|n| n.id).collect();
    let is_calm = missing.is_empty();
    if !is_calm && !is_majority(voters.len() - missing.len(), voters.len()) {
        return plan.report(Obstacle::NoRootMajority { missing });
    }
    let mut root = Root { voters, candidates, voters_min: cluster.root_voters_min };
    root.replace_departing(plan);
    root.promote(plan);
    if is_calm {
        root.separate_racks(plan);
    }
}

/// Checks that the root keeps enough voters without `node`.
pub fn check_drain(cluster: &Cluster, node: &Node) -> Result<(), Obstacle> {
    let voters = active_nodes(cluster).filter(|node| node.votes_in_root).count();
    if node.votes_in_root && voters == 1 {
        return Err(Obstacle::LastRootVoter { node: node.id });
    }
    let remaining = active_nodes(cluster).filter(|n| n.id != node.id && !n.is_departing()).count();
    let wanted = cluster.root_voters_min.min(voters);
    let could_vote = node.standby_site.is_none() && node.health != Health::Lost;
    if (node.votes_in_root || could_vote) && remaining < wanted {
        return Err(Obstacle::TooFewNodesForRoot { node: node.id, remaining, wanted });
    }
    Ok(())
}

fn active_nodes(cluster: &Cluster) -> impl Iterator<Item = &Node> {
    cluster.nodes.iter().filter(|node| node.standby_site.is_none())
}

impl<'a> Root<'a> {
    fn replace_departing(&mut self, plan: &mut Plan) {
        let mut departing = self.voters.clone();
        departing.retain(|node| node.is_departing());
        departing.sort_by_key(|node| node.health != Health::Lost);
        for node in departing {
            let reason = match node.health {
                Health::Lost => Reason::Lost { node: node.id },
                _ => Reason::Draining { node: node.id },
            };
            let successor = self.best_candidate();
            if successor.is_some() || self.can_spare(node) {
                plan.add(self.change(Some(node), successor), reason);
            } else {
                plan.report(Obstacle::IrreplaceableRootVoter { node: node.id });
            }
        }
    }

    fn can_spare(&self, voter: &Node) -> bool {
        let up = self.voters.iter().filter(|n| n.id != voter.id && n.health == Health::Up).count();
        self.voters.len() > self.voters_min && is_majority(up, self.voters.len() - 1)
    }

    fn promote(&mut self, plan: &mut Plan) {
        for count in self.voters.len()..self.voters_min {
            let Some(node) = self.best_candidate() else { break };
            let reason = Reason::TooFewRootVoters { count, wanted: self.voters_min };
            plan.add(self.change(None, Some(node)), reason);
        }
    }

    fn separate_racks(&mut self, plan: &mut Plan) {
        while let Some(to) = self.best_candidate() {
            let crowded = self.voters.iter().copied().max_by_key(|node| self.count_in_rack(node));
            let Some(from @ Node { rack: Some(rack), .. }) = crowded else { break };
            if self.count_in_rack(from) < self.count_in_rack(to) + 2 {
                break;
            }
            plan.add(self.change(Some(from), Some(to)), Reason::SharedRack { rack: rack.clone() });
        }
    }

    fn best_candidate(&self) -> Option<&'a Node> {
        self.candidates.iter().copied().min_by_key(|node| self.count_in_rack(node))
    }

    /// Counts the voters that stay in the named rack of `node`.
    fn count_in_rack(&self, node: &Node) -> usize {
        let staying = self.voters.iter().filter(|voter| !voter.is_departing());
        staying.filter(|voter| voter.rack.is_some() && voter.rack == node.rack).count()
    }

    fn change(&mut self, from: Option<&Node>, to: Option<&'a Node>) -> Action {
        self.voters.extend(to);
        let (from, to) = (from.map(|node| node.id), to.map(|node| node.id));
        self.voters.retain(|node| Some(node.id) != from);
        self.candidates.retain(|node| Some(node.id) != to);
        Action::ChangeRootVoter { from, to }
    }
}
