//! The task that gives a node a replica for each of its seats, and a route to each other partition.
//! It deletes the replicas that have retired or moved away.
//!
//! A partition starts from its snapshot, from its parent's seal, or empty. Empty is always safe:
//! the member is then one that lags. But it costs a transfer of the whole state, and a majority of
//! such members could not elect a leader. So the keeper waits while an ancestor may still apply the
//! seal.

mod seats;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Layout, Partition, PartitionMap, Split, Stage};
use squall_hook::spawn_named;
use squall_kvserver_core::state_machine::{KvStateMachine, Offspring};
use squall_kvserver_frontend::Backlog;
use squall_raft::RaftError;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::SnapshotMeta;
use squall_raft::group::Seed;

use super::Partitions;
use super::factory::Inventory;
use super::files::{self, Stored};
use super::roster;
use crate::node::error::NodeError;
use crate::node::parallel::in_parallel;
use crate::node::replica::{stop_group, visit};
use crate::node::request::{GroupHandle, Replica};

const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// While a split or a move is in progress.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
/// The records of one step of a preparation, which takes the applier about 0.3 ms.
const PREPARED_RECORDS: usize = 1000;
/// The steps of one round, and the pause after each, in which the applier serves clients.
const PREPARED_STEPS: usize = 16;
const PREPARE_PAUSE: Duration = Duration::from_micros(500);
/// The first candidate campaigns this often, because the other members may not have started yet.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(5);
const CAMPAIGNS_MAX: usize = 200;
/// How long watchers that are behind a split can read the parent's changes.
const PARENT_FEED_LIFETIME: Duration = Duration::from_secs(60);

pub(super) struct Keeper {
    partitions: Arc<Partitions>,
    seals: Receiver<Offspring>,
    /// The partitions whose files are open, and that wait for their state.
    waiting: BTreeMap<GroupId, Stored>,
    /// The states that wait for their files.
    children: BTreeMap<GroupId, Child>,
    /// For each parent, the children that lack a snapshot.
    unsaved: BTreeMap<GroupId, Vec<GroupId>>,
    /// The epoch of each partition that has files.
    epochs: BTreeMap<GroupId, u64>,
    /// When each of them was last started.
    started_at: BTreeMap<GroupId, Instant>,
    /// See [`Self::has_joined`].
    has_joined: Cell<bool>,
    /// The groups that have split, and that this node has deleted.
    retired: BTreeSet<GroupId>,
    /// The latest failure, so that the log has it once.
    failure: Option<String>,
}

/// The state with which a partition starts after its parent's seal.
struct Child {
    partition: Partition,
    epoch: u64,
    machine: KvStateMachine,
    seed: Seed,
    is_candidate: bool,
}

impl Keeper {
    pub fn new(
        partitions: Arc<Partitions>,
        seals: Receiver<Offspring>,
        inventory: Inventory,
    ) -> Self {
        let Inventory { stored, epochs, retired, .. } = inventory;
        let running =
            partitions.table.replicas().map(|replica| (replica.group_id(), Instant::now()));
        Self {
            started_at: running.collect(),
            epochs,
            has_joined: Cell::new(false),
            partitions,
            seals,
            waiting: stored.into_iter().map(|stored| (stored.partition.group, stored)).collect(),
            children: BTreeMap::new(),
            unsaved: BTreeMap::new(),
            retired: retired.into_iter().collect(),
            failure: None,
        }
    }

    /// Runs until the root has stopped.
    pub fn run(mut self) {
        let partitions = self.partitions.clone();
        let root = &partitions.table.root().shared;
        let mut pause = Duration::ZERO;
        loop {
            let first = self.seals.recv_timeout(pause).ok();
            let is_stopped = partitions.is_stopped.lock();
            if *is_stopped || !root.is_running() {
                return;
            }
            for offspring in Vec::from_iter(first.into_iter().chain(self.seals.try_iter())) {
                self.adopt(offspring);
            }
            let (map, layout) = root.gauges.map_and_layout();
            pause = self.run_round(&map, &layout).unwrap_or_else(|error| {
                let text = error.to_string();
                if self.failure.replace(text.clone()).is_none_or(|earlier| earlier != text) {
                    log::warn!("cannot create or delete a replica; retrying: {text}");
                }
                IDLE_INTERVAL
            });
        }
    }

