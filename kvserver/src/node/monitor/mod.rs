//! A node's record of itself: the last hour in memory, and its availability on disk.
//!
//! One task writes both. `inspect.rs` and the metrics read them.

mod journal;
mod reminder;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant, UNIX_EPOCH};

use journal::Journal;
use reminder::Reminder;
use squall_health::certificates::Certificate;
use squall_health::{HISTORY_MS, Sample, Window, Workload};
use squall_raft::core::types::NodeId;

use super::admin::Admin;
use super::executor::Executor;
use crate::latency::{Counted, Stage};
use crate::lock;

const TICK: Duration = Duration::from_millis(250);
/// Samples end at multiples of this, so those of different nodes can be added.
const SAMPLE_MS: u64 = 5000;
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The clients, commands, keys and kinds of slow requests that a sample or a report names.
const NAMES_MAX: usize = 16;

pub(super) struct Monitor {
    history: Mutex<VecDeque<(Sample, Workload)>>,
    pub journal: Mutex<Journal>,
    /// Locked while it is written.
    file: Mutex<PathBuf>,
}

/// The cumulative figures at the start of a sample.
struct Reading {
    at: Instant,
    end_ms: u64,
    latency: Counted,
    stages: Vec<Counted>,
}

/// Returns the cluster's time, which one wrong clock does not move.
pub(super) fn now_ms(Executor { clock, gauges, .. }: &Executor) -> u64 {
    let of_cluster =
        clock.now_ms().map(|ms| ms.saturating_add_signed(gauges.skew_ms().saturating_neg()));
    of_cluster.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
}

pub(super) fn resident_bytes() -> u64 {
    crate::frontend::local::memory::resident_bytes()[0]
}

impl Reading {
    fn take(executor: &Executor) -> Self {
        let stages = executor.latencies.iter().take(Stage::ALL.len());
        Self {
            at: Instant::now(),
            end_ms: now_ms(executor) / SAMPLE_MS * SAMPLE_MS,
            latency: executor.frontend.stats.lock().activity.latency.counted(),
            stages: stages.map(|(_, histogram)| histogram.counted()).collect(),
        }
    }
}

impl Monitor {
    pub fn open(dir: &Path) -> Self {
        let file = dir.join("availability.jsonl");
        Self { history: Mutex::default(), journal: Journal::load(&file).into(), file: file.into() }
    }

    /// Runs until the group stops.
    pub fn run(&self, admin: &Admin) {
        let executor = &admin.executor;
        let (mut last, mut ticked) = (Reading::take(executor), Instant::now());
        let mut last_leader: Option<NodeId> = None;
        let mut reminders = Certificate::both(admin.config.settings.tls.as_ref())
            .map(|both| both.map(Reminder::new));
        while let Some(status) = executor.group.status() {
            reminders.iter_mut().flatten().for_each(|reminder| reminder.check(admin.node.id));
            let (now_ms, leader) = (now_ms(executor), status.raft.leader);
            let earlier_leader = leader.and_then(|leader| last_leader.replace(leader));
            let mut stats = executor.frontend.stats.lock();
            stats.activity.workload.leader_changes +=
                u64::from(earlier_leader.is_some() && earlier_leader != leader);
            let outcomes = std::mem::take(&mut stats.activity.outcomes);
            drop(stats);
            let length = std::mem::replace(&mut ticked, Instant::now()).elapsed();
            lock(&self.journal).tick(now_ms, length, leader.is_some(), &outcomes);
            if now_ms.abs_diff(last.end_ms) >= SAMPLE_MS {
                last = self.sample(admin, &last, status.log_disk_bytes);
            }
            std::thread::sleep(TICK);
        }
    }

    fn sample(&self, admin: &Admin, last: &Reading, log_bytes: u64) -> Reading {
        let executor = &admin.executor;
        let (now, resident_bytes) = (Reading::take(executor), resident_bytes());
        // Locked first, so that a report finds each request in exactly one place.
        let mut history = lock(&self.history);
        let mut workload = executor.frontend.stats.lock().activity.take_workload();
        workload.keep_largest(NAMES_MAX);
        let latency = now.latency.since(&last.latency);
        let stages = now.stages.iter().zip(&last.stages).map(|(now, last)| now.since(last));
        let sample = Sample {
            end_ms: now.end_ms,
            commands_per_second: workload.commands as f64
                / (now.at - last.at).max(TICK).as_secs_f64(),
            latency_us: [0.5, 0.99, 1.0].map(|share| latency.quantile(share).as_micros() as u64),
            stages_us: stages
                .map(|stage| stage.sum.as_micros() as u64 / stage.count().max(1))
                .collect(),
            connections: admin.front_end.clients().connected() as u64,
            resident_bytes,
            disk_bytes: log_bytes + executor.group.snapshot_disk_bytes(),
        };
        let kept = now.end_ms.saturating_sub(HISTORY_MS)..now.end_ms;
        history.retain(|(sample, _)| kept.contains(&sample.end_ms));
        history.push_back((sample, workload));
        now
    }

    pub fn report(&self, executor: &Executor, window: &Window) -> (Workload, Vec<Sample>) {
        let (history, now_ms) = (lock(&self.history), now_ms(executor));
        let end_ms = window.end_ms.unwrap_or(now_ms);
        let within = end_ms.saturating_sub(window.length_ms)..=end_ms;
        let mut whole = Workload::default();
        if within.contains(&now_ms) {
            whole = executor.frontend.stats.lock().activity.workload.clone();
        }
        let samples = history.iter().filter(|(sample, _)| within.contains(&sample.end_ms));
        for (count, (_, workload)) in samples.enumerate() {
            whole.merge(workload);
            // A whole hour takes milliseconds, for which clients must not wait.
            if count % 32 == 31 {
                std::thread::yield_now();
            }
        }
        whole.keep_largest(NAMES_MAX);
        let after_ms = window.samples_after_ms.unwrap_or(u64::MAX);
        let samples = history.iter().map(|(sample, _)| sample);
        (whole, samples.filter(|sample| sample.end_ms > after_ms).cloned().collect())
    }

    /// Saves the journal periodically until the group stops. A slow disk must not delay `run`.
    pub fn keep_saved(&self, executor: &Executor) {
        let mut saved = Instant::now();
        while executor.group.status().is_some() {
            if saved.elapsed() >= SAVE_INTERVAL {
                self.save();
                saved = Instant::now();
            }
            std::thread::sleep(SAVE_INTERVAL / 12);
        }
    }

    pub fn save(&self) {
        let (file, spans) = (lock(&self.file), lock(&self.journal).spans(0));
        if let Err(error) = journal::save(&file, &spans) {
            log::warn!("cannot save the availability record {}: {error}", file.display());
        }
    }
}
