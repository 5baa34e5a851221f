//! Opens a group's files, and assembles its replica with the parts that all groups of a node share.

use std::io;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

use squall_api::partitions::{GroupId, Partition};
use squall_client::config::{ConfigError, ConfigFile, MemberAddress};
use squall_fiber::sync::Semaphore;
use squall_kvserver_core::command::Owner;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions, SplitResult};
use squall_kvserver_frontend::audit::AuditLog;
use squall_kvserver_frontend::change_feed::ChangeFeed;
use squall_kvserver_frontend::{ApplyObserver, Backlog, MAIN_WORKER, SharedState};
use squall_raft::RaftError;
use squall_raft::core::types::NodeId;
use squall_raft::group::{DiskSpace, Group, GroupConfig, Seed, StartOptions, Storage, Timeline};
use squall_raft::wal::{Journal, WalError};
use squall_rpc::{LocalIdentity, RpcMetrics};

use super::files::{self, Marker, Stored};
use super::hot_limit::ChosenHotLimit;
use super::{rewind, takeover, target_membership};
use crate::node::cluster::{
    ChunkSizes, Clock, Copies, DiskAdmission, FeatureLevels, LeaderWatch, Origins, Pace, Peers,
    PeersOwner, RaftTransport, Sites, ValueRequests,
};
use crate::node::context::{NodeContext, SNAPSHOT_WRITERS_MAX};
use crate::node::error::NodeError;
use crate::node::notify::Notify;
use crate::node::options::{self, NodeOptions};
use crate::node::replica::{
    Barriers, LastEntries, NodeGauges, Outlets, Repair, ReplicatedMachine, SpillPlace, Tier,
    TierSlot, Traces,
};
use crate::node::request::{Evictor, Replica};
use crate::node::shared::Shared;

/// What a node knows before it opens any file.
#[derive(Clone)]
pub(crate) struct Startup {
    pub file: Arc<ConfigFile>,
    pub address: MemberAddress,
    /// The node's own directory.
    pub dir: PathBuf,
    pub identity: LocalIdentity,
    pub rpc_metrics: Arc<RpcMetrics>,
}

impl Startup {
    fn id(&self) -> NodeId {
        self.identity.node_id
    }

    pub(super) fn system_error(&self, source: io::Error) -> NodeError {
        NodeError::System { id: self.id(), source }
    }

    fn data_error(&self, group: GroupId, source: RaftError) -> NodeError {
        NodeError::Data { id: self.id(), dir: files::group_dir(&self.dir, group), source }
    }

    fn create_peers(&self, owner: PeersOwner) -> Result<Peers, NodeError> {
        let config = &self.file.cluster;
        let rpc = options::rpc_client(&config.settings, self.rpc_metrics.clone());
        Peers::new(config, owner, self.address.clone(), self.identity, rpc)
            .map_err(|source| NodeError::Rpc { id: self.id(), source })
    }

    fn create_journal(&self) -> Journal {
        let settings = &self.file.cluster.settings;
        let identity = files::identity(settings.cluster_id, GroupId::ROOT, self.id());
        Journal::new(&self.dir, identity, options::journal_segment_bytes(settings))
    }

    fn open_storage(
        &self,
        group: GroupId,
        share: u64,
        journal: Option<&Arc<Journal>>,
    ) -> Result<Storage, NodeError> {
        let settings = &self.file.cluster.settings;
        let identity = files::identity(settings.cluster_id, group, self.id());
        let peers_have_quorum = options::peers_have_quorum(&self.file, self.id());
        let (dir, wal) = (files::group_dir(&self.dir, group), options::wal(settings, share));
        let mut storage = Storage::open_journaled(&dir, identity, wal, peers_have_quorum, journal)
            .map_err(|source| self.data_error(group, source))?;
        let rewound = rewind::obey(&self.dir, self.id(), group, &mut storage);
        if rewound.map_err(|source| self.system_error(source))? {
            drop(storage);
            return self.open_storage(group, share, journal);
        }
        takeover::obey(&self.dir, group, &mut storage)
            .map_err(|source| self.system_error(source))?;
        Ok(storage)
    }
}

