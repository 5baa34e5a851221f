//! What a node counts about commands, for `INFO`, `LATENCY` and its health report. A time is that
//! of the whole request, with consensus; the commands of one batch share it.
//!
//! Each worker counts its own requests, and readers add them up. Only errors and rare events take
//! the node's lock.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use squall_client::latency::{Counted, Histogram};
use squall_health::Workload;
use squall_kvserver_core::command::{Call, NUMBERS, Spec, flag};
use squall_resp::Frame;

use super::activity::{Activity, Completed, Outcomes};
use super::per_worker::PerWorker;
use crate::clients::Traffic;
use crate::sync::{StdMutex, StdMutexGuard};
use crate::unix_time;

/// Scripts can invent any number of error codes. Further or longer ones count as `ERR`.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;
const SPIKES_MAX: usize = 160;
const HISTOGRAM_BUCKETS: usize = 32;
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// No task holds two of its locks.
#[derive(Default)]
pub struct Stats {
    node: StdMutex<StatsState>,
    /// The search for the key of a sampled call may yield under a worker's lock.
    workers: PerWorker<StdMutex<WorkerStats>>,
}

#[derive(Default)]
struct WorkerStats {
    calls: CallCounters,
    activity: Activity,
    /// Never reset.
    commands_total: u64,
    /// `None` before the first command.
    rate: Option<RateWindow>,
}

#[derive(Default)]
pub struct StatsState {
    pub counters: Counters,
    /// The oldest is first.
    pub spikes: VecDeque<Spike>,
    /// Includes the spikes that are no longer kept.
    pub spike_ms_max: u64,
    pub saves_in_progress: usize,
    /// Invariant: set exactly while a save is in progress.
    pub saving_since: Option<Instant>,
    pub saved_revision: u64,
    /// The saves that have failed since the last one that succeeded.
    pub failed_saves: u64,
    pub last_save_took: Option<Duration>,
    /// The traffic at two earlier calls of `INFO`, the older first.
    traffic_samples: Option<[(Instant, Traffic); 2]>,
}

/// What `CONFIG RESETSTAT` resets, besides the [`CallCounters`].
#[derive(Default)]
pub struct Counters {
    /// By error code.
    pub errors: BTreeMap<String, u64>,
    /// The last error that a running script may end with.
    last_error: Option<Cow<'static, str>>,
    pub saves: u64,
    pub baseline: Baseline,
}

/// The calls of one worker, or of all.
#[derive(Default)]
pub struct CallCounters {
    /// By the number of the command; empty before the first.
    commands: Vec<Option<Box<CommandCounters>>>,
    pub processed: u64,
    pub hits: u64,
    pub misses: u64,
    pub slow_requests: u64,
    pub slow_total: Duration,
    pub slow_max: Duration,
}

/// The counts at the reset, of what other parts count since the node's start.
#[derive(Clone, Copy, Default)]
pub struct Baseline {
    pub expired_keys: u64,
    pub evicted_keys: u64,
    pub connections: u64,
    pub traffic: Traffic,
}

#[derive(Default)]
pub struct CommandCounters {
    pub calls: u64,
    pub total_us: u64,
    pub rejected: u64,
    pub failed: u64,
    /// Calls by the power of two that bounds their microseconds.
    pub histogram: [u64; HISTOGRAM_BUCKETS],
}

/// The slowest request of one second, if it reached `latency-monitor-threshold`.
#[derive(Clone, Copy)]
pub struct Spike {
    pub unix_seconds: u64,
    pub took_ms: u64,
}

/// The starts of the current interval and of the one before.
struct RateWindow {
    current: RateSample,
    previous: RateSample,
}

#[derive(Clone, Copy)]
struct RateSample {
    at: Instant,
    commands_total: u64,
}