    /// Returns the pause before the next round.
    fn run_round(&mut self, map: &PartitionMap, layout: &Layout) -> Result<Duration, NodeError> {
        let started = self.start_children();
        // A full disk must not keep the clients from the other nodes, nor the files from deletion.
        self.route_to_others(map);
        let is_joining = self.hand_over();
        let left = self.leave_seats(layout);
        started?;
        self.release_parents();
        // The files of one partition must not hold up the others.
        let taken = self.take_seats(map, layout);
        if self.partitions.factory.file.cluster.settings.memory_bytes_max > 0 {
            self.find_neighbours(layout);
        }
        self.delete_retired(map)?;
        for replica in self.partitions.table.replicas() {
            replica.shared.last_entries.expire();
            if replica.shared.has_children() {
                replica.shared.change_feed.drop_if_closed_for(PARENT_FEED_LIFETIME);
                // The replica's upkeep task, which normally does this, ends when it retires.
                replica.shared.backlog.expire();
            } else if !replica.group_id().is_root() && replica.shared.serves_keys() {
                publish_progress(&replica);
            }
        }
        left.and(taken)?;
        let split = map.current();
        let is_prepared = match split {
            Some(split) if split.stage == Stage::Planned => self.prepare(split)?,
            _ => true,
        };
        Ok(match split {
            _ if !is_prepared => Duration::ZERO,
            None if self.unsaved.is_empty() && !is_joining => IDLE_INTERVAL,
            _ => BUSY_INTERVAL,
        })
    }

    /// Whether the node may start the replica of a seat: it has neither started nor deleted it.
    fn lacks(&self, group: GroupId, epoch: u64) -> bool {
        self.partitions.table.replica(group).is_none()
            && !self.retired.contains(&group)
            && self.epochs.get(&group).is_none_or(|own| *own == epoch)
            && self.partitions.vacated.lock().get(&group).is_none_or(|last| *last < epoch)
    }

    fn open(&mut self, partition: Partition, epoch: u64) -> Result<(), NodeError> {
        let group = partition.group;
        if self.lacks(group, epoch) && !self.waiting.contains_key(&group) {
            // Before the files, so that a part of them is deleted, too.
            self.epochs.insert(group, epoch);
            match self.partitions.factory.open_partition(partition, epoch)? {
                Some(stored) => drop(self.waiting.insert(group, stored)),
                None => drop(self.partitions.vacated.lock().insert(group, epoch)),
            }
        }
        Ok(())
    }

    /// Creates the children's files, and counts some records for them. Returns whether this node
    /// can do no more before the seal.
    fn prepare(&mut self, split: &Split) -> Result<bool, NodeError> {
        let partitions = self.partitions.clone();
        let Some(parent) = partitions.table.replica(split.parent) else { return Ok(true) };
        // A joining node may leave again, and a new node may be replaying the root's log.
        let is_member = parent.shared.members.get().contains(parent.shared.id);
        if !is_member || !self.has_joined() {
            return Ok(true);
        }
        split.children.iter().try_for_each(|child| self.open(*child, parent.epoch))?;
        if parent.shared.gauges.placement().partition != parent.shared.partition {
            // It is sealed, or has no state yet.
            return Ok(true);
        }
        for _ in 0..PREPARED_STEPS {
            let own = split.clone();
            let step =
                move |machine: &mut KvStateMachine| machine.prepare_split(&own, PREPARED_RECORDS);
            let is_prepared = visit(&parent.shared.group, step).unwrap_or(true);
            *partitions.prepared.lock() = is_prepared.then_some(split.parent);
            if is_prepared {
                return Ok(true);
            }
            std::thread::sleep(PREPARE_PAUSE);
        }
        Ok(false)
    }

