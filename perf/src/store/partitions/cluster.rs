//! The clusters that the benchmark of partitions compares: starts them, and aims load at them.

use crate::load::store::StoreFigures;
use crate::store::contender::info_of;
use crate::store::plan::{Load, Request};
use crate::store::session::{Session, period};
use anyhow::{Context, Result, bail, ensure};
use squall_api::partitions::SLOTS;
use squall_perf::servers::{Kind, Options, Store};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fmt, thread};

/// A round is repeated if a leader has moved, or if a stall of the disk has outlasted it.
const ROUND_ATTEMPTS: usize = 3;
/// One load generator keeps about this many cores of servers busy.
const CORES_PER_GENERATOR: usize = 4;
const GENERATORS_MAX: usize = 8;
/// Each poll wakes all groups, and probes their leaders.
const LEADERS_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// One partition stands for a store that was never split. Without `workers`, the nodes choose.
    Squall { nodes: usize, partitions: u16, workers: Option<u16> },
    /// Three nodes of `--against`, never split.
    OtherBuild,
    /// Three primaries without replicas.
    RedisCluster,
}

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

impl Setup {
    pub const fn three_nodes(partitions: u16) -> Self {
        Setup::Squall { nodes: 3, partitions, workers: None }
    }

    fn partitions(self) -> u16 {
        match self {
            Setup::Squall { partitions, .. } => partitions,
            Setup::OtherBuild => 1,
            Setup::RedisCluster => 3,
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |count: usize, noun: &str| match count {
            1 => format!("1 {noun}"),
            _ => format!("{count} {noun}s"),
        };
        match *self {
            Setup::Squall { nodes, partitions, workers } => {
                let partitions = counted(partitions.into(), "partition");
                write!(f, "{}, {partitions}", counted(nodes, "node"))?;
                workers.map_or(Ok(()), |count| write!(f, ", {}", counted(count.into(), "worker")))
            }
            Setup::OtherBuild => f.write_str("3 nodes, other build"),
            Setup::RedisCluster => f.write_str("Redis Cluster, 3 primaries"),
        }
    }
}

/// Some slots, and the cluster port that serves them.
type Shard = (RangeInclusive<u16>, SocketAddr);

pub struct Cluster {
    pub setup: Setup,
    pub store: Store,
    /// The one in the folder of the server's program.
    kvctl: PathBuf,
}

impl Cluster {
    /// Returns when the cluster has its partitions, and their leaders are spread.
    pub fn start(session: &Session, setup: Setup, program: &Path) -> Result<Self> {
        let is_cluster = setup != Setup::OtherBuild;
        let mut options = Options { followers: 2, is_cluster, ..Options::default() };
        if let Setup::Squall { nodes, partitions, workers } = setup {
            let settings = format!("partitions={partitions}\n");
            options = Options { followers: nodes - 1, settings, workers, ..options };
        }
        let kind = if setup == Setup::RedisCluster { Kind::Redis } else { Kind::Squall };
        let store = Store::start_with(kind, program, &session.arguments.disk, options)?;
        let cluster = Self { setup, store, kvctl: program.with_file_name("kvctl") };
        match setup {
            Setup::Squall { partitions: 2.., .. } => cluster.split(0, setup.partitions())?,
            Setup::RedisCluster => cluster.join_primaries(session)?,
            _ => {}
        }
        cluster.wait_for_leaders(session)?;
        Ok(cluster)
    }

    /// Returns when the split has ended.
    pub fn split(&self, database: u8, partitions: u16) -> Result<()> {
        self.kvctl(&format!("database split {database} --into={partitions}")).map(drop)
    }

    /// Runs a command, whose words are separated by spaces. Returns what it has printed as JSON.
    pub fn kvctl(&self, command: &str) -> Result<Vec<u8>> {
        let mut kvctl = Command::new(&self.kvctl);
        kvctl.arg("--config").arg(self.store.file("cluster.conf"));
        let output = kvctl.args(["--timeout=60", "--json"]).args(command.split(' ')).output();
        let output = output.with_context(|| format!("starting {}", self.kvctl.display()))?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kvctl {command}: {}", error.trim());
        Ok(output.stdout)
    }

