//! One node: the Raft group with the state machine, and the RPC, Redis and admin ports.
//!
//! A node uses no global state, so several can run in one process.

mod admin;
mod admin_slots;
mod backend;
mod backup;
mod broadcast;
mod catch_up;
mod check;
mod clock;
mod collector;
mod comparison;
mod console;
mod disk_admission;
mod eviction;
mod execute_rpc;
mod executor;
mod feature_levels;
mod follower_reads;
pub(crate) mod http;
mod inbox;
mod inspect;
mod leader_wait;
mod marker;
mod member_checks;
mod members;
mod metrics;
mod monitor;
mod names;
mod oneshot;
mod origin;
mod otlp;
mod peer;
mod presence;
mod refusals;
pub(crate) mod repair;
mod service;
mod state_machine;
mod traces;
mod transport;
mod upkeep;
pub(crate) mod wire;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::{Admin, AdminServer};
use backend::NodeBackend;
use backup::Backups;
use clock::Clock;
use disk_admission::DiskAdmission;
use executor::Executor;
use feature_levels::FeatureLevels;
use follower_reads::FollowerReads;
use repair::Repair;
use service::Service;
use squall_api::limits::APPEND_BYTES_MAX;
pub use squall_client::config::data_dir;
pub use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_hook::spawn_named;
use squall_kvserver_core::command::Owner;
use squall_kvserver_core::state_machine::MachineOptions;
use squall_raft::RaftError;
use squall_raft::core::types::NodeId;
use squall_raft::core::{Membership, Role};
use squall_raft::group::{
    DiskSpace, Group, GroupConfig, GroupHandle, Observer, ReadMode, Storage, Timeline,
};
use squall_raft::snapshot::SnapshotError;
use squall_raft::wal::{Identity, WalError, WalOptions};
use squall_rpc::{ClientConfig, LocalIdentity, RpcError, RpcMetrics, Server, ServerConfig};
use state_machine::{Gauges, ReplicatedMachine};
use traces::Traces;
use transport::Peers;

use crate::change_feed::ChangeFeed;
use crate::config::{ClusterConfig, ConfigError, NodeConfig};
use crate::frontend::{
    ApplyObserver, FrontEnd, FrontEndOptions, NodeLimits, RedisServer, SharedState,
};

/// Election timeouts between two heartbeats of a quiesced leader.
const QUIESCE_TIMEOUTS: u64 = 4;
/// The listen backlog, capped by `somaxconn`. After a restart all clients reconnect together, and
/// those beyond std's 128 would stall for a second or more.
const BACKLOG: i32 = 4096;
/// Proposals in flight may have the size of this many of the largest.
const PROPOSED_COMMANDS_MAX: usize = 4;

/// Why a node cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("node {id}: cannot listen on {address} for {purpose}: {source}; {}", remedy(source))]
    Listen { id: NodeId, address: SocketAddr, purpose: &'static str, source: io::Error },
    /// The data directory is unusable or damaged.
    #[error("node {id}: data in {}: {source}", dir.display())]
    Data { id: NodeId, dir: PathBuf, source: RaftError },
    /// The RPC layer refuses the settings.
    #[error("node {id}: {source}")]
    Rpc { id: NodeId, source: RpcError },
    /// The system cannot supply random numbers, set up a port or resolve the node's name.
    #[error("node {id}: {source}")]
    System { id: NodeId, source: io::Error },
    /// The group stopped because of the disk, a bug or the node's removal.
    #[error("node {id} had to stop: {source}")]
    Stopped { id: NodeId, source: Arc<RaftError> },
}

/// Returns what to do about a port that cannot be bound.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            "run the node on the host that has this address, or set `listen`"
        }
        io::ErrorKind::PermissionDenied => "choose a port from 1024 up",
        _ => "is another process using the port?",
    }
}