    /// Takes the children of a seal. After a restart, some may have their own state.
    fn adopt(&mut self, offspring: Offspring) {
        let Offspring { seal, position, children, .. } = offspring;
        let position = SnapshotMeta { index: position.index, term: position.term };
        let id = self.partitions.node.id;
        // The children have the seats of their parent. A node that has joined it later has none.
        let epoch = self.epochs.get(&seal.split.parent).copied().unwrap_or(0);
        let incarnation = roster::incarnation(self.partitions.factory.incarnation, epoch);
        let is_member = seal.members.admits(id, incarnation);
        let mut unsaved = Vec::new();
        for ((partition, candidate), machine) in
            seal.split.children.into_iter().zip(seal.candidates).zip(children)
        {
            if is_member && self.lacks(partition.group, epoch) {
                let seed = Seed::new(position, seal.members.clone());
                let child =
                    Child { partition, epoch, machine, seed, is_candidate: candidate == id };
                self.children.insert(partition.group, child);
                unsaved.push(partition.group);
            } else {
                squall_fiber::offload_if(true, || drop(machine));
            }
        }
        log::info!("node {id}: group {} has split at entry {}", seal.split.parent, position.index);
        self.unsaved.insert(seal.split.parent, unsaved);
    }

    fn start_children(&mut self) -> Result<(), NodeError> {
        let seats = Vec::from_iter(self.children.values().map(|it| (it.partition, it.epoch)));
        for (partition, epoch) in seats {
            self.open(partition, epoch)?;
            self.started_at.insert(partition.group, Instant::now());
        }
        let children = std::mem::take(&mut self.children).into_iter();
        let with_files =
            children.filter_map(|(group, child)| Some((self.waiting.remove(&group)?, child)));
        let partitions = &self.partitions;
        // Each takes a sync, and clients wait for all of them.
        in_parallel(with_files.collect(), &|| true, |(stored, child), _| {
            let Child { machine, seed, is_candidate, .. } = child;
            if let Some(replica) = start(partitions, stored, Some((machine, seed)))
                && is_candidate
            {
                spawn_named(replica.shared.task_name("campaign"), move || campaign(&replica));
            }
        });
        Ok(())
    }

    /// Lets each parent whose children have their snapshots take its own, which frees the disk.
    fn release_parents(&mut self) {
        let table = &self.partitions.table;
        let is_saved = |group: &GroupId| {
            // A group without files has retired, or moved away.
            !self.epochs.contains_key(group)
                || table.replica(*group).is_some_and(|child| child.is_saved())
        };
        let released = self.unsaved.iter().filter(|(_, children)| children.iter().all(is_saved));
        for parent in Vec::from_iter(released.map(|(parent, _)| *parent)) {
            self.unsaved.remove(&parent);
            table.of(parent).gauges().own.has_unsaved_children.store(false, Relaxed);
            if parent.is_root() {
                let parent = table.root().shared.clone();
                // The group logs a failure, and tries again.
                spawn_named(parent.task_name("release"), move || {
                    drop(parent.group.take_snapshot())
                });
            }
        }
    }

    /// Whether an ancestor on this node may still apply the seal that creates `partition`.
    fn may_inherit(&self, partition: Partition, map: &PartitionMap) -> bool {
        let may_seal = |ancestor: Arc<Replica>| {
            let (shared, group) = (&ancestor.shared, ancestor.group_id());
            // The other members may have deleted it, and then it gets no further entry.
            let is_stuck = || {
                let status = shared.group.status();
                map.stage_of(group) == Some(Stage::Retired)
                    && status.is_none_or(|status| shared.group.applied() >= status.raft.committed)
            };
            // The applier sets the flag before it publishes the placement and the applied index.
            let has_state = shared.gauges.placement().partition == shared.partition;
            (has_state && !is_stuck()) || shared.gauges.has_unsaved_children.load(Relaxed)
        };
        let is_ancestor = |replica: &Arc<Replica>| {
            let own = replica.shared.partition;
            own.group < partition.group && own.scope.includes(partition.scope)
        };
        !planted(Bug::ChildStartsEmpty)
            && self.partitions.table.replicas().filter(is_ancestor).any(may_seal)
    }