    fn join_primaries(&self, session: &Session) -> Result<()> {
        let responds = |node| self.store.call(node, &["PING"]).is_ok();
        session.wait_until("the Redis servers", || self.nodes().all(responds))?;
        let first = self.store.address(0);
        let bus = self.store.call(0, &["CLUSTER", "NODES"])?;
        let bus = bus.split(['@', ',', ' ']).nth(2).context("the port of the cluster bus")?;
        let meet = ["CLUSTER", "MEET", &first.ip().to_string(), &first.port().to_string(), bus];
        for (node, slots) in self.slots_of_partitions().enumerate() {
            let [first, last] = [slots.start(), slots.end()].map(u16::to_string);
            self.store.call(node, &["CLUSTER", "ADDSLOTSRANGE", &first, &last])?;
            self.store.call(node, &meet)?;
        }
        let is_up = |node| {
            let info = self.store.call(node, &["CLUSTER", "INFO"]);
            info.is_ok_and(|info| info.contains("cluster_state:ok"))
        };
        session.wait_until("the Redis Cluster", || self.nodes().all(is_up)).map(drop)
    }

    pub fn nodes(&self) -> std::ops::Range<usize> {
        0..self.store.node_count()
    }

    /// Divides the slots as a split does.
    fn slots_of_partitions(&self) -> impl Iterator<Item = RangeInclusive<u16>> {
        let count = usize::from(self.setup.partitions());
        let start = move |part: usize| (part * usize::from(SLOTS) / count) as u16;
        (0..count).map(move |part| start(part)..=start(part + 1) - 1)
    }

    /// Returns each partition with its leader.
    fn shards(&self) -> Result<Vec<Shard>> {
        let served = parse_nodes(&self.store.call_cluster_port(0, &["CLUSTER", "NODES"])?);
        let with_leader = |slots: RangeInclusive<u16>| {
            let found = served.iter().find(|(served, _)| served.contains(slots.start()));
            Ok((slots, found.context("a partition has no leader")?.1))
        };
        self.slots_of_partitions().map(with_leader).collect()
    }

    /// Waits until each node leads its share of the partitions.
    pub fn wait_for_leaders(&self, session: &Session) -> Result<()> {
        if self.setup == Setup::OtherBuild {
            return Ok(());
        }
        let is_even = |shards: Vec<Shard>| {
            let share = shards.len() / self.nodes().len();
            self.nodes().all(|node| {
                let address = self.store.cluster_address(node);
                let led = shards.iter().filter(|(_, leader)| Some(*leader) == address).count();
                (share..=share + 1).contains(&led)
            })
        };
        let what = format!("the leaders of `{}` to spread", self.setup);
        let is_spread = || {
            thread::sleep(LEADERS_POLL);
            self.shards().is_ok_and(is_even)
        };
        let waited = session.wait_until(&what, is_spread).map(drop);
        waited.with_context(|| format!("the partitions are {:?}", self.shards()))
    }

    /// Has Squall take its snapshots now. It would otherwise do so during another cluster's round.
    pub fn settle(&self, session: &Session) -> Result<()> {
        if self.setup == Setup::RedisCluster {
            return Ok(());
        }
        self.nodes().try_for_each(|node| self.store.call(node, &["BGREWRITEAOF"]).map(drop))?;
        let is_done = |node| info_of(&self.store, node, "aof_rewrite_in_progress") == Some(0);
        session.wait_until("the snapshots", || self.nodes().all(is_done)).map(drop)
    }

