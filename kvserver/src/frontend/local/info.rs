//! The text of `INFO`.

use squall_kvserver_core::state_machine::RemovalCounts;
use std::fmt::{Display, Write};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use squall_kvserver_core::command::Topic;
use squall_kvserver_core::state_machine::MachineStats;
use squall_kvserver_core::store::{DATABASES, Settings, Store};
use squall_script::CatalogStats;

use super::config::Tunable;
use super::prelude::*;
use super::stats::CommandCounters;

/// The version of Redis that the server emulates. Client libraries check it.
pub(super) const REDIS_VERSION: &str = "7.0.15";

/// The state of a node, for `INFO`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after the fields of `INFO`")]
pub struct ServerInfo {
    /// The cluster's id, or a part of it that clients may know.
    pub cluster_id: String,
    pub node_id: u64,
    pub redis_port: u16,
    pub uptime_seconds: u64,
    /// `leader`, `follower`, `candidate`, …
    pub raft_role: String,
    pub raft_term: u64,
    pub raft_leader: Option<u64>,
    /// The members: `voters 1 2 3, learners 4`.
    pub raft_members: String,
    pub raft_commit_index: u64,
    pub raft_applied_index: u64,
    pub raft_first_index: u64,
    pub raft_last_index: u64,
    pub raft_log_bytes: u64,
    pub machine: MachineStats,
}

/// The statistics of the store that the applier publishes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoreFigures {
    /// Of each database: the keys, and those with an expiry.
    pub keys: [(usize, usize); DATABASES],
    pub bytes: u64,
    pub peak_bytes: u64,
    pub revision: u64,
    pub expired_keys: u64,
    pub evicted_keys: u64,
    pub has_users: bool,
    pub has_cleared: bool,
    pub settings: Settings,
    pub scripts: CatalogStats,
}

impl StoreFigures {
    /// The memory accounted to the table of slots.
    pub const OVERHEAD_BYTES: u64 = squall_api::limits::MAXMEMORY_OVERHEAD_BYTES;

    pub fn used_bytes(&self) -> u64 {
        self.bytes + Self::OVERHEAD_BYTES + self.scripts.bytes
    }

    pub fn update(&mut self, store: &Store, removed: RemovalCounts) {
        self.keys = Default::default();
        self.keys
            .iter_mut()
            .zip(store.used_databases())
            .for_each(|(keys, database)| *keys = (database.stored_len(), database.expiring_len()));
        (self.bytes, self.revision, self.has_cleared) =
            (store.bytes(), store.revision(), store.has_cleared());
        (self.settings, self.scripts) = (*store.settings(), store.scripts().stats());
        self.peak_bytes = self.peak_bytes.max(self.used_bytes());
        self.expired_keys += removed.expired_keys;
        self.evicted_keys += removed.evicted_keys;
        self.has_users = store.has_users();
    }
}

struct Report<'a> {
    front: &'a FrontEnd,
    info: &'a ServerInfo,
    figures: &'a StoreFigures,
    text: String,
}

type Section = fn(&mut Report);

const SECTIONS: [(&str, Section); 13] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", |_| {}),
    ("Commandstats", commands),
    ("Errorstats", errors),
    ("Cluster", |report| report.add(&[("cluster_enabled", &0)])),
    ("Raft", raft),
    ("Keyspace", keyspace),
];

impl Report<'_> {
    fn add(&mut self, fields: &[(&str, &dyn Display)]) {
        fields.iter().for_each(|(name, value)| _ = write!(self.text, "{name}:{value}\r\n"));
    }
}

pub fn info(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let front = connection.front;
    let is_named = |name| args[1..].iter().any(|section| is(section, name));
    let (info, figures) = (&front.cluster.info(), &front.cluster.figures());
    let mut report = Report { front, info, figures, text: String::new() };
    let wants_all = is_named("all") || is_named("everything");
    let wants_default = args.len() == 1 || is_named("default");
    for (title, section) in SECTIONS {
        if wants_all || is_named(title) || (wants_default && title != "Commandstats") {
            _ = write!(report.text, "\r\n# {title}\r\n");
            section(&mut report);
        }
    }
    Ok(Frame::text(report.text.trim_start()))
}