impl NodeError {
    /// Returns whether a restart would fail in the same way.
    pub fn is_permanent(&self) -> bool {
        let error = match self {
            NodeError::System { .. } => return false,
            // The host may get the address later, as during its boot.
            NodeError::Listen { source, .. } => {
                return source.kind() != io::ErrorKind::AddrNotAvailable;
            }
            NodeError::Config(_) | NodeError::Rpc { .. } => return true,
            // The next start repairs what it can, and reports the rest.
            NodeError::Stopped { source, .. } => {
                return matches!(**source, RaftError::Evicted | RaftError::Apply { .. });
            }
            NodeError::Data { source, .. } => source,
        };
        match error {
            RaftError::Log(WalError::Io { source, .. })
            | RaftError::Snapshot(SnapshotError::Io { source, .. }) => {
                use io::ErrorKind::{AlreadyExists, NotADirectory, NotFound, PermissionDenied};
                matches!(source.kind(), AlreadyExists | NotADirectory | NotFound | PermissionDenied)
            }
            RaftError::Log(WalError::NoSpace { .. })
            | RaftError::Snapshot(SnapshotError::NoSpace { .. })
            | RaftError::Spawn(_)
            | RaftError::Random(_) => false,
            _ => true,
        }
    }

    /// Returns whether the node stopped because it is not a member.
    pub fn is_removed(&self) -> bool {
        matches!(self, NodeError::Stopped { source, .. } if matches!(**source, RaftError::Evicted))
    }

    /// Returns whether the node stopped because its state differs from the majority's. Its next
    /// start repairs it.
    pub fn is_diverged(&self) -> bool {
        let NodeError::Stopped { source, .. } = self else { return false };
        matches!(**source, RaftError::Diverged { .. })
    }
}

/// How a node is started.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    /// Wait to be added to an existing cluster, instead of bootstrapping one with the configured
    /// nodes. Ignored if the node has data.
    pub join: bool,
    /// Receives the group's events, for simulations and tests.
    pub observer: Option<Arc<dyn Observer>>,
    /// Overrides the size of an append message. Simulations use small ones for more interleavings.
    pub append_bytes_max: Option<usize>,
    /// Overrides how much log is kept behind a snapshot, for simulations.
    pub log_keep_bytes: Option<u64>,
}

/// A running node.
pub struct Node {
    id: NodeId,
    group: GroupHandle<ReplicatedMachine>,
    peers: Arc<Peers>,
    rpc: Server,
    redis: RedisServer,
    admin: AdminServer,
    monitor: Arc<monitor::Monitor>,
    repair: Arc<Repair>,
    change_feed: Arc<ChangeFeed>,
    frontend: Arc<SharedState>,
}

impl Node {
    /// Starts node `id` of the cluster, with its data below `data_dir` (in `node-<id>`).
    ///
    /// # Errors
    /// [`NodeError`]. A wrong configuration changes nothing on disk.
    ///
    /// # Blocking
    /// While the state is read from disk.
    pub fn start(config: &ClusterConfig, id: NodeId, data_dir: &Path) -> Result<Self, NodeError> {
        Self::start_observed(config, id, data_dir, None)
    }