    /// Deletes the groups that have retired, once all partitions have routes and none needs them.
    fn delete_retired(&mut self, map: &PartitionMap) -> Result<(), NodeError> {
        let partitions = self.partitions.clone();
        let is_unrouted = |it: &Partition| {
            partitions.table.handle(it.group).is_none() && !self.retired.contains(&it.group)
        };
        if map.partitions().iter().any(is_unrouted) {
            return Ok(());
        }
        let retired = map.splits.iter().filter(|split| split.stage == Stage::Retired);
        for group in retired.map(|split| split.parent).filter(|group| !group.is_root()) {
            let replica = partitions.table.replica(group);
            let replica = replica.as_ref().map(|replica| &replica.shared);
            let is_needed =
                || replica.is_some_and(|own| own.gauges.has_unsaved_children.load(Relaxed));
            if self.retired.contains(&group) || is_needed() {
                continue;
            }
            if let Some(replica) = replica {
                replica.last_entries.save(&replica.group);
                stop_group(&replica.group);
                replica.peers.close();
                replica.backlog.close();
            }
            self.waiting.remove(&group);
            let startup = &partitions.factory.startup;
            files::retire(&startup.dir, group).map_err(|source| startup.system_error(source))?;
            self.retired.insert(group);
            if self.epochs.remove(&group).is_some() {
                log::info!("node {} has deleted group {group}", startup.identity.node_id);
            }
        }
        Ok(())
    }
}

/// Starts a replica. One that has inherited its state serves at once, unless the node's requests go
/// to other nodes already. A failure stops the node.
fn start(
    partitions: &Arc<Partitions>,
    stored: Stored,
    child: Option<(KvStateMachine, Seed)>,
) -> Option<Arc<Replica>> {
    let (table, partition) = (&partitions.table, stored.partition);
    if child.is_none() && table.handle(partition.group).is_none() {
        table.add(partition, None);
    }
    let access = table.handle(partition.group).and_then(GroupHandle::access);
    let backlog = if access.is_some() { Backlog::joining() } else { Backlog::serving() };
    let replica = match partitions.factory.start(stored, child, backlog) {
        Ok(replica) => Arc::new(replica),
        Err(error) => {
            log::error!("{error}");
            partitions.fail(Arc::new(match error {
                NodeError::Data { source, .. } => source,
                other => RaftError::Spawn(std::io::Error::other(other.to_string())),
            }));
            return None;
        }
    };
    if let Some(access) = access {
        access.add_joining(replica.clone());
    } else {
        publish_progress(&replica);
        table.add(partition, Some(replica.clone()));
    }
    partitions.start_tasks_of(&replica);
    close_parents_feeds(partitions);
    Some(replica)
}

/// Has the watchers of the groups that have split continue at the children.
fn close_parents_feeds(partitions: &Partitions) {
    let parents = partitions.table.replicas().filter(|replica| replica.shared.has_children());
    parents.for_each(|parent| parent.shared.change_feed.close());
}

/// `WAIT` compares all partitions, also those that have had no request since their snapshot.
fn publish_progress(replica: &Replica) {
    let shared = &replica.shared;
    shared.node.front_state.raise_applied_index(replica.group_id(), shared.group.applied());
}

fn campaign(replica: &Replica) {
    for _ in (0..CAMPAIGNS_MAX).take_while(|_| replica.shared.leader().is_none()) {
        replica.shared.group.campaign();
        std::thread::sleep(CAMPAIGN_INTERVAL);
    }
}
