//! The options of a start, and the configuration that they and the cluster's settings give each
//! layer of a node. Nothing here opens a file or a socket.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use squall_api::limits::APPEND_BYTES_MAX;
use squall_api::partitions::{Partition, SLOTS};
use squall_client::config::{ConfigFile, ServerSettings, Settings};
use squall_kvserver_frontend::NodeLimits;
use squall_raft::core::types::NodeId;
use squall_raft::core::{MemberChange, Membership};
use squall_raft::group::{GroupConfig, Observer, ReadMode};
use squall_raft::wal::WalOptions;
use squall_rpc::{ClientConfig, RpcMetrics, ServerConfig};

/// Election timeouts between two heartbeats of a quiesced leader.
const QUIESCE_TIMEOUTS: u64 = 4;
/// With two, rounding an election timeout to ticks costs little.
const TICKS_PER_HEARTBEAT: u64 = 2;
/// Proposals in flight may have the size of this many of the largest.
const PROPOSED_COMMANDS_MAX: usize = 4;
/// The queue of an RPC connection may have the size of this many of the largest messages.
const QUEUED_BODIES_MAX: usize = 2;
/// Compaction removes whole segments, so the log must have several when a snapshot is due.
const SEGMENTS_MIN: u64 = 4;
/// A partition's part of the node's budgets is at least the inverse of this.
const SHARE_MAX: u64 = 16;
/// Sharing makes no segment smaller than this.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const JOURNAL_SEGMENT_BYTES_MAX: u64 = 8 << 20;
/// Short, so that a restarted node soon learns of the new leader.
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_millis(250);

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

/// Returns by how much a partition divides the node's budgets for logs and watchers. The partitions
/// of a database together get what a whole one does.
pub(super) fn share_of(partition: Partition) -> u64 {
    let (first, last) = partition.scope.slots();
    u64::from(SLOTS / (last - first + 1)).min(SHARE_MAX)
}

pub(super) fn group(
    file: &ConfigFile,
    id: NodeId,
    partition: Partition,
    options: NodeOptions,
) -> GroupConfig {
    let NodeOptions { join, mut observer, append_bytes_max, log_keep_bytes } = options;
    if !partition.group.is_root() {
        observer = observer.and_then(|observer| observer.of_group(partition.group.into()));
    }
    let settings = &file.cluster.settings;
    let share = share_of(partition);
    let whole_bytes = settings.snapshot_log_bytes;
    let snapshot_log_bytes =
        (whole_bytes / share).max(whole_bytes.min(SEGMENTS_MIN * SEGMENT_BYTES_MIN));
    let tick_ms = (settings.heartbeat_ms / TICKS_PER_HEARTBEAT).max(1);
    let ticks = |ms: u64| u32::try_from(ms.div_ceil(tick_ms)).unwrap_or(u32::MAX);
    let defaults = GroupConfig::new(squall_raft::core::Config {
        heartbeat_ticks: ticks(settings.heartbeat_ms),
        election_ticks: ticks(settings.election_timeout_ms),
        quiesce_ticks: ticks(QUIESCE_TIMEOUTS * settings.election_timeout_ms),
        append_bytes_max: append_bytes_max.unwrap_or(APPEND_BYTES_MAX),
        ..squall_raft::core::Config::new(id)
    });
    let reads = if settings.lease_reads {
        ReadMode::Lease { drift_percent: settings.clock_drift_percent as u32 }
    } else {
        ReadMode::Quorum
    };
    // A small limit on the log also limits what compaction keeps.
    let within_log = |bytes: u64| (bytes / share).min(snapshot_log_bytes);
    GroupConfig {
        initial_members: if join { Membership::default() } else { initial_members(file) },
        observer,
        scrub_interval: Duration::from_millis(settings.scrub_interval_ms),
        tick: Duration::from_millis(tick_ms),
        reads,
        command_bytes_max: settings.limits().command_bytes_max(),
        proposal_bytes_max: proposal_bytes_max(settings),
        snapshot_log_bytes,
        // Entries leave memory without a snapshot, and the time of their replay has its own limit.
        snapshot_log_entries: u64::MAX,
        log_keep_bytes: log_keep_bytes.unwrap_or(within_log(defaults.log_keep_bytes)),
        log_keep_lagging_bytes: within_log(defaults.log_keep_lagging_bytes),
        ..defaults
    }
}

