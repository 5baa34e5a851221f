//! Counts the instructions of whole requests: one client uses a real kvserver under valgrind.
//!
//! Three measures keep the counts stable on a busy machine. The server has one processor, so it
//! never spins. Its clock is slow. The client sends only when the server sleeps.

use super::valgrind::{TIMEOUT, Valgrind, is_asleep, on_one_processor, wait_until};
use crate::load::protocol::Protocol;
use crate::load::redis::{Redis, Template};
use crate::servers::{Kind, Options, Store};
use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

pub const SET: &str = "SET {key} {value}";
pub const GET: &str = "GET {key}";
/// The partitions of a store that was never split, and of one that was.
const WHOLE: usize = 1;
const SPLIT: usize = 4;

#[derive(Clone, Copy)]
pub struct Request {
    pub name: &'static str,
    pub what: &'static str,
    command: &'static str,
    pipeline: u32,
    /// The partitions of database 0.
    pub partitions: usize,
}

pub const REQUESTS: [Request; 8] = [
    Request::new("set", "a SET of 64 B on one node", SET, 1, WHOLE),
    Request::new("get", "a GET of 64 B on one node", GET, 1, WHOLE),
    Request::new("set-p16", "one of 16 pipelined SETs", SET, 16, WHOLE),
    Request::new("get-p16", "one of 16 pipelined GETs", GET, 16, WHOLE),
    Request::new("set-split", "a SET with 4 partitions", SET, 1, SPLIT),
    Request::new("get-split", "a GET with 4 partitions", GET, 1, SPLIT),
    Request::new("set-p16-split", "one of 16 SETs over 4 partitions", SET, 16, SPLIT),
    Request::new("get-p16-split", "one of 16 GETs over 4 partitions", GET, 16, SPLIT),
];

impl Request {
    const fn new(
        name: &'static str,
        what: &'static str,
        command: &'static str,
        pipeline: u32,
        partitions: usize,
    ) -> Self {
        Self { name, what, command, pipeline, partitions }
    }
}

pub const KEYS: u32 = 1000;
pub const VALUE: [u8; 64] = [b'v'; 64];
/// A count is the least of this many. A rare event only adds instructions, and so does a host that
/// is busy for some seconds.
const ROUNDS: usize = 8;
const BATCHES_PER_ROUND: u32 = 100;
/// A node samples its first requests more often than later ones.
const WARM_UP_REQUESTS: u32 = 8000;

/// A node under valgrind, and its client.
pub struct Counter {
    client: TcpStream,
    store: Store,
    valgrind: Valgrind,
    next_key: u32,
}

impl Counter {
    pub fn start(kvserver: &Path, partitions: usize) -> Result<Self> {
        let valgrind = Valgrind::prepare()?;
        // Releases without partitions refuse the key.
        let is_split = partitions > WHOLE;
        let settings = if is_split { format!("partitions={partitions}\n") } else { String::new() };
        let launcher = valgrind.launcher.clone();
        let options = Options { launcher, settings, ..Options::default() };
        let start = || Store::start_with(Kind::Squall, kvserver, valgrind.folder(), options);
        let store = on_one_processor(start)?;
        wait_until("the highest feature level", || {
            let status = store.status(0);
            Ok(status.is_some_and(|status| status["feature_level"] == status["feature_level_max"]))
        })?;
        if is_split {
            wait_until("the partitions' leaders", || Ok(led_partitions(&store) > partitions))?;
        }
        valgrind.slow_clock()?;
        let client = TcpStream::connect(store.address(0))?;
        client.set_read_timeout(Some(TIMEOUT))?;
        let mut counter = Self { client, store, valgrind, next_key: 0 };
        counter.send(SET, KEYS / 10, 10)?;
        counter.send(GET, KEYS, WARM_UP_REQUESTS / KEYS)?;
        Ok(counter)
    }

    /// Returns the server's user-mode instructions per request.
    pub fn count(&mut self, request: Request) -> Result<f64> {
        let mut counts = Vec::new();
        self.take_count()?;
        for _ in 0..ROUNDS {
            self.send(request.command, request.pipeline, BATCHES_PER_ROUND)?;
            counts.push(self.take_count()? / f64::from(request.pipeline * BATCHES_PER_ROUND));
        }
        Ok(counts.into_iter().fold(f64::INFINITY, f64::min))
    }

    fn send(&mut self, command: &str, pipeline: u32, batches: u32) -> Result<()> {
        let mut redis = Redis::new(Template::new(command), None);
        let (mut input, mut buffer) = (Vec::new(), [0; 16 << 10]);
        for _ in 0..batches {
            let mut output = Vec::new();
            for _ in 0..pipeline {
                redis.push(format!("key:{:012}", self.next_key).as_bytes(), &VALUE, &mut output);
                self.next_key = (self.next_key + 1) % KEYS;
            }
            self.client.write_all(&output)?;
            let mut outcomes = Vec::new();
            while outcomes.len() < pipeline as usize {
                let bytes = self.client.read(&mut buffer).context("reading a reply")?;
                ensure!(bytes > 0, "the server has closed the connection");
                input.extend_from_slice(&buffer[..bytes]);
                let used = redis.receive(&input, &mut output, &mut |_, ok| outcomes.push(ok))?;
                input.drain(..used);
            }
            ensure!(!outcomes.contains(&false), "`{command}` has failed");
            wait_until("the server to sleep", || is_asleep(self.process()))?;
        }
        Ok(())
    }

    fn process(&self) -> u32 {
        self.store.processes()[0]
    }

    /// Returns the instructions since the previous call.
    fn take_count(&mut self) -> Result<f64> {
        Ok(self.valgrind.take_counts(self.process())?.instructions)
    }
}

/// Counts the partitions that have a leader. One of them has the other databases.
fn led_partitions(store: &Store) -> usize {
    let status = store.status(0).unwrap_or_default();
    let partitions = status["partitions"].as_array().into_iter().flatten();
    partitions.filter(|partition| partition["leader"].is_u64()).count()
}
