//! The last hour of a node's load, in samples of five seconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use squall_api::status::TierCounts;
use squall_client::latency::{Counted, Stage};
use squall_health::{HISTORY_MS, Sample, Window, Workload};
use squall_kvserver_frontend::FrontEnd;
use squall_kvserver_frontend::sync::StdMutex;

use crate::node::admin::totals;
use crate::node::routing::RoutingTable;
use crate::node::shared::Shared;

/// Samples end at multiples of this, so those of different nodes can be added.
pub(super) const SAMPLE_MS: u64 = 5000;
/// A rate is computed over at least this time, even if the cluster's time has jumped.
const RATE_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The clients, commands, keys and kinds of slow requests that a sample or a report names.
const NAMES_MAX: usize = 16;
/// Merging a whole hour takes milliseconds, for which clients must not wait.
const MERGES_PER_YIELD: usize = 32;

/// The oldest first. A report yields while it holds the lock.
#[derive(Default)]
pub(super) struct Samples(StdMutex<VecDeque<(Sample, Workload)>>);

impl Samples {
    pub fn report(&self, shared: &Shared, window: &Window) -> (Workload, Vec<Sample>) {
        let samples = self.0.lock();
        let now_ms = shared.cluster_time_ms();
        let end_ms = window.end_ms.unwrap_or(now_ms);
        let period = end_ms.saturating_sub(window.length_ms)..=end_ms;
        let mut whole = Workload::default();
        if period.contains(&now_ms) {
            // The requests since the last sample.
            whole = shared.node.front_state.stats.workload();
        }
        let within = samples.iter().filter(|(sample, _)| period.contains(&sample.end_ms));
        for (merged, (_, workload)) in (1_usize..).zip(within) {
            whole.merge(workload);
            if merged.is_multiple_of(MERGES_PER_YIELD) {
                std::thread::yield_now();
            }
        }
        whole.keep_largest(NAMES_MAX);

        let Some(after_ms) = window.samples_after_ms else { return (whole, Vec::new()) };
        let requested = samples.iter().filter(|(sample, _)| sample.end_ms > after_ms);
        (whole, requested.map(|(sample, _)| sample.clone()).collect())
    }
}

/// Turns the node's counters, which only grow, into samples.
pub(super) struct Sampler<'a> {
    table: &'a RoutingTable,
    front_end: &'a FrontEnd,
    /// Where the next sample starts.
    last: Counters,
}

struct Counters {
    at: Instant,
    /// The cluster's time, rounded down to a multiple of [`SAMPLE_MS`].
    end_ms: u64,
    requests: Counted,
    /// The latency of writes, for each [`Stage`].
    stages: Vec<Counted>,
    /// By partition: the writes that this node has led.
    writes: BTreeMap<u8, u64>,
    tiers: TierCounts,
}

impl Counters {
    fn read(table: &RoutingTable) -> Self {
        let shared = &table.root().shared;
        let stages = totals::write_latencies(table).into_iter().take(Stage::ALL.len());
        let partitions = table.handles().skip(1);
        Self {
            at: Instant::now(),
            end_ms: shared.cluster_time_ms() / SAMPLE_MS * SAMPLE_MS,
            requests: shared.node.front_state.stats.latency(),
            stages: stages.map(|(_, counted)| counted).collect(),
            writes: partitions.map(|own| (own.group_id().into(), totals::writes_of(own))).collect(),
            tiers: shared.node.gauges.tiers.status().unwrap_or_default().counts,
        }
    }
}

impl<'a> Sampler<'a> {
    pub fn new(table: &'a RoutingTable, front_end: &'a FrontEnd) -> Self {
        Self { table, front_end, last: Counters::read(table) }
    }

    /// A sample is also due if the cluster's time has moved back.
    pub fn is_due(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.last.end_ms) >= SAMPLE_MS
    }

    /// Adds and returns the sample that ends now, and drops those that are not of the last hour.
    pub fn add_to(&mut self, samples: &Samples, disk_bytes: u64) -> Sample {
        let now = Counters::read(self.table);
        let resident_bytes = resident_bytes();
        // Locked first, so that a report finds each request in exactly one place.
        let mut samples = samples.0.lock();
        let mut workload = self.table.node.front_state.stats.take_workload();
        workload.keep_largest(NAMES_MAX);
        workload.tiers = now.tiers.since(&self.last.tiers);
        for (group, writes) in &now.writes {
            let new = writes - self.last.writes.get(group).unwrap_or(&0);
            workload.writes_by_partition.extend((new > 0).then_some((*group, new)));
        }

        let seconds = (now.at - self.last.at).max(RATE_INTERVAL_MIN).as_secs_f64();
        let requests = now.requests.since(&self.last.requests);
        let stages = now.stages.iter().zip(&self.last.stages).map(|(now, last)| now.since(last));
        let mean_us = |stage: Counted| stage.sum.as_micros() as u64 / stage.count().max(1);
        let sample = Sample {
            end_ms: now.end_ms,
            commands_per_second: workload.commands as f64 / seconds,
            latency_us: [0.5, 0.99, 1.0].map(|share| requests.quantile(share).as_micros() as u64),
            stages_us: stages.map(mean_us).collect(),
            connections: self.front_end.clients().connected() as u64,
            resident_bytes,
            disk_bytes,
        };
        let last_hour = now.end_ms.saturating_sub(HISTORY_MS)..now.end_ms;
        samples.retain(|(sample, _)| last_hour.contains(&sample.end_ms));
        samples.push_back((sample.clone(), workload));
        self.last = now;
        sample
    }
}

/// Returns the memory of the process.
pub(crate) fn resident_bytes() -> u64 {
    squall_kvserver_frontend::ResidentMemory::read().bytes
}