pub(super) struct Factory {
    pub file: Arc<ConfigFile>,
    pub startup: Startup,
    options: NodeOptions,
    /// The incarnation of the root group's log.
    pub incarnation: u64,
    pub node: Arc<NodeContext>,
    split_results: mpsc::Sender<SplitResult>,
    snapshot_turns: Arc<Semaphore>,
    pub pace: Arc<Pace>,
    evictor: Arc<Evictor>,
    /// As it was at the start.
    pub chosen_hot_limit: Option<ChosenHotLimit>,
}

impl Factory {
    /// Opens the root's files. The appliers send the results of seals to `split_results`.
    pub fn open(
        startup: Startup,
        mut options: NodeOptions,
        split_results: mpsc::Sender<SplitResult>,
    ) -> Result<(Self, Stored), NodeError> {
        let (id, file) = (startup.id(), startup.file.clone());
        // Before the files: settings that the RPC layer refuses must change nothing on disk.
        let root_peers = Arc::new(startup.create_peers(PeersOwner::Root)?);
        let audit = AuditLog::open(&file.server, id).map_err(|error| {
            let (path, problem) = (error.path.clone(), error.to_string());
            ConfigError::Invalid { path, line: None, key: None, problem }
        })?;
        let mut storage = startup.open_storage(GroupId::ROOT, 1, None)?;
        // Such a file never creates a cluster. But a restored node must vote before it is bound.
        let is_empty = storage.recovered.entries.is_empty()
            && storage.snapshots.list().is_ok_and(|all| all.is_empty());
        options.join |= is_empty && file.cluster.omits_nodes();
        let origins = Origins::load(id, &startup.dir, &storage, options.join)
            .map_err(|source| startup.system_error(source))?;
        let repair = Repair::start(id, &startup.dir, &mut storage)?;
        let run = getrandom::u64()
            .map_err(|error| startup.system_error(io::Error::other(error.to_string())))?;
        let password = file.cluster.settings.password.as_ref();
        let front_state =
            SharedState::during(Owner { node_id: id, run }, password, &file.server.transition)
                .with_audit_log(audit);
        let changes = Arc::<Notify>::default();
        let sites = Arc::new(Sites::new(&file, changes.clone()));
        let levels = FeatureLevels::new(id, startup.identity.feature_level, sites.clone());
        let node = Arc::new(NodeContext {
            id,
            members: Arc::default(),
            peers: root_peers,
            front_state: Arc::new(front_state),
            gauges: NodeGauges::default(),
            sites,
            origins: Arc::new(origins),
            clock: Arc::new(Clock::new(id)),
            levels,
            tier: TierSlot::default(),
            changes,
            waves: Arc::default(),
            journal: Arc::new(startup.create_journal()),
        });
        let chosen_hot_limit =
            ChosenHotLimit::read(&startup.dir).map_err(|source| startup.system_error(source))?;
        let hot_limit = ChosenHotLimit::or_file(chosen_hot_limit, &file, id);
        let factory = Self {
            node,
            chosen_hot_limit,
            pace: Arc::new(Pace::new(file.server.move_bytes_per_second)),
            evictor: Arc::default(),
            file,
            startup,
            options,
            incarnation: storage.recovered.incarnation,
            split_results,
            snapshot_turns: Arc::new(Semaphore::new(SNAPSHOT_WRITERS_MAX)),
        };
        factory.set_hot_limit(hot_limit);
        // No value is in memory yet.
        factory.node.tier.get().inspect(|tier| tier.enforce_limit());
        Ok((factory, Stored { partition: Partition::UNSPLIT, epoch: 0, storage, repair }))
    }

