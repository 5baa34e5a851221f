//! The text of `INFO`.

use std::fmt::{Display, Write};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use squall_kvserver_core::command::Topic;

use super::prelude::*;
use crate::frontend::server_info::{DatabaseStats, ServerInfo, StoreStats};
use crate::frontend::settings::Tunable;
use crate::frontend::shared::CommandCounters;

/// The version of Redis that the server emulates. Client libraries check it.
pub(super) const REDIS_VERSION: &str = "7.0.15";

struct Report<'a> {
    front: &'a FrontEnd,
    info: &'a ServerInfo,
    store: &'a StoreStats,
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
    let (info, store) = (&front.cluster.info(), &front.cluster.store_stats());
    let mut report = Report { front, info, store, text: String::new() };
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
    let (store, [resident, _]) = (report.store, super::memory::resident_bytes());
    let limit = store.settings.get(Setting::MemoryBytesMax);
    let fragmentation = resident as f64 / store.used_bytes() as f64;
    for (name, bytes) in [
        ("used_memory", store.used_bytes()),
        ("used_memory_rss", resident),
        ("used_memory_peak", store.peak_bytes.max(store.used_bytes())),
        ("used_memory_scripts", store.scripts.bytes),
        ("maxmemory", report.front.config.memory_bytes_max(limit)),
    ] {
        let power = bytes.max(1).ilog2() as usize / 10;
        let (amount, decimals) = (bytes as f64 / (1_u64 << (10 * power)) as f64, 2 * power.min(1));
        let human = format!("{amount:.decimals$}{}", &"BKMGTPE"[power..=power]);
        report.add(&[(name, &bytes), (&format!("{name}_human"), &human)]);
    }
    report.add(&[
        ("used_memory_dataset", &store.bytes),
        ("number_of_cached_scripts", &store.scripts.scripts),
        ("number_of_functions", &store.scripts.functions),
        ("number_of_libraries", &store.scripts.libraries),
        ("maxmemory_policy", &store.settings.format(Setting::EvictionPolicy)),
        ("mem_not_counted_for_evict", &0),
        ("mem_clients_normal", &report.front.clients().memory.bytes()),
        ("mem_fragmentation_ratio", &format_args!("{fragmentation:.2}")),
        ("mem_allocator", &"libc"),
        ("lazyfree_pending_objects", &u8::from(store.has_cleared)),
        ("lazyfreed_objects", &0),
    ]);
}

/// Reports the Raft log as the append-only file, and snapshots as RDB saves.
fn persistence(report: &mut Report) {
    let state = report.front.shared.stats.lock();
    let is_saving = u8::from(state.saves_in_progress > 0);
    let status = if state.has_save_failed { "err" } else { "ok" };
    let unsaved = report.store.revision.saturating_sub(state.saved_revision);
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
    let shared = &report.front.shared;
    let [channels, patterns, shards] =
        Topic::ALL.map(|topic| shared.subscribers.lock().names(topic).len());
    let state = shared.stats.lock();
    report.add(&[
        ("total_connections_received", &shared.clients.total()),
        ("total_commands_processed", &state.counters.processed),
        ("instantaneous_ops_per_sec", &state.commands_per_second()),
        ("expired_keys", &report.store.expired_keys.saturating_sub(state.counters.expired_keys)),
        ("evicted_keys", &report.store.evicted_keys.saturating_sub(state.counters.evicted_keys)),
        ("keyspace_hits", &state.counters.hits),
        ("keyspace_misses", &state.counters.misses),
        ("pubsub_channels", &channels),
        ("pubsub_patterns", &patterns),
        ("pubsubshard_channels", &shards),
        ("total_error_replies", &state.counters.errors.values().sum::<u64>()),
    ]);
    drop(state);
    let table = shared.tracking.lock();
    let prefixes: usize = table.trackers.values().map(|tracker| tracker.prefixes.len()).sum();
    report.add(&[
        ("tracking_total_keys", &table.key_count()),
        ("tracking_total_items", &table.item_count()),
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
        report.front.shared.stats.lock().counters.used()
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
    for (code, count) in &report.front.shared.stats.lock().counters.errors {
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
    for (index, database) in report.store.databases.iter().enumerate() {
        let DatabaseStats { keys, expiring_keys: expires } = *database;
        if keys == 0 {
            continue;
        }
        _ = write!(report.text, "db{index}:keys={keys},expires={expires},avg_ttl=0\r\n");
    }
}
