//! Takes the actions that `state/` has chosen: on the disk, in Raft and in the routing table.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Partition, Split};
use squall_hook::spawn_named;
use squall_kvserver_core::state_machine::{KvStateMachine, SplitResult};
use squall_kvserver_frontend::Backlog;
use squall_raft::RaftError;
use squall_raft::core::types::SnapshotMeta;
use squall_raft::group::Seed;

use super::observe::RootView;
use super::state::{Action, OnFailure, ReplicaState};
use super::{COUNT_PAUSE, Group, Inheritance, RECHECK_INTERVAL, ReplicaManager};
use crate::node::error::NodeError;
use crate::node::parallel::in_parallel;
use crate::node::partitions::Partitions;
use crate::node::partitions::files::{self, Stored};
use crate::node::partitions::rebuild::remove_staged;
use crate::node::partitions::target_membership::incarnation;
use crate::node::replica::{stop_group, visit};
use crate::node::request::{GroupHandle, Replica};

/// An action that has failed is repeated after this long.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A replica that its group has removed starts again after this long, if it is still assigned.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The records of one step of `Action::Count`, which takes the applier about 0.3 ms.
const COUNTED_RECORDS: usize = 1000;
/// The steps of one such action.
const COUNT_STEPS: usize = 16;
/// The first candidate campaigns this often, because the other members may not have started yet.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(5);
const CAMPAIGNS_MAX: usize = 200;

impl ReplicaManager {
    /// Takes actions of one kind. The failure of one holds up no other group.
    pub(super) fn act(&mut self, due: Vec<(Partition, Action)>, view: &RootView) {
        let mut starting = Vec::new();
        for (partition, action) in due {
            let id = partition.group;
            let mut result = Ok(());
            match action {
                Action::PassOn => self.pass_on(id),
                Action::StartInherited | Action::StartFromFiles => starting.push(id),
                Action::Route => {
                    self.partitions.table.add(partition, None);
                    close_parents_feeds(&self.partitions);
                }
                Action::StartServing => self.start_serving(id),
                Action::Close => self.close(id),
                Action::Delete => result = self.delete(id),
                Action::Release => self.release(id),
                Action::Open { epoch, on_failure } => {
                    result = self.open(partition, epoch, on_failure, view);
                }
                Action::Retire => result = self.retire(id),
                Action::Count => view.due_split().into_iter().for_each(|it| self.count(it)),
                Action::Recheck => {}
            }
            let failure = result.err().map(|error| error.to_string());
            if let Some(text) = &failure {
                self.delay(id, action, RETRY_PAUSE);
                if self.group(id).failure != failure {
                    log::warn!("cannot create or delete a replica; retrying: {text}");
                }
            }
            self.group(id).failure = failure;
        }
        self.start_all(&starting);
    }

    fn group(&mut self, id: GroupId) -> &mut Group {
        self.groups.entry(id).or_default()
    }

    fn epoch_of(&mut self, id: GroupId) -> u64 {
        self.group(id).state.epoch_of_files().expect("the action is for a state with files")
    }

    fn delay(&mut self, id: GroupId, action: Action, pause: Duration) {
        self.group(id).delayed = Some((action, Instant::now() + pause));
    }

    /// Opens or creates the files. A recovered partition begins with the state that was staged.
    fn open(
        &mut self,
        partition: Partition,
        epoch: u64,
        on_failure: OnFailure,
        view: &RootView,
    ) -> Result<(), NodeError> {
        let (partitions, id) = (self.partitions.clone(), partition.group);
        let (factory, startup) = (&partitions.factory, &partitions.factory.startup);
        let rebuild = view.layout.rebuilds.get(&id).filter(|rebuild| rebuild.epoch == epoch);
        if let Some(rebuild) = rebuild {
            factory.install_staged(id, *rebuild).map_err(|error| startup.system_error(error))?;
        }
        match factory.open_partition(partition, epoch) {
            Ok(Some(files)) => self.enter(id, ReplicaState::Opened { epoch, files }),
            Ok(None) => self.enter(id, ReplicaState::Abandoned { epoch }),
            Err(error) => {
                // Both states have files, so that a part of them is deleted, too.
                if on_failure == OnFailure::GiveUp && rebuild.is_none() {
                    partitions.summary.lock().refused_at = Some(Instant::now());
                    self.enter(id, ReplicaState::Abandoned { epoch });
                } else {
                    self.enter(id, ReplicaState::Closed { epoch });
                }
                return Err(error);
            }
        };
        match rebuild {
            Some(_) => remove_staged(&startup.dir, id).map_err(|error| startup.system_error(error)),
            None => Ok(()),
        }
    }

