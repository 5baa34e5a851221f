//! The life of a node's replicas, and the splits and moves that create them.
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
//! The root's *layout* gives each partition its *assignments*. A move adds one that joins, and
//! marks one as leaving. The partition's leader changes its members accordingly, and the old node
//! deletes its replica once the balancer has removed the assignment.
//!
//! | file | job |
//! |---|---|
//! | `lifecycle/` | On each node: the state machine of each replica. |
//! | `files.rs`, `factory.rs` | The directories of the groups; assembles a replica from one. |
//! | `split/` | On the root's leader: advances a split; on any node: plans one. |
//! | `membership.rs`, `target_membership.rs` | On a partition's leader: follows its assignments. |
//! | `removal.rs` | Takes a node that the root has removed out of its partitions. |
//! | `fresh_snapshots.rs` | Shortens the log before a copy. |
//! | `balance/` | On the root's leader: decides the assignments and the leaders. |
//! | `member_checks.rs` | On the root's leader: whether the partitions can follow a change. |
//! | `settings.rs`, `hot_limit.rs` | On each node: applies the settings of the layout. |
//! | `recovery.rs`, `rebuild.rs`, `takeover.rs` | Restart groups that have lost their quorum. |
//! | `report.rs` | What nodes report to each other and to `kvctl`. |

mod balance;
mod factory;
pub(crate) mod files;
mod fresh_snapshots;
mod hot_limit;
mod lifecycle;
mod member_checks;
mod membership;
mod rebuild;
mod recovery;
mod removal;
mod report;
mod rewind;
mod settings;
mod split;
mod takeover;
mod target_membership;

use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::{GROUPS_MAX, GroupId};
use squall_client::config::ServerSettings;
use squall_hook::spawn_named;
use squall_kvserver_frontend::Backlog;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::RaftError;
use squall_raft::core::Role;

use self::balance::Balancer;
use self::factory::Factory;
pub(super) use self::factory::Startup;
pub(crate) use self::hot_limit::ChosenHotLimit;
use self::lifecycle::{Inventory, ReplicaManager, Summary};
use self::settings::FileValue;
use super::context::NodeContext;
use super::error::NodeError;
use super::options::{self, NodeOptions};
use super::parallel::in_parallel;
use super::replica::stop_group;
use super::request::{GroupHandle, Replica};
use super::routing::RoutingTable;
use super::upkeep::{self, Comparisons};

/// How long a node that the root has removed waits until the partitions have removed it, too.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
const REMOVAL_POLL: Duration = Duration::from_millis(50);
/// How long the connections of a replica that has left stay open, for the calls in progress.
const FAREWELL: Duration = Duration::from_secs(1);
/// How often the idle task `progress` checks whether the node has stopped.
const PROGRESS_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// All groups of a node.
pub(super) struct Partitions {
    pub node: Arc<NodeContext>,
    pub table: Arc<RoutingTable>,
    factory: Factory,
    file_values: Vec<FileValue>,
    /// The state of the comparison of replicas, for each group.
    comparisons: Box<[Comparisons; GROUPS_MAX]>,
    summary: Mutex<Summary>,
    balancer: Balancer,
    /// Held while replicas are started or deleted. None is once it is true.
    is_stopped: StdMutex<bool>,
    /// Why a partition has stopped the node.
    failure: OnceLock<Arc<RaftError>>,
}

/// The part of a start that waits until the node's ports are open.
pub(super) struct Pending(ReplicaManager);

impl Partitions {
    /// Loads the groups from disk, and starts Raft for those that have their state there.
    pub fn start(
        startup: Startup,
        options: NodeOptions,
    ) -> Result<(Arc<Self>, Pending), NodeError> {
        let (split_results, seals) = mpsc::channel();
        let (factory, mut root) = Factory::open(startup, options, split_results)?;
        let inventory = Inventory::open(&factory, &mut root)?;
        let root = Arc::new(factory.start(root, None, Backlog::serving())?);
        let settings = &factory.file.cluster.settings;
        let handle = GroupHandle::of_root(root.clone(), options::proposal_bytes_max(settings));
        let table = Arc::new(RoutingTable::new(
            root,
            handle,
            Duration::from_millis(settings.no_leader_wait_ms),
        ));
        table.connect_evictor();
        let partitions = Arc::new(Self {
            node: factory.node.clone(),
            table,
            file_values: FileValue::all(&factory.file, factory.startup.identity.node_id),
            factory,
            comparisons: Box::new(std::array::from_fn(|_| Comparisons::default())),
            summary: Mutex::default(),
            balancer: Balancer::default(),
            is_stopped: StdMutex::default(),
            failure: OnceLock::new(),
        });
        // The partitions need the root's members, which its Raft loop reports first of all.
        let _ = partitions.table.root().shared.group.status();
        let manager = ReplicaManager::start(partitions.clone(), inventory, seals);
        let manager = manager.inspect_err(|_| partitions.stop())?;
        Ok((partitions, Pending(manager)))
    }

    /// Starts the background tasks. Each ends by itself once its groups have stopped.
    pub fn start_tasks(self: &Arc<Self>, Pending(manager): Pending) {
        self.table.replicas().for_each(|replica| self.start_tasks_of(&replica));
        let root = &self.table.root().shared;
        let spawn = |name: &str, task: fn(&Arc<Self>)| {
            let partitions = self.clone();
            spawn_named(root.task_name(name), move || task(&partitions));
        };
        spawn("splitter", |all| split::run(all));
        spawn("membership", |all| membership::run(all));
        spawn("removal", |all| removal::run(all));
        spawn("replica-upkeep", |all| {
            upkeep::tend_replicas(&all.table, &all.factory.file.cluster.settings);
        });
        spawn("disk-budget", |all| upkeep::budget_disk(&all.table, &|| all.disk_free_bytes()));
        spawn("balancer", |all| balance::run(all));
        spawn("settings", settings::follow);
        spawn("progress", |all| all.report_progress());
        spawn_named(root.task_name("replica-manager"), move || manager.run());
    }

