//! A load generator for the Redis port, with a closed loop or an open loop at a fixed rate.
//!
//! An open loop measures latency from when a request was due, not from when it was sent. This
//! avoids coordinated omission (Tene, "How NOT to Measure Latency").

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use squall_rpc::tls::Tls;

use crate::runtime::spawn_named;
use crate::{Reply, RespClient};

/// Longer latencies are clamped to this.
const LATENCY_US_MAX: u64 = 600_000_000;
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after an error reply or a lost connection.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const ZIPF_EXPONENT: f64 = 0.99;
pub(crate) const KEY_PREFIX: &str = "key:";

/// The command that a request sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// `GET`.
    Get,
    /// `SET`.
    Put,
    /// `APPEND`.
    Append,
}

/// All operations.
pub const OPERATIONS: [Operation; 3] = [Operation::Get, Operation::Put, Operation::Append];

impl Operation {
    /// Returns the name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Get => "get",
            Operation::Put => "put",
            Operation::Append => "append",
        }
    }
}

/// How keys are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// As in YCSB: the key of rank n has the weight n^-0.99.
    Zipfian,
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Load {
    /// The Redis ports of the nodes; the clients are spread over them.
    pub addresses: Vec<SocketAddr>,
    /// The password for `AUTH`.
    pub password: Option<Vec<u8>>,
    /// The certificates, if connections are encrypted.
    pub tls: Option<Tls>,
    /// The number of connections.
    pub clients: usize,
    /// How many requests a client sends before it waits for their replies.
    pub pipeline: usize,
    /// The weight of each of [`OPERATIONS`].
    pub mix: [u32; 3],
    /// The number of distinct keys.
    pub keys: u64,
    /// How keys are chosen.
    pub distribution: Distribution,
    /// The size of a value. `APPEND` sends at most 16 bytes.
    pub value_bytes: usize,
    /// Requests per second over all clients; `None` for a closed loop.
    pub rate: Option<f64>,
    /// How long to measure.
    pub duration: Duration,
    /// How long to run before measuring.
    pub warm_up: Duration,
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The measured time, without the warm-up.
    pub elapsed: Duration,
    /// The latencies of each of [`OPERATIONS`].
    pub latency_us: [Histogram<u64>; 3],
    /// Error replies and failed connections.
    pub errors: u64,
    /// The text of the first error.
    pub first_error: Option<String>,
    /// Each whole second of the measurement.
    pub timeline: Vec<Second>,
}

/// One second of a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Second {
    /// Successful requests.
    pub requests: u64,
    /// The highest latency among them.
    pub latency_us_max: u64,
}

impl Report {
    fn empty() -> Self {
        let (elapsed, latency_us) = (Duration::ZERO, std::array::from_fn(|_| new_histogram()));
        Self { elapsed, latency_us, errors: 0, first_error: None, timeline: Vec::new() }
    }

    /// Returns the number of successful requests.
    pub fn requests(&self) -> u64 {
        self.latency_us.iter().map(Histogram::len).sum()
    }

    /// Returns the successful requests per second.
    pub fn rate(&self) -> f64 {
        self.requests() as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the latencies of all operations together.
    pub fn all_latency_us(&self) -> Histogram<u64> {
        let mut all = new_histogram();
        for latency_us in &self.latency_us {
            // Cannot fail: the bounds are equal.
            let _ = all.add(latency_us);
        }
        all
    }
}

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are in order")
}

/// The progress of a run.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The time since the start.
    pub elapsed: Duration,
    /// Successful requests so far, including the warm-up.
    pub requests: u64,
    /// Errors so far.
    pub errors: u64,
}

/// The state that all clients share.
struct Run {
    load: Load,
    prefix: String,
    keys: Keys,
    started: Instant,
    requests: AtomicU64,
    errors: AtomicU64,
    stopping: AtomicBool,
    first_error: OnceLock<String>,
}

/// Generates load until the time is up or `proceed` returns false. Calls it every 250 ms.
/// It overwrites the keys from `key:0000000000` on, and leaves them in the store.
///
/// # Errors
/// If the first connection to any of the addresses fails.
///
/// # Blocking
/// For the duration of the run.
pub fn run(load: Load, proceed: impl FnMut(Progress) -> bool) -> io::Result<Report> {
    run_with_prefix(load, KEY_PREFIX, proceed)
}

