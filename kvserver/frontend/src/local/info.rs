//! The text of `INFO`. A field that counts what a node never does, such as forks, is 0. One that
//! the node does not measure is missing.

use std::fmt::{Display, Write};
use std::time::Duration;

use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use squall_kvserver_core::command::prelude::{Outcome, is};
use squall_kvserver_core::command::{Local, Topic};
use squall_kvserver_core::store::{DatabaseStats, Setting};
use squall_resp::Frame;

use super::config::{LATENCY_PERCENTILES, LATENCY_TRACKING};
use super::memory::{ResidentMemory, allocated_bytes, store_stats, system_bytes};
use super::role::{Replica, Role, replication_offset};
use super::sentinel::master_summary;
use crate::clients::{ClientState, Dismissal};
use crate::server_info::{PartitionInfo, ServerInfo, StoreStats};
use crate::settings::Tunable;
use crate::shared::CommandCounters;
use crate::{Connection, FrontEnd, OwnSlots, Port, unix_time};

const SECONDS_PER_DAY: u64 = 86_400;
const LRU_CLOCK_BITS: u32 = 24;
const REPLID_DIGITS: usize = 40;
/// A store that was never split lacks this section.
const PARTITIONS: &str = "Partitions";
/// A node that keeps all values in memory lacks this section.
const TIERS: &str = "Tiers";