/// Returns the nodes of the file: as voters, or at the standby site as learners.
fn initial_members(file: &ConfigFile) -> Membership {
    let (standby, voters): (Vec<_>, Vec<_>) =
        file.cluster.initial_members().partition(|(id, _)| file.starts_as_standby(*id));
    let add = |(id, address)| MemberChange::AddLearner { id, address, incarnation: 0 };
    let voters = Membership::bootstrap(voters);
    // This fails only without voters, which a validated file has.
    voters.changed(&Vec::from_iter(standby.into_iter().map(add))).unwrap_or(voters)
}

/// Whether the other voters can supply what this node's disk has lost. They are at its site, if
/// the other one is a standby. A file with gaps omits some of them.
pub(super) fn peers_have_quorum(file: &ConfigFile, id: NodeId) -> bool {
    let is_near = |other| file.starts_as_standby(other) == file.starts_as_standby(id);
    file.cluster.omits_nodes()
        || file.cluster.nodes.iter().filter(|node| is_near(node.id)).count() > 2
}

/// Returns the limit on all proposals in flight.
pub(super) fn proposal_bytes_max(settings: &Settings) -> usize {
    PROPOSED_COMMANDS_MAX * settings.limits().command_bytes_max()
}

pub(super) fn wal(settings: &Settings, share: u64) -> WalOptions {
    let defaults = WalOptions::default();
    let whole_bytes = (settings.snapshot_log_bytes / SEGMENTS_MIN).min(defaults.segment_bytes);
    let segment_bytes = (whole_bytes / share).max(whole_bytes.min(SEGMENT_BYTES_MIN));
    let reserve_bytes = segment_bytes.min((defaults.reserve_bytes / share).max(SEGMENT_BYTES_MIN));
    WalOptions { segment_bytes, reserve_bytes, ..defaults }
}

/// The journal holds about a second of small writes, so its segments are smaller than a log's.
pub(super) fn journal_segment_bytes(settings: &Settings) -> u64 {
    wal(settings, 1).segment_bytes.min(JOURNAL_SEGMENT_BYTES_MAX)
}

pub(super) fn rpc_client(settings: &Settings, metrics: Arc<RpcMetrics>) -> ClientConfig {
    let body_bytes_max = settings.limits().body_bytes_max();
    ClientConfig {
        body_bytes_max,
        queue_bytes_max: QUEUED_BODIES_MAX * body_bytes_max,
        backoff_max: RECONNECT_BACKOFF_MAX,
        tls: settings.tls.clone(),
        metrics,
        ..ClientConfig::default()
    }
}

pub(super) fn rpc_server(settings: &Settings, metrics: Arc<RpcMetrics>) -> ServerConfig {
    let body_bytes_max = settings.limits().body_bytes_max();
    ServerConfig {
        body_bytes_max,
        queue_bytes_max: QUEUED_BODIES_MAX * body_bytes_max,
        tls: settings.tls.clone(),
        metrics,
        ..ServerConfig::default()
    }
}

pub(super) fn node_limits(
    settings: &Settings,
    server: &ServerSettings,
    id: NodeId,
    dir: &Path,
) -> NodeLimits {
    NodeLimits {
        data_dir: dir.display().to_string(),
        idle_timeout_seconds: settings.timeout_seconds,
        keepalive_seconds: settings.tcp_keepalive_seconds,
        memory_bytes_max: settings.memory_bytes_max,
        has_sentinel_port: server.nodes.get(&id).is_some_and(|node| node.sentinel_port.is_some()),
        follower_role: server.follower_role,
        log_format: server.log_format,
        unix_socket: server.nodes.get(&id).and_then(|node| node.unix_socket.clone()),
        unix_socket_permissions: server.unix_socket_permissions,
    }
}
