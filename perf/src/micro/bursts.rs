//! Counts what a request costs three nodes when 64 clients send at once: instructions,
//! allocations, syncs and frames. The counts of one client see no bundle and no follower.
//!
//! The nodes run under valgrind, and their clock stands still. The receiving node is stopped while
//! the clients send, so it finds all requests together. After the replies, some steps of the clock
//! make the leaders send what they have deferred, so each round has all its work.

use super::requests::{GET, KEYS, SET, VALUE};
use super::valgrind::{TIMEOUT, Valgrind, is_asleep, on_one_processor, resume, stop, wait_until};
use crate::cluster::{Cluster, Spec};
use crate::load::protocol::Protocol;
use crate::load::redis::{Redis, Template};
use crate::servers::{Kind, Options};
use crate::wait::Wait;
use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::Duration;

const CLIENTS: u32 = 64;
/// Each node leads two of them, so it does not matter which node has the clients.
const SPLIT: u16 = 6;
/// A count is the least of so many bursts. Periodic work and a divided bundle only add to it.
const ROUNDS: u32 = 8;
/// The first bursts open sessions and connections, and grow the buffers.
const WARM_UP_ROUNDS: u32 = 4;
/// Above the time for which an idle leader defers a peer.
const CLOCK_STEP: Duration = Duration::from_millis(2);
/// A leader defers the entries for one follower, and then the commit.
const CLOCK_STEPS: u32 = 3;
/// The real time in which the nodes notice that step, and sync.
const SETTLING: Duration = Duration::from_millis(30);
/// After so many commands, a node samples less than one of a burst of 64.
const PINGS: usize = 8192;
/// No heartbeat falls into the counts, and valgrind causes no election.
const SETTINGS: &str = "heartbeat_ms=500\nelection_timeout_ms=2500\n";
/// Options for valgrind. The watchdog's thread runs in real time, and most of a burst is waiting.
const WITHOUT_WATCHDOG: [&str; 2] =
    ["--toggle-collect=squall_fiber::watchdog::run", "--collect-atstart=yes"];

#[derive(Clone, Copy)]
pub struct Burst {
    pub name: &'static str,
    pub what: &'static str,
    command: &'static str,
    pipeline: u32,
    pub partitions: u16,
}

pub const BURSTS: [Burst; 6] = [
    Burst::new("set-c64", "a SET of 64 clients on 3 nodes", SET, 1, 1),
    Burst::new("get-c64", "a GET of 64 clients on 3 nodes", GET, 1, 1),
    Burst::new("set-p16-c64", "one of their 16 pipelined SETs", SET, 16, 1),
    Burst::new("set-c64-split", "that SET with 6 partitions", SET, 1, SPLIT),
    Burst::new("get-c64-split", "that GET with 6 partitions", GET, 1, SPLIT),
    Burst::new("set-p16-c64-split", "one of 16 SETs over 6 partitions", SET, 16, SPLIT),
];

impl Burst {
    const fn new(
        name: &'static str,
        what: &'static str,
        command: &'static str,
        pipeline: u32,
        partitions: u16,
    ) -> Self {
        Self { name, what, command, pipeline, partitions }
    }
}

/// The sums of all nodes, for one request.
pub struct Cost {
    pub instructions: f64,
    pub allocations: f64,
    pub syncs: f64,
    pub frames: f64,
}

/// Three nodes under valgrind, and the clients of the root's leader.
pub struct Counter {
    clients: Vec<TcpStream>,
    /// The process of the node that has the clients.
    receiver: u32,
    cluster: Cluster,
    valgrind: Valgrind,
    next_key: u32,
}

impl Counter {
    pub fn start(kvserver: &Path, partitions: u16) -> Result<Self> {
        let valgrind = Valgrind::prepare()?;
        let options = Options {
            followers: 2,
            launcher: [valgrind.launcher.clone(), WITHOUT_WATCHDOG.map(Into::into).into()].concat(),
            settings: SETTINGS.into(),
            is_cluster: true,
            ..Options::default()
        };
        let wait = Wait { timeout: TIMEOUT, poll: Duration::from_millis(200) };
        let (kind, program, disk) = (Kind::Squall, kvserver, valgrind.folder());
        let spec = Spec { kind, program, disk, partitions, options, wait };
        let mut cluster = on_one_processor(|| Cluster::start(spec))?;
        cluster.wait_until("the highest feature level", |cluster| {
            let level = |node, field| cluster.status(node, field);
            let is_highest =
                |node| level(node, "feature_level") >= level(node, "feature_level_max");
            Ok(cluster.nodes().all(is_highest))
        })?;
        if partitions > 1 {
            cluster.split(0, partitions)?;
            cluster.wait_for_leaders()?;
        }
        let leader = cluster.store.leader()?;
        let connect = |_| {
            let client = TcpStream::connect(cluster.store.address(leader))?;
            client.set_read_timeout(Some(TIMEOUT))?;
            Ok(client)
        };
        let clients = (0..CLIENTS).map(connect).collect::<Result<_>>()?;
        let receiver = cluster.store.processes()[leader];
        let mut counter = Self { clients, receiver, cluster, next_key: 0, valgrind };
        // All keys, while a first write may still have to wait for a timer.
        counter.exchange(SET, KEYS.div_ceil(CLIENTS))?;
        counter.step_clock(Duration::from_millis(50))?;
        thread::sleep(4 * SETTLING);
        Ok(counter)
    }

