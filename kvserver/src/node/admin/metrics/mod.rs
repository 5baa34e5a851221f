//! The admin port's `/metrics` page. `docs/metrics.md` lists the metrics.

mod across;
mod placement;
mod tiers;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use squall_api::partitions::Crossings;
use squall_api::status::{ArchiveState, ArchiveStatus};
use squall_client::latency::Counted;
use squall_fiber::{Histogram, Metrics, SchedulerMetrics, WorkerMetrics};
use squall_health::certificates::Certificate;
use squall_kvserver_frontend::SharedState;
use squall_raft::group::GroupStatus;
use squall_rpc::RpcMetrics;

use super::history::resident_bytes;
use super::http::{MetricsFormat, Response, Status};
use super::parts::Admin;
use super::totals::{self, Groups};
use crate::node::context::NodeContext;
use crate::node::request::{GroupHandle, Replica};
use crate::node::routing::RoutingTable;
use crate::node::shared::Shared;

const TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Collects the metrics on demand, so that they cost nothing between scrapes.
pub(super) fn page(admin: &Admin, format: MetricsFormat) -> Response {
    let mut body = String::new();
    match (encode(&mut body, &collect(admin)), format) {
        (Ok(()), MetricsFormat::Text) => Response::ok(TEXT_TYPE, to_text_format(&body)),
        (Ok(()), MetricsFormat::OpenMetrics) => Response::ok(OPEN_METRICS_TYPE, body),
        (Err(error), _) => Response::text(Status::InternalError, format!("{error}\n")),
    }
}

fn collect(admin: &Admin) -> Registry {
    let mut registry = Registry::with_prefix("squall");
    register_node_gauges(&mut registry, admin);
    let table = &*admin.partitions.table;
    let groups = Groups::read(table);
    register_raft_gauges(&mut registry, table, &groups);
    register_partitions(&mut registry, table, &groups);
    placement::register(&mut registry, admin);
    across::register(&mut registry, table);
    tiers::register(&mut registry, &admin.node.gauges.tiers);
    register_crossings(&mut registry, admin.node.front_state.crossings.report());
    let fibers = squall_fiber::current_metrics();
    let process = squall_fiber::metrics();
    register_runtime_gauges(&mut registry, &fibers, &process);
    let offset = ConstGauge::new(admin.root.clock_offset_ms() as f64 / 1000.0);
    registry.register("clock_offset_seconds", "The wall clock minus the cluster's time", offset);

    register_node_counters(&mut registry, admin);
    register_runtime_counters(&mut registry, &fibers, &process);
    register_rpc_counters(&mut registry, &admin.rpc_metrics);
    register_workers(&mut registry, &fibers.workers);
    let in_use = admin.node.front_state.workers.in_use() as u64;
    gauges_of(&mut registry)("workers_in_use", "Workers that the load needs", in_use);
    register_users(&mut registry, &admin.node.front_state);
    register_audit_log(&mut registry, &admin.node.front_state);
    register_sites(&mut registry, &admin.root);
    register_archives(&mut registry, &admin.history.archives(admin.root.cluster_time_ms()));

    let writes = totals::write_latencies(table);
    let requests = admin.node.front_state.stats.latency();
    let scheduling = fibers.scheduling_delay;
    registry.register_collector(Box::new(Histograms { writes, requests, scheduling }));
    registry
}

/// Returns a function that registers a gauge by its name, help text and value.
fn gauges_of(registry: &mut Registry) -> impl FnMut(&str, &str, u64) {
    |name, help, value| registry.register(name, help, ConstGauge::new(value as i64))
}

/// As [`gauges_of`], for counters.
fn counters_of(registry: &mut Registry) -> impl FnMut(&str, &str, u64) {
    |name, help, value| registry.register(name, help, ConstCounter::new(value))
}