    /// Starts a node like [`Node::start`], with an observer.
    pub fn start_observed(
        config: &ClusterConfig,
        id: NodeId,
        data_dir: &Path,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<Self, NodeError> {
        Self::start_with(config, id, data_dir, NodeOptions { observer, ..NodeOptions::default() })
    }

    /// Starts a node like [`Node::start`], with options.
    pub fn start_with(
        config: &ClusterConfig,
        id: NodeId,
        data_dir: &Path,
        options: NodeOptions,
    ) -> Result<Self, NodeError> {
        let NodeOptions { join, observer, append_bytes_max, log_keep_bytes } = options;
        let system = |source| NodeError::System { id, source };
        let node = config.node(id)?;
        let settings = &config.settings;
        // Bind first: a second start of the same node must fail before it touches the data.
        let ip = config.bind_ip(node);
        if let Some(name) = settings
            .host_names
            .get(&id)
            .filter(|_| ip.is_unspecified() && settings.listen.is_none())
        {
            let problem =
                format!("its name {name} cannot be resolved; correct the name, or set `listen`");
            return Err(system(io::Error::other(problem)));
        }
        let redis_listener = listen(id, SocketAddr::new(ip, node.redis_port), "Redis clients")?;
        let admin_listener = listen(id, SocketAddr::new(ip, node.admin_port), "administration")?;

        let cluster_id = settings.cluster_id.to_be_bytes();
        let limits = settings.limits();
        let command_bytes_max = limits.command_bytes_max();
        let body_bytes_max = limits.body_bytes_max();
        let metrics = Arc::new(RpcMetrics::default());
        let feature_level = settings.feature_level_max as u32;
        let local =
            LocalIdentity { cluster_id: settings.handshake_id(), node_id: id, feature_level };
        let disk_space = Arc::new(DiskSpace::default());
        let disk_admission = Arc::new(DiskAdmission::new(id, disk_space.clone()));
        let clock = Arc::new(Clock::new(id));
        let client_config = ClientConfig {
            body_bytes_max,
            queue_bytes_max: 2 * body_bytes_max,
            // Reconnect quickly, so that a restarted node soon learns of the new leader.
            backoff_max: Duration::from_millis(250),
            tls: settings.tls.clone(),
            metrics: metrics.clone(),
            ..ClientConfig::default()
        };
        let (own, disks) = (config.address(node), disk_admission.clone());
        let peers = Peers::new(config, own, local, &client_config, disks, clock.clone())
            .map_err(|source| NodeError::Rpc { id, source })?;
        let peers = Arc::new(peers);

        let dir = self::data_dir(data_dir, id);
        let data_error = |source| NodeError::Data { id, dir: dir.clone(), source };
        let identity = Identity { cluster_id, node_id: id };
        let mut storage = Storage::open_replica(
            &dir,
            identity,
            wal_options(settings.snapshot_log_bytes),
            config.nodes.len() > 2,
        )
        .map_err(data_error)?;
        peers.origins.load(&dir, &storage, join).map_err(system)?;
        let repair = Arc::new(Repair::start(id, &dir, &mut storage)?);
        let gauges = Arc::new(Gauges::default());
        let options = MachineOptions { hash_key: settings.cluster_id, sessions: settings.sessions };
        let feed_bytes_max = usize::try_from(settings.watch_history_bytes).unwrap_or(usize::MAX);
        let change_feed = Arc::new(ChangeFeed::new(feed_bytes_max));
        let timeline = Arc::<Timeline>::default();
        let traces = Arc::new(Traces::new(id, timeline.clone()));
        let start =
            getrandom::u64().map_err(|error| system(io::Error::other(error.to_string())))?;
        let frontend = Arc::new(SharedState::new(
            Owner { node_id: id, run: start },
            config.settings.password.as_ref(),
        ));
        let machine = ReplicatedMachine::new(
            options,
            feature_level,
            gauges.clone(),
            change_feed.clone(),
            traces.clone(),
            ApplyObserver::new(frontend.clone()),
            start,
        );
        let mut group_config = GroupConfig {
            observer,
            disk_space,
            timeline: timeline.clone(),
            ..group_config(config, id, join, command_bytes_max)
        };
        group_config.raft.append_bytes_max = append_bytes_max.unwrap_or(APPEND_BYTES_MAX);
        group_config.log_keep_bytes = log_keep_bytes.unwrap_or(group_config.log_keep_bytes);
        let group =
            Group::start(group_config, storage, peers.clone(), machine).map_err(data_error)?;

        let follower_reads = FollowerReads::start(group.clone(), peers.clone());
        let executor = Executor {
            evictor: Arc::default(),
            forwarded: Arc::default(),
            group: group.clone(),
            peers: peers.clone(),
            follower_reads,
            value_bytes_max: settings.value_bytes_max,
            leader_wait_timeout: Duration::from_millis(settings.no_leader_wait_ms),
            disk_admission,
            clock,
            levels: Arc::new(FeatureLevels::new(id, feature_level)),
            gauges,
            memory_bytes_max: settings.memory_bytes_max,
            timeline,
            latencies: Arc::default(),
            exporter: otlp::Exporter::new(settings).map(Arc::new),
            traces,
            frontend: frontend.clone(),
        };
        let started = Instant::now();
        let backend =
            NodeBackend::new(executor.clone(), node, settings, change_feed.clone(), started);
        let front_end = FrontEnd::of_cluster(
            Arc::new(backend),
            frontend.clone(),
            FrontEndOptions::of_settings(settings),
            NodeLimits {
                data_dir: dir.display().to_string(),
                idle_timeout_seconds: settings.timeout_seconds,
                keepalive_seconds: settings.tcp_keepalive_seconds,
                memory_bytes_max: settings.memory_bytes_max,
            },
        );
        let front_end = Arc::new(front_end);
        let monitor = Arc::new(monitor::Monitor::open(&dir));
        let admin = Arc::new(Admin {
            executor: executor.clone(),
            config: config.clone(),
            node: node.clone(),
            front_end: front_end.clone(),
            rpc_metrics: metrics.clone(),
            monitor: monitor.clone(),
            comparisons: Default::default(),
            repair: repair.clone(),
            dir,
            started,
        });
        let service = Service {
            executor: executor.clone(),
            admin: admin.clone(),
            limits,
            backups: Backups::default(),
            members: members::Members::default(),
            inbox: inbox::Inbox::default(),
            response_bytes_max: body_bytes_max,
            has_password: settings.password.is_some(),
        };
        let address = SocketAddr::new(ip, node.rpc_port);
        let server_config = ServerConfig {
            body_bytes_max,
            queue_bytes_max: 2 * body_bytes_max,
            tls: settings.tls.clone(),
            metrics,
            ..ServerConfig::default()
        };
        let rpc =
            Server::bind(address, server_config, local, Arc::new(service)).map_err(|source| {
                stop_group(&group);
                let RpcError::Bind { kind, .. } = source else {
                    return NodeError::Rpc { id, source };
                };
                NodeError::Listen { id, address, purpose: "the other nodes", source: kind.into() }
            })?;

        let start_task = |name: &str, task: fn(&Admin)| {
            let admin = admin.clone();
            spawn_named(format!("{name}-{id}"), move || task(&admin));
        };
        start_task("upkeep", |admin| upkeep::run(&admin.executor));
        start_task("free-space", |admin| upkeep::free_space(&admin.executor));
        start_task("comparison", comparison::run);
        start_task("names", |admin| names::run(&admin.executor));
        start_task("monitor", |admin| admin.monitor.run(admin));
        start_task("journal", |admin| admin.monitor.keep_saved(&admin.executor));
        start_task("otlp", |admin| admin.executor.exporter.iter().for_each(|otlp| otlp.run(admin)));
        let redis = RedisServer::start(redis_listener, front_end).map_err(system)?;
        let admin = AdminServer::start(admin_listener, admin).map_err(system)?;
        log::info!(
            "node {id} serves Redis clients on {}, its peers on {}, administration on {}",
            redis.address(),
            rpc.local_addr(),
            admin.address()
        );
        Ok(Self { id, group, peers, rpc, redis, admin, monitor, repair, change_feed, frontend })
    }

    /// Blocks until the node has stopped, by [`Node::stop`] or by a failure.
    ///
    /// # Errors
    /// [`NodeError::Stopped`]: the process should exit with it, and start again if the node
    /// [has diverged](NodeError::is_diverged).
    pub fn wait(&self) -> Result<(), NodeError> {
        let ended = self.group.wait();
        let ended = self.repair.outcome().map_err(Arc::new).and(ended);
        ended.map_err(|source| NodeError::Stopped { id: self.id, source })
    }

    /// Stops gracefully: transfers leadership, drains requests and closes the files.
    ///
    /// # Blocking
    /// For some seconds at most.
    pub fn stop(&self) {
        if self.group.soft_state().role == Role::Leader {
            // This spares the other nodes an election timeout.
            match self.group.transfer_leadership(None) {
                Ok(to) => log::info!("node {} has handed leadership over to node {to}", self.id),
                Err(error) => log::info!("node {} stops as the leader: {error}", self.id),
            }
        }
        self.change_feed.close();
        self.frontend.set_stopping();
        // A request to a leader that is cut off would hold the stop for its whole timeout.
        self.redis.stop_with(|| self.peers.close());
        self.admin.stop();
        self.monitor.save();
        self.rpc.shutdown();
        stop_group(&self.group);
        self.peers.close();
        log::info!("node {} has stopped", self.id);
    }
}

fn stop_group(group: &GroupHandle<ReplicatedMachine>) {
    if let Err(error) = group.shutdown() {
        log::debug!("the group had stopped before: {error}");
    }
}

fn listen(
    id: NodeId,
    address: SocketAddr,
    purpose: &'static str,
) -> Result<TcpListener, NodeError> {
    let listen = || {
        let listener = TcpListener::bind(address)?;
        socket2::SockRef::from(&listener).listen(BACKLOG)?;
        Ok(listener)
    };
    listen().map_err(|source| NodeError::Listen { id, address, purpose, source })
}

/// Compaction removes whole segments, so they must be small relative to `snapshot_log_bytes`.
fn wal_options(snapshot_log_bytes: u64) -> WalOptions {
    let options = WalOptions::default();
    let segment_bytes = (snapshot_log_bytes / 4).min(options.segment_bytes);
    WalOptions { segment_bytes, reserve_bytes: segment_bytes.min(options.reserve_bytes), ..options }
}

fn group_config(
    config: &ClusterConfig,
    id: NodeId,
    join: bool,
    command_bytes_max: usize,
) -> GroupConfig {
    let settings = &config.settings;
    // Two ticks to a heartbeat, so that rounding an election timeout to ticks costs little.
    let tick_ms = (settings.heartbeat_ms / 2).max(1);
    let ticks = |ms: u64| ms.div_ceil(tick_ms).min(u64::from(u32::MAX)) as u32;
    let raft = squall_raft::core::Config {
        heartbeat_ticks: ticks(settings.heartbeat_ms),
        election_ticks: ticks(settings.election_timeout_ms),
        quiesce_ticks: ticks(QUIESCE_TIMEOUTS * settings.election_timeout_ms),
        ..squall_raft::core::Config::new(id)
    };
    let drift_percent = settings.clock_drift_percent as u32;
    let defaults = GroupConfig::new(raft);
    GroupConfig {
        initial_members: if join {
            Membership::default()
        } else {
            Membership::bootstrap(config.initial_members())
        },
        scrub_interval: Duration::from_millis(settings.scrub_interval_ms),
        tick: Duration::from_millis(tick_ms),
        reads: if settings.lease_reads {
            ReadMode::Lease { drift_percent }
        } else {
            ReadMode::Quorum
        },
        command_bytes_max,
        proposal_bytes_max: PROPOSED_COMMANDS_MAX * command_bytes_max,
        snapshot_log_bytes: settings.snapshot_log_bytes,
        // A small limit on the log also limits what compaction keeps.
        log_keep_bytes: settings.snapshot_log_bytes.min(defaults.log_keep_bytes),
        log_keep_lagging_bytes: settings.snapshot_log_bytes.min(defaults.log_keep_lagging_bytes),
        ..defaults
    }
}

/// Returns the name of a role in `INFO` and `/status`.
fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

/// Formats a node's addresses for display.
pub fn describe(config: &ClusterConfig, node: &NodeConfig) -> String {
    let scheme = if config.settings.tls.is_some() { "https" } else { "http" };
    format!(
        "node {}: Redis {}, peers {}, admin {scheme}://{}/status",
        node.id,
        node.redis_address(),
        node.rpc_address(),
        node.admin_address()
    )
}
