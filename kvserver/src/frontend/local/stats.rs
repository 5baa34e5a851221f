//! What a node counts about commands, and `LATENCY`. A time is that of the whole request, with
//! consensus; the commands of one batch share it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::MutexGuard;

use squall_kvserver_core::command::NUMBERS;

use super::config::Tunable;
use super::prelude::*;
use crate::frontend::activity::{Activity, Completed};

/// Scripts can invent any number of error codes.
const ERROR_CODES_MAX: usize = 128;
const SPIKES_MAX: usize = 160;

#[derive(Default)]
pub(crate) struct CommandCounters {
    pub calls: u64,
    pub total_us: u64,
    pub rejected: u64,
    pub failed: u64,
    /// Calls by the power of two that bounds their microseconds.
    histogram: [u64; 32],
}

/// What `CONFIG RESETSTAT` resets.
#[derive(Default)]
pub(crate) struct Counters {
    /// By number.
    commands: Vec<Option<Box<CommandCounters>>>,
    pub errors: BTreeMap<String, u64>,
    last_error: Option<std::borrow::Cow<'static, str>>,
    pub processed: u64,
    pub hits: u64,
    pub misses: u64,
    /// The count of the store at the reset.
    pub expired_keys: u64,
    pub evicted_keys: u64,
}

#[derive(Default)]
pub(crate) struct State {
    pub counters: Counters,
    pub activity: Activity,
    /// Never reset.
    pub commands_total: u64,
    /// The start of the current second and of the one before, with `commands_total` then.
    samples: Option<[(Instant, u64); 2]>,
    /// Unix seconds with the milliseconds of their slowest request, and the highest ever.
    spikes: VecDeque<(u64, u64)>,
    spike_ms_max: u64,
    pub saves_in_progress: usize,
    pub saved_revision: u64,
    pub has_save_failed: bool,
}

#[derive(Default)]
pub(crate) struct Stats(Mutex<State>);

impl Counters {
    fn of(&mut self, spec: &Spec) -> &mut CommandCounters {
        if self.commands.is_empty() {
            self.commands.resize_with(NUMBERS, || None);
        }
        self.commands[usize::from(spec.number)].get_or_insert_default()
    }

    pub fn used(&self) -> impl Iterator<Item = (&'static Spec, &CommandCounters)> {
        Spec::all().filter_map(|spec| {
            Some((spec, self.commands.get(usize::from(spec.number))?.as_deref()?))
        })
    }

    fn count(&mut self, spec: &Spec, reply: &Frame, took_us: u64) {
        let command = self.of(spec);
        command.calls += 1;
        command.total_us += took_us;
        command.failed += u64::from(reply.is_error());
        command.histogram[took_us.next_power_of_two().ilog2().min(31) as usize] += 1;
        self.processed += 1;
        if reply.is_error() {
            self.count_error(reply, spec.has(flag::LUA));
        }
        if spec.has(flag::READONLY) && !spec.keys.is_empty() {
            *if matches!(reply, Frame::Nil) { &mut self.misses } else { &mut self.hits } += 1;
        }
    }

    #[cold]
    fn count_error(&mut self, error: &Frame, ends_script: bool) {
        let Frame::Error(text) = error else { return };
        // A script that ends with the error of its last command has produced one error.
        if !ends_script {
            self.last_error = Some(text.clone());
        } else if self.last_error.take().is_some_and(|last| text.starts_with(&*last)) {
            return;
        }
        let code = text.split_once(' ').map(|(code, _)| code).filter(|code| {
            let is_plain = code.len() <= 32
                && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            is_plain && (self.errors.len() < ERROR_CODES_MAX || self.errors.contains_key(*code))
        });
        *self.errors.entry(code.unwrap_or("ERR").to_owned()).or_default() += 1;
    }
}

impl State {
    pub fn commands_per_second(&self) -> u64 {
        let Some([_, (since, total)]) = self.samples else { return 0 };
        ((self.commands_total - total) as f64 / since.elapsed().as_secs_f64().max(1.0)) as u64
    }

    #[cold]
    fn add_spike(&mut self, took_ms: u64) {
        let now = unix_time().as_secs();
        match self.spikes.back_mut() {
            Some((at, slowest_ms)) if *at == now => *slowest_ms = took_ms.max(*slowest_ms),
            _ => self.spikes.push_back((now, took_ms)),
        }
        self.spikes.drain(..self.spikes.len().saturating_sub(SPIKES_MAX));
        self.spike_ms_max = self.spike_ms_max.max(took_ms);
    }
}

impl Stats {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub fn count_refusal(&self, spec: Option<&Spec>, error: &Frame) {
        let counters = &mut self.lock().counters;
        spec.into_iter().for_each(|spec| counters.of(spec).rejected += 1);
        counters.count_error(error, false);
    }

    #[cold]
    pub fn count_slow(&self, request: &Completed) {
        if let Some(cause) = request.cause() {
            self.lock().activity.count_slow(request, cause);
        }
    }

    pub fn count_scripted(&self, spec: &Spec, reply: &Frame) {
        self.lock().counters.count(spec, reply, 0);
    }
}

