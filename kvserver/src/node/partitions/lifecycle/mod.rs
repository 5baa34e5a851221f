//! The task that gives a node a replica for each of its assignments, and a route to each other
//! partition. It deletes the replicas that have retired or moved away.
//!
//! Each group has one [`ReplicaState`], which only this task changes. In a round it observes every
//! group (`observe.rs`), finds their next actions (`state/`), and takes the most urgent (`act.rs`).
//! Without one, it sleeps until the root or a replica changes.
//!
//! Requests do not read these states. They use what the actions put into the routing table.

mod act;
mod observe;
mod start;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Partition};
use squall_kvserver_core::state_machine::{KvStateMachine, SplitResult};
use squall_raft::group::Seed;

pub(super) use self::start::Inventory;
use self::state::{Action, ReplicaState};
use super::Partitions;

const RECHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after each step of `Action::Count`, in which the applier serves clients.
const COUNT_PAUSE: Duration = Duration::from_micros(500);

pub(super) struct ReplicaManager {
    partitions: Arc<Partitions>,
    /// From the appliers.
    seals: Receiver<SplitResult>,
    groups: BTreeMap<GroupId, Group>,
    /// See `Observed::has_joined`. It never becomes false again.
    has_joined: bool,
}

/// One group's state, and the inputs that wait for its next actions.
#[derive(Default)]
struct Group {
    /// `None` for a deleted group, until the root's map names it.
    partition: Option<Partition>,
    /// Only [`ReplicaManager::enter`] changes it.
    state: ReplicaState,
    /// What the replica's applier has delivered.
    seal: Option<SplitResult>,
    /// Invariant: the state [may start](ReplicaState::may_start) with its epoch.
    inheritance: Option<Inheritance>,
    /// An action that is not repeated before then.
    delayed: Option<(Action, Instant)>,
    /// The failure of the latest action, so that the log has it once.
    failure: Option<String>,
}

/// The state with which a replica starts after its parent's seal.
struct Inheritance {
    epoch: u64,
    machine: KvStateMachine,
    seed: Seed,
    /// This node campaigns at once.
    is_candidate: bool,
}

/// What the node reports of the states to the balancer and to the splitter. It is a copy, which
/// only the manager writes.
#[derive(Clone, Default)]
pub(super) struct Summary {
    /// The latest group that has become `Prepared`, unless it has to count again.
    pub prepared: Option<GroupId>,
    /// By group, the epoch of the latest files that were abandoned or removed.
    pub vacated: BTreeMap<GroupId, u64>,
    /// When the node last gave up a new assignment, because it could not create the files.
    pub refused_at: Option<Instant>,
}

impl Summary {
    fn record(&mut self, group: GroupId, state: &ReplicaState) {
        if !matches!(state, ReplicaState::Sealed { .. } | ReplicaState::Released { .. }) {
            self.prepared.take_if(|prepared| *prepared == group);
        }
        match *state {
            ReplicaState::Prepared { .. } => self.prepared = Some(group),
            ReplicaState::Abandoned { epoch } | ReplicaState::Removed { epoch } => {
                self.vacated.insert(group, epoch);
            }
            _ => {}
        }
    }
}

/// When the next round is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Round {
    Now,
    /// After this long, or at a change.
    After(Duration),
    AtChange,
    /// The node has stopped.
    Never,
}

impl ReplicaManager {
    /// Runs until the root has stopped.
    pub fn run(mut self) {
        let changes = self.partitions.node.changes.clone();
        loop {
            let seen = changes.version();
            match self.run_round() {
                Round::Now => {}
                Round::After(pause) => changes.wait_for(seen, pause),
                Round::AtChange => changes.wait(seen),
                Round::Never => return,
            }
        }
    }

    /// Takes the most urgent kind of action, for all groups that need it.
    fn run_round(&mut self) -> Round {
        let partitions = self.partitions.clone();
        let is_stopped = partitions.is_stopped.lock();
        if *is_stopped || !partitions.table.root().shared.is_running() {
            return Round::Never;
        }
        for result in self.seals.try_iter() {
            let parent = self.groups.entry(result.seal.split.parent).or_default();
            parent.seal = Some(result);
        }
        let view = self.read_root();
        let (mut due, mut pauses) = (Vec::new(), Vec::new());
        for group in self.groups.values() {
            let Some(partition) = group.partition else { continue };
            let Some(action) = state::next(&group.state, &self.observe(partition, &view)) else {
                continue;
            };
            match group.pause_before(action) {
                Duration::ZERO => due.push((partition, action)),
                pause => pauses.push(pause),
            }
        }
        let Some(first) = due.iter().map(|(_, action)| *action).min() else {
            return pauses.into_iter().min().map_or(Round::AtChange, Round::After);
        };
        due.retain(|(_, action)| discriminant(action) == discriminant(&first));
        self.act(due, &view);
        // The pause also lets a stop take the lock.
        if first == Action::Count { Round::After(COUNT_PAUSE) } else { Round::Now }
    }

    /// Takes a transition, and returns the state before it.
    fn enter(&mut self, id: GroupId, next: ReplicaState) -> ReplicaState {
        let group = self.groups.get_mut(&id).expect("an action is for a known group");
        let (from, to) = (group.state.name(), next.name());
        debug_assert!(group.state.may_become(&next), "group {id} cannot go from {from} to {to}");
        log::debug!(
            "node {}: the replica of group {id} was {from}, and is {to}",
            self.partitions.node.id
        );
        self.partitions.summary.lock().record(id, &next);
        if let Some(unused) = group.inheritance.take_if(|it| !next.may_start(it.epoch)) {
            squall_fiber::offload_if(true, || drop(unused));
        }
        std::mem::replace(&mut group.state, next)
    }
}

impl Group {
    fn pause_before(&self, action: Action) -> Duration {
        match self.delayed {
            _ if action == Action::Recheck => RECHECK_INTERVAL,
            Some((delayed, until)) if discriminant(&delayed) == discriminant(&action) => {
                until.saturating_duration_since(Instant::now())
            }
            _ => Duration::ZERO,
        }
    }
}
