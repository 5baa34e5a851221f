//! The experiment of `store_bench --placement`: grows a cluster, moves replicas and kills a leader,
//! all while clients write. It changes the cluster with `kvctl`, as an operator does.

use super::results::Results;
use super::setup::Setup;
use super::writers::{Writers, Writes};
use crate::cluster::{Cluster, Load, Partition, WRITE};
use crate::figures::{ratio_to_figure, summarize};
use crate::report::progress;
use crate::servers::Options;
use crate::store::session::Session;
use crate::wait::check_stop;
use anyhow::{Context, Result, ensure};
use squall_api::partitions::{NodeView, Overview, key_slot};
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

const PARTITIONS: u16 = 8;
const ADDED_NODES: usize = 3;
const KEYS: u32 = 500_000;
const QUICK_KEYS: u32 = 20_000;
const VALUE_BYTES: u32 = 1000;
/// Of one load.
const CLIENTS: usize = 6;
const WRITTEN_KEYS: u32 = 1000;
/// Leaves idle time on two cores, so that a latency is not that of a queue of clients.
const WRITE_PAUSE: Duration = Duration::from_millis(10);
/// The load before a window, in which the nodes connect and the previous event ends.
const WARM_UP: Duration = Duration::from_secs(1);
/// Each poll requests a report from every node.
const POLL: Duration = Duration::from_millis(250);
const MIB: f64 = (1 << 20) as f64;

/// Returns a hash tag whose keys are in this partition.
fn tag_of(partition: &Partition) -> String {
    let slots = partition.first_slot..=partition.last_slot;
    let mut tags = (0..u32::MAX).map(|number| format!("{{{number}}}"));
    tags.find(|tag| slots.contains(&key_slot(tag.as_bytes()))).expect("each slot has a tag")
}

/// The replica that a move takes.
#[derive(Clone, Copy)]
enum Role {
    Leader,
    Follower,
}

/// The figures of one move.
struct Move {
    seconds: f64,
    mib: f64,
    longest_ms: f64,
    other_p99_ms: f64,
    /// Of the same partition, in an equal window without a move.
    baseline_p99_ms: f64,
}

struct Experiment {
    cluster: Cluster,
}

pub fn run(session: &Session, results: &mut Results) -> Result<()> {
    let (_, program) = session.available.first().context("kvserver")?;
    progress("starting the servers");
    let mut cluster = Setup::three_nodes(PARTITIONS).start(program, &session.arguments.disk)?;
    progress("writing keys");
    let keys = if session.arguments.quick { QUICK_KEYS } else { KEYS };
    cluster.fill(&session.programs, Load { keys, value_bytes: VALUE_BYTES, ..WRITE })?;
    let mut experiment = Experiment { cluster };
    experiment.grow(results).context("growth")?;

    experiment.cluster.kvctl(&["balance", "pause"])?;
    let (mut of_leader, mut of_follower) = (Vec::new(), Vec::new());
    for round in 1..=session.arguments.rounds() {
        progress(&format!("moves: round {round} of {}", session.arguments.rounds()));
        of_leader.push(experiment.move_replica(Role::Leader).context("a leader's move")?);
        of_follower.push(experiment.move_replica(Role::Follower).context("a follower's move")?);
    }
    progress("failover");
    let failovers = (0..session.long_rounds()).map(|_| experiment.fail_over());
    let failovers = failovers.collect::<Result<Vec<_>>>().context("failover")?;
    let failover_ms = summarize(&failovers).context("no failover was measured")?.median;
    add_moves(results, "leader moves", &of_leader, failover_ms);
    add_moves(results, "follower moves", &of_follower, failover_ms);
    results.add_rounds("kill -9 of the leader: longest write, ms", failovers);
    Ok(())
}

fn add_moves(results: &mut Results, title: &str, moves: &[Move], failover_ms: f64) {
    let mut add = |what: &str, figure: fn(&Move) -> f64| {
        results.add_rounds(&format!("{title}: {what}"), moves.iter().map(figure).collect())
    };
    add("duration, s", |one| one.seconds);
    add("rate, MiB/s", |one| one.mib / one.seconds);
    let longest = add("longest write, ms", |one| one.longest_ms);
    let meanwhile = add("p99 of another partition meanwhile, ms", |one| one.other_p99_ms);
    let baseline = add("p99 of another partition without a move, ms", |one| one.baseline_p99_ms);
    let what = format!("{title}: longest write ÷ failover");
    results.add_ratio(&what, ratio_to_figure(&longest.rounds, failover_ms));
    let what = format!("{title}: p99 of another partition ÷ without a move");
    results.add_ratio(&what, meanwhile.ratio_to(&baseline, |ms| *ms));
}

impl Experiment {
    /// Adds nodes, and waits until the balancer has nothing left to do.
    fn grow(&mut self, results: &mut Results) -> Result<()> {
        progress("growth");
        self.cluster.kvctl(&["balance", "wait"])?;
        let (before, addresses) = (self.nodes()?, self.cluster.addresses());
        let options = Options { is_cluster: true, ..Options::default() };
        let added = (0..ADDED_NODES).map(|_| self.cluster.store.start_joining_node(&options));
        let added = added.collect::<Result<Vec<_>>>()?;
        let (writes, window) = writers(&addresses, "growth:").during(|| {
            Window::of(|| {
                for number in added {
                    self.cluster.kvctl(&["member", "add", &(number + 1).to_string()])?;
                }
                self.cluster.kvctl(&["balance", "wait"]).map(drop)
            })
        })?;
        check_stop()?;
        let after = self.nodes()?;

        let most_mib = |nodes: &[NodeView]| {
            nodes.iter().map(|node| node.bytes as f64 / MIB).fold(0.0, f64::max)
        };
        let old = results.add_figure("3 nodes: most data on a node, MiB", most_mib(&before));
        let new = results.add_figure("6 nodes: most data on a node, MiB", most_mib(&after));
        results.add_figure("growth: duration, s", window.length.as_secs_f64());
        results.add_figure("growth: longest write, ms", window.percentile_ms(writes, 1.0)?);
        let what = "most data on a node, 6 nodes ÷ 3";
        results.add_ratio(what, new.ratio_to(&old, |mib| *mib));
        let led = summarize(&Vec::from_iter(after.iter().map(|node| node.leaders as f64)));
        let difference = led.and_then(|led| summarize(&[led.max - led.min]));
        results.add_ratio("leaders on a node of 6, most less fewest", difference);
        Ok(())
    }