    fn start_tasks_of(self: &Arc<Self>, replica: &Arc<Replica>) {
        let spawn = |name: &str, task: fn(&Self, &Arc<Replica>)| {
            let (partitions, own) = (self.clone(), replica.clone());
            spawn_named(replica.shared.task_name(name), move || task(&partitions, &own));
        };
        spawn("upkeep", |all, replica| upkeep::run_rounds(replica, &all.table));
        spawn("free-space", |_, replica| upkeep::free_space(&replica.shared));
        spawn("comparison", |all, replica| {
            all.comparisons(replica.group_id()).run(
                &replica.shared,
                &replica.leader,
                all.settings(),
            );
        });
        spawn("end-watch", Self::watch_end);
    }

    /// Returns the partitions with keys that this node leads.
    fn led_partitions(&self) -> Vec<Arc<Replica>> {
        let is_led = |own: &Arc<Replica>| !own.group_id().is_root() && own.shared.is_leader();
        self.table.serving().filter_map(GroupHandle::replica).filter(is_led).collect()
    }

    fn settings(&self) -> &ServerSettings {
        &self.factory.file.server
    }

    pub fn comparisons(&self, group: GroupId) -> &Comparisons {
        &self.comparisons[group.index()]
    }

    /// Returns the node's own directory.
    pub fn dir(&self) -> &Path {
        &self.factory.startup.dir
    }

    /// Returns the space that the node may still use. Blocks for the file system.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        let dir = self.dir().to_owned();
        let space = squall_fiber::run_blocking(move || nix::sys::statvfs::statvfs(&dir)).ok()?;
        Some(space.blocks_available().saturating_mul(space.fragment_size()))
    }

    /// Polls the partitions that this node lacks whenever another node waits for its progress.
    fn report_progress(&self) {
        let root = &self.table.root().shared;
        while root.is_running() {
            if self.node.front_state.wait_for_progress_request(PROGRESS_IDLE_TIMEOUT) {
                let remotes = self.table.serving().filter_map(GroupHandle::remote).collect();
                in_parallel(remotes, &|| true, |remote, _| remote.refresh());
            }
        }
    }

    /// Stops the node when a partition's group fails. A replica that was removed only goes.
    fn watch_end(&self, replica: &Arc<Replica>) {
        let ended = replica.shared.group.wait();
        match replica.shared.repair.outcome().map_err(Arc::new).and(ended) {
            // `wait` reports the end of the root.
            _ if replica.group_id().is_root() => {}
            Ok(()) => {}
            Err(cause) if matches!(*cause, RaftError::Evicted) => self.forget(replica),
            Err(cause) => self.fail(cause),
        }
        self.node.changes.notify();
    }

    /// Sends the requests of a replica that has stopped to the other nodes. Its files stay.
    fn forget(&self, replica: &Arc<Replica>) {
        if let Some(access) = self.table.of(replica.group_id()).access() {
            access.remove(replica);
        }
        // A leader that has removed itself has yet to send its last messages.
        let peers = replica.shared.peers.clone();
        spawn_named(replica.shared.task_name("farewell"), move || {
            std::thread::sleep(FAREWELL);
            peers.close();
        });
    }

    /// Ends [`Self::wait`] with `cause`, unless it has one.
    fn fail(&self, cause: Arc<RaftError>) {
        self.failure.get_or_init(|| cause);
        let root = &self.table.root().shared.group;
        if root.soft_state().role == Role::Leader {
            // Without a successor, the other nodes hold an election.
            let _ = root.transfer_leadership(None);
        }
        stop_group(root);
    }

    /// Blocks until the node has stopped, and returns the failure of any group.
    pub fn wait(&self) -> Result<(), Arc<RaftError>> {
        let root = &self.table.root().shared;
        let ended = root.group.wait();
        let result = root.repair.outcome().map_err(Arc::new).and(ended);
        let result = result.and_then(|()| self.failure.get().cloned().map_or(Ok(()), Err));
        if result.as_ref().is_err_and(|cause| matches!(**cause, RaftError::Evicted)) {
            // The partitions may need this node's vote for its own removal.
            let started = Instant::now();
            let is_member = |replica: Arc<Replica>| {
                replica.shared.is_running() && replica.shared.members.get().contains(root.id)
            };
            while self.table.root_and_partitions().any(is_member)
                && started.elapsed() < REMOVAL_TIMEOUT
            {
                std::thread::sleep(REMOVAL_POLL);
            }
        }
        result
    }

    /// Spares the other nodes an election timeout in each group that this node leads.
    pub fn transfer_leaderships(&self) {
        let leads = |replica: &Arc<Replica>| replica.shared.group.soft_state().role == Role::Leader;
        in_parallel(self.table.replicas().filter(leads).collect(), &|| true, |replica, _| {
            let (id, group) = (replica.shared.id, replica.group_id());
            let place = if group.is_root() { String::new() } else { format!(" in group {group}") };
            match replica.shared.group.transfer_leadership(None) {
                Ok(to) => log::info!("node {id}{place} has handed leadership over to node {to}"),
                Err(error) => log::info!(
                    "node {id}{place} is stopping without a transfer of leadership: {error}"
                ),
            }
        });
    }

    /// Stops all groups, and starts no more. The calls to the peers fail.
    pub fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.table.replicas().for_each(|replica| stop_group(&replica.shared.group));
        self.table.replicas().for_each(|replica| replica.shared.peers.close());
        self.node.journal.close();
    }
}