fn server(report: &mut Report) {
    let info = report.info;
    report.add(&[
        ("redis_version", &REDIS_VERSION),
        ("squall_version", &env!("CARGO_PKG_VERSION")),
        ("redis_git_sha1", &"00000000"),
        ("redis_mode", &"standalone"),
        ("os", &format_args!("Linux {}", std::env::consts::ARCH)),
        ("arch_bits", &usize::BITS),
        ("process_id", &std::process::id()),
        ("run_id", &info.cluster_id),
        ("tcp_port", &info.redis_port),
        ("server_time_usec", &unix_time().as_micros()),
        ("uptime_in_seconds", &info.uptime_seconds),
        ("uptime_in_days", &(info.uptime_seconds / 86_400)),
    ]);
}

fn clients(report: &mut Report) {
    let clients = report.front.clients().all();
    report.add(&[
        ("connected_clients", &clients.len()),
        ("maxclients", &report.front.config.get(Tunable::ConnectionsMax)),
        ("blocked_clients", &clients.iter().filter(|client| client.state().is_blocked).count()),
        ("tracking_clients", &clients.iter().filter_map(|client| client.state().redirect).count()),
    ]);
}

fn memory(report: &mut Report) {
    let (figures, [resident, _]) = (report.figures, super::memory::resident_bytes());
    let limit = figures.settings.get(Setting::MemoryBytesMax);
    let fragmentation = resident as f64 / figures.used_bytes() as f64;
    for (name, bytes) in [
        ("used_memory", figures.used_bytes()),
        ("used_memory_rss", resident),
        ("used_memory_peak", figures.peak_bytes.max(figures.used_bytes())),
        ("used_memory_scripts", figures.scripts.bytes),
        ("maxmemory", report.front.config.memory_bytes_max(limit)),
    ] {
        let power = bytes.max(1).ilog2() as usize / 10;
        let (amount, decimals) = (bytes as f64 / (1_u64 << (10 * power)) as f64, 2 * power.min(1));
        let human = format!("{amount:.decimals$}{}", &"BKMGTPE"[power..=power]);
        report.add(&[(name, &bytes), (&format!("{name}_human"), &human)]);
    }
    report.add(&[
        ("used_memory_dataset", &figures.bytes),
        ("number_of_cached_scripts", &figures.scripts.scripts),
        ("number_of_functions", &figures.scripts.functions),
        ("number_of_libraries", &figures.scripts.libraries),
        ("maxmemory_policy", &figures.settings.format(Setting::EvictionPolicy)),
        ("mem_not_counted_for_evict", &0),
        ("mem_clients_normal", &report.front.clients().memory.bytes()),
        ("mem_fragmentation_ratio", &format_args!("{fragmentation:.2}")),
        ("mem_allocator", &"libc"),
        ("lazyfree_pending_objects", &u8::from(figures.has_cleared)),
        ("lazyfreed_objects", &0),
    ]);
}

/// Reports the Raft log as the append-only file, and snapshots as RDB saves.
fn persistence(report: &mut Report) {
    let state = report.front.hub.stats.lock();
    let is_saving = u8::from(state.saves_in_progress > 0);
    let status = if state.has_save_failed { "err" } else { "ok" };
    let unsaved = report.figures.revision.saturating_sub(state.saved_revision);
    report.add(&[
        ("loading", &0),
        ("async_loading", &0),
        ("rdb_changes_since_last_save", &unsaved),
        ("rdb_bgsave_in_progress", &is_saving),
        ("rdb_last_save_time", &unix_time().as_secs()),
        ("rdb_last_bgsave_status", &status),
        ("aof_enabled", &1),
        ("aof_rewrite_in_progress", &is_saving),
        ("aof_rewrite_scheduled", &0),
        ("aof_last_bgrewrite_status", &status),
        ("aof_current_size", &report.info.raft_log_bytes),
    ]);
}

