//! The text of `INFO`. A field that has no meaning here has the value at which Redis's tools see
//! nothing to report.

use std::fmt::{Display, Write};

use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use squall_kvserver_core::command::Topic;
use squall_kvserver_core::command::prelude::{Outcome, is};
use squall_kvserver_core::store::Setting;
use squall_resp::Frame;

use super::REDIS_VERSION;
use super::memory::ResidentMemory;
use crate::frontend::server_info::{DatabaseStats, ServerInfo, StoreStats};
use crate::frontend::settings::Tunable;
use crate::frontend::shared::CommandCounters;
use crate::frontend::{Connection, FrontEnd, unix_time};

const SECONDS_PER_DAY: u64 = 86_400;

/// The text so far, and the state that its sections show.
struct Report<'a> {
    front: &'a FrontEnd,
    info: &'a ServerInfo,
    store: &'a StoreStats,
    text: String,
}

impl Report<'_> {
    fn add(&mut self, fields: &[(&str, &dyn Display)]) {
        for (name, value) in fields {
            // Writing to a string cannot fail.
            let _ = write!(self.text, "{name}:{value}\r\n");
        }
    }
}

struct Section {
    title: &'static str,
    add_fields: fn(&mut Report),
    /// Whether a plain `INFO` includes it.
    is_default: bool,
}

const fn section(title: &'static str, add_fields: fn(&mut Report)) -> Section {
    Section { title, add_fields, is_default: true }
}

const SECTIONS: [Section; 13] = [
    section("Server", server),
    section("Clients", clients),
    section("Memory", memory),
    section("Persistence", persistence),
    section("Stats", stats),
    section("Replication", replication),
    section("CPU", cpu),
    section("Modules", |_| {}),
    Section { is_default: false, ..section("Commandstats", commands) },
    section("Errorstats", errors),
    section("Cluster", |report| report.add(&[("cluster_enabled", &0)])),
    section("Raft", raft),
    section("Keyspace", keyspace),
];

/// `INFO [section | DEFAULT | ALL | EVERYTHING]...`
pub fn info(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let names = &args[1..];
    let is_named = |word| names.iter().any(|name| is(name, word));
    let wants_all = is_named("all") || is_named("everything");
    let wants_default = names.is_empty() || is_named("default");
    let front = connection.front;
    let mut report = Report {
        front,
        info: &front.cluster.info(),
        store: &front.cluster.store_stats(),
        text: String::new(),
    };
    for Section { title, add_fields, is_default } in SECTIONS {
        if wants_all || is_named(title) || (wants_default && is_default) {
            report.text += &format!("\r\n# {title}\r\n");
            add_fields(&mut report);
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
        ("uptime_in_days", &(info.uptime_seconds / SECONDS_PER_DAY)),
    ]);
}

fn clients(report: &mut Report) {
    let clients = report.front.clients().all();
    let blocked = clients.iter().filter(|client| client.state().is_blocked).count();
    let tracking = clients.iter().filter(|client| client.state().redirect.is_some()).count();
    report.add(&[
        ("connected_clients", &clients.len()),
        ("maxclients", &report.front.config.get(Tunable::ConnectionsMax)),
        ("blocked_clients", &blocked),
        ("tracking_clients", &tracking),
    ]);
}

fn memory(report: &mut Report) {
    let store = report.store;
    let resident = ResidentMemory::read().bytes;
    let limit = store.settings.get(Setting::MemoryBytesMax);
    let fragmentation = resident as f64 / store.used_bytes() as f64;
    for (name, bytes) in [
        ("used_memory", store.used_bytes()),
        ("used_memory_rss", resident),
        ("used_memory_peak", store.peak_bytes.max(store.used_bytes())),
        ("used_memory_scripts", store.scripts.bytes),
        ("maxmemory", report.front.config.memory_bytes_max(limit)),
    ] {
        report.add(&[(name, &bytes), (&format!("{name}_human"), &human_size(bytes))]);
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

/// Formats a size as Redis does, such as `512B` or `1.50K`.
fn human_size(bytes: u64) -> String {
    const UNITS: [char; 7] = ['B', 'K', 'M', 'G', 'T', 'P', 'E'];
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes}B"),
        power => {
            let amount = bytes as f64 / 1024_u64.pow(power) as f64;
            format!("{amount:.2}{}", UNITS[power as usize])
        }
    }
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
    let subscribed = |topic| shared.subscribers.lock().names(topic).len();
    let channels = subscribed(Topic::Channel);
    let patterns = subscribed(Topic::Pattern);
    let shards = subscribed(Topic::Shard);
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
    if report.front.is_available() {
        report.add(&[("role", &"master")]);
    } else {
        report.add(&[
            ("role", &"slave"),
            ("master_host", &"?"),
            ("master_port", &0),
            ("master_link_status", &"down"),
        ]);
    }
    report
        .add(&[("connected_slaves", &0), ("master_repl_offset", &report.info.raft_applied_index)]);
}

fn cpu(report: &mut Report) {
    let seconds = |time: TimeVal| format!("{:.6}", time.num_microseconds() as f64 / 1e6);
    for (suffix, who) in [("", UsageWho::RUSAGE_SELF), ("_children", UsageWho::RUSAGE_CHILDREN)] {
        let Ok(usage) = getrusage(who) else { continue };
        report.add(&[
            (&format!("used_cpu_sys{suffix}"), &seconds(usage.system_time())),
            (&format!("used_cpu_user{suffix}"), &seconds(usage.user_time())),
        ]);
    }
}

fn commands(report: &mut Report) {
    let stats = report.front.shared.stats.lock();
    for (spec, counters) in stats.counters.used() {
        let CommandCounters { calls, total_us, rejected, failed, .. } = counters;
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
        let DatabaseStats { keys, expiring_keys } = *database;
        if keys > 0 {
            let counts = format!("keys={keys},expires={expiring_keys},avg_ttl=0");
            report.add(&[(&format!("db{index}"), &counts)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_units_of_redis() {
        let sizes = [0, 1023, 1024, 3 << 19, u64::MAX].map(human_size);
        assert_eq!(sizes, ["0B", "1023B", "1.00K", "1.50M", "16.00E"]);
    }
}