/// Works like [`run`], on keys that begin with `prefix`.
pub(crate) fn run_with_prefix(
    load: Load,
    prefix: &str,
    mut proceed: impl FnMut(Progress) -> bool,
) -> io::Result<Report> {
    // Fail early with the system's error, instead of once per client.
    for address in &load.addresses {
        RespClient::connect(*address, load.tls.as_ref(), load.password.as_deref(), TIMEOUT)
            .map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
    }
    let total = load.warm_up + load.duration;
    let clients = load.clients.max(1);
    let run = Arc::new(Run {
        keys: Keys::new(load.keys, load.distribution),
        load,
        prefix: prefix.into(),
        started: Instant::now(),
        requests: AtomicU64::new(0),
        errors: AtomicU64::new(0),
        stopping: AtomicBool::new(false),
        first_error: OnceLock::new(),
    });
    let (sender, measured) = mpsc::channel();
    for number in 0..clients {
        let (run, sender) = (Arc::clone(&run), sender.clone());
        spawn_named(format!("load-{number}"), move || {
            let _ = sender.send(Client::new(&run, number, clients).work());
        });
    }
    drop(sender);
    while run.started.elapsed() < total {
        let progress = Progress {
            elapsed: run.started.elapsed(),
            requests: run.requests.load(Ordering::Relaxed),
            errors: run.errors.load(Ordering::Relaxed),
        };
        if !proceed(progress) {
            break;
        }
        std::thread::sleep(
            (total.saturating_sub(run.started.elapsed())).min(Duration::from_millis(250)),
        );
    }
    run.stopping.store(true, Ordering::Relaxed);
    let elapsed = run.started.elapsed().saturating_sub(run.load.warm_up);
    let mut report = Report { elapsed, ..Report::empty() };
    for measured in measured {
        for (all, own) in report.latency_us.iter_mut().zip(&measured.latency_us) {
            let _ = all.add(own);
        }
        if report.timeline.len() < measured.timeline.len() {
            report.timeline.resize(measured.timeline.len(), Second::default());
        }
        for (all, own) in report.timeline.iter_mut().zip(&measured.timeline) {
            all.requests += own.requests;
            all.latency_us_max = all.latency_us_max.max(own.latency_us_max);
        }
    }
    // A partial last second would look like a slow one.
    report.timeline.truncate(elapsed.as_secs().max(1) as usize);
    report.errors = run.errors.load(Ordering::Relaxed);
    report.first_error = run.first_error.get().cloned();
    Ok(report)
}

struct Client<'a> {
    run: &'a Run,
    random: fastrand::Rng,
    value: Vec<u8>,
    /// In an open loop: when the next request is due, and the interval.
    due: Option<(Instant, Duration)>,
    number: usize,
    measured: Report,
}

impl<'a> Client<'a> {
    fn new(run: &'a Run, number: usize, clients: usize) -> Self {
        let load = &run.load;
        let mut random = fastrand::Rng::new();
        let value = (0..load.value_bytes).map(|_| random.alphanumeric() as u8).collect();
        let due = load.rate.map(|rate| {
            let interval = Duration::from_secs_f64(clients as f64 / rate);
            // Stagger the clients, so that they do not send in bursts.
            (run.started + interval.mul_f64(number as f64 / clients as f64), interval)
        });
        Self { run, random, value, due, number, measured: Report::empty() }
    }

    fn work(mut self) -> Report {
        let addresses = &self.run.load.addresses;
        let mut node = self.number % addresses.len();
        while !self.is_stopping() {
            let Load { tls, password, .. } = &self.run.load;
            let connected =
                RespClient::connect(addresses[node], tls.as_ref(), password.as_deref(), TIMEOUT);
            if let Err(error) = connected.and_then(|client| self.run_connection(client)) {
                self.note_error(&format!("{}: {error}", addresses[node]));
                node = (node + 1) % addresses.len();
                std::thread::sleep(RETRY_PAUSE);
            }
        }
        self.measured
    }

    fn is_stopping(&self) -> bool {
        self.run.stopping.load(Ordering::Relaxed)
    }

    fn note_error(&self, error: &str) {
        self.run.errors.fetch_add(1, Ordering::Relaxed);
        self.run.first_error.get_or_init(|| error.into());
    }

