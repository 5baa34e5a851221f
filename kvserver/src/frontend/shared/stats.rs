//! What a node counts about commands, for `INFO`, `LATENCY` and its health report. A time is that
//! of the whole request, with consensus; the commands of one batch share it.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use squall_kvserver_core::command::{Call, NUMBERS, Spec, flag};
use squall_resp::Frame;

use super::activity::{Activity, Completed};
use crate::frontend::clients::Traffic;
use crate::frontend::unix_time;
use crate::sync::{StdMutex, StdMutexGuard};

/// Scripts can invent any number of error codes. Further or longer ones count as `ERR`.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;
const SPIKES_MAX: usize = 160;
const HISTOGRAM_BUCKETS: usize = 32;
const RATE_INTERVAL: Duration = Duration::from_secs(1);

/// One lock for all statistics, so that a batch takes it once. The search for the key of a sampled
/// call may yield under it.
#[derive(Default)]
pub(crate) struct Stats(StdMutex<StatsState>);

#[derive(Default)]
pub(crate) struct StatsState {
    pub counters: Counters,
    pub activity: Activity,
    /// Never reset.
    pub commands_total: u64,
    /// `None` before the first command.
    rate: Option<RateWindow>,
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

/// What `CONFIG RESETSTAT` resets.
#[derive(Default)]
pub(crate) struct Counters {
    /// By the number of the command; empty before the first.
    commands: Vec<Option<Box<CommandCounters>>>,
    /// By error code.
    pub errors: BTreeMap<String, u64>,
    /// The last error that a running script may end with.
    last_error: Option<Cow<'static, str>>,
    pub processed: u64,
    pub hits: u64,
    pub misses: u64,
    pub saves: u64,
    pub slow_requests: u64,
    pub slow_total: Duration,
    pub slow_max: Duration,
    pub baseline: Baseline,
}

/// The counts at the reset, of what other parts count since the node's start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Baseline {
    pub expired_keys: u64,
    pub evicted_keys: u64,
    pub connections: u64,
    pub traffic: Traffic,
}

#[derive(Default)]
pub(crate) struct CommandCounters {
    pub calls: u64,
    pub total_us: u64,
    pub rejected: u64,
    pub failed: u64,
    /// Calls by the power of two that bounds their microseconds.
    pub histogram: [u64; HISTOGRAM_BUCKETS],
}

/// The slowest request of one second, if it reached `latency-monitor-threshold`.
#[derive(Clone, Copy)]
pub(crate) struct Spike {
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
    pub fn lock(&self) -> StdMutexGuard<'_, StatsState> {
        self.0.lock()
    }

    /// Counts a request that did not run. `spec` is `None` for an unknown command.
    pub fn count_refusal(&self, spec: Option<&Spec>, error: &Frame) {
        let counters = &mut self.lock().counters;
        if let Some(spec) = spec {
            counters.of(spec).rejected += 1;
        }
        if let Frame::Error(text) = error {
            counters.count_error(text);
        }
    }

    /// Counts a request that has reached the threshold of the slow log.
    #[cold]
    pub fn count_slow(&self, request: &Completed) {
        if let Some(cause) = request.cause() {
            self.lock().activity.count_slow(request, cause);
        }
    }

    /// Counts a command that a script has run. Its time is part of the script's.
    pub fn count_scripted(&self, spec: &Spec, reply: &Frame) {
        self.lock().counters.count(spec, reply, 0);
    }
}

impl StatsState {
    /// Counts a client's calls that have ended at `now`, and took `took_us` together.
    #[inline]
    pub fn count_calls(&mut self, calls: &[Call], replies: &[Frame], now: Instant, took_us: u64) {
        let sample = RateSample { at: now, commands_total: self.commands_total };
        let rate = self.rate.get_or_insert(RateWindow { current: sample, previous: sample });
        if now >= rate.current.at + RATE_INTERVAL {
            *rate = RateWindow { current: sample, previous: rate.current };
        }
        self.commands_total += calls.len() as u64;
        let each_us = took_us / calls.len().max(1) as u64;
        for (call, reply) in calls.iter().zip(replies) {
            self.counters.count(call.spec, reply, each_us);
        }
    }

    pub fn commands_per_second(&self) -> u64 {
        let Some(RateWindow { previous, .. }) = &self.rate else { return 0 };
        let commands = self.commands_total - previous.commands_total;
        (commands as f64 / previous.at.elapsed().max(RATE_INTERVAL).as_secs_f64()) as u64
    }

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

impl Counters {
    pub fn starting_at(baseline: Baseline) -> Self {
        Self { baseline, ..Self::default() }
    }

    pub fn count_slow(&mut self, took: Duration) {
        self.slow_requests += 1;
        self.slow_total += took;
        self.slow_max = self.slow_max.max(took);
    }

    /// Returns the commands that were called or refused.
    pub fn used(&self) -> impl Iterator<Item = (&'static Spec, &CommandCounters)> {
        Spec::all().filter_map(|spec| {
            let counters = self.commands.get(usize::from(spec.number))?.as_deref()?;
            Some((spec, counters))
        })
    }

    fn of(&mut self, spec: &Spec) -> &mut CommandCounters {
        if self.commands.is_empty() {
            self.commands.resize_with(NUMBERS, || None);
        }
        self.commands[usize::from(spec.number)].get_or_insert_default()
    }

    fn count(&mut self, spec: &Spec, reply: &Frame, took_us: u64) {
        let command = self.of(spec);
        command.calls += 1;
        command.total_us += took_us;
        command.failed += u64::from(reply.is_error());
        let bucket = took_us.next_power_of_two().ilog2() as usize;
        command.histogram[bucket.min(HISTOGRAM_BUCKETS - 1)] += 1;
        self.processed += 1;
        if let Frame::Error(text) = reply {
            if spec.has(flag::LUA) { self.count_script_error(text) } else { self.count_error(text) }
        }
        if spec.has(flag::READONLY) && !spec.keys.is_empty() {
            if matches!(reply, Frame::Nil) { self.misses += 1 } else { self.hits += 1 }
        }
    }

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