impl Stats {
    /// Locks what no worker counts by itself.
    pub fn lock(&self) -> StdMutexGuard<'_, StatsState> {
        self.node.lock()
    }

    #[inline]
    fn own(&self) -> StdMutexGuard<'_, WorkerStats> {
        self.workers.own().lock()
    }

    /// Locks the workers' statistics in turn.
    fn each(&self) -> impl Iterator<Item = StdMutexGuard<'_, WorkerStats>> {
        self.workers.iter().map(StdMutex::lock)
    }

    /// Counts the request of a connection, which has ended at `now`.
    #[inline]
    pub fn count_request(&self, request: &Completed, now: Instant) {
        let Completed { calls, replies, .. } = *request;
        let mut own = self.own();
        own.count_commands(calls.len() as u64, now);
        own.activity.count(request);
        let each_us = request.took.as_micros() as u64 / calls.len().max(1) as u64;
        let mut has_errors = false;
        for (call, reply) in calls.iter().zip(replies) {
            own.calls.count(call.spec, reply, each_us);
            has_errors |= reply.is_error();
        }
        drop(own);
        if has_errors {
            self.count_errors(calls, replies);
        }
    }

    #[cold]
    fn count_errors(&self, calls: &[Call], replies: &[Frame]) {
        let counters = &mut self.lock().counters;
        for (call, reply) in calls.iter().zip(replies) {
            match reply {
                Frame::Error(text) if call.spec.has(flag::LUA) => counters.count_script_error(text),
                Frame::Error(text) => counters.count_error(text),
                _ => {}
            }
        }
    }

    /// Counts a request only for the health report.
    pub fn count_activity(&self, request: &Completed) {
        self.own().activity.count(request);
    }

    /// Counts a request that did not run. `spec` is `None` for an unknown command.
    pub fn count_refusal(&self, spec: Option<&Spec>, error: &Frame) {
        if let Some(spec) = spec {
            self.own().calls.of(spec.number.into()).rejected += 1;
        }
        if let Frame::Error(text) = error {
            self.lock().counters.count_error(text);
        }
    }

    /// Counts a request that has reached the threshold of the slow log.
    #[cold]
    pub fn count_slow(&self, request: &Completed) {
        if let Some(cause) = request.cause() {
            self.own().activity.count_slow(request, cause);
        }
    }

    /// Counts an entry of the slow log.
    pub fn count_slow_entry(&self, took: Duration) {
        let calls = &mut self.own().calls;
        calls.slow_requests += 1;
        calls.slow_total += took;
        calls.slow_max = calls.slow_max.max(took);
    }

    /// Counts a command that a script has run. Its time is part of the script's.
    pub fn count_scripted(&self, spec: &Spec, reply: &Frame) {
        self.own().calls.count(spec, reply, 0);
        if let Frame::Error(text) = reply {
            self.lock().counters.count_error(text);
        }
    }

    pub fn count_leader_change(&self) {
        self.own().activity.workload.leader_changes += 1;
    }

    /// `CONFIG RESETSTAT`
    pub fn reset(&self, baseline: Baseline) {
        self.lock().counters = Counters { baseline, ..Counters::default() };
        self.each().for_each(|mut worker| worker.calls = CallCounters::default());
    }
}

// The sums over all workers.
impl Stats {
    pub fn calls(&self) -> CallCounters {
        let mut sum = CallCounters::default();
        self.each().for_each(|worker| sum.add(&worker.calls));
        sum
    }

    pub fn commands_total(&self) -> u64 {
        self.each().map(|worker| worker.commands_total).sum()
    }

    pub fn commands_per_second(&self) -> u64 {
        self.each().map(|worker| worker.commands_per_second()).sum::<f64>() as u64
    }

    /// Returns the durations of all requests since the start.
    pub fn latency(&self) -> Counted {
        let empty = Histogram::default().counted();
        self.each().fold(empty, |sum, worker| sum.plus(&worker.activity.latency.counted()))
    }

    /// Returns the requests since [`Self::take_workload`].
    pub fn workload(&self) -> Workload {
        let mut sum = Workload::default();
        self.each().for_each(|worker| sum.merge(&worker.activity.workload));
        sum
    }

    pub fn take_workload(&self) -> Workload {
        let mut sum = Workload::default();
        self.each().for_each(|mut worker| sum.merge(&worker.activity.take_workload()));
        sum
    }

    pub fn take_outcomes(&self) -> Outcomes {
        let mut sum = Outcomes::default();
        self.each().for_each(|mut worker| sum.add(std::mem::take(&mut worker.activity.outcomes)));
        sum
    }
}

impl WorkerStats {
    #[inline]
    fn count_commands(&mut self, count: u64, now: Instant) {
        let sample = RateSample { at: now, commands_total: self.commands_total };
        let rate = self.rate.get_or_insert(RateWindow { current: sample, previous: sample });
        if now >= rate.current.at + RATE_INTERVAL {
            *rate = RateWindow { current: sample, previous: rate.current };
        }
        self.commands_total += count;
    }

    fn commands_per_second(&self) -> f64 {
        let Some(RateWindow { previous, .. }) = &self.rate else { return 0.0 };
        let commands = self.commands_total - previous.commands_total;
        commands as f64 / previous.at.elapsed().max(RATE_INTERVAL).as_secs_f64()
    }
}

impl StatsState {
    /// Returns how much of `total` is recent, and its time: since an earlier call that is at least
    /// a second ago, or the node's start.
    pub fn recent_traffic(&mut self, total: Traffic, uptime: Duration) -> (Traffic, Duration) {
        let now = Instant::now();
        let start = (now.checked_sub(uptime).unwrap_or(now), Traffic::default());
        let [older, newer] = self.traffic_samples.get_or_insert([start; 2]);
        if now >= newer.0 + RATE_INTERVAL {
            *older = std::mem::replace(newer, (now, total));
        }
        (total.since(older.1), (now - older.0).max(RATE_INTERVAL))
    }

    #[cold]
    pub fn add_spike(&mut self, took_ms: u64) {
        let unix_seconds = unix_time().as_secs();
        match self.spikes.back_mut() {
            Some(last) if last.unix_seconds == unix_seconds => {
                last.took_ms = last.took_ms.max(took_ms);
            }
            _ => self.spikes.push_back(Spike { unix_seconds, took_ms }),
        }
        if self.spikes.len() > SPIKES_MAX {
            self.spikes.pop_front();
        }
        self.spike_ms_max = self.spike_ms_max.max(took_ms);
    }
}