    fn run_connection(&mut self, mut client: RespClient) -> io::Result<()> {
        let mut sent = Vec::new();
        while !self.is_stopping() {
            for _ in 0..self.run.load.pipeline.max(1) {
                let Some(due) = self.wait_until_due() else { break };
                let operation = self.choose();
                self.push(&mut client, operation);
                sent.push((operation, due));
            }
            client.flush()?;
            for (operation, due) in sent.drain(..) {
                match client.receive()? {
                    Reply::Error(text) => {
                        self.note_error(&text);
                        std::thread::sleep(RETRY_PAUSE);
                    }
                    _ => self.count(operation, due),
                }
            }
        }
        Ok(())
    }

    /// Waits until the next request is due, and returns that time; `None` if the run ends first.
    fn wait_until_due(&mut self) -> Option<Instant> {
        let Some((due, interval)) = &mut self.due else { return Some(Instant::now()) };
        let next = *due;
        *due += *interval;
        loop {
            let left = next.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Some(next);
            }
            if self.run.stopping.load(Ordering::Relaxed) {
                return None;
            }
            std::thread::sleep(left.min(Duration::from_millis(100)));
        }
    }

    fn choose(&mut self) -> Operation {
        let mix = self.run.load.mix;
        let mut point = self.random.u32(0..mix.iter().sum::<u32>().max(1));
        for (operation, weight) in OPERATIONS.into_iter().zip(mix) {
            if point < weight {
                return operation;
            }
            point -= weight;
        }
        Operation::Get
    }

    fn push(&mut self, client: &mut RespClient, operation: Operation) {
        let key = key(&self.run.prefix, self.run.keys.choose(&mut self.random));
        let key = key.as_bytes();
        match operation {
            Operation::Get => client.push(&[b"GET", key]),
            Operation::Put => client.push(&[b"SET", key, &self.value]),
            Operation::Append => {
                client.push(&[b"APPEND", key, &self.value[..self.value.len().min(16)]])
            }
        }
    }

    fn count(&mut self, operation: Operation, due: Instant) {
        self.run.requests.fetch_add(1, Ordering::Relaxed);
        let (now, warm_up) = (Instant::now(), self.run.load.warm_up);
        let Some(measured_for) = now.duration_since(self.run.started).checked_sub(warm_up) else {
            return;
        };
        let latency_us = (now.duration_since(due).as_micros() as u64).clamp(1, LATENCY_US_MAX);
        self.measured.latency_us[operation as usize].saturating_record(latency_us);
        let second = measured_for.as_secs() as usize;
        if self.measured.timeline.len() <= second {
            self.measured.timeline.resize(second + 1, Second::default());
        }
        let second = &mut self.measured.timeline[second];
        second.requests += 1;
        second.latency_us_max = second.latency_us_max.max(latency_us);
    }
}

pub(crate) fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:010}")
}

enum Keys {
    Uniform(u64),
    /// Cumulative weights, by rank.
    Zipfian(Vec<f64>),
}

impl Keys {
    fn new(keys: u64, distribution: Distribution) -> Self {
        let keys = keys.max(1);
        match distribution {
            Distribution::Uniform => Keys::Uniform(keys),
            Distribution::Zipfian => {
                let mut sum = 0.0;
                let sums = (1..=keys).map(|rank| {
                    sum += (rank as f64).powf(-ZIPF_EXPONENT);
                    sum
                });
                Keys::Zipfian(sums.collect())
            }
        }
    }

    fn choose(&self, random: &mut fastrand::Rng) -> u64 {
        match self {
            Keys::Uniform(keys) => random.u64(0..*keys),
            Keys::Zipfian(sums) => {
                let point = random.f64() * sums.last().copied().unwrap_or_default();
                sums.partition_point(|sum| *sum <= point).min(sums.len() - 1) as u64
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_follow_their_distribution() {
        let mut random = fastrand::Rng::with_seed(7);
        let keys = Keys::new(1000, Distribution::Zipfian);
        let mut counts = vec![0_u32; 1000];
        for _ in 0..200_000 {
            counts[keys.choose(&mut random) as usize] += 1;
        }
        let sum: f64 = (1..=1000).map(|rank| f64::from(rank).powf(-ZIPF_EXPONENT)).sum();
        let expected = 200_000.0 / sum;
        assert!(
            (f64::from(counts[0]) / expected - 1.0).abs() < 0.05,
            "{} of {expected}",
            counts[0]
        );
        assert!(counts[0] > counts[9] && counts[9] > counts[99]);
        let uniform = Keys::new(3, Distribution::Uniform);
        let mut seen = [false; 3];
        (0..200).for_each(|_| seen[uniform.choose(&mut random) as usize] = true);
        assert_eq!(seen, [true; 3]);
    }
}