    /// Moves a replica of the first partition to the next node that has none.
    fn move_replica(&mut self, role: Role) -> Result<Move> {
        let (moved, others) = self.healthy_partitions()?;
        let leader = moved.leader.context("the partition has no leader")?;
        let from = match role {
            Role::Leader => leader,
            Role::Follower => *moved.voters.iter().find(|id| **id != leader).context("follower")?,
        };
        let count = self.cluster.nodes().len() as u64;
        let mut next_ids = (from..from + count).map(|id| id % count + 1);
        let to = next_ids.find(|id| !moved.voters.contains(id)).context("all nodes have it")?;
        let shared_nodes = |other: &&Partition| {
            other.voters.iter().filter(|id| [leader, from, to].contains(id)).count()
        };
        let other = others.iter().max_by_key(shared_nodes).filter(|other| shared_nodes(other) > 0);
        let tags = [&moved, other.context("no partition shares a node")?].map(tag_of);
        let addresses = self.cluster.addresses();
        let [own_load, other_load] = tags.each_ref().map(|tag| writers(&addresses, tag));

        // The deletion ends a move. `--wait` can return before it, and its polls add load.
        let files = self.cluster.store.file(&format!("data/node-{from}/group-{}", moved.group));
        ensure!(files.is_dir(), "there is no folder {}", files.display());
        let command = format!("partition move {} --from={from} --to={to}", moved.group);
        let run_move = || {
            self.cluster.kvctl(&Vec::from_iter(command.split(' ')))?;
            self.cluster.wait_until(&command, |_| Ok(!files.exists())).map(drop)
        };
        let (own, (other, window)) =
            own_load.during(|| other_load.during(|| Window::of(run_move)))?;
        let idle = || Window::idle(window.length);
        let (_, (baseline, idle_window)) = own_load.during(|| other_load.during(idle))?;
        Ok(Move {
            seconds: window.length.as_secs_f64(),
            mib: moved.bytes as f64 / MIB,
            longest_ms: window.percentile_ms(own, 1.0)?,
            other_p99_ms: window.percentile_ms(other, 0.99)?,
            baseline_p99_ms: idle_window.percentile_ms(baseline, 0.99)?,
        })
    }

    /// Kills the leader of the first partition, and restarts it. Returns the longest write in ms.
    fn fail_over(&mut self) -> Result<f64> {
        let (partition, _) = self.healthy_partitions()?;
        let leader = partition.leader.context("the partition has no leader")? as usize - 1;
        let mut addresses = self.cluster.addresses();
        addresses.remove(leader);
        let (writes, window) = writers(&addresses, &tag_of(&partition)).during(|| {
            Window::of(|| {
                self.cluster.store.kill_node(leader);
                // Each client then has a write, whose reply it waits for.
                thread::sleep(WARM_UP);
                Ok(())
            })
        })?;
        self.cluster.store.start_node(leader)?;
        window.percentile_ms(writes, 1.0)
    }

    /// Returns the first partition of database 0 and the others, once all replicas respond.
    fn healthy_partitions(&mut self) -> Result<(Partition, Vec<Partition>)> {
        let is_healthy = |one: &Partition| {
            one.leader.is_some() && one.voters.iter().all(|id| one.responding.contains(id))
        };
        self.cluster.wait_until("all replicas to respond", |cluster| {
            thread::sleep(POLL);
            Ok(cluster.partitions().is_ok_and(|all| all.iter().all(is_healthy)))
        })?;
        let mut all = self.cluster.partitions()?.into_iter().filter(|one| one.databases == [0]);
        Ok((all.next().context("database 0 has no partition")?, all.collect()))
    }

    fn nodes(&mut self) -> Result<Vec<NodeView>> {
        Ok(serde_json::from_value::<Overview>(self.cluster.kvctl(&["node", "list"])?)?.nodes)
    }
}

fn writers<'a>(addresses: &'a [SocketAddr], prefix: &'a str) -> Writers<'a> {
    Writers { prefix, pause: WRITE_PAUSE, ..Writers::new(addresses, CLIENTS, WRITTEN_KEYS) }
}

/// The time of an event, after a warm-up. The load ends with it.
struct Window {
    start: Instant,
    length: Duration,
}

impl Window {
    fn of(event: impl FnOnce() -> Result<()>) -> Result<Self> {
        thread::sleep(WARM_UP);
        let start = Instant::now();
        event()?;
        Ok(Self { start, length: start.elapsed() })
    }

    fn idle(length: Duration) -> Result<Self> {
        Self::of(|| {
            thread::sleep(length);
            Ok(())
        })
    }

    /// Leaves out the writes of the warm-up.
    fn percentile_ms(&self, writes: Writes, share: f64) -> Result<f64> {
        writes.divide_at(self.start).1.percentile_ms(share)
    }
}
