//! One client of a run: sends requests on one connection at a time, and measures them.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{OPERATIONS, Operation, Report, Run, key};
use crate::{Reply, RespClient};

/// The pause after an error reply or a lost connection.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A client that waits for its next request notices the end of the run within this time.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const APPEND_BYTES_MAX: usize = 16;

pub(super) struct Client<'a> {
    run: &'a Run,
    /// From 0.
    number: usize,
    random: fastrand::Rng,
    value: Vec<u8>,
    /// `None` in a closed loop.
    schedule: Option<Schedule>,
    report: Report,
}

/// When the requests of an open loop are due.
struct Schedule {
    next: Instant,
    interval: Duration,
}

impl<'a> Client<'a> {
    pub fn new(run: &'a Run, number: usize) -> Self {
        let mut random = fastrand::Rng::new();
        let value = (0..run.load.value_bytes).map(|_| random.alphanumeric() as u8).collect();
        let clients = run.clients() as f64;
        let schedule = run.load.rate.map(|rate| {
            let interval = Duration::from_secs_f64(clients / rate);
            // Stagger the clients, so that they do not send in bursts.
            Schedule { next: run.started + interval.mul_f64(number as f64 / clients), interval }
        });
        Self { run, number, random, value, schedule, report: Report::empty() }
    }

    /// Sends requests until the run stops. Moves to the next node when a connection fails.
    pub fn run(mut self) -> Report {
        let load = &self.run.load;
        let mut node = self.number % load.addresses.len();
        while !self.run.is_stopping() {
            let address = load.addresses[node];
            let connection = load.connect(address);
            if let Err(error) = connection.and_then(|connection| self.run_connection(connection)) {
                self.run.record_error(&format!("{address}: {error}"));
                node = (node + 1) % load.addresses.len();
                std::thread::sleep(RETRY_PAUSE);
            }
        }
        self.report
    }

    fn run_connection(&mut self, mut connection: RespClient) -> io::Result<()> {
        let mut sent = Vec::new();
        while !self.run.is_stopping() {
            for _ in 0..self.run.load.pipeline.max(1) {
                let Some(due) = self.wait_until_due() else { break };
                let operation = self.choose_operation();
                self.push(&mut connection, operation);
                sent.push((operation, due));
            }
            connection.flush()?;
            for (operation, due) in sent.drain(..) {
                match connection.receive()? {
                    Reply::Error(text) => {
                        self.run.record_error(&text);
                        std::thread::sleep(RETRY_PAUSE);
                    }
                    _ => self.record_success(operation, due),
                }
            }
        }
        Ok(())
    }

    /// Waits until the next request is due, and returns that time; `None` if the run ends first.
    fn wait_until_due(&mut self) -> Option<Instant> {
        let Some(schedule) = &mut self.schedule else { return Some(Instant::now()) };
        let due = schedule.next;
        schedule.next += schedule.interval;
        loop {
            let left = due.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Some(due);
            }
            if self.run.is_stopping() {
                return None;
            }
            std::thread::sleep(left.min(STOP_CHECK_INTERVAL));
        }
    }

    fn choose_operation(&mut self) -> Operation {
        let weights = self.run.load.mix;
        let mut point = self.random.u32(0..weights.iter().sum::<u32>().max(1));
        for (operation, weight) in OPERATIONS.into_iter().zip(weights) {
            if point < weight {
                return operation;
            }
            point -= weight;
        }
        // All weights are 0.
        Operation::Get
    }

    fn push(&mut self, connection: &mut RespClient, operation: Operation) {
        let key = key(&self.run.prefix, self.run.keys.choose(&mut self.random));
        let key = key.as_bytes();
        match operation {
            Operation::Get => connection.push(&[b"GET", key]),
            Operation::Put => connection.push(&[b"SET", key, &self.value]),
            Operation::Append => {
                let suffix = &self.value[..self.value.len().min(APPEND_BYTES_MAX)];
                connection.push(&[b"APPEND", key, suffix]);
            }
        }
    }

    fn record_success(&mut self, operation: Operation, due: Instant) {
        self.run.requests.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        let since_start = now.duration_since(self.run.started);
        if let Some(since_warm_up) = since_start.checked_sub(self.run.load.warm_up) {
            self.report.record(operation, now.duration_since(due), since_warm_up);
        }
    }
}