    /// Starts replicas in parallel: each takes a sync, and clients wait for all children of a
    /// split.
    fn start_all(&mut self, ids: &[GroupId]) {
        let mut opened = Vec::new();
        for &id in ids {
            let (epoch, inheritance) = (self.epoch_of(id), self.group(id).inheritance.take());
            // A replica that inherits serves at once, unless the node's requests go elsewhere.
            let next = match inheritance.is_some() && self.partitions.table.handle(id).is_none() {
                true => ReplicaState::Serving { epoch },
                false => ReplicaState::Joining { epoch },
            };
            if let ReplicaState::Opened { files, .. } = self.enter(id, next) {
                opened.push((files, inheritance));
            }
        }
        let partitions = &self.partitions;
        in_parallel(opened, &|| true, |(files, inheritance), _| {
            if let Err(error) = start(partitions, files, inheritance) {
                log::error!("{error}");
                partitions.fail(Arc::new(match error {
                    NodeError::Data { source, .. } => source,
                    other => RaftError::Spawn(std::io::Error::other(other.to_string())),
                }));
            }
        });
    }

    fn start_serving(&mut self, id: GroupId) {
        if self.partitions.table.of(id).access().is_some_and(|access| access.start_serving()) {
            let epoch = self.epoch_of(id);
            self.enter(id, ReplicaState::Serving { epoch });
        } else {
            // The replica has stopped, which a later round sees.
            self.delay(id, Action::StartServing, RETRY_PAUSE);
        }
    }

    /// Counts some of the parent's records for its children, between the applier's other jobs.
    fn count(&mut self, split: &Split) {
        let Some(parent) = self.partitions.table.replica(split.parent) else { return };
        let (id, epoch) = (split.parent, parent.epoch);
        for _ in 0..COUNT_STEPS {
            let own = split.clone();
            let step =
                move |machine: &mut KvStateMachine| machine.prepare_split(&own, COUNTED_RECORDS);
            let is_done = visit(&parent.shared.group, step).unwrap_or(true);
            match (&self.group(id).state, is_done) {
                (ReplicaState::Serving { .. }, true) => {
                    drop(self.enter(id, ReplicaState::Prepared { epoch }))
                }
                (ReplicaState::Prepared { .. }, false) => {
                    drop(self.enter(id, ReplicaState::Serving { epoch }))
                }
                _ => {}
            }
            if is_done {
                return self.delay(id, Action::Count, RECHECK_INTERVAL);
            }
            std::thread::sleep(COUNT_PAUSE);
        }
    }

    /// Gives the children their states. After a restart, some have their own state already.
    fn pass_on(&mut self, parent: GroupId) {
        let Some(SplitResult { seal, position, children, .. }) = self.group(parent).seal.take()
        else {
            return;
        };
        let node = self.partitions.node.id;
        log::info!("node {node}: group {parent} has split at entry {}", position.index);
        let position = SnapshotMeta { index: position.index, term: position.term };
        // The children have the assignments of their parent. A node that has joined it later has
        // none.
        let of_node = self.partitions.factory.incarnation;
        let parents_epoch = self.group(parent).state.epoch_of_files();
        let epoch = parents_epoch.filter(|it| seal.members.admits(node, incarnation(of_node, *it)));
        let mut heirs = Vec::new();
        for ((partition, candidate), machine) in
            seal.split.children.into_iter().zip(seal.candidates).zip(children)
        {
            let child = self.group(partition.group);
            child.partition = Some(partition);
            match epoch.filter(|epoch| child.state.may_start(*epoch)) {
                Some(epoch) => {
                    let (seed, is_candidate) =
                        (Seed::new(position, seal.members.clone()), candidate == node);
                    child.inheritance = Some(Inheritance { epoch, machine, seed, is_candidate });
                    heirs.push(partition.group);
                }
                None => squall_fiber::offload_if(true, || drop(machine)),
            }
        }
        if let Some(epoch) = parents_epoch.filter(|_| self.group(parent).state.is_running()) {
            self.enter(parent, ReplicaState::Sealed { epoch, heirs });
        }
    }

