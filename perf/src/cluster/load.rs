//! Describes a load, and runs the load generator against a cluster.

use super::Cluster;
use crate::load::store::StoreFigures;
use crate::program::{Programs, cores};
use crate::servers::Kind;
use crate::wait::check_stop;
use anyhow::{Result, bail, ensure};
use std::thread;

/// A round is repeated if a leader has moved, or if a stall of the disk has outlasted it.
const ROUND_ATTEMPTS: usize = 3;
/// One load generator keeps about this many cores of servers busy.
const CORES_PER_GENERATOR: usize = 4;
const GENERATORS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Put,
    Get,
    /// The load generator's `--command`.
    Command(&'static str),
    /// `EVALSHA` of this script, with one key.
    Script(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    pub request: Request,
    pub clients: u32,
    pub pipeline: u32,
    pub keys: u32,
    pub value_bytes: u32,
}

/// The load of which the others are variations.
pub const WRITE: Load =
    Load { request: Request::Put, clients: 64, pipeline: 1, keys: 10_000, value_bytes: 64 };

/// Where the clients connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Each uses the keys of one partition, at the cluster port of its leader.
    ClusterPort,
    /// They use any key, at the Redis ports of all nodes.
    RedisPorts,
    /// They use the Redis port of the only leader.
    Leader,
}

/// Returns the load generator's options for a round.
pub fn period(seconds: f64) -> [String; 2] {
    [format!("--seconds={seconds}"), format!("--warm-up-seconds={}", (seconds / 4.0).min(0.3))]
}

impl Cluster {
    /// Writes each key of `data` once.
    pub fn fill(&mut self, programs: &Programs, data: Load) -> Result<()> {
        let is_redis_cluster = self.kind == Kind::Redis && self.partitions > 1;
        let route = if is_redis_cluster { Route::ClusterPort } else { Route::Leader };
        let mut words = self.load_arguments(Load { pipeline: 64, ..data }, route)?;
        words.push("--fill".into());
        let failures = programs.store_load(&words)?.failures;
        ensure!(failures == 0, "writing the keys: {failures} writes failed");
        self.settle()
    }

    /// Runs a load until a node can have taken so many workers into use: one in each 100 ms.
    pub fn ramp_up(
        &mut self,
        programs: &Programs,
        load: Load,
        route: Route,
        workers: u16,
    ) -> Result<()> {
        self.measure(programs, load, route, 0.12 * f64::from(workers)).map(drop)
    }

    /// Measures one round of a load, with as many generators as the cores need.
    pub fn measure(
        &mut self,
        programs: &Programs,
        load: Load,
        route: Route,
        seconds: f64,
    ) -> Result<StoreFigures> {
        let generators = (cores() / CORES_PER_GENERATOR).clamp(1, GENERATORS_MAX);
        let share = Load { clients: load.clients / generators as u32, ..load };
        let mut failures = 0;
        for _ in 0..ROUND_ATTEMPTS {
            check_stop()?;
            let mut words = self.load_arguments(share, route)?;
            words.extend(period(seconds));
            let parts: Vec<StoreFigures> = thread::scope(|scope| {
                let spawn = |_| scope.spawn(|| programs.store_load(&words));
                let running = Vec::from_iter((0..generators).map(spawn));
                let ended = running.into_iter().map(|one| one.join().expect("it only waits"));
                ended.collect::<Result<_>>()
            })?;
            failures = parts.iter().map(|part| part.failures).sum();
            if failures == 0 && parts.iter().all(|part| part.requests > 0) {
                return Ok(parts.into_iter().reduce(StoreFigures::beside).expect("one at least"));
            }
        }
        bail!("no round of {ROUND_ATTEMPTS} has succeeded; {failures} requests of the last failed")
    }

    /// Returns the arguments with which a load generator sends `load`, except for its period.
    pub fn load_arguments(&mut self, load: Load, route: Route) -> Result<Vec<String>> {
        let mut words = vec![
            format!("--clients={}", load.clients),
            format!("--pipeline={}", load.pipeline),
            format!("--keys={}", load.keys),
            format!("--value-bytes={}", load.value_bytes),
        ];
        let mut processes = self.store.processes();
        ensure!(processes.len() == self.store.node_count(), "a node is not running");
        let mut receivers = self.nodes();
        match route {
            Route::ClusterPort => {
                for (slots, leader) in self.shards()? {
                    let slots = format!("--slots={}-{}", slots.start(), slots.end());
                    words.extend([leader.to_string(), slots]);
                }
            }
            Route::RedisPorts => words.extend(self.addresses().iter().map(ToString::to_string)),
            Route::Leader => {
                let leader = self.store.leader()?;
                words.push(self.store.address(leader).to_string());
                // The generator reports the CPU time of the first process as the leader's.
                processes.swap(0, leader);
                receivers = leader..leader + 1;
            }
        }
        words.extend(processes.iter().map(|process| format!("--server={process}")));
        words.extend(self.password.iter().map(|password| format!("--password={password}")));
        match load.request {
            Request::Put => words.push("--operation=put".into()),
            Request::Get => words.push("--operation=get".into()),
            Request::Command(command) => words.push(format!("--command={command}")),
            Request::Script(script) => {
                let mut digest = String::new();
                for node in receivers {
                    digest = self.store.call(node, &["SCRIPT", "LOAD", script])?;
                }
                words.push(format!("--command=EVALSHA {digest} 1 {{key}}"));
                words.push("--prefix=counter:".into());
            }
        }
        Ok(words)
    }
}