/// The text so far, and the state that its sections show.
struct Report<'a> {
    front: &'a FrontEnd,
    port: Port,
    role: Role,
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

    /// Adds fields that have the same value, separated by spaces.
    fn add_each(&mut self, names: &str, value: &dyn Display) {
        for name in names.split(' ') {
            self.add(&[(name, value)]);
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

const SECTIONS: &[Section] = &[
    section("Server", server),
    section("Clients", clients),
    section("Memory", memory),
    section("Persistence", persistence),
    section("Stats", stats),
    section("Replication", replication),
    section("CPU", cpu),
    section("Hotkeys", hot_keys),
    section("Modules", modules),
    Section { is_default: false, ..section("Commandstats", commands) },
    section("Errorstats", errors),
    Section { is_default: false, ..section("Latencystats", latencies) },
    section("Cluster", cluster),
    section("Raft", raft),
    section(PARTITIONS, partitions),
    section(TIERS, tiers),
    section("Keyspace", keyspace),
];

const SENTINEL_SECTIONS: &[Section] =
    &[section("Server", server), section("Clients", clients), section("Sentinel", sentinel)];

/// `INFO [section | DEFAULT | ALL | EVERYTHING]...`
pub fn info(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let names = &args[1..];
    let is_named = |word| names.iter().any(|name| is(name, word));
    let wants_all = is_named("all") || is_named("everything");
    let wants_default = names.is_empty() || is_named("default");
    let front = connection.front;
    let port = connection.client.port;
    let mut report = Report {
        front,
        port,
        role: Role::for_info(connection),
        info: &front.cluster.status.info(),
        store: &store_stats(connection),
        text: String::new(),
    };
    let sections = if port == Port::Sentinel { SENTINEL_SECTIONS } else { SECTIONS };
    for &Section { title, add_fields, is_default } in sections {
        let exists = match title {
            PARTITIONS => front.cluster.routing.is_split(),
            TIERS => front.cluster.status.tiers().is_some(),
            _ => true,
        };
        if exists && (wants_all || is_named(title) || (wants_default && is_default)) {
            report.text += &format!("\r\n# {title}\r\n");
            add_fields(&mut report);
        }
    }
    Ok(Frame::text(report.text.trim_start()))
}

fn modules(report: &mut Report) {
    for description in super::modules::descriptions(report.front) {
        report.add(&[("module", &description)]);
    }
}

fn server(report: &mut Report) {
    let info = report.info;
    let hz = report.front.config.remembered(("hz", "10"));
    report.add(&[
        ("redis_version", &report.front.cluster.status.redis_version()),
        ("squall_version", &env!("CARGO_PKG_VERSION")),
        ("redis_git_sha1", &"00000000"),
        ("redis_git_dirty", &0),
        ("redis_build_id", &env!("CARGO_PKG_VERSION")),
        ("redis_mode", &report.port.mode()),
        ("os", &format_args!("Linux {}", std::env::consts::ARCH)),
        ("arch_bits", &usize::BITS),
        ("multiplexing_api", &"fibers"),
        ("process_id", &std::process::id()),
        ("run_id", &info.cluster_id),
        ("tcp_port", &info.redis_port),
        ("server_time_usec", &unix_time().as_micros()),
        ("uptime_in_seconds", &info.uptime_seconds),
        ("uptime_in_days", &(info.uptime_seconds / SECONDS_PER_DAY)),
        ("hz", &hz),
        ("configured_hz", &hz),
        ("lru_clock", &(unix_time().as_secs() % (1 << LRU_CLOCK_BITS))),
        ("executable", &std::env::current_exe().unwrap_or_default().display()),
        // Tools would send `CONFIG REWRITE` if it named one.
        ("config_file", &""),
        ("io_threads_active", &0),
    ]);
}

fn clients(report: &mut Report) {
    let clients = report.front.clients().all();
    let each =
        |field: fn(&ClientState) -> usize| clients.iter().map(move |client| field(&client.state()));
    let sum = |field| each(field).sum::<usize>();
    let output_bytes_max = clients.iter().map(|client| client.output_bytes()).max();
    let pauses = &report.front.shared.pauses;
    let (reason, actions, paused_ms) = match (pauses.all.left_ms(), pauses.write.left_ms()) {
        (0, 0) => ("none", "none", 0),
        (0, left_ms) => ("client_pause", "write", left_ms),
        (left_ms, _) => ("client_pause", "all", left_ms),
    };
    report.add(&[
        ("connected_clients", &clients.len()),
        ("cluster_connections", &0),
        ("maxclients", &report.front.config.get(Tunable::ConnectionsMax)),
        ("client_recent_max_input_buffer", &each(|state| state.buffer_bytes).max().unwrap_or(0)),
        ("client_recent_max_output_buffer", &output_bytes_max.unwrap_or(0)),
        ("blocked_clients", &sum(|state| state.is_blocked.into())),
        ("tracking_clients", &sum(|state| state.redirect.is_some().into())),
        ("pubsub_clients", &sum(|state| (!state.subscriptions.is_empty()).into())),
        ("watching_clients", &sum(|state| (state.watched_keys > 0).into())),
        ("total_watched_keys", &sum(|state| state.watched_keys)),
        ("paused_reason", &reason),
        ("paused_actions", &actions),
        ("paused_timeout_milliseconds", &paused_ms),
    ]);
}

/// Returns the limit for `used_memory`, which counts the whole cluster. A node that has a part of
/// the data scales its own limit, so the ratio says how full it is.
fn maxmemory(Report { front, store, info, .. }: &Report) -> u64 {
    let replicated = store.settings.get(Setting::MemoryBytesMax);
    if !front.cluster.replication.is_spread() {
        return front.config.memory_bytes_max(replicated);
    }
    let scaled = u128::from(front.config.memory_bytes_max(0)) * u128::from(store.bytes);
    let scaled = scaled.checked_div(info.machine.store_bytes.into()).unwrap_or(0);
    let limits = [replicated, scaled.min(i64::MAX as u128) as u64];
    limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(0)
}

fn memory(report: &mut Report) {
    let store = report.store;
    let resident = ResidentMemory::read().bytes;
    let peak = store.peak_bytes.max(store.used_bytes());
    let percent =
        |part: u64, whole: u64| format!("{:.2}%", 100.0 * part as f64 / whole.max(1) as f64);
    let allocated = allocated_bytes(store, report.front.cluster.status.tiers());
    let excess_bytes = resident as i64 - allocated as i64;
    let fragmentation = resident as f64 / allocated as f64;
    for (name, bytes) in [
        ("used_memory", store.used_bytes()),
        ("used_memory_rss", resident),
        ("used_memory_peak", peak),
        ("total_system_memory", system_bytes()),
        ("used_memory_scripts", store.scripts.bytes),
        ("maxmemory", maxmemory(report)),
    ] {
        report.add(&[(name, &bytes), (&format!("{name}_human"), &human_size(bytes))]);
    }
    report.add(&[
        ("used_memory_peak_perc", &percent(store.used_bytes(), peak)),
        ("used_memory_overhead", &(store.used_bytes() - store.bytes)),
        ("used_memory_startup", &StoreStats::OVERHEAD_BYTES),
        ("used_memory_dataset", &store.bytes),
        ("used_memory_dataset_perc", &percent(store.bytes, store.bytes + store.scripts.bytes)),
        ("used_memory_lua", &store.scripts.bytes),
        ("used_memory_lua_human", &human_size(store.scripts.bytes)),
        // As in a Redis that uses libc's allocator.
        ("allocator_allocated", &allocated),
        ("allocator_active", &resident),
        ("allocator_resident", &resident),
        ("allocator_frag_ratio", &format_args!("{fragmentation:.2}")),
        ("allocator_frag_bytes", &excess_bytes),
        ("number_of_cached_scripts", &store.scripts.scripts),
        ("number_of_functions", &store.scripts.functions),
        ("number_of_libraries", &store.scripts.libraries),
        ("maxmemory_policy", &store.settings.format(Setting::EvictionPolicy)),
        ("mem_not_counted_for_evict", &0),
        ("mem_clients_normal", &report.front.clients().memory.bytes()),
        ("mem_fragmentation_ratio", &format_args!("{fragmentation:.2}")),
        ("mem_fragmentation_bytes", &excess_bytes),
        ("mem_allocator", &"libc"),
        ("lazyfree_pending_objects", &u8::from(store.has_cleared)),
        ("lazyfreed_objects", &0),
    ]);
    report.add_each(
        "mem_replication_backlog mem_total_replication_buffers mem_clients_slaves \
         mem_cluster_links mem_aof_buffer active_defrag_running",
        &0,
    );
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
    let write_status = if report.front.cluster.status.is_disk_full() { "err" } else { "ok" };
    let state = report.front.shared.stats.lock();
    let is_saving = u8::from(state.saves_in_progress > 0);
    let status = if state.failed_saves > 0 { "err" } else { "ok" };
    let took_seconds = state.last_save_took.map_or(-1, |took| took.as_secs() as i64);
    let running_seconds = state.saving_since.map_or(-1, |start| start.elapsed().as_secs() as i64);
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
    report.add(&[("aof_last_write_status", &write_status)]);
    report.add_each("rdb_saves aof_rewrites", &state.counters.saves);
    report.add_each("rdb_last_bgsave_time_sec aof_last_rewrite_time_sec", &took_seconds);
    report.add_each("rdb_current_bgsave_time_sec aof_current_rewrite_time_sec", &running_seconds);
    report.add_each(
        "rdb_saves_consecutive_failures aof_rewrites_consecutive_failures",
        &state.failed_saves,
    );
    report.add_each(
        "aof_pending_rewrite aof_buffer_length aof_pending_bio_fsync aof_delayed_fsync \
         rdb_last_cow_size aof_last_cow_size current_cow_size current_cow_peak \
         current_cow_size_age current_fork_perc module_fork_in_progress module_fork_last_cow_size",
        &0,
    );
}

fn stats(report: &mut Report) {
    let shared = &report.front.shared;
    let subscribed = |topic| shared.subscribers.lock().name_count(topic);
    let channels = subscribed(Topic::Channel);
    let patterns = subscribed(Topic::Pattern);
    let shards = subscribed(Topic::Shard);
    let (calls, rate) = (shared.stats.calls(), shared.stats.commands_per_second());
    let state = shared.stats.lock();
    let baseline = state.counters.baseline;
    let milliseconds = |time: Duration| format!("{:.2}", time.as_secs_f64() * 1e3);
    let of_command = |local| calls.used().find(|(spec, _)| spec.is(local));
    report.add(&[
        ("sync_full", &of_command(Local::Sync).map_or(0, |(_, sync)| sync.calls - sync.failed)),
        ("sync_partial_err", &of_command(Local::Psync).map_or(0, |(_, psync)| psync.calls)),
    ]);
    report.add(&[
        ("total_connections_received", &(shared.clients.total() - baseline.connections)),
        ("total_commands_processed", &calls.processed),
        ("instantaneous_ops_per_sec", &rate),
        ("expired_keys", &report.store.expired_keys.saturating_sub(baseline.expired_keys)),
        ("evicted_keys", &report.store.evicted_keys.saturating_sub(baseline.evicted_keys)),
        ("keyspace_hits", &calls.hits),
        ("keyspace_misses", &calls.misses),
        ("pubsub_channels", &channels),
        ("pubsub_patterns", &patterns),
        ("pubsubshard_channels", &shards),
        ("total_error_replies", &state.counters.errors.values().sum::<u64>()),
        ("slowlog_commands_count", &calls.slow_requests),
        ("slowlog_commands_time_ms_max", &milliseconds(calls.slow_max)),
        ("slowlog_commands_time_ms_sum", &milliseconds(calls.slow_total)),
    ]);
    drop(state);
    let table = shared.tracking.lock();
    let prefixes: usize = table.trackers.values().map(|tracker| tracker.prefixes.len()).sum();
    report.add(&[
        ("tracking_total_keys", &table.key_count()),
        ("tracking_total_items", &table.item_count()),
        ("tracking_total_prefixes", &prefixes),
    ]);
    drop(table);
    traffic(report);
    refusals(report);
    report.add_each(
        "latest_fork_usec total_forks migrate_cached_sockets slave_expires_tracked_keys \
         sync_partial_ok active_defrag_hits active_defrag_misses active_defrag_key_hits \
         active_defrag_key_misses total_active_defrag_time current_active_defrag_time \
         unexpected_error_replies io_threaded_reads_processed io_threaded_writes_processed \
         client_query_buffer_limit_disconnections expired_time_cap_reached_count",
        &0,
    );
}

fn traffic(report: &mut Report) {
    let total = report.front.clients().traffic();
    let mut state = report.front.shared.stats.lock();
    let counted = total.since(state.counters.baseline.traffic);
    let uptime = Duration::from_secs(report.info.uptime_seconds);
    let (recent, time) = state.recent_traffic(total, uptime);
    let rate = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0 / time.as_secs_f64());
    report.add(&[
        ("total_net_input_bytes", &counted.input_bytes),
        ("total_net_output_bytes", &counted.output_bytes),
        ("instantaneous_input_kbps", &rate(recent.input_bytes)),
        ("instantaneous_output_kbps", &rate(recent.output_bytes)),
        ("total_reads_processed", &counted.reads),
        ("total_writes_processed", &counted.writes),
    ]);
}

fn refusals(report: &mut Report) {
    let dismissals = report.front.clients().dismissals();
    let denials = report.front.shared.access.denials.lock();
    report.add(&[
        ("rejected_connections", &dismissals.get(Dismissal::Rejected)),
        ("evicted_clients", &dismissals.get(Dismissal::Evicted)),
        ("client_output_buffer_limit_disconnections", &dismissals.get(Dismissal::Overflowed)),
        ("acl_access_denied_auth", &denials.count("auth")),
        ("acl_access_denied_cmd", &denials.count("command")),
        ("acl_access_denied_key", &denials.count("key")),
        ("acl_access_denied_channel", &denials.count("channel")),
        ("acl_access_denied_tls_cert", &denials.count("tls-cert")),
    ]);
}

fn replication(report: &mut Report) {
    let (host, port, link) = match &report.role {
        Role::Master => return add_role(report, "master"),
        Role::Replica { host, port } => (host.clone(), *port, "up"),
        Role::CutOff => ("?".to_owned(), 0, "down"),
    };
    add_role(report, "slave");
    report.add(&[("master_host", &host), ("master_port", &port), ("master_link_status", &link)]);
}

fn add_role(report: &mut Report, role: &str) {
    let offset = replication_offset(report.front, report.info);
    let replicas = report.role.replicas(report.front, report.port);
    report.add(&[("role", &role), ("connected_slaves", &replicas.len())]);
    for (number, Replica { host, port, offset }) in replicas.iter().enumerate() {
        let state = format!("ip={host},port={port},state=online,offset={offset},lag=0");
        report.add(&[(&format!("slave{number}"), &state)]);
    }
    report.add(&[("master_repl_offset", &offset)]);
    report.add(&[
        ("master_failover_state", &"no-failover"),
        // All nodes have one history.
        ("master_replid", &format!("{:0<REPLID_DIGITS$}", report.info.cluster_id)),
        ("master_replid2", &"0".repeat(REPLID_DIGITS)),
        ("second_repl_offset", &-1),
    ]);
    report.add_each(
        "repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen",
        &0,
    );
}

fn cluster(report: &mut Report) {
    report.add(&[("cluster_enabled", &u8::from(report.port == Port::Cluster))]);
}

fn sentinel(report: &mut Report) {
    let master = master_summary(&report.front.cluster.status.topology());
    report.add(&[("sentinel_masters", &1), ("sentinel_tilt", &0), ("master0", &master)]);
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
    for (spec, counters) in report.front.shared.stats.calls().used() {
        let CommandCounters { calls, total_us, rejected, failed, .. } = counters;
        let each_us = *total_us as f64 / (*calls).max(1) as f64;
        let times = format!("usec={total_us},usec_per_call={each_us:.2}");
        report.add(&[(
            &format!("cmdstat_{}", spec.name),
            &format_args!("calls={calls},{times},rejected_calls={rejected},failed_calls={failed}"),
        )]);
    }
}

fn latencies(report: &mut Report) {
    let front = report.front;
    if front.config.remembered(LATENCY_TRACKING) != "yes" {
        return;
    }
    let percents = front.config.remembered(LATENCY_PERCENTILES);
    let percents: Vec<f64> = percents.split(' ').filter_map(|word| word.parse().ok()).collect();
    let calls = front.shared.stats.calls();
    let called = calls.used().filter(|(_, counters)| counters.calls > 0);
    for (spec, counters) in called.filter(|_| !percents.is_empty()) {
        let describe = |&percent| format!("p{percent}={}.000", counters.percentile_us(percent));
        let values: Vec<_> = percents.iter().map(describe).collect();
        report.add(&[(&format!("latency_percentiles_usec_{}", spec.name), &values.join(","))]);
    }
}

fn hot_keys(report: &mut Report) {
    if let Some(session) = &*report.front.hot_keys.lock() {
        report.add(&[("hotkeys-tracking-active", &u8::from(session.is_running()))]);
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

fn partitions(report: &mut Report) {
    let all = report.front.cluster.status.partitions();
    let led = all.iter().filter(|each| each.leader == Some(report.info.node_id)).count();
    report.add(&[("partitions", &all.len()), ("partitions_led", &led)]);
    for PartitionInfo { partition, leader, term, applied_index, revision, keys, bytes } in all {
        // A comma separates the fields.
        let databases = partition.scope.databases().to_string().replace(", ", "+");
        let (first, last) = partition.scope.slots();
        let leader = leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
        let fields = format!(
            "databases={databases},slots={first}-{last},leader={leader},term={term},\
             applied_index={applied_index},revision={revision},keys={keys},bytes={bytes}"
        );
        report.add(&[(&format!("partition{}", partition.group), &fields)]);
    }
}

fn tiers(report: &mut Report) {
    let Some(tiers) = report.front.cluster.status.tiers() else { return };
    let counts = tiers.counts;
    report.add(&[
        ("tier_hot_bytes_max", &tiers.hot_bytes_max),
        ("tier_hot_bytes", &tiers.hot_bytes),
        ("tier_unsaved_bytes", &tiers.unsaved_bytes),
        ("tier_busy_bytes", &tiers.busy_bytes),
        ("tier_cold_bytes", &tiers.cold_bytes),
        ("tier_hits", &counts.hits),
        ("tier_misses", &counts.misses),
        ("tier_failed_reads", &counts.failed_reads),
        ("tier_recovered_values", &counts.recovered_values),
        ("tier_changed_bytes", &counts.changed_bytes),
        ("tier_snapshot_bytes", &counts.snapshot_bytes),
        ("tier_spilled_bytes", &counts.spilled_bytes),
        ("tier_delayed_writes", &counts.delayed_writes),
        ("tier_write_delay_usec", &counts.write_delay_us),
    ]);
    if let Some(rate) = tiers.hit_rate {
        report.add(&[("tier_hit_rate", &format_args!("{rate:.4}"))]);
    }
    if let Some((median, p99)) = tiers.read_p50_us.zip(tiers.read_p99_us) {
        report.add(&[("tier_read_p50_usec", &median), ("tier_read_p99_usec", &p99)]);
    }
    if let Some(factor) = tiers.write_amplification {
        report.add(&[("tier_write_amplification", &format_args!("{factor:.2}"))]);
    }
}

fn keyspace(report: &mut Report) {
    let (cluster, mut databases) = (&report.front.cluster, report.store.databases);
    // Cluster clients add up the counts of the primaries.
    if report.port == Port::Cluster
        && cluster.routing.is_divided(0)
        && let Some(own) = OwnSlots::of(&cluster.status.topology())
    {
        databases = Default::default();
        databases[0] = cluster.status.keyspace_of(&own.share);
    }
    report.text += &DatabaseStats::describe_all(databases.into_iter(), report.store.log_time_ms());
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