    /// Lets a parent take snapshots again, which frees the disk.
    fn release(&mut self, parent: GroupId) {
        self.allow_snapshots(parent);
        let epoch = self.epoch_of(parent);
        self.enter(parent, ReplicaState::Released { epoch });
        if parent.is_root() {
            let root = self.partitions.table.root().shared.clone();
            // The group logs a failure, and tries again.
            spawn_named(root.task_name("release"), move || drop(root.group.take_snapshot()));
        }
    }

    /// Also follows each stop of a replica. One that starts again applies its seal again.
    fn allow_snapshots(&self, id: GroupId) {
        if let Some(handle) = self.partitions.table.handle(id) {
            handle.gauges().own.has_unsaved_children.store(false, Relaxed);
        }
    }

    fn close(&mut self, id: GroupId) {
        self.allow_snapshots(id);
        let epoch = self.epoch_of(id);
        self.enter(id, ReplicaState::Closed { epoch });
        // The root usually has the removal by then. If not, a move was undone after it.
        self.delay(id, Action::Open { epoch, on_failure: OnFailure::Retry }, RESTART_PAUSE);
    }

    fn delete(&mut self, id: GroupId) -> Result<(), NodeError> {
        let (partitions, epoch) = (self.partitions.clone(), self.epoch_of(id));
        if let Some(replica) = partitions.table.replica(id) {
            stop_group(&replica.shared.group);
            partitions.forget(&replica);
        }
        self.allow_snapshots(id);
        self.enter(id, ReplicaState::Abandoned { epoch });
        let startup = &partitions.factory.startup;
        files::vacate(&startup.dir, id, epoch).map_err(|error| startup.system_error(error))?;
        self.enter(id, ReplicaState::Removed { epoch });
        self.group(id).delayed = None;
        log::info!("node {} has deleted its replica of partition {id}", partitions.node.id);
        squall_hook::release_free_memory();
        Ok(())
    }

    /// The stopped replica stays in the routing table, for late readers of its feed and its log.
    fn retire(&mut self, id: GroupId) -> Result<(), NodeError> {
        let (partitions, epoch) = (self.partitions.clone(), self.group(id).state.epoch_of_files());
        if let Some(replica) = partitions.table.replica(id) {
            let shared = &replica.shared;
            shared.last_entries.save(&shared.group);
            stop_group(&shared.group);
            shared.peers.close();
            shared.backlog.close();
        }
        self.allow_snapshots(id);
        if let ReplicaState::Opened { epoch, .. } = self.group(id).state {
            self.enter(id, ReplicaState::Closed { epoch });
        }
        let startup = &partitions.factory.startup;
        files::retire(&startup.dir, id).map_err(|error| startup.system_error(error))?;
        self.enter(id, ReplicaState::Retired);
        if epoch.is_some() {
            log::info!("node {} has deleted group {id}", partitions.node.id);
        }
        Ok(())
    }
}

/// Starts Raft and the replica's tasks, and adds the replica to the routing table.
fn start(
    partitions: &Arc<Partitions>,
    files: Stored,
    inheritance: Option<Inheritance>,
) -> Result<(), NodeError> {
    let (table, partition) = (&partitions.table, files.partition);
    if inheritance.is_none() && table.handle(partition.group).is_none() {
        table.add(partition, None);
    }
    let access = table.handle(partition.group).and_then(GroupHandle::access);
    let backlog = if access.is_some() { Backlog::joining() } else { Backlog::serving() };
    let is_candidate = inheritance.as_ref().is_some_and(|it| it.is_candidate);
    let first_state = inheritance.map(|it| (it.machine, it.seed));
    let replica = Arc::new(partitions.factory.start(files, first_state, backlog)?);
    if let Some(access) = access {
        access.add_joining(replica.clone());
        // It may lead already.
        partitions.node.changes.notify();
    } else {
        replica.shared.publish_progress();
        table.add(partition, Some(replica.clone()));
    }
    partitions.start_tasks_of(&replica);
    close_parents_feeds(partitions);
    if is_candidate {
        spawn_named(replica.shared.task_name("campaign"), move || campaign(&replica));
    }
    Ok(())
}

/// Has the watchers of the groups that have split continue at the children.
fn close_parents_feeds(partitions: &Partitions) {
    let parents = partitions.table.replicas().filter(|replica| replica.shared.has_children());
    parents.for_each(|parent| parent.shared.change_feed.close());
}

fn campaign(replica: &Replica) {
    for _ in (0..CAMPAIGNS_MAX).take_while(|_| replica.shared.leader().is_none()) {
        replica.shared.group.campaign();
        std::thread::sleep(CAMPAIGN_INTERVAL);
    }
}