impl CallCounters {
    /// Returns the commands that were called or refused.
    pub fn used(&self) -> impl Iterator<Item = (&'static Spec, &CommandCounters)> {
        Spec::all().filter_map(|spec| {
            let counters = self.commands.get(usize::from(spec.number))?.as_deref()?;
            Some((spec, counters))
        })
    }

    fn of(&mut self, number: usize) -> &mut CommandCounters {
        if self.commands.is_empty() {
            self.commands.resize_with(NUMBERS, || None);
        }
        self.commands[number].get_or_insert_default()
    }

    fn count(&mut self, spec: &Spec, reply: &Frame, took_us: u64) {
        let command = self.of(spec.number.into());
        command.calls += 1;
        command.total_us += took_us;
        command.failed += u64::from(reply.is_error());
        let bucket = took_us.next_power_of_two().ilog2() as usize;
        command.histogram[bucket.min(HISTOGRAM_BUCKETS - 1)] += 1;
        self.processed += 1;
        if spec.has(flag::READONLY) && !spec.keys.is_empty() {
            if matches!(reply, Frame::Nil) { self.misses += 1 } else { self.hits += 1 }
        }
    }

    fn add(&mut self, other: &CallCounters) {
        for (number, command) in other.commands.iter().enumerate() {
            if let Some(command) = command {
                self.of(number).add(command);
            }
        }
        self.processed += other.processed;
        self.hits += other.hits;
        self.misses += other.misses;
        self.slow_requests += other.slow_requests;
        self.slow_total += other.slow_total;
        self.slow_max = self.slow_max.max(other.slow_max);
    }
}

impl Counters {
    #[cold]
    #[allow(clippy::ptr_arg, reason = "the clone of a borrowed text does not allocate")]
    fn count_error(&mut self, text: &Cow<'static, str>) {
        self.last_error = Some(text.clone());
        self.count_error_code(text);
    }

    /// A script that ends with the error of its last command has produced one error.
    #[cold]
    fn count_script_error(&mut self, text: &str) {
        let is_counted = self.last_error.take().is_some_and(|last| text.starts_with(&*last));
        if !is_counted {
            self.count_error_code(text);
        }
    }

    fn count_error_code(&mut self, text: &str) {
        let has_room = |code| self.errors.len() < ERROR_CODES_MAX || self.errors.contains_key(code);
        let code = match text.split_once(' ') {
            Some((code, _)) if is_error_code(code) && has_room(code) => code,
            _ => "ERR",
        };
        *self.errors.entry(code.to_owned()).or_default() += 1;
    }
}

impl CommandCounters {
    fn add(&mut self, other: &CommandCounters) {
        self.calls += other.calls;
        self.total_us += other.total_us;
        self.rejected += other.rejected;
        self.failed += other.failed;
        self.histogram.iter_mut().zip(other.histogram).for_each(|(sum, calls)| *sum += calls);
    }

    /// Returns the power of two that bounds the microseconds of this share of the calls.
    pub fn percentile_us(&self, percent: f64) -> u64 {
        let rank = ((self.calls as f64 * percent / 100.0).ceil() as u64).max(1);
        let mut calls = 0;
        let is_reached = |count: &u64| {
            calls += count;
            calls >= rank
        };
        1 << self.histogram.iter().position(is_reached).unwrap_or(HISTOGRAM_BUCKETS - 1)
    }
}

/// Whether `word` may become a part of a field name in `INFO`.
fn is_error_code(word: &str) -> bool {
    word.len() <= ERROR_CODE_BYTES_MAX
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use squall_fiber::{Builder, Scheduler, SchedulerConfig};

    use super::*;

    #[test]
    fn workers_count_without_the_lock_of_the_node_and_readers_see_all() {
        let stats = Arc::new(Stats::default());
        let config = SchedulerConfig { threads: 2, ..SchedulerConfig::default() };
        let scheduler = Scheduler::new(config).unwrap();
        let node = stats.lock();
        for (worker, reply) in [Frame::Nil, Frame::OK].into_iter().enumerate() {
            let stats = Arc::clone(&stats);
            let count = move || {
                let (calls, replies) = (&[Call::of("get", &["a".into()])], &[reply]);
                let took = Duration::from_micros(100);
                let request =
                    Completed { calls, replies, took, times: &None, client: &String::new };
                stats.count_request(&request, Instant::now());
            };
            scheduler.spawn(Builder::new().worker(worker), count).join().unwrap();
        }
        drop(node);
        assert_eq!(stats.workers.iter().count(), 2);
        let calls = stats.calls();
        assert_eq!((calls.processed, calls.hits, calls.misses), (2, 1, 1));
        let (_, get) = calls.used().next().unwrap();
        assert_eq!((get.calls, get.total_us, get.percentile_us(100.0)), (2, 200, 128));
        assert_eq!((stats.latency().count(), stats.take_outcomes().answered), (2, 2));
        assert_eq!(stats.take_workload().by_key["a"], 2);

        stats.reset(Baseline::default());
        assert_eq!((stats.calls().processed, stats.workload().commands), (0, 0));
        assert_eq!(stats.commands_total(), 2);
    }
}
