//! The experiments of `store_bench`. Each runs on all its contenders in turn.

use super::contender::{Contender, Id, Server};
use super::plan::{self, Case, MANY_HASHES, MANY_KEYS, MANY_STRINGS, Scope};
use super::results::{
    Comparison, Experiment, FAILOVER, MEMORY, Memory, RECOVERY, SNAPSHOTS, SNAPSHOTS_TITLE,
};
use super::{Arguments, tables};
use crate::cluster::{Load, Route, WRITE, period};
use crate::figures::alternate;
use crate::load::store::StoreFigures;
use crate::program::Programs;
use crate::report::progress;
use crate::servers::Kind;
use crate::wait::{Wait, check_stop};
use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

/// A stall of the disk can outlast a short round, which is then repeated.
const ROUND_ATTEMPTS: usize = 10;
/// etcd is fastest when clients share a gRPC connection. With more than 32, values of 1 KiB would
/// overflow the HTTP/2 window.
const ETCD_CLIENTS_PER_CONNECTION: u32 = 32;
/// Redis rewrites its file only between rounds, when that exceeds this size, to spare the disk.
const REDIS_LOG_BYTES_MAX: u64 = 512 << 20;
/// A node with a log this short takes snapshots continuously.
const LOG_BYTES_FOR_MANY_SNAPSHOTS: u64 = 4 << 20;
const LONG_ROUNDS_MAX: u16 = 3;
pub const WAIT: Wait = Wait { timeout: Duration::from_secs(60), poll: Duration::from_millis(5) };
/// Time for a server to return free memory to the system.
const REST: Duration = Duration::from_secs(3);
const IDLE_CLIENTS: u32 = 1000;
const IDLE_CLIENTS_TITLE: &str = "1,000 idle clients, after one write each";

pub struct Session<'a> {
    pub arguments: &'a Arguments,
    pub programs: Programs,
    /// The selected contenders that are installed, with their programs.
    pub available: Vec<(Id, PathBuf)>,
    pub experiments: Vec<Experiment>,
}