fn register_node_gauges(registry: &mut Registry, admin: &Admin) {
    let (gauges, origins) = (&admin.root.gauges, &admin.node.origins);
    let table = &*admin.partitions.table;
    let mut gauge = gauges_of(registry);
    let machine = table.machine_stats();
    gauge("keys", "Keys in the store", machine.keys);
    gauge("expiring_keys", "Keys with an expiry", machine.expiring_keys);
    gauge("store_bytes", "Memory of keys and values", machine.store_bytes);
    let own = table.serving().filter_map(GroupHandle::replica).count() as u64;
    gauge("replicas", "Groups with keys of which the node has a replica", own);
    gauge("replica_bytes", "Memory of the keys and values in those", machine.store_bytes);
    gauge("sessions", "Client sessions remembered", machine.sessions);
    gauge(
        "read_only",
        "1 while the setting read-only refuses writes",
        gauges.is_read_only().into(),
    );
    gauge("feature_level", "The cluster's feature level", gauges.level().into());
    let clients = admin.front_end.clients().connected() as u64;
    gauge("redis_connected_clients", "Redis clients connected", clients);
    gauge("redis_clients", "Old name of squall_redis_connected_clients", clients);
    gauge("uptime_seconds", "Time since the start", admin.started.elapsed().as_secs());
    gauge("resident_bytes", "Memory of the process", resident_bytes());
    gauge("memory_limit_bytes", "Store size from which writes fail", admin.memory_limit_bytes());
    gauge("refused_nodes", "Nodes that started from another state", origins.refused().len() as u64);
    let mut groups = table.root_and_partitions().map(|replica| replica.group_id());
    let differ = groups.any(|group| admin.partitions.comparisons(group).differ());
    gauge("replicas_differ", "1 if the last comparison failed", differ.into());
    let repaired = totals::was_repaired(table).into();
    gauge("replica_repaired", "1 if the start discarded a wrong state", repaired);
    let [own, authority] = match Certificate::both(admin.config.settings.tls.as_ref()) {
        Some(both) => both.map(|certificate| certificate.expires_at_ms / 1000),
        None => [0; 2],
    };
    gauge("certificate_expiry_seconds", "Unix time at which the certificate expires", own);
    gauge("ca_certificate_expiry_seconds", "The same for the CA's certificate", authority);
    if let Some(bytes) = admin.disk_free_bytes() {
        gauge("disk_free_bytes", "Free space for the data directory", bytes);
    }
}

fn register_audit_log(registry: &mut Registry, front_state: &SharedState) {
    let stats = front_state.audit.as_ref().map(|audit| audit.stats()).unwrap_or_default();
    let is_failing = stats.is_failing.into();
    gauges_of(registry)("audit_failing", "1 while the audit log cannot be written", is_failing);
    let mut counter = counters_of(registry);
    counter("audit_lines", "Lines written to the audit log", stats.lines);
    counter("audit_lost_lines", "Lines that the audit log has lost", stats.lost_lines);
}

fn register_raft_gauges(registry: &mut Registry, table: &RoutingTable, groups: &Groups) {
    let Some(status) = groups.status_of(table.root()) else { return };
    let raft = &status.raft;
    let mut gauge = gauges_of(registry);
    gauge("raft_term", "The current term", raft.term);
    gauge("raft_is_leader", "1 on the leader", u64::from(raft.leader == Some(raft.id)));
    let has_leader = totals::has_leaders(table);
    gauge("raft_has_leader", "1 if the node knows a leader", has_leader.into());
    gauge("raft_commit_index", "The last committed entry", raft.committed);
    gauge("raft_applied_index", "The last applied entry", raft.applied);
    gauge("raft_last_index", "The last entry of the log", raft.last_index);
    gauge("raft_log_bytes", "Size of the log on disk", groups.log_bytes());
    gauge("snapshot_bytes", "Size of the snapshots on disk", groups.snapshot_bytes());
    gauge("disk_full", "Whether the disk lacks free space", groups.is_disk_full().into());
    gauge("raft_proposal_bytes", "Size of pending proposals", groups.proposal_bytes());
}

