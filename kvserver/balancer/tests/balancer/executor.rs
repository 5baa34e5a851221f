//! Runs plans as the root's leader does, and checks each step.

use std::collections::BTreeSet;

use squall_balancer::{Action, Cluster, Health, NodeId, PartitionId, plan};

use crate::maps::{holder, holds, is_usable, node, node_mut, voters};
use crate::random::Random;

const ROUNDS_MAX: usize = 2000;
/// With noise, a run ends after this many empty plans in a row.
const QUIET_ROUNDS: usize = 3;
/// The share by which a reported size differs from the true one, at most.
const NOISE: f64 = 0.02;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Runs all steps of a plan at once.
    Whole,
    /// Starts one step for each partition, and one copy to and from each node. A copy takes one to
    /// three rounds, and the sizes fluctuate.
    Piecemeal,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub copies: usize,
    /// The moves that undo an earlier one.
    pub reversals: usize,
}

struct Copy {
    partition: PartitionId,
    sender: NodeId,
    to: NodeId,
    last_round: usize,
}

struct Executor<'a> {
    cluster: &'a mut Cluster,
    random: &'a mut Random,
    copies: Vec<Copy>,
    removals: usize,
    moves: BTreeSet<(PartitionId, NodeId, NodeId)>,
    demoted: BTreeSet<NodeId>,
    /// The leaders that each partition has had since any replica last changed.
    former_leaders: BTreeSet<(PartitionId, NodeId)>,
    outcome: Outcome,
}

/// Plans and executes until no step is left.
pub fn settle(cluster: &mut Cluster, pace: Pace, random: &mut Random) -> Outcome {
    let mut executor = Executor {
        cluster,
        random,
        copies: Vec::new(),
        removals: 0,
        moves: BTreeSet::new(),
        demoted: BTreeSet::new(),
        former_leaders: BTreeSet::new(),
        outcome: Outcome::default(),
    };
    let mut quiet_rounds = 0;
    for round in 0..ROUNDS_MAX {
        let actions = executor.plan(pace);
        let is_quiet = actions.is_empty() && executor.copies.is_empty();
        quiet_rounds = if is_quiet { quiet_rounds + 1 } else { 0 };
        if quiet_rounds == if pace == Pace::Whole { 1 } else { QUIET_ROUNDS } {
            return executor.outcome;
        }
        let (copies, removals) = (executor.outcome.copies, executor.removals);
        match pace {
            Pace::Whole => actions.into_iter().for_each(|action| executor.apply(action)),
            Pace::Piecemeal => executor.start_some(actions, round),
        }
        if executor.outcome.copies > copies || executor.removals > removals {
            executor.former_leaders.clear();
        }
    }
    panic!("the balancer does not end");
}

