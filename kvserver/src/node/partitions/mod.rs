//! The life of a node's replicas, and the splits that create them.
//!
//! A split takes four steps, and the root records how far it has come:
//!
//! 1. **Plan.** The root records the children. Each node creates their logs, and counts the
//!    parent's records for them in the background.
//! 2. **Seal.** Once a majority is prepared, the root's leader proposes the seal to the parent. Its
//!    state moves to the children, and it refuses later requests.
//! 3. **Start.** Each node starts the children from memory. Their logs continue after the seal, and
//!    each writes a snapshot. Until then the parent takes none, so a restart repeats the seal.
//! 4. **Retire.** Once the members have those snapshots, each node deletes the parent. The root is
//!    never deleted: it stays without keys.
//!
//! A member that misses the seal starts the children empty, and their leaders send it snapshots.
//!
//! | file | job |
//! |---|---|
//! | `files.rs`, `factory.rs` | The directories of the groups; assembles a replica from one. |
//! | `keeper.rs` | On each node: prepares, starts and deletes replicas. |
//! | `splitter.rs`, `plan.rs` | On the root's leader: advances a split; on any node: plans one. |
//! | `steward.rs` | On a partition's leader: follows the root, and spreads the leaders. |
//! | `member_checks.rs` | On the root's leader: whether the partitions can follow a change. |
//! | `report.rs` | What nodes report to each other and to `kvctl`. |

mod factory;
pub(crate) mod files;
mod keeper;
mod member_checks;
mod plan;
mod report;
mod splitter;
mod steward;

use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::{GROUPS_MAX, GroupId};
use squall_client::config::ServerSettings;
use squall_hook::spawn_named;
use squall_raft::RaftError;
use squall_raft::core::Role;

use self::factory::Factory;
pub(super) use self::factory::Startup;
use self::files::Stored;
use self::keeper::Keeper;
use super::error::NodeError;
use super::options::NodeOptions;
use super::replica::stop_group;
use super::routing::{Replica, Replicas, in_parallel};
use super::upkeep::{self, Comparisons};
use crate::sync::StdMutex;

/// How long a node that the root has removed waits until the partitions have removed it, too.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const REMOVAL_POLL: Duration = Duration::from_millis(50);

/// All groups of a node.
pub(super) struct Partitions {
    pub replicas: Arc<Replicas>,
    factory: Factory,
    /// By group.
    comparisons: Box<[Comparisons; GROUPS_MAX]>,
    /// The group whose split this node has prepared.
    prepared: Mutex<Option<GroupId>>,
    /// Held while replicas are started or deleted. None is once it is true.
    is_stopped: StdMutex<bool>,
    /// Why a partition has stopped the node.
    failure: OnceLock<Arc<RaftError>>,
}

/// The part of a start that waits until the node's ports are open.
pub(super) struct Pending(Keeper);

