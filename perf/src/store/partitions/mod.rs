//! The experiments of `store_bench --partitions`: what partitions gain, and what they cost.
//!
//! | file | responsibility |
//! |---|---|
//! | `setup.rs` | The clusters that are compared. |
//! | `placement.rs` | The experiment of `--placement`: growth, and moves of replicas. |
//! | `writers.rs` | Times each write during a failover, a split or a move. |
//! | `sharing.rs` | Estimates the bound that shared memory sets. |
//! | `results.rs` | Tables and JSON. |

pub mod placement;
mod results;
mod setup;
mod sharing;
mod writers;

use super::contender::{Id, Server};
use super::plan::{READ, SCRIPT, Scope};
use super::session::Session;
use crate::cluster::{Cluster, Load, Request, Route, WRITE};
use crate::figures::{Summary, alternate, ratio};
use crate::load::store::StoreFigures;
use crate::report::{grouped, progress};
use crate::wait::check_stop;
use anyhow::{Context, Result};
pub use results::Results;
use setup::Setup;
use sharing::{Counts, Observed};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};
use writers::Writers;

/// The names for `--only`, in the order of measurement.
pub const KEYS: [&str; 7] = ["unsplit", "cores", "logs", "shared", "idle", "failover", "split"];

const UNSPLIT: Setup = Setup::three_nodes(1);
/// On one node, for each partition of the largest setup.
const CLIENTS_PER_PARTITION: u32 = 128;
/// With the root and the partition of the other databases, a node has 64 replicas.
const IDLE_PARTITIONS: u16 = 62;
/// The groups quiesce in this time, and the nodes return free memory.
const REST: Duration = Duration::from_secs(4);
/// The load before a node is killed, and after that.
const FAILOVER_MARGIN: Duration = Duration::from_millis(500);
/// The load before a split, whose latencies are the baseline.
const SPLIT_MARGIN: Duration = Duration::from_secs(2);

pub struct Benchmark<'a> {
    pub session: &'a Session<'a>,
    /// Of the largest single node.
    pub partitions: u16,
    pub workers: u16,
    pub results: Results,
}