/// Has a sample for the root, too.
fn register_partitions(registry: &mut Registry, table: &RoutingTable, groups: &Groups) {
    let count = table.serving().count() as u64;
    gauges_of(registry)("partitions", "Groups that have keys", count);
    let is_splitting = table.root().shared.gauges.placement().map.current().is_some();
    gauges_of(registry)("split_in_progress", "1 during a split", is_splitting.into());

    let label = |replica: &Replica| vec![("group", replica.group_id().to_string())];
    let mut gauge = |name, help, value: fn(&Shared, &GroupStatus) -> u64| {
        let samples = table.root_and_partitions().filter_map(|replica| {
            Some((label(&replica), value(&replica.shared, groups.status_of(&replica)?) as f64))
        });
        register_family(registry, name, help, samples);
    };
    gauge("partition_has_leader", "1 if the node knows the group's leader", |own, status| {
        own.unless_lost(status.raft.leader).is_some().into()
    });
    gauge("partition_is_leader", "1 on the group's leader", |own, status| {
        (status.raft.leader == Some(own.id)).into()
    });
    gauge("partition_is_joining", "1 while a new replica waits for the data", |own, _| {
        own.node.gauges.of(own.partition.group).is_remote.load(Ordering::Relaxed).into()
    });
    gauge("partition_keys", "Keys of the group", |own, _| own.gauges.stats().keys);
    gauge("partition_bytes", "Memory of its keys and values", |own, _| own.gauges.store_bytes());
    gauge("partition_commit_index", "Its last committed entry", |_, status| status.raft.committed);
    gauge("partition_applied_index", "Its last applied entry", |_, status| status.raft.applied);

    let writes = Family::<Labels, Counter>::default();
    for replica in table.root_and_partitions() {
        writes
            .get_or_create(&label(&replica))
            .inc_by(totals::writes_of(table.of(replica.group_id())));
    }
    registry.register("partition_writes", "Writes that this node led in the group", writes);
}

fn register_crossings(registry: &mut Registry, databases: Vec<Crossings>) {
    let family = Family::<Labels, Counter>::default();
    // Database 0 always has samples, so that `increase` sees its first command.
    for Crossings { database, slots, databases, .. } in
        databases.into_iter().chain([Crossings::default()])
    {
        for (across, count) in [("slots", slots), ("databases", databases)] {
            let labels = vec![("database", database.to_string()), ("across", across.into())];
            family.get_or_create(&labels).inc_by(count);
        }
    }
    registry.register("cross_slot", "Commands that a split of their database refuses", family);
}

fn register_runtime_gauges(registry: &mut Registry, fibers: &SchedulerMetrics, process: &Metrics) {
    let mut gauge = gauges_of(registry);
    gauge("fibers", "Live fibers", fibers.fibers_live as u64);
    gauge("fibers_ready", "Fibers that are ready to run", fibers.run_queue as u64);
    let stalling = fibers.fibers_stalling as u64;
    gauge("fibers_stalling", "Fibers on threads that their workers have left", stalling);
    gauge("timers", "Timers that are set", fibers.timers as u64);
    gauge("stacks", "Stacks that exist, in use or free", process.stacks_mapped as u64);
    gauge("stack_address_bytes", "Address space of stacks", process.stack_bytes_mapped as u64);
    let high_water = process.stack_high_water_bytes as u64;
    gauge("stack_high_water_bytes", "The deepest use of a stack seen", high_water);
    let queued = process.blocking.queued as u64;
    gauge("blocking_queue_depth", "Calls queued for the blocking pool", queued);
    gauge("blocking_jobs", "Old name of squall_blocking_queue_depth", queued);
    gauge("blocking_threads", "Threads of the blocking pool", process.blocking.threads as u64);
}

