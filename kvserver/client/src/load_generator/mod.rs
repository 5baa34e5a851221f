//! A load generator for the Redis port, with a closed loop or an open loop at a fixed rate.
//!
//! An open loop measures latency from when a request was due, not from when it was sent. This
//! avoids coordinated omission (Tene, "How NOT to Measure Latency").

mod client;
mod keys;
mod report;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use squall_rpc::tls::Tls;

use crate::RespClient;
use crate::runtime::spawn_named;
use client::Client;
use keys::Keys;
pub use report::{Report, Second};

const TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
#[doc(hidden)]
pub const KEY_PREFIX: &str = "key:";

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

impl Load {
    fn connect(&self, address: SocketAddr) -> io::Result<RespClient> {
        RespClient::connect(address, self.tls.as_ref(), self.password.as_deref(), TIMEOUT)
    }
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
#[doc(hidden)]
pub fn run_with_prefix(
    load: Load,
    prefix: &str,
    mut proceed: impl FnMut(Progress) -> bool,
) -> io::Result<Report> {
    // Fail early with the system's error, instead of once per client.
    for address in &load.addresses {
        load.connect(*address)
            .map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
    }
    let run = Arc::new(Run::new(load, prefix));
    let (sender, reports) = mpsc::channel();
    for number in 0..run.clients() {
        let run = Arc::clone(&run);
        let sender = sender.clone();
        spawn_named(format!("load-{number}"), move || {
            let _ = sender.send(Client::new(&run, number).run());
        });
    }
    drop(sender);

    let total = run.load.warm_up + run.load.duration;
    while run.started.elapsed() < total && proceed(run.progress()) {
        let left = total.saturating_sub(run.started.elapsed());
        std::thread::sleep(left.min(PROGRESS_INTERVAL));
    }
    run.stopping.store(true, Ordering::Relaxed);

    let elapsed = run.started.elapsed().saturating_sub(run.load.warm_up);
    let mut report = Report { elapsed, ..Report::empty() };
    for of_client in reports {
        report.add(&of_client);
    }
    // A partial last second would look like a slow one.
    report.timeline.truncate(elapsed.as_secs().max(1) as usize);
    report.errors = run.errors.load(Ordering::Relaxed);
    report.first_error = run.first_error.get().cloned();
    Ok(report)
}

/// Returns the name of the key with this number.
#[doc(hidden)]
pub fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:010}")
}

/// The state that all clients share.
struct Run {
    load: Load,
    prefix: String,
    keys: Keys,
    started: Instant,
    /// Successful ones, including the warm-up.
    requests: AtomicU64,
    errors: AtomicU64,
    first_error: OnceLock<String>,
    stopping: AtomicBool,
}

impl Run {
    fn new(load: Load, prefix: &str) -> Self {
        Self {
            keys: Keys::new(load.keys, load.distribution),
            load,
            prefix: prefix.into(),
            started: Instant::now(),
            requests: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            first_error: OnceLock::new(),
            stopping: AtomicBool::new(false),
        }
    }

    fn clients(&self) -> usize {
        self.load.clients.max(1)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    fn record_error(&self, error: &str) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        self.first_error.get_or_init(|| error.into());
    }

    fn progress(&self) -> Progress {
        Progress {
            elapsed: self.started.elapsed(),
            requests: self.requests.load(Ordering::Relaxed),
            errors: self.errors.load(Ordering::Relaxed),
        }
    }
}