    /// Returns the arguments with which a load generator takes this route.
    fn destinations(&mut self, route: Route) -> Result<Vec<String>> {
        Ok(match route {
            Route::ClusterPort => {
                let words = |(slots, leader): Shard| {
                    [leader.to_string(), format!("--slots={}-{}", slots.start(), slots.end())]
                };
                self.shards()?.into_iter().flat_map(words).collect()
            }
            Route::RedisPorts => {
                self.nodes().map(|node| self.store.address(node).to_string()).collect()
            }
            Route::Leader => {
                let leader = self.store.leader()?;
                vec![self.store.address(leader).to_string()]
            }
        })
    }

    /// Writes each of `keys` keys once.
    pub fn fill(&mut self, session: &Session, keys: u32, value_bytes: u32) -> Result<()> {
        let mut words = self.destinations(match self.setup {
            Setup::RedisCluster => Route::ClusterPort,
            _ => Route::Leader,
        })?;
        words.extend(["--fill".into(), "--pipeline=64".into(), format!("--keys={keys}")]);
        words.push(format!("--value-bytes={value_bytes}"));
        let failures = session.programs.store_load(&words)?.failures;
        ensure!(failures == 0, "filling `{}`: {failures} writes failed", self.setup);
        self.settle(session)
    }

    /// Measures one round of a load.
    pub fn load(&mut self, session: &Session, load: &Load, route: Route) -> Result<StoreFigures> {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let generators = (cores / CORES_PER_GENERATOR).clamp(1, GENERATORS_MAX);
        let mut words = vec![
            format!("--clients={}", load.clients / generators as u32),
            format!("--pipeline={}", load.pipeline),
            format!("--keys={}", load.keys),
            format!("--value-bytes={}", load.value_bytes),
        ];
        words.extend(period(session.arguments.seconds()));
        words.extend(self.store.processes().iter().map(|process| format!("--server={process}")));
        words.extend(self.request(load.request)?);
        let mut failures = 0;
        for _ in 0..ROUND_ATTEMPTS {
            session.check_stop()?;
            let words = [self.destinations(route)?, words.clone()].concat();
            let parts: Vec<StoreFigures> = thread::scope(|scope| {
                let spawn = |_| scope.spawn(|| session.programs.store_load(&words));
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

    /// Returns the arguments with which a load generator sends this request.
    fn request(&self, request: Request) -> Result<Vec<String>> {
        Ok(match request {
            Request::Put => vec!["--operation=put".into()],
            Request::Get => vec!["--operation=get".into()],
            Request::Command(command) => vec![format!("--command={command}")],
            Request::Script(script) => {
                let mut digest = String::new();
                for node in self.nodes() {
                    digest = self.store.call(node, &["SCRIPT", "LOAD", script])?;
                }
                vec![format!("--command=EVALSHA {digest} 1 {{key}}"), "--prefix=counter:".into()]
            }
        })
    }

    /// Returns the CPU time of all nodes so far.
    pub fn cpu_time(&self) -> Result<Duration> {
        self.store.processes().into_iter().map(crate::load::cpu_time_of).sum()
    }
}

/// Returns the slots in a reply to `CLUSTER NODES`.
fn parse_nodes(reply: &str) -> Vec<Shard> {
    let of_line = |line: &str| {
        let mut fields = line.split(' ');
        let address: SocketAddr = fields.nth(1)?.split('@').next()?.parse().ok()?;
        let ranges = fields.skip(6).filter_map(|range| crate::load::store::slot_range(range).ok());
        Some(Vec::from_iter(ranges.map(|slots| (slots, address))))
    };
    reply.lines().filter_map(of_line).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primaries_have_their_ranges_and_replicas_none() {
        let reply = "a 127.0.0.1:1@0 myself,master - 0 0 3 connected 0-99 200-16383\n\
                     b 127.0.0.1:2@12,host master - 0 17 3 connected 100-199\n\
                     c 127.0.0.1:3@0 slave a 0 0 3 connected\n";
        let ports = parse_nodes(reply).into_iter().map(|(slots, address)| (slots, address.port()));
        assert_eq!(Vec::from_iter(ports), [(0..=99, 1), (200..=16383, 1), (100..=199, 2)]);
    }
}