fn stats(report: &mut Report) {
    let hub = &report.front.hub;
    let [channels, patterns, shards] =
        Topic::ALL.map(|topic| lock(&hub.subscribers).names(topic).len());
    let state = hub.stats.lock();
    report.add(&[
        ("total_connections_received", &hub.clients.total()),
        ("total_commands_processed", &state.counters.processed),
        ("instantaneous_ops_per_sec", &state.commands_per_second()),
        ("expired_keys", &report.figures.expired_keys.saturating_sub(state.counters.expired_keys)),
        ("evicted_keys", &report.figures.evicted_keys.saturating_sub(state.counters.evicted_keys)),
        ("keyspace_hits", &state.counters.hits),
        ("keyspace_misses", &state.counters.misses),
        ("pubsub_channels", &channels),
        ("pubsub_patterns", &patterns),
        ("pubsubshard_channels", &shards),
        ("total_error_replies", &state.counters.errors.values().sum::<u64>()),
    ]);
    drop(state);
    let table = hub.tracking.lock();
    let prefixes: usize = table.trackers.values().map(|tracker| tracker.prefixes.len()).sum();
    report.add(&[
        ("tracking_total_keys", &table.keys),
        ("tracking_total_items", &table.items.len()),
        ("tracking_total_prefixes", &prefixes),
    ]);
}

/// Every node takes writes, so a client that searches for a master has found one.
fn replication(report: &mut Report) {
    report.add(&[
        ("role", &"master"),
        ("connected_slaves", &0),
        ("master_repl_offset", &report.info.raft_applied_index),
    ]);
}

fn cpu(report: &mut Report) {
    let seconds = |time: TimeVal| format!("{:.6}", time.num_microseconds() as f64 / 1e6);
    for (suffix, of) in [("", UsageWho::RUSAGE_SELF), ("_children", UsageWho::RUSAGE_CHILDREN)] {
        let Ok(usage) = getrusage(of) else { continue };
        report.add(&[
            (&format!("used_cpu_sys{suffix}"), &seconds(usage.system_time())),
            (&format!("used_cpu_user{suffix}"), &seconds(usage.user_time())),
        ]);
    }
}

fn commands(report: &mut Report) {
    for (spec, CommandCounters { calls, total_us, rejected, failed, .. }) in
        report.front.hub.stats.lock().counters.used()
    {
        let each_us = *total_us as f64 / (*calls).max(1) as f64;
        let times = format!("usec={total_us},usec_per_call={each_us:.2}");
        report.add(&[(
            &format!("cmdstat_{}", spec.name),
            &format_args!("calls={calls},{times},rejected_calls={rejected},failed_calls={failed}"),
        )]);
    }
}

fn errors(report: &mut Report) {
    for (code, count) in &report.front.hub.stats.lock().counters.errors {
        report.add(&[(&format!("errorstat_{code}"), &format_args!("count={count}"))]);
    }
}

fn raft(report: &mut Report) {
    let info = report.info;
    let leader = info.raft_leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
    let log_entries = (info.raft_last_index + 1).saturating_sub(info.raft_first_index);
    report.add(&[
        ("raft_cluster_id", &info.cluster_id),
        ("raft_node_id", &info.node_id),
        ("raft_role", &info.raft_role),
        ("raft_term", &info.raft_term),
        ("raft_leader", &leader),
        ("raft_members", &info.raft_members),
        ("raft_commit_index", &info.raft_commit_index),
        ("raft_applied_index", &info.raft_applied_index),
        ("raft_first_index", &info.raft_first_index),
        ("raft_last_index", &info.raft_last_index),
        ("raft_log_entries", &log_entries),
        ("raft_log_bytes", &info.raft_log_bytes),
        ("raft_sessions", &info.machine.sessions),
    ]);
}

fn keyspace(report: &mut Report) {
    for (index, (keys, expires)) in
        report.figures.keys.iter().enumerate().filter(|(_, (keys, _))| *keys > 0)
    {
        _ = write!(report.text, "db{index}:keys={keys},expires={expires},avg_ttl=0\r\n");
    }
}