    pub fn count(&mut self, burst: Burst) -> Result<Cost> {
        (0..WARM_UP_ROUNDS).try_for_each(|_| self.run(burst))?;
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            self.thin_out_samples()?;
            // Reading the metrics takes instructions, so it surrounds the other counts.
            let before = self.syncs_and_frames()?;
            self.instructions_and_allocations()?;
            self.run(burst)?;
            let [instructions, allocations] = self.instructions_and_allocations()?;
            let after = self.syncs_and_frames()?;
            rounds.push([instructions, allocations, after[0] - before[0], after[1] - before[1]]);
        }
        let [instructions, allocations, syncs, frames] = std::array::from_fn(|index| {
            let least = rounds.iter().map(|round| round[index]).fold(f64::INFINITY, f64::min);
            least / f64::from(CLIENTS * burst.pipeline)
        });
        Ok(Cost { instructions, allocations, syncs, frames })
    }

    fn run(&mut self, Burst { command, pipeline, .. }: Burst) -> Result<()> {
        self.exchange(command, pipeline)?;
        // Reads leave no work behind, and a step would only let periodic tasks run.
        for _ in 0..if command == GET { 0 } else { CLOCK_STEPS } {
            self.wait_for_sleep()?;
            self.step_clock(CLOCK_STEP)?;
        }
        self.wait_for_sleep()
    }

    /// Also interrupts each node's poll. Its timer has fired in real time, and too early.
    fn step_clock(&mut self, step: Duration) -> Result<()> {
        self.valgrind.step_clock(step)?;
        for process in self.cluster.store.processes() {
            stop(process)?;
            resume(process)?;
        }
        Ok(())
    }

    /// A node samples each request after it has reported its workload, and then ever fewer.
    fn thin_out_samples(&mut self) -> Result<()> {
        let client = &mut self.clients[0];
        client.write_all(&b"PING\r\n".repeat(PINGS))?;
        client.read_exact(&mut b"+PONG\r\n".repeat(PINGS)).context("reading a reply")
    }

    fn wait_for_sleep(&self) -> Result<()> {
        let processes = self.cluster.store.processes();
        let are_asleep = || processes.iter().try_fold(true, |all, it| Ok(all && is_asleep(*it)?));
        // A node also sleeps while it waits for its disk.
        for _ in 0..2 {
            thread::sleep(SETTLING);
            wait_until("the nodes to sleep", are_asleep)?;
        }
        Ok(())
    }

    fn exchange(&mut self, command: &str, pipeline: u32) -> Result<()> {
        let mut protocols = Vec::new();
        stop(self.receiver)?;
        for client in &mut self.clients {
            let (mut redis, mut output) = (Redis::new(Template::new(command), None), Vec::new());
            for _ in 0..pipeline {
                redis.push(format!("key:{:012}", self.next_key).as_bytes(), &VALUE, &mut output);
                self.next_key = (self.next_key + 1) % KEYS;
            }
            client.write_all(&output)?;
            protocols.push(redis);
        }
        resume(self.receiver)?;
        for (client, mut redis) in self.clients.iter_mut().zip(protocols) {
            let (mut input, mut buffer, mut outcomes) = (Vec::new(), [0; 4096], Vec::new());
            while outcomes.len() < pipeline as usize {
                let bytes = client.read(&mut buffer).context("reading a reply")?;
                ensure!(bytes > 0, "the server has closed the connection");
                input.extend_from_slice(&buffer[..bytes]);
                let used =
                    redis.receive(&input, &mut Vec::new(), &mut |_, ok| outcomes.push(ok))?;
                input.drain(..used);
            }
            ensure!(!outcomes.contains(&false), "`{command}` has failed");
        }
        Ok(())
    }

    fn instructions_and_allocations(&mut self) -> Result<[f64; 2]> {
        self.cluster.store.processes().into_iter().try_fold([0.0; 2], |sums, process| {
            let counts = self.valgrind.take_counts(process)?;
            Ok([sums[0] + counts.instructions, sums[1] + counts.allocations])
        })
    }

    fn syncs_and_frames(&self) -> Result<[f64; 2]> {
        let sum = |name| {
            self.cluster.nodes().map(|it| self.cluster.counter(it, name)).sum::<Result<f64>>()
        };
        Ok([sum("log_syncs")?, sum("rpc_frames_sent")?])
    }
}