fn register_node_counters(registry: &mut Registry, admin: &Admin) {
    let clock = &admin.node.clock;
    let sum = |counter: &dyn Fn(&GroupHandle) -> u64| totals::sum(&admin.partitions.table, counter);
    let totals = admin.history.totals();
    let unavailable = ConstCounter::new(totals.unavailable_ms as f64 / 1000.0);
    registry.register("unavailable_seconds", "Time in which it did not serve", unavailable);
    let mut counter = counters_of(registry);
    counter("store_commands", "Commands that needed the cluster", totals.commands);
    counter("unanswered_commands", "Commands that failed or took 500 ms", totals.unanswered);
    let dropped = admin.spans.as_ref().map_or(0, |spans| spans.dropped());
    counter("dropped_traces", "Traces that were not exported", dropped);
    counter("clock_jumps", "Jumps of the wall clock by more than a second", clock.jumps());
    counter(
        "evicted_keys",
        "Keys that were evicted",
        sum(&|own| own.gauges().own.store_stats().evicted_keys),
    );
    counter("command_panics", "Commands that panicked", sum(&|own| own.gauges().own.panics()));
    counter("log_syncs", "Syncs of the Raft logs", sum(&totals::log_syncs));
    counter("journal_writes", "Synced writes of the journal", admin.node.journal.write_count());
    counter("scrubs", "Passes that verified all files", sum(&totals::scrubs));
    counter("damaged_files", "Damaged files found while running", sum(&totals::damaged_files));
    counter(
        "replica_comparisons",
        "Comparisons with the other nodes",
        sum(&|own| admin.partitions.comparisons(own.partition.group).count()),
    );
    counter("redis_commands", "Redis commands received", admin.front_end.commands_total());
    counter("redis_connections", "Redis connections ever made", admin.front_end.clients().total());
}

fn register_runtime_counters(
    registry: &mut Registry,
    fibers: &SchedulerMetrics,
    process: &Metrics,
) {
    let mut counter = counters_of(registry);
    counter("fiber_switches", "Switches into a fiber", fibers.switches);
    counter("worker_sleeps", "Old name for the sum of squall_worker_parks", fibers.parks);
    counter("fibers_spawned", "Fibers ever spawned", fibers.fibers_spawned);
    counter("fiber_steals", "Times a worker took fibers from another", fibers.steals);
    counter("watchdog_incidents", "Times a fiber blocked a worker", process.watchdog_incidents);
    counter("hook_hits", "Calls in fibers that the hooks served", fibers.hook_hits);
    counter("hook_bypasses", "Calls in fibers that went straight to libc", process.hook_bypasses);
    counter("blocking_calls", "Calls handed to the blocking pool", process.blocking.calls);
}

fn register_rpc_counters(registry: &mut Registry, rpc: &RpcMetrics) {
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let mut counter = counters_of(registry);
    counter("rpc_connections", "RPC connections established", read(&rpc.connections_opened));
    counter("rpc_frames_received", "RPC frames read", read(&rpc.frames_in));
    counter("rpc_frames_sent", "RPC frames written", read(&rpc.frames_out));
    counter("rpc_writes", "System calls that wrote RPC frames", read(&rpc.writes));
    counter("rpc_received_bytes", "RPC bytes read", read(&rpc.bytes_in));
    counter("rpc_sent_bytes", "RPC bytes written", read(&rpc.bytes_out));
    counter("rpc_requests_served", "RPC requests answered", read(&rpc.requests_served));
    counter("rpc_calls", "RPC calls made", read(&rpc.calls));
}