impl Partitions {
    /// Loads the groups from disk, and starts Raft for those that have their state there.
    pub fn start(
        startup: Startup,
        options: NodeOptions,
    ) -> Result<(Arc<Self>, Pending), NodeError> {
        let (offspring, seals) = mpsc::channel();
        let (factory, mut root) = Factory::open(startup, options, offspring)?;
        let (mut stored, retired) = factory.open_partitions()?;
        files::note_committed_seals(&mut root, &mut stored);
        let replicas = Arc::new(Replicas::new(Arc::new(factory.start(root, None)?)));
        let partitions = Arc::new(Self {
            replicas,
            factory,
            comparisons: Box::new(std::array::from_fn(|_| Comparisons::default())),
            prepared: Mutex::default(),
            is_stopped: StdMutex::default(),
            failure: OnceLock::new(),
        });
        // The partitions need the root's members, which its Raft loop reports first of all.
        let _ = partitions.replicas.root().shared.group.status();
        let (saved, unsaved) = stored.into_iter().partition(Stored::has_snapshot);
        let start = |stored| partitions.factory.start(stored, None);
        let mut result = Ok(());
        for started in in_parallel(saved, &|| true, |stored, _| start(stored)) {
            match started {
                Ok(replica) => partitions.replicas.add(Arc::new(replica)),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result.inspect_err(|_| partitions.stop())?;
        let keeper = Keeper::new(partitions.clone(), seals, unsaved, retired);
        Ok((partitions, Pending(keeper)))
    }

    /// Starts the background tasks. Each ends by itself once its groups have stopped.
    pub fn start_tasks(self: &Arc<Self>, Pending(keeper): Pending) {
        self.replicas.all().for_each(|replica| self.start_tasks_of(replica));
        let root = &self.replicas.root().shared;
        let spawn = |name: &str, task: fn(&Self)| {
            let partitions = self.clone();
            spawn_named(root.task_name(name), move || task(&partitions));
        };
        spawn("splitter", splitter::run);
        spawn("steward", steward::run);
        spawn_named(root.task_name("keeper"), move || keeper.run());
    }

    fn start_tasks_of(self: &Arc<Self>, replica: &Arc<Replica>) {
        let spawn = |name: &str, task: fn(&Self, &Replica)| {
            let (partitions, own) = (self.clone(), replica.clone());
            spawn_named(replica.shared.task_name(name), move || task(&partitions, &own));
        };
        spawn("upkeep", |_, replica| upkeep::run_rounds(&replica.shared, &replica.router));
        spawn("free-space", |_, replica| upkeep::free_space(&replica.shared));
        spawn("comparison", |all, replica| {
            all.comparisons(replica.group_id()).run(
                &replica.shared,
                &replica.router.leader,
                all.settings(),
            );
        });
        if !replica.group_id().is_root() {
            spawn("end-watch", Self::watch_end);
        }
    }

    fn settings(&self) -> &ServerSettings {
        &self.factory.file.server
    }

    pub fn comparisons(&self, group: GroupId) -> &Comparisons {
        &self.comparisons[group.index()]
    }

    /// Stops the node when a partition's group fails.
    fn watch_end(&self, replica: &Replica) {
        let ended = replica.shared.group.wait();
        if let Err(cause) = replica.shared.repair.outcome().map_err(Arc::new).and(ended) {
            self.fail(cause);
        }
    }

    /// Ends [`Self::wait`] with `cause`, unless it has one.
    fn fail(&self, cause: Arc<RaftError>) {
        self.failure.get_or_init(|| cause);
        let root = &self.replicas.root().shared.group;
        if root.soft_state().role == Role::Leader {
            // Without a successor, the other nodes hold an election.
            let _ = root.transfer_leadership(None);
        }
        stop_group(root);
    }

    /// Blocks until the node has stopped, and returns the failure of any group.
    pub fn wait(&self) -> Result<(), Arc<RaftError>> {
        let root = &self.replicas.root().shared;
        let ended = root.group.wait();
        let result = root.repair.outcome().map_err(Arc::new).and(ended);
        let result = result.and_then(|()| self.failure.get().cloned().map_or(Ok(()), Err));
        // A partition may learn of the removal before the root does.
        if result.as_ref().is_err_and(|cause| matches!(**cause, RaftError::Evicted)) {
            // The partitions may need this node's vote for its own removal.
            let started = Instant::now();
            let is_member = |replica: &Arc<Replica>| {
                replica.shared.is_running() && replica.shared.members.get().contains(root.id)
            };
            while self.replicas.serving().any(is_member) && started.elapsed() < REMOVAL_TIMEOUT {
                std::thread::sleep(REMOVAL_POLL);
            }
        }
        result
    }

    /// Spares the other nodes an election timeout in each group that this node leads.
    pub fn hand_over(&self) {
        let leads =
            |replica: &&Arc<Replica>| replica.shared.group.soft_state().role == Role::Leader;
        in_parallel(self.replicas.all().filter(leads).collect(), &|| true, |replica, _| {
            let (id, group) = (replica.shared.id, replica.group_id());
            let place = if group.is_root() { String::new() } else { format!(" in group {group}") };
            match replica.shared.group.transfer_leadership(None) {
                Ok(to) => log::info!("node {id}{place} has handed leadership over to node {to}"),
                Err(error) => log::info!("node {id}{place} stops as the leader: {error}"),
            }
        });
    }

    /// Closes the connections to the peers, which fails the calls in progress.
    pub fn close_peers(&self) {
        self.replicas.all().for_each(|replica| replica.shared.peers.close());
    }

    /// Stops all groups, and starts no more.
    pub fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.replicas.all().for_each(|replica| stop_group(&replica.shared.group));
        self.close_peers();
    }
}