impl Benchmark<'_> {
    pub fn run(&mut self) -> Result<()> {
        let wants = KEYS.map(|key| self.session.arguments.wants(key, Scope::Quick));
        let [unsplit, cores, logs, shared, idle, failover, split] = wants;
        if unsplit {
            self.unsplit()?;
        }
        if cores {
            self.cores()?;
        }
        if logs {
            self.logs()?;
        }
        if shared {
            self.shared()?;
        }
        if idle {
            self.idle()?;
        }
        // A split's pause is compared with a failover.
        let failover_ms = if failover || split { self.failover()? } else { None };
        if split {
            self.split(failover_ms)?;
        }
        Ok(())
    }

    /// Returns `None` if the program is not installed, or was not given.
    fn program(&self, setup: Setup) -> Option<&Path> {
        let wanted = match setup {
            Setup::Squall { .. } => Id::This(Server::Squall),
            Setup::OtherBuild => Id::Other(Server::Squall),
            Setup::RedisCluster => Id::This(Server::Redis8),
        };
        let found = self.session.available.iter().find(|(id, _)| *id == wanted);
        found.map(|(_, program)| program.as_path())
    }

    /// Starts those that are available, with the keys of the loads.
    fn start(&self, setups: &[Setup]) -> Result<Vec<(Setup, Cluster)>> {
        progress("starting the servers");
        let session = self.session;
        let start = |setup: Setup, program: &Path| {
            let mut cluster = setup.start(program, &session.arguments.disk)?;
            cluster.fill(&session.programs, WRITE)?;
            anyhow::Ok((setup, cluster))
        };
        // At the same time, because each mostly waits for its elections.
        thread::scope(|scope| {
            let spawn = |&setup: &Setup| {
                let program = self.program(setup)?;
                Some(scope.spawn(move || start(setup, program).with_context(|| setup.to_string())))
            };
            let starts = Vec::from_iter(setups.iter().filter_map(spawn));
            starts.into_iter().map(|start| start.join().expect("it does not panic")).collect()
        })
    }

    /// Measures a load on each case whose cluster runs. Returns each case's ratio to the first.
    fn compare(
        &mut self,
        clusters: &mut [(Setup, Cluster)],
        title: &str,
        load: Load,
        cases: &[(Setup, Route)],
    ) -> Result<Vec<Option<Summary>>> {
        let (session, seconds) = (self.session, self.session.arguments.seconds());
        let position = |setup| clusters.iter().position(|(known, _)| *known == setup);
        let with_cluster = |case: &(Setup, Route)| Some((*case, position(case.0)?));
        let running = Vec::from_iter(cases.iter().filter_map(with_cluster));
        let labels = running.iter().map(|((setup, route), _)| match route {
            Route::RedisPorts => format!("{setup}, Redis port"),
            _ => setup.to_string(),
        });
        let all = alternate(title, labels, 1..=session.arguments.rounds(), |index| {
            let ((setup, route), position) = running[index];
            let (_, cluster) = &mut clusters[position];
            if let Setup::Squall { workers: Some(workers), .. } = setup {
                cluster.ramp_up(&session.programs, load, route, workers)?;
            }
            let figures = cluster.measure(&session.programs, load, route, seconds)?;
            if load.request != Request::Get {
                cluster.settle()?;
            }
            Ok(Some(figures))
        });
        check_stop()?;
        let ratio = |case: &(Setup, Route)| {
            let result = &all[running.iter().position(|(known, _)| known == case)?];
            result.ratio_to(&all[0], |figures: &StoreFigures| figures.requests_per_s)
        };
        let ratios = cases.iter().map(ratio).collect();
        self.results.rates.push((title.into(), all));
        Ok(ratios)
    }

    /// Compares a store that was never split with another build.
    fn unsplit(&mut self) -> Result<()> {
        if self.program(Setup::OtherBuild).is_none() {
            eprintln!("SKIPPED: never split ÷ other build: --against names no build\n");
            return Ok(());
        }
        let cases = [Setup::OtherBuild, UNSPLIT].map(|setup| (setup, Route::Leader));
        let clusters = &mut self.start(&cases.map(|(setup, _)| setup))?;
        for (name, load) in [("writes", WRITE), ("reads", READ)] {
            let title = format!("{name}, {} clients, never split", load.clients);
            let ratios = self.compare(clusters, &title, load, &cases)?;
            let what = format!("never split ÷ other build: {name}");
            self.results.add_ratio(&what, ratios[1]);
        }
        Ok(())
    }

    /// Doubles the partitions and workers of one node.
    fn cores(&mut self) -> Result<()> {
        let doubled = std::iter::successors(Some(1), |count| Some(2 * count));
        let fewer = doubled.take_while(|count| *count < self.partitions);
        let sizes = fewer.map(|count| (count, count.min(self.workers)));
        let alone =
            |(partitions, workers)| Setup::Squall { nodes: 1, partitions, workers: Some(workers) };
        let mut setups = Vec::from_iter(sizes.chain([(self.partitions, self.workers)]).map(alone));
        setups.push(Setup::RedisCluster);
        let clusters = &mut self.start(&setups)?;

        let clients = CLIENTS_PER_PARTITION * u32::from(self.partitions);
        let pipelined = Load { clients, pipeline: 16, ..WRITE };
        let scripts = Load { clients, request: Request::Script(SCRIPT), ..WRITE };
        for (name, load, route) in [
            ("16 writes at once, to one partition", pipelined, Route::ClusterPort),
            ("16 writes at once, to any partition", pipelined, Route::RedisPorts),
            ("scripts", scripts, Route::ClusterPort),
        ] {
            let has_route =
                |setup: &&Setup| route == Route::ClusterPort || **setup != Setup::RedisCluster;
            let cases =
                Vec::from_iter(setups.iter().filter(has_route).map(|setup| (*setup, route)));
            let ratios =
                self.compare(clusters, &format!("{name}, {clients} clients"), load, &cases)?;
            let of_two = setups.iter().position(|setup| *setup == alone((2, 2)));
            let what = format!("2 workers and partitions ÷ 1: {name}");
            self.results.add_ratio(&what, of_two.and_then(|index| ratios[index]));
        }
        Ok(())
    }

    /// Measures what a log for each partition costs three nodes.
    fn logs(&mut self) -> Result<()> {
        let [four, sixteen] = [4, 16].map(Setup::three_nodes);
        let clusters = &mut self.start(&[UNSPLIT, four, sixteen, Setup::RedisCluster])?;
        for (name, load, counts) in [
            ("writes", Load { clients: 256, ..WRITE }, &[4, 16][..]),
            ("writes", Load { clients: 64, ..WRITE }, &[4]),
            ("reads", Load { clients: 256, ..READ }, &[4]),
        ] {
            let divided = counts.iter().copied().map(Setup::three_nodes);
            let setups = Vec::from_iter([UNSPLIT].into_iter().chain(divided));
            let by = |route| setups.iter().map(move |setup| (*setup, route));
            let redis = (Setup::RedisCluster, Route::ClusterPort);
            let cases = by(Route::ClusterPort).chain(by(Route::RedisPorts)).chain([redis]);
            let title = format!("{name}, {} clients", load.clients);
            let ratios = self.compare(clusters, &title, load, &Vec::from_iter(cases))?;
            for (partitions, ratio) in counts.iter().zip(&ratios[1..]) {
                let what = format!("{partitions} partitions ÷ 1: {title}");
                self.results.add_ratio(&what, *ratio);
            }
        }
        Ok(())
    }

    /// Counts how often three nodes with several workers write memory that those share.
    fn shared(&mut self) -> Result<()> {
        let Some(transfer_ns) = sharing::transfer_ns()? else {
            eprintln!("SKIPPED: shared memory: there is only one processor\n");
            return Ok(());
        };
        self.results.add_figure("a cache line moves to another core, ns", transfer_ns);
        let workers = Some((self.workers / 3).max(2));
        let setup = Setup::Squall { nodes: 3, partitions: self.partitions.max(3), workers };
        let (_, cluster) = &mut self.start(&[setup])?.pop().context("kvserver")?;
        let (programs, seconds) = (&self.session.programs, self.session.arguments.seconds());
        // As if each were alone in its bundle: the queues of Raft, of the log and of the applier.
        for (name, load, partition_locks) in [("reads", READ, 1.0), ("writes", WRITE, 3.0)] {
            progress(&format!("shared memory: {name}"));
            let before = Counts::read(cluster)?;
            let load = Load { clients: 256, ..load };
            let cpu_us =
                cluster.measure(programs, load, Route::ClusterPort, seconds)?.server_cpu_us;
            let counts = [before, Counts::read(cluster)?];
            let observed = Observed { load: name, counts, cpu_us, partition_locks };
            self.results.shared.extend(observed.costs(transfer_ns));
        }
        Ok(())
    }

    fn idle(&mut self) -> Result<()> {
        let clusters = self.start(&[UNSPLIT, Setup::three_nodes(IDLE_PARTITIONS)])?;
        progress("idle nodes");
        thread::sleep(REST);
        let cpu_times = || clusters.iter().map(|(_, it)| it.cpu_time()).collect::<Result<Vec<_>>>();
        let (before, started) = (cpu_times()?, Instant::now());
        thread::sleep(REST);
        let (after, elapsed) = (cpu_times()?, started.elapsed());
        let mut figures = Vec::new();
        for (index, replicas) in ["1 replica", "64 replicas"].into_iter().enumerate() {
            let (_, cluster) = &clusters[index];
            let share = (after[index] - before[index]).div_duration_f64(elapsed);
            let percent = 100.0 * share / cluster.nodes().len() as f64;
            let mib = cluster.resident_bytes()? as f64 / f64::from(1 << 20);
            figures.push([
                self.results.add_figure(&format!("idle node, {replicas}: % of a core"), percent),
                self.results.add_figure(&format!("idle node, {replicas}: memory, MiB"), mib),
            ]);
        }
        for (index, what) in ["CPU time", "memory"].into_iter().enumerate() {
            let ratio = figures[1][index].ratio_to(&figures[0][index], |value| *value);
            self.results.add_ratio(&format!("idle node, 64 replicas ÷ 1: {what}"), ratio);
        }
        Ok(())
    }

    /// Kills a leader under load. Returns the milliseconds without writes of one partition.
    fn failover(&mut self) -> Result<Option<f64>> {
        let session = self.session;
        let mut clusters = self.start(&[UNSPLIT, Setup::three_nodes(16)])?;
        let label = |(setup, _): &(Setup, _)| format!("kill -9, {setup}: longest write, ms");
        let labels = Vec::from_iter(clusters.iter().map(label));
        let waits = alternate("failover", labels.into_iter(), 1..=session.long_rounds(), |index| {
            let (_, cluster) = &mut clusters[index];
            cluster.wait_for_leaders()?;
            let leader = cluster.store.leader()?;
            let others = cluster.nodes().filter(|node| *node != leader);
            let addresses = &Vec::from_iter(others.map(|node| cluster.store.address(node)));
            // So many that one waits for each partition of the node.
            let writers = Writers::new(addresses, 32, WRITE.keys);
            let written = writers.during(|| {
                thread::sleep(FAILOVER_MARGIN);
                cluster.store.kill_node(leader);
                thread::sleep(FAILOVER_MARGIN);
                Ok(())
            });
            cluster.store.start_node(leader)?;
            cluster.wait_until("the restarted node", |cluster| {
                Ok(cluster.store.call(leader, &["SET", "restarted", "1"]).is_ok())
            })?;
            written?.0.percentile_ms(1.0).map(Some)
        });
        check_stop()?;
        let what = "time without writes after kill -9, 16 partitions ÷ 1";
        self.results.add_ratio(what, waits[1].ratio_to(&waits[0], |wait| *wait));
        let unsplit_ms = waits[0].summary(|wait| *wait).map(|summary| summary.median);
        self.results.figures.extend(waits);
        Ok(unsplit_ms)
    }

    /// Splits a large database while clients write to it, and to one with a partition of its own.
    fn split(&mut self, failover_ms: Option<f64>) -> Result<()> {
        let keys = if self.session.arguments.quick { 50_000 } else { 1_000_000 };
        let title = format!("split of {} keys", grouped(&keys.to_string()));
        let (_, cluster) = &mut self.start(&[UNSPLIT])?.pop().context("kvserver")?;
        progress(&format!("{title}: writing keys"));
        cluster.fill(&self.session.programs, Load { keys, ..WRITE })?;
        cluster.split(1, 1)?;
        progress(&title);
        let addresses = &cluster.addresses();
        let writers = |database, keys| Writers { database, ..Writers::new(addresses, 6, keys) };
        let (divided, (other, (started, took))) = writers(0, keys).during(|| {
            writers(1, WRITE.keys).during(|| {
                thread::sleep(SPLIT_MARGIN);
                let started = Instant::now();
                cluster.split(0, 4)?;
                Ok((started, started.elapsed()))
            })
        })?;
        let pause_ms = divided.divide_at(started).1.percentile_ms(1.0)?;
        let (before, meanwhile) = other.divide_at(started);
        let (before_ms, meanwhile_ms) =
            (before.percentile_ms(0.99)?, meanwhile.percentile_ms(0.99)?);
        for (what, value) in [
            ("duration, s", took.as_secs_f64()),
            ("longest write, ms", pause_ms),
            ("p99 of another partition before, ms", before_ms),
            ("p99 of another partition meanwhile, ms", meanwhile_ms),
        ] {
            self.results.add_figure(&format!("{title}: {what}"), value);
        }
        let pause = failover_ms.and_then(|failover_ms| ratio(&[pause_ms], &[failover_ms]));
        self.results.add_ratio(&format!("{title}: longest write ÷ failover"), pause);
        let what = format!("{title}: p99 of another partition ÷ before");
        self.results.add_ratio(&what, ratio(&[meanwhile_ms], &[before_ms]));
        Ok(())
    }
}