type Labels = Vec<(&'static str, String)>;

/// Escapes a label's value, which the encoder does not do.
fn escape(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// Registers a gauge that has a sample for each set of labels.
fn register_family(
    registry: &mut Registry,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Labels, f64)>,
) {
    let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
    for (labels, value) in samples {
        family.get_or_create(&labels).set(value);
    }
    registry.register(name, help, family);
}

fn register_sites(registry: &mut Registry, shared: &Shared) {
    let NodeContext { id, sites, members, .. } = &*shared.node;
    let site_label = |site: &str| ("site", escape(site));
    let own = sites.of(*id).map(|site| (vec![site_label(&site)], 1.0));
    register_family(registry, "site", "The site of this node", own);
    gauges_of(registry)("standby", "1 on a node of the standby site", sites.is_standby(*id).into());

    let members = members.get();
    // Counts that lack a voter would give a site the wrong share.
    let voter_sites: Option<Vec<String>> =
        members.ids().filter(|id| members.is_voter(*id)).map(|id| sites.of(id)).collect();
    let mut voters = BTreeMap::<Labels, f64>::new();
    for site in voter_sites.unwrap_or_default() {
        *voters.entry(vec![site_label(&site)]).or_default() += 1.0;
    }
    register_family(registry, "site_voters", "Voters at the site", voters);

    let lags = members.ids().filter_map(|id| {
        let labels = vec![("node", id.to_string()), site_label(&sites.of(id).unwrap_or_default())];
        Some((
            labels,
            shared.reported_lag(id)?.bound().map_or(f64::INFINITY, |it| it.as_secs_f64()),
        ))
    });
    register_family(registry, "standby_lag_seconds", "How far the standby node is behind", lags);
}

fn register_archives(registry: &mut Registry, archives: &[ArchiveStatus]) {
    let mut gauge = |name, help, value: fn(&ArchiveStatus) -> f64| {
        let sample =
            |each: &ArchiveStatus| (vec![("location", escape(&each.location))], value(each));
        register_family(registry, name, help, archives.iter().map(sample));
    };
    gauge("archive_age_seconds", "Age of the newest object", |archive| seconds(archive.age_ms));
    gauge("archive_age_limit_seconds", "A higher age is a fault", |archive| {
        seconds(archive.age_ms_max)
    });
    gauge("archive_report_age_seconds", "Time since the backup process reported", |archive| {
        seconds(archive.report_age_ms)
    });
    gauge("archive_failing", "1 while the backup process reports a failure", |archive| {
        f64::from(archive.state == ArchiveState::Failing)
    });
}

fn register_users(registry: &mut Registry, front_state: &SharedState) {
    let connections = Family::<Labels, Gauge>::default();
    let refusals = Family::<Labels, Counter>::default();
    for usage in squall_kvserver_core::host::paced(front_state.access.usage()) {
        let name = escape(&String::from_utf8_lossy(&usage.name));
        connections.get_or_create(&vec![("user", name.clone())]).set(usage.connections as i64);
        for (reason, count) in usage.refusals {
            let labels = vec![("user", name.clone()), ("reason", reason.into())];
            refusals.get_or_create(&labels).inc_by(count);
        }
    }
    registry.register("user_connections", "Connections of the user", connections);
    registry.register("user_refusals", "Requests and logins that were refused", refusals);
}

fn register_workers(registry: &mut Registry, workers: &[WorkerMetrics]) {
    /// The name, the help text and the value.
    type Metric = (&'static str, &'static str, fn(&WorkerMetrics) -> u64);
    let gauges: [Metric; 2] = [
        ("worker_run_queue", "Runnable fibers of the worker", |worker| worker.run_queue as u64),
        ("worker_timers", "Timers that the worker keeps", |worker| worker.timers as u64),
    ];
    for (name, help, value) in gauges {
        let family = Family::<Labels, Gauge>::default();
        for (index, worker) in workers.iter().enumerate() {
            family.get_or_create(&vec![("worker", index.to_string())]).set(value(worker) as i64);
        }
        registry.register(name, help, family);
    }
    let counters: [Metric; 7] = [
        ("worker_stalls", "Times the worker moved to another thread", |worker| worker.stalls),
        ("worker_switches", "Switches into a fiber", |worker| worker.switches),
        ("worker_parks", "Times the worker went to sleep", |worker| worker.parks),
        ("worker_steals", "Steals from other workers", |worker| worker.steals),
        ("worker_remote_wakeups", "Fibers that other threads made ready", |worker| {
            worker.remote_wakeups
        }),
        ("worker_hook_hits", "Hooked calls served", |worker| worker.hook_hits),
        ("worker_watchdog_incidents", "Times a fiber blocked the worker", |worker| {
            worker.watchdog_incidents
        }),
    ];
    for (name, help, value) in counters {
        let family = Family::<Labels, Counter>::default();
        for (index, worker) in workers.iter().enumerate() {
            family.get_or_create(&vec![("worker", index.to_string())]).inc_by(value(worker));
        }
        registry.register(name, help, family);
    }
    let busy = Family::<Labels, Counter<f64, AtomicU64>>::default();
    for (index, worker) in workers.iter().enumerate() {
        let labels = vec![("worker", index.to_string())];
        busy.get_or_create(&labels).inc_by(worker.busy_time.as_secs_f64());
    }
    registry.register("worker_busy_seconds", "Time in which the worker had work", busy);
}

#[derive(Debug)]
struct Histograms {
    writes: Vec<(&'static str, Counted)>,
    requests: Counted,
    scheduling: Histogram,
}

impl Collector for Histograms {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let unit = Some(&Unit::Seconds);
        let help = "Duration of each stage of the writes that this node led; wal and quorum begin \
            together";
        let mut family = encoder.encode_descriptor("write", help, unit, MetricType::Histogram)?;
        for (stage, counted) in &self.writes {
            encode_histogram(family.encode_family(&[("stage", *stage)])?, counted)?;
        }
        let help = "Duration of the requests of this node's clients";
        let requests = encoder.encode_descriptor("request", help, unit, MetricType::Histogram)?;
        encode_histogram(requests, &self.requests)?;
        let help = "Time from a fiber's spawn or wake-up to its turn, for a sample";
        let name = "scheduling_delay";
        let delay = encoder.encode_descriptor(name, help, unit, MetricType::Histogram)?;
        encode_delay(delay, &self.scheduling)
    }
}

fn encode_delay(mut encoder: MetricEncoder<'_>, delay: &Histogram) -> fmt::Result {
    let totals = delay.buckets().map(|(up_to, total)| (up_to.as_secs_f64(), total));
    // The encoder adds the counts up, and writes the last bound as `+Inf`.
    let buckets: Vec<(f64, u64)> = totals
        .chain([(f64::MAX, delay.count())])
        .scan(0, |below, (up_to, total)| Some((up_to, total - std::mem::replace(below, total))))
        .collect();
    encoder.encode_histogram::<NoLabelSet>(delay.sum().as_secs_f64(), delay.count(), &buckets, None)
}

fn encode_histogram(mut encoder: MetricEncoder<'_>, counted: &Counted) -> fmt::Result {
    let mut buckets: Vec<(f64, u64)> =
        counted.powers().map(|(up_to, count)| (up_to.as_secs_f64(), count)).collect();
    if let Some((up_to, _)) = buckets.last_mut() {
        // Encoded as `+Inf`.
        *up_to = f64::MAX;
    }
    encoder.encode_histogram::<NoLabelSet>(
        counted.sum.as_secs_f64(),
        counted.count(),
        &buckets,
        None,
    )
}

/// Converts OpenMetrics to Prometheus' text format, which declares a counter with its `_total`.
fn to_text_format(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics
        .lines()
        .filter(|line| !line.starts_with("# UNIT ") && *line != "# EOF")
        .peekable();
    while let Some(line) = lines.next() {
        // A family's HELP comes right before its TYPE.
        let declaration =
            if line.starts_with("# HELP ") { lines.peek().copied() } else { Some(line) };
        match declaration.and_then(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")) {
            Some(name) => text += &line.replacen(name, &format!("{name}_total"), 1),
            None => text += line,
        }
        text.push('\n');
    }
    text
}