impl Executor<'_> {
    fn plan(&mut self, pace: Pace) -> Vec<Action> {
        let mut reported = self.cluster.clone();
        if pace == Pace::Piecemeal {
            for partition in &mut reported.partitions {
                let factor = self.random.between(1.0 - NOISE, 1.0 + NOISE);
                partition.bytes = (partition.bytes as f64 * factor) as u64;
            }
        }
        for copy in &self.copies {
            reported.partitions[copy.partition as usize].is_busy = true;
        }
        let actions: Vec<_> = plan(&reported).steps.iter().map(|step| step.action).collect();
        for partition in actions.iter().filter_map(partition_of) {
            assert!(!reported.partitions[partition as usize].is_busy, "{partition} is busy");
        }
        actions
    }

    fn start_some(&mut self, actions: Vec<Action>, round: usize) {
        let mut seen = BTreeSet::new();
        for action in actions {
            // The root counts as the partition `None`.
            if !seen.insert(partition_of(&action)) {
                continue;
            }
            if let Action::Copy { partition, to } | Action::Move { partition, to, .. } = action {
                let sender = self.cluster.partitions[partition as usize].leader.unwrap();
                if self.copies.iter().any(|copy| copy.to == to || copy.sender == sender) {
                    continue;
                }
                let last_round = round + self.random.below(3);
                self.copies.push(Copy { partition, sender, to, last_round });
            }
            self.apply(action);
        }
        let running = self.copies.len();
        self.copies.retain(|copy| copy.last_round > round);
        if self.copies.len() < running {
            self.former_leaders.clear();
        }
    }

    fn apply(&mut self, action: Action) {
        match action {
            Action::Copy { partition, to } => self.add(partition, to),
            Action::Move { partition, from, to } => {
                assert_eq!(
                    node(self.cluster, from).standby_site,
                    node(self.cluster, to).standby_site
                );
                let is_new = self.moves.insert((partition, from, to));
                assert!(is_new, "partition {partition} swings between nodes {from} and {to}");
                self.outcome.reversals += usize::from(self.moves.contains(&(partition, to, from)));
                self.add(partition, to);
                self.remove(partition, from);
            }
            Action::Drop { partition, from } => self.remove(partition, from),
            Action::TransferLeader { partition, from, to } => self.transfer(partition, from, to),
            Action::ChangeRootVoter { from, to } => self.change_root_voter(from, to),
            Action::Split { .. } => panic!("no size is too large"),
        }
    }

    fn add(&mut self, id: PartitionId, to: NodeId) {
        assert!(is_usable(node(self.cluster, to)));
        let partition = &mut self.cluster.partitions[id as usize];
        assert!(!holds(partition, to));
        partition.holders.push(holder(to));
        self.outcome.copies += 1;
    }

    fn remove(&mut self, id: PartitionId, from: NodeId) {
        let mut partition = self.cluster.partitions[id as usize].clone();
        assert!(holds(&partition, from));
        partition.holders.retain(|holder| holder.node != from);
        let site = &node(self.cluster, from).standby_site;
        let holders = partition.holders.iter().map(|holder| node(self.cluster, holder.node));
        let remaining = holders.filter(|node| node.standby_site == *site).count();
        assert!(remaining >= partition.replicas, "partition {id} has too few replicas");
        if partition.leader == Some(from) {
            partition.leader = Some(self.random.pick(&voters(self.cluster, &partition)));
        }
        self.cluster.partitions[id as usize] = partition;
        self.removals += 1;
    }

    fn transfer(&mut self, id: PartitionId, from: NodeId, to: NodeId) {
        let target = node(self.cluster, to);
        assert!(is_usable(target) && target.standby_site.is_none());
        let partition = &mut self.cluster.partitions[id as usize];
        assert!(partition.leader == Some(from) && holds(partition, to));
        partition.leader = Some(to);
        assert!(!self.former_leaders.contains(&(id, to)), "node {to} leads partition {id} again");
        self.former_leaders.insert((id, from));
    }

    fn change_root_voter(&mut self, from: Option<NodeId>, to: Option<NodeId>) {
        if let Some(to) = to {
            let node = node_mut(self.cluster, to);
            assert!(is_usable(node) && node.standby_site.is_none() && !node.votes_in_root);
            assert!(!self.demoted.contains(&to), "node {to} votes again");
            node.votes_in_root = true;
        }
        if let Some(from) = from {
            assert!(std::mem::take(&mut node_mut(self.cluster, from).votes_in_root));
            self.demoted.insert(from);
        }
        let voters: Vec<_> = self.cluster.nodes.iter().filter(|node| node.votes_in_root).collect();
        assert!(to.is_some() || voters.len() >= self.cluster.root_voters_min);
        assert!(2 * voters.iter().filter(|node| node.health == Health::Up).count() > voters.len());
    }
}

fn partition_of(action: &Action) -> Option<PartitionId> {
    match *action {
        Action::Copy { partition, .. }
        | Action::Move { partition, .. }
        | Action::Drop { partition, .. }
        | Action::TransferLeader { partition, .. } => Some(partition),
        Action::ChangeRootVoter { .. } | Action::Split { .. } => None,
    }
}