impl Session<'_> {
    pub fn run(&mut self) -> Result<()> {
        self.on_small_stores()?;
        self.on_large_stores()?;
        if self.arguments.wants(MEMORY, Scope::Page) {
            self.memory_of_clients_and_hashes()?;
        }
        if self.arguments.wants(SNAPSHOTS, Scope::Full) {
            self.snapshots()?;
        }
        Ok(())
    }

    fn on_small_stores(&mut self) -> Result<()> {
        let mut cases = plan::CASES.to_vec();
        cases.retain(|case| self.arguments.wants(case.key, case.scope));
        let wants_failover = self.arguments.wants(FAILOVER, Scope::Page);
        let mut servers: Vec<Server> =
            cases.iter().flat_map(|case| case.servers).copied().collect();
        servers.extend(wants_failover.then_some(Server::Squall));
        let mut contenders = self.start(&servers, "")?;
        for contender in &mut contenders {
            self.fill(contender, &WRITE)?;
        }
        for case in cases {
            self.load(case, &mut contenders)?;
        }
        if wants_failover {
            let squall = select(&mut contenders, &[Server::Squall]);
            let gaps = self.compare(FAILOVER, squall, self.long_rounds(), Self::failover)?;
            self.add(Experiment::Failover(gaps));
        }
        Ok(())
    }

    /// Runs the experiments that need a million keys. They share the stores, to save the filling.
    fn on_large_stores(&mut self) -> Result<()> {
        let [wants_memory, wants_recovery, wants_load] =
            [MEMORY, RECOVERY, MANY_KEYS.key].map(|key| self.arguments.wants(key, Scope::Page));
        let servers = match (wants_load, wants_memory || wants_recovery) {
            (true, _) => MANY_KEYS.servers,
            (false, true) => plan::MEASURED_AT_REST,
            (false, false) => return Ok(()),
        };
        let mut contenders = self.start(servers, "")?;
        let sizes = self.memory(&mut contenders, MANY_STRINGS.keys, |contender| {
            self.fill(contender, &MANY_STRINGS)
        })?;
        if wants_memory {
            self.add(Experiment::Memory(plan::MANY_STRINGS_TITLE, sizes));
        }
        if wants_recovery {
            let restarted = select(&mut contenders, plan::MEASURED_AT_REST);
            let times = self.compare(RECOVERY, restarted, self.long_rounds(), Self::recovery)?;
            self.add(Experiment::Recovery(times));
        }
        if wants_load {
            self.load(MANY_KEYS, &mut contenders)?;
        }
        Ok(())
    }

    fn memory_of_clients_and_hashes(&mut self) -> Result<()> {
        let mut contenders = self.start(plan::MEASURED_AT_REST, "")?;
        // They stay open: the hashes would otherwise reuse their memory.
        let mut clients = Vec::new();
        let sizes = self.memory(&mut contenders, IDLE_CLIENTS, |contender| {
            clients.push(idle_clients(contender)?);
            Ok(())
        })?;
        self.add(Experiment::Memory(IDLE_CLIENTS_TITLE, sizes));
        let sizes = self.memory(&mut contenders, MANY_HASHES.keys, |contender| {
            self.fill(contender, &MANY_HASHES)
        })?;
        self.add(Experiment::Memory(plan::MANY_HASHES_TITLE, sizes));
        Ok(())
    }

    /// Prints an experiment's table, and keeps the results.
    fn add(&mut self, experiment: Experiment) {
        self.arguments.say(&tables::details(&experiment));
        self.experiments.push(experiment);
    }

    pub fn long_rounds(&self) -> u16 {
        self.arguments.rounds().min(LONG_ROUNDS_MAX)
    }

    fn settle(&self, contender: &Contender) -> Result<()> {
        let what = format!("the nodes of `{}` to become idle", contender.id);
        WAIT.until(&what, || Ok(contender.is_idle())).map(drop)
    }

    /// Starts the available contenders among `servers`.
    fn start(&self, servers: &[Server], settings: &str) -> Result<Vec<Contender>> {
        let wanted = self.available.iter().filter(|(id, _)| servers.contains(&id.server()));
        let disk = &self.arguments.disk;
        progress("starting the servers");
        // At the same time, because each mostly waits for its election.
        let contenders: Vec<Contender> = thread::scope(|scope| {
            let start = |&(id, ref program): &(Id, PathBuf)| {
                let program = program.clone();
                scope.spawn(move || Contender::start(id, &program, disk, settings))
            };
            let starts: Vec<_> = wanted.map(start).collect();
            let started = starts.into_iter().map(|start| start.join().expect("it does not panic"));
            started.collect::<Result<_>>()
        })?;
        contenders.iter().try_for_each(|contender| self.settle(contender))?;
        progress("");
        Ok(contenders)
    }

    /// Measures the contenders in turn. A failure ends only its contender's rounds.
    fn compare<T>(
        &self,
        title: &str,
        mut contenders: Vec<&mut Contender>,
        rounds: u16,
        mut measure: impl FnMut(&Self, &mut Contender) -> Result<T>,
    ) -> Result<Comparison<T>> {
        let ids: Vec<Id> = contenders.iter().map(|contender| contender.id).collect();
        let results = alternate(title, ids.iter().map(Id::to_string), 1..=rounds, |index| {
            check_stop()?;
            let figures = measure(self, contenders[index])?;
            self.settle(contenders[index])?;
            Ok(Some(figures))
        });
        check_stop()?;
        Ok(Comparison(ids.into_iter().zip(results).collect()))
    }

    fn load(&mut self, case: Case, contenders: &mut [Contender]) -> Result<()> {
        let (rounds, seconds) = self.arguments.rounds_and_seconds(case.key);
        let contenders = select(contenders, case.servers);
        let results = self.compare(case.title, contenders, rounds, |session, contender| {
            let figures = session.generate(contender, &case.load, &period(seconds))?;
            let should_compact = match contender.kind() {
                Kind::Redis => {
                    contender.cluster.info(0, "aof_current_size") > Some(REDIS_LOG_BYTES_MAX)
                }
                // An idle node would do so by itself, during the next contender's round. With many
                // keys, the rounds write too little for that.
                Kind::Squall => case.load.keys < MANY_KEYS.load.keys,
                Kind::Etcd => false,
            };
            if should_compact {
                contender.cluster.start_snapshots()?;
            }
            Ok(figures)
        })?;
        self.add(Experiment::Load(case, results));
        Ok(())
    }

    /// Writes each key of `data` once.
    fn fill(&self, contender: &mut Contender, data: &Load) -> Result<()> {
        progress(&format!("{}: writing keys", contender.id));
        // gRPC has no pipelining.
        let pipeline = if contender.kind() == Kind::Etcd { 1 } else { 64 };
        let filled = self.generate(contender, &Load { pipeline, ..*data }, &["--fill".into()]);
        progress("");
        filled.map(drop).with_context(|| format!("filling `{}`", contender.id))
    }

    /// Runs the load generator against the leader.
    fn generate(
        &self,
        contender: &mut Contender,
        load: &Load,
        options: &[String],
    ) -> Result<StoreFigures> {
        let mut words = contender.cluster.load_arguments(*load, Route::Leader)?;
        if contender.kind() == Kind::Etcd {
            words.push("--protocol=etcd".into());
            words.push(format!("--share={ETCD_CLIENTS_PER_CONNECTION}"));
        }
        if contender.id.server().uses_waitaof() {
            // With the primary, that is a majority.
            words.push("--wait-aof=1".into());
        }
        for _ in 0..ROUND_ATTEMPTS {
            let figures = self.programs.store_load(&[&words, options].concat());
            check_stop()?;
            let figures = figures?;
            ensure!(figures.failures == 0, "{} requests failed", figures.failures);
            if figures.requests > 0 {
                return Ok(figures);
            }
        }
        anyhow::bail!("no request has ended in {ROUND_ATTEMPTS} rounds; try more --seconds")
    }

    /// Kills the leader while the other nodes are under load. Returns the seconds without writes.
    fn failover(&self, contender: &mut Contender) -> Result<f64> {
        let store = &mut contender.cluster.store;
        let leader = store.leader()?;
        let mut words = vec!["--clients=16".into(), "--seconds=2.5".into()];
        let others = (0..store.node_count()).filter(|node| *node != leader);
        words.extend(others.map(|node| store.address(node).to_string()));
        let figures = thread::scope(|scope| {
            let load = scope.spawn(|| self.programs.store_load(&words));
            thread::sleep(Duration::from_millis(800));
            store.kill_node(leader);
            load.join().expect("it does not panic")
        });
        store.start_node(leader)?;
        Ok(figures.context("the nodes that are left")?.gap_ms_max / 1e3)
    }

    /// Kills a node, a follower if there is one. Returns the seconds until it has its keys again.
    fn recovery(&self, contender: &mut Contender) -> Result<f64> {
        let store = &mut contender.cluster.store;
        let node = (store.leader()? + 1) % store.node_count();
        store.kill_node(node);
        store.start_node(node)?;
        let has_keys = || Ok(contender.keys(node) == Some(MANY_STRINGS.keys.into()));
        Ok(WAIT.until("the restarted node's keys", has_keys)?.as_secs_f64())
    }

    /// Measures the memory of the `count` keys or clients that `add` gives each contender.
    fn memory(
        &self,
        contenders: &mut [Contender],
        count: u32,
        mut add: impl FnMut(&mut Contender) -> Result<()>,
    ) -> Result<Comparison<Memory>> {
        let counted =
            |contender: &Contender| contender.cluster.info(0, "used_memory").context("no INFO");
        let mut earlier = Vec::new();
        for contender in &mut *contenders {
            let (empty, counted_empty) = (contender.cluster.resident_bytes()?, counted(contender)?);
            add(contender)?;
            self.settle(contender)?;
            earlier.push((empty, counted_empty, contender.cluster.resident_bytes()?));
            contender.cluster.start_snapshots()?;
        }
        contenders.iter().try_for_each(|contender| self.settle(contender))?;
        thread::sleep(REST);
        let growth = |from: u64, to: u64| (to as f64 - from as f64) / f64::from(count);
        let mut earlier = earlier.into_iter();
        self.compare(MEMORY, contenders.iter_mut().collect(), 1, |_, contender| {
            let (empty, counted_empty, loaded) = earlier.next().expect("one for each contender");
            Ok(Memory {
                loaded: growth(empty, loaded),
                at_rest: growth(empty, contender.cluster.resident_bytes()?),
                counted: growth(counted_empty, counted(contender)?),
            })
        })
    }

    /// Compares the latency of writes with continuous snapshots and without any.
    fn snapshots(&mut self) -> Result<()> {
        let squall = self.available.iter().find(|(id, _)| *id == Server::Squall.into());
        let Some((id, program)) = squall else { return Ok(()) };
        let mut contenders = Vec::new();
        for log_bytes in [LOG_BYTES_FOR_MANY_SNAPSHOTS, 1 << 40] {
            let settings = format!("snapshot_log_bytes={log_bytes}\n");
            let mut contender = Contender::start(*id, program, &self.arguments.disk, &settings)?;
            self.fill(&mut contender, &MANY_STRINGS)?;
            self.settle(&contender)?;
            contenders.push(contender);
        }
        let load = Load { keys: MANY_STRINGS.keys, ..WRITE };
        let period = period(2.0 * self.arguments.seconds());
        let labels = ["with snapshots", "without"].map(String::from).into_iter();
        let results = alternate(SNAPSHOTS_TITLE, labels, 1..=self.long_rounds(), |index| {
            let contender = &mut contenders[index];
            let leader = contender.cluster.store.leader()?;
            let snapshot_index = |it: &Contender| it.cluster.status(leader, "snapshot_index");
            let before = snapshot_index(contender);
            let figures = self.generate(contender, &load, &period)?;
            self.settle(contender)?;
            ensure!(index > 0 || snapshot_index(contender) > before, "a round had no snapshot");
            Ok(Some(figures))
        });
        check_stop()?;
        let results = results.try_into().ok().expect("there are two labels");
        self.add(Experiment::Snapshots(results));
        Ok(())
    }
}

fn select<'a>(contenders: &'a mut [Contender], servers: &[Server]) -> Vec<&'a mut Contender> {
    contenders.iter_mut().filter(|contender| servers.contains(&contender.id.server())).collect()
}

/// Opens connections to the leader, and writes once on each.
fn idle_clients(contender: &mut Contender) -> Result<Vec<TcpStream>> {
    let leader = contender.cluster.store.leader()?;
    let connect = |_| {
        let mut client = TcpStream::connect(contender.cluster.store.address(leader))?;
        client.set_read_timeout(Some(WAIT.timeout))?;
        client.write_all(b"SET idle 1\r\n")?;
        let mut reply = [0; 5];
        client.read_exact(&mut reply)?;
        ensure!(&reply == b"+OK\r\n", "a write has failed");
        Ok(client)
    };
    (0..IDLE_CLIENTS).map(connect).collect::<Result<_>>().context("opening idle clients")
}