    /// Gives the node a tier if it needs one. Each replica then begins to use it by itself.
    pub fn set_hot_limit(&self, limit: Option<NonZeroU64>) {
        if let Some(tier) = self.node.tier.get() {
            return tier.set_limit(limit);
        }
        let Some(limit) = limit else { return };
        let log_bytes = self.file.cluster.settings.snapshot_log_bytes;
        let others = ValueRequests::new(self.node.members.clone(), self.node.peers.clone());
        let tier = Tier::new(limit, log_bytes, self.node.gauges.tiers.clone(), Arc::new(others));
        self.node.tier.get_or_init(|| Arc::new(tier));
        self.node.front_state.has_tier.store(true, Relaxed);
    }

    /// Opens the files of an assignment that the node has not vacated, or creates them. Returns
    /// `None` if its log was lost.
    pub fn open_partition(
        &self,
        partition: Partition,
        epoch: u64,
    ) -> Result<Option<Stored>, NodeError> {
        let Startup { dir, .. } = &self.startup;
        let (id, group) = (self.startup.id(), partition.group);
        let system_error = |source| self.startup.system_error(source);
        let markers = Marker::list(dir).map_err(system_error)?;
        let share = options::share_of(partition);
        let open = || self.startup.open_storage(group, share, Some(&self.node.journal));
        let mut storage = match open() {
            // A crash has interrupted its creation, so it has never voted.
            Err(error)
                if is_damaged_log(&error)
                    && markers.iter().all(|it| it.partition.group != group) =>
            {
                log::warn!(
                    "node {id} creates the unused log of group {group} again: it is damaged"
                );
                files::remove_log(dir, group).map_err(system_error)?;
                open()?
            }
            opened => opened?,
        };
        let found = Marker { partition, incarnation: storage.recovered.incarnation, epoch };
        match markers.iter().find(|it| it.partition.group == group && it.epoch == epoch) {
            Some(marker) if marker.incarnation != found.incarnation => {
                log::warn!(
                    "node {id} has lost the log of group {group}; the replica will be \
                     re-replicated from other nodes"
                );
                return Ok(None);
            }
            Some(_) => {}
            None => found.create(dir).map_err(system_error)?,
        }
        storage.recovered.incarnation = target_membership::incarnation(self.incarnation, epoch);
        let repair = Repair::start(id, &files::group_dir(dir, group), &mut storage)?;
        Ok(Some(Stored { partition, epoch, storage, repair }))
    }