/// Counts calls that have just ended, and starts the clock for the next ones.
#[inline(never)]
pub fn record(connection: &mut Connection, calls: &[Call], replies: &[Frame]) {
    let (now, config) = (Instant::now(), &connection.front.config);
    let took =
        now.saturating_duration_since(std::mem::replace(&mut connection.session.received, now));
    let (took_us, mut state) = (took.as_micros() as u64, connection.front.hub.stats.lock());
    let (sample, each_us) = ((now, state.commands_total), took_us / calls.len().max(1) as u64);
    let samples = state.samples.get_or_insert([sample; 2]);
    if now >= samples[0].0 + Duration::from_secs(1) {
        *samples = [sample, samples[0]];
    }
    state.commands_total += calls.len() as u64;
    for (call, reply) in calls.iter().zip(replies) {
        state.counters.count(call.spec, reply, each_us);
    }
    if (1..=took_us / 1000).contains(&(config.get(Tunable::LatencyThresholdMs) as u64)) {
        state.add_spike(took_us / 1000);
    }
    let (times, client) = (&connection.session.times, &|| connection.client.label());
    let request = Completed { calls, replies, took, times, client };
    state.activity.count(&request);
    drop(state);
    // A threshold of -1 is the highest.
    if took_us >= config.get(Tunable::SlowLogThresholdUs) as u64 {
        super::slowlog::add(connection, calls, took);
        connection.front.hub.stats.count_slow(&request);
    }
    connection.session.times = None;
}

pub fn reset(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let crate::frontend::StoreFigures { expired_keys, evicted_keys, .. } =
        connection.front.cluster.figures();
    connection.front.hub.stats.lock().counters =
        Counters { expired_keys, evicted_keys, ..Counters::default() };
    Ok(Frame::OK)
}

pub fn histogram(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let named: std::collections::BTreeSet<_> = paced(&args[2..])
        .filter_map(|name| Spec::with_full_name(name))
        .flat_map(Spec::family)
        .map(|spec| spec.number)
        .collect();
    let state = connection.front.hub.stats.lock();
    let wanted = state.counters.used().filter(|(spec, counters)| {
        counters.calls > 0 && (args.len() == 2 || named.contains(&spec.number))
    });
    Ok(Frame::fields(wanted.map(|(spec, CommandCounters { calls, histogram, .. })| {
        let used = (0..histogram.len()).filter(|bit| histogram[*bit] > 0);
        let buckets =
            used.map(|bit| ((1_u64 << bit).into(), histogram[..=bit].iter().sum::<u64>().into()));
        let buckets = Frame::Map(buckets.collect());
        (spec.name, Frame::fields([("calls", (*calls).into()), ("histogram_usec", buckets)]))
    })))
}

/// `command` is the only event.
fn spikes(connection: &Connection, event: &[u8]) -> VecDeque<(u64, u64)> {
    if event == b"command" {
        connection.front.hub.stats.lock().spikes.clone()
    } else {
        VecDeque::new()
    }
}

pub fn history(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(Frame::array(
        spikes(connection, &args[2]).into_iter().map(|(at, took_ms)| array![at, took_ms]),
    ))
}

pub fn graph(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (spikes, now) = (spikes(connection, &args[2]), unix_time().as_secs());
    let highest_ms = spikes.iter().map(|(_, took_ms)| *took_ms).max();
    let highest_ms = highest_ms
        .ok_or_else(|| error!("ERR No samples available for event '{}'", text(&args[2])))?;
    let bar = |(at, took_ms): (u64, u64)| {
        let bar = "#".repeat((50 * took_ms / highest_ms) as usize);
        format!("{:>6} s ago {took_ms:>6} ms {bar}\n", now.saturating_sub(at))
    };
    Ok(Frame::text(&spikes.into_iter().map(bar).collect::<String>()))
}

pub fn latest(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let state = connection.front.hub.stats.lock();
    let describe = |&(at, took_ms): &(u64, u64)| array!["command", at, took_ms, state.spike_ms_max];
    Ok(Frame::array(state.spikes.back().map(describe)))
}

pub fn forget(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let state = &mut *connection.front.hub.stats.lock();
    let forgets = !state.spikes.is_empty()
        && (args.len() == 2 || args[2..].iter().any(|event| event == "command"));
    if forgets {
        (state.spikes, state.spike_ms_max) = Default::default();
    }
    Ok(forgets.into())
}

pub fn doctor(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let State { spikes, spike_ms_max, .. } = &*connection.front.hub.stats.lock();
    let threshold_ms = connection.front.config.get(Tunable::LatencyThresholdMs);
    Ok(Frame::text(&match (threshold_ms, spikes.len()) {
        (0, _) => {
            "The monitor is off. Turn it on with CONFIG SET latency-monitor-threshold <ms>.\n"
                .into()
        }
        (_, 0) => format!("No request took {threshold_ms} ms or longer.\n"),
        (_, count) => {
            format!(
                "{count} spikes, the highest of {spike_ms_max} ms. SLOWLOG GET shows their \
                     stages.\n"
            )
        }
    }))
}