    /// Starts Raft with the state on disk, or else with the child of a split.
    pub fn start(
        &self,
        stored: Stored,
        child: Option<(KvStateMachine, Seed)>,
        backlog: Backlog,
    ) -> Result<Replica, NodeError> {
        // A partition gets its first members from its parent. The members of a restored partition
        // have no incarnations yet, so they elect their first leader as the root's members do.
        let inherits_members = !stored.partition.group.is_root() && !stored.is_restored();
        let mut node_options = self.options.clone();
        node_options.join |= inherits_members;
        let Stored { partition, epoch, storage, repair } = stored;
        let backlog = Arc::new(backlog);
        let (id, group_id) = (self.startup.id(), partition.group);
        let settings = &self.file.cluster.settings;
        let disk_space = Arc::<DiskSpace>::default();
        let transport = Arc::new(self.create_transport(
            group_id,
            epoch,
            inherits_members,
            disk_space.clone(),
        )?);

        let gauges = self.node.gauges.of(group_id).own.clone();
        let feed_bytes_max = settings.watch_history_bytes / options::share_of(partition);
        let change_feed =
            Arc::new(ChangeFeed::new(feed_bytes_max.try_into().unwrap_or(usize::MAX)));
        let timeline = Arc::<Timeline>::default();
        let traces = Arc::new(Traces::new(id, timeline.clone()));
        let sites = self.node.sites.clone();
        let outlets = Outlets {
            site: Arc::new(move |moment| sites.progress(id, moment)),
            gauges: gauges.clone(),
            change_feed: change_feed.clone(),
            traces: traces.clone(),
            split_results: self.split_results.clone(),
            changes: self.node.changes.clone(),
        };
        let (state, seed) = child.unzip();
        let machine_options =
            MachineOptions { hash_key: settings.cluster_id, sessions: settings.sessions };
        let spill_place =
            SpillPlace { dir: storage.snapshots.dir().into(), disk_space: disk_space.clone() };
        let machine = ReplicatedMachine::new(
            state.unwrap_or_else(|| KvStateMachine::new(machine_options)),
            self.startup.identity.feature_level,
            outlets,
            ApplyObserver::new(
                self.node.front_state.clone(),
                group_id,
                (!group_id.is_root()).then(|| backlog.clone()),
            ),
            self.node.front_state.owner.run ^ u64::from(u8::from(group_id)),
        )
        .with_tier(self.node.tier.clone(), spill_place)
        .following((!group_id.is_root()).then(|| self.node.front_state.workers.clone()));

        let tier = self.node.tier.get();
        let config = GroupConfig {
            disk_space,
            timeline: timeline.clone(),
            ..options::group(&self.file, id, partition, node_options)
        };
        let mut start_options = StartOptions::default();
        start_options.group = group_id.into();
        start_options.worker = Some(MAIN_WORKER);
        start_options.snapshot_log_percent = self.file.server.snapshot_log_percent;
        start_options.seed = seed;
        // A majority may need a member that has missed the seal.
        start_options.votes_by_incarnation = inherits_members;
        start_options.snapshot_turns = Some(self.snapshot_turns.clone());
        start_options.held_bytes_max =
            tier.map(|tier| tier.budget().held_bytes_max() / options::share_of(partition));
        if !group_id.is_root() {
            start_options.expected_members = (*self.node.members.get()).clone();
        }
        let group = Group::start_with(config, storage, transport.clone(), machine, start_options)
            .map_err(|source| self.startup.data_error(group_id, source))?;
        let shared = Arc::new(Shared {
            id,
            partition,
            group,
            barriers: Barriers::default(),
            gauges,
            change_feed,
            backlog,
            timeline,
            traces,
            repair,
            last_entries: LastEntries::default(),
            peers: transport.peers.clone(),
            members: transport.members.clone(),
            disks: transport.disks.clone(),
            transport,
            node: self.node.clone(),
        });
        Ok(Replica::start(shared, epoch, self.evictor.clone(), settings))
    }

    fn create_transport(
        &self,
        group: GroupId,
        epoch: u64,
        votes_by_incarnation: bool,
        disk_space: Arc<DiskSpace>,
    ) -> Result<RaftTransport, NodeError> {
        let (id, settings) = (self.startup.id(), &self.file.cluster.settings);
        let members = if group.is_root() { self.node.members.clone() } else { Arc::default() };
        Ok(RaftTransport {
            group,
            epoch,
            votes_by_incarnation,
            peers: match group.is_root() {
                true => self.node.peers.clone(),
                false => {
                    let owner = PeersOwner::Partition { group, of_root: self.node.peers.clone() };
                    Arc::new(self.startup.create_peers(owner)?)
                }
            },
            disks: Arc::new(DiskAdmission::new(
                id,
                disk_space,
                members.clone(),
                self.node.sites.clone(),
            )),
            members,
            sites: self.node.sites.clone(),
            clock: self.node.clock.clone(),
            origins: self.node.origins.clone(),
            leader_watch: LeaderWatch::new(id, settings),
            chunk_sizes: ChunkSizes::new(settings),
            tier: self.node.tier.clone(),
            gauges: self.node.gauges.of(group).own.clone(),
            changes: self.node.changes.clone(),
            copies: Arc::new(Copies::new(self.pace.clone())),
        })
    }
}

fn is_damaged_log(error: &NodeError) -> bool {
    let NodeError::Data { source: RaftError::Log(error), .. } = error else { return false };
    matches!(error, WalError::Corrupt { .. } | WalError::Io { action: "read", .. })
}
