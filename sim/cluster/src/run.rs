//! One run: starts the cluster, injects the planned faults while clients work, requires recovery,
//! and checks the results.

use crate::archive::{Backups, Clocks};
use crate::checker::Checker;
use crate::clients::{Traffic, read_all, watch, work};
use crate::cluster::{Cluster, Member, Start, Tuning, supervise};
use crate::faults::{inject, write_within};
use crate::placement::Placement;
use crate::plan::{
    Expectation, Fault, NODES, PlacementFault, Profile, SPARES, Slip, Step, Target, add_slips,
    add_tiers, add_transactions, add_wrong_clocks, draw, sweep,
};
use crate::tiers::{self, Limits};
use crate::workloads::{Kind, Lists, Running};
use crate::{balance, clocks, lock, members, probes, replicas, sites, splits};
use squall_kvserver::config::ClusterConfig;
use squall_kvserver::session::SessionLimits;
use squall_raft::core::types::NodeId;
use squall_sim::{Conditions, DiskFaults, Host, Line, Outcome, Process, Random, Simulation, World};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

const PASSWORD: &str = "secret";

/// With these limits sessions are forgotten while their clients still retry.
const TINY_SESSIONS: SessionLimits =
    SessionLimits { sessions_max: 2, idle_ms_max: 2_000, reply_bytes_max: 200 };
/// Time for a majority to complete a write after the faults: several elections plus client backoff.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// Time for all nodes to reach the same entry.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
const LAN_LATENCY_MAX: Duration = Duration::from_millis(3);

/// The parameters of a run, apart from its seed.
#[derive(Debug, Clone)]
pub struct Options {
    /// The kinds of faults to draw.
    pub profile: Profile,
    /// Simulated duration of the fault phase.
    pub length: Duration,
    /// Initial number of nodes.
    pub nodes: u64,
    /// Replaces the drawn faults.
    pub steps: Option<Vec<Step>>,
    /// Writes every event to the timeline.
    pub detailed: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            profile: Profile::Swarm,
            length: Duration::from_secs(60),
            nodes: NODES,
            steps: None,
            detailed: false,
        }
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The seed that reproduces this run.
    pub seed: u64,
    /// Empty if the run passed.
    pub failures: Vec<String>,
    /// The planned faults.
    pub steps: Vec<Step>,
    /// See [`squall_sim::Outcome::digest`].
    pub digest: u64,
    /// Number of events in the digest.
    pub events: u64,
    /// Client operations with a known outcome, and with an unknown one.
    pub operations: (u64, u64),
    /// Keys whose linearizability check reached its step limit. Each is a failure.
    pub undecided: usize,
    /// Terms that had a leader.
    pub elections: usize,
    /// Elapsed simulated time.
    pub simulated: Duration,
    /// Number of injected faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Notes and log lines of all hosts.
    pub timeline: Vec<Line>,
}

/// Returns the faults of a seed.
pub fn steps_of(seed: u64, options: &Options) -> Vec<Step> {
    let Options { profile, nodes, length, .. } = *options;
    let drawn = || {
        let mut steps = draw(profile, nodes, length, &mut Random::new(seed, "plan"));
        add_tiers(&mut steps, profile, nodes, length, &mut Random::new(seed, "tiers"));
        add_wrong_clocks(&mut steps, profile, length, &mut Random::new(seed, "clocks"));
        add_slips(&mut steps, profile, length, &mut Random::new(seed, "slips"));
        add_transactions(&mut steps, profile, &mut Random::new(seed, "transactions"));
        steps
    };
    options.steps.clone().unwrap_or_else(drawn)
}

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    squall_sim::log_to_timeline(log::LevelFilter::Info);
    let steps = steps_of(seed, options);
    let (world_seed, planned) = sweep(seed, &steps);
    let mut random = Random::new(world_seed, "conditions");
    let conditions = Conditions {
        // LAN or WAN latency. The latter causes split votes.
        latency: match random.chance(0.75) {
            true => random.duration(Duration::from_micros(50)..LAN_LATENCY_MAX),
            false => random.duration(LAN_LATENCY_MAX..Duration::from_millis(30)),
        },
        sync_latency: random.duration(Duration::from_micros(100)..Duration::from_millis(4)),
        preemption: if random.chance(0.5) { 0.0 } else { 0.1 },
    };
    let mut tuning = Tuning {
        snapshot_log_bytes: *random.choice(&[3 << 10, 12 << 10, 50 << 10, 300 << 10]),
        append_bytes_max: *random.choice(&[None, None, Some(0), Some(200)]),
        log_keep_bytes: *random.choice(&[None, Some(0)]),
        lease_reads: random.chance(0.5),
        has_tiny_limits: random.chance(0.4),
        scrub_interval_ms: *random.choice(&[0, 3_000]),
        compare_interval_ms: *random.choice(&[0, 2_000]),
        workload: Kind::of(world_seed),
        snapshot_log_percent: *random.choice(&[0, 100, 100, 400]),
    };
    if steps.iter().any(|step| matches!(step.fault, Fault::Diverge(_))) {
        // With a short log, the leader's snapshot would replace the state before a comparison.
        (tuning.snapshot_log_bytes, tuning.log_keep_bytes) = (300 << 10, None);
        tuning.compare_interval_ms = 2_000;
    }
    // A restore replays with the default limits, which no configuration file can change.
    tuning.has_tiny_limits &= !has_archive(&steps);
    // A forgotten session leaves the outcome of a write unknown.
    tuning.has_tiny_limits &= !steps.iter().any(|step| matches!(step.fault, Fault::Expect(_)));
    let latency = conditions.latency;
    let simulation = Simulation::new(world_seed).conditions(conditions);
    let simulation = if options.detailed { simulation.detailed() } else { simulation };
    let (nodes, length) = (options.nodes, options.length);
    let outcome =
        simulation.run(move |world| scenario(world, nodes, length, latency, &planned, tuning));
    let mut failures = outcome.failures;
    // A power loss exposes this only within a few calls, so fail on the write itself.
    if outcome.faults.contains_key(squall_sim::WRITE_AFTER_UNSYNCED_RENAME) {
        failures.push("a node wrote to a renamed file before it synced the directory".into());
    }
    let mut checked = outcome.result.unwrap_or_else(|panic| {
        failures.push(format!("the scenario panicked: {panic}"));
        Report::default()
    });
    failures.append(&mut checked.failures);
    let Outcome { digest, events, simulated, faults, timeline, .. } = outcome;
    Report { seed, failures, steps, digest, events, simulated, faults, timeline, ..checked }
}

/// Whether a step is ordinary work rather than a failure.
fn is_harmless(step: &Step) -> bool {
    matches!(step.fault, Fault::Split(..) | Fault::StartDivided(_) | Fault::StartTransactions)
}

fn keeps_leaders(step: &Step) -> bool {
    is_harmless(step)
        || matches!(step.fault, Fault::Clock(..) | Fault::SlowDisk(Target::Node(_), ..))
}

fn has_archive(steps: &[Step]) -> bool {
    steps.iter().any(|step| matches!(step.fault, Fault::Archive(_)))
}

fn make_config(hosts: &[Host], tuning: Tuning) -> ClusterConfig {
    let mut text = format!("password={PASSWORD}\n");
    for (index, host) in hosts.iter().enumerate() {
        text += &format!(
            "node{index}ip={}\nnode{index}port=7000\nnode{index}redisport=6379\n",
            host.address()
        );
        text += &format!("node{index}adminport=8080\n");
    }
    let mut config = ClusterConfig::parse(Path::new("sim.conf"), &text)
        .unwrap_or_else(|error| panic!("the scenario's own configuration: {error}"));
    // Below the parser's minimum, so that snapshots and compaction happen constantly.
    config.settings.snapshot_log_bytes = tuning.snapshot_log_bytes;
    config.settings.lease_reads = tuning.lease_reads;
    config.settings.scrub_interval_ms = tuning.scrub_interval_ms;
    if tuning.has_tiny_limits {
        config.settings.sessions = TINY_SESSIONS;
        config.settings.watch_history_bytes = 2_000;
        config.settings.output_bytes_max = 64;
        config.settings.slowlog_entries_max = 1;
    }
    config
}

fn scenario(
    world: &World,
    nodes: u64,
    length: Duration,
    latency: Duration,
    steps: &[Step],
    tuning: Tuning,
) -> Report {
    let has_standby = steps.iter().any(|step| step.fault == Fault::SwitchSite);
    let has_spares = !has_standby && steps.iter().any(|step| step.fault.changes_members());
    let initial = if has_standby { 2 * nodes } else { nodes };
    let (mut machines, mut racks) = (if has_spares { initial + SPARES } else { initial }, None);
    let mut stale = None;
    for step in steps {
        match step.fault {
            Fault::Placement(PlacementFault::Slip(Slip::StaleFile(id))) => stale = Some(id),
            Fault::Placement(PlacementFault::Slip(Slip::AbsentNode)) => {
                machines = machines.max(initial + 1);
            }
            Fault::Placement(PlacementFault::Grow(count)) => machines = machines.max(count),
            Fault::Placement(PlacementFault::StartRacks(count)) => racks = Some(count),
            _ => {}
        }
    }
    let hosts: Vec<Host> = (1..=machines).map(|id| world.add_host(&format!("node{id}"))).collect();
    let config = make_config(&hosts, tuning);
    world.note(format!("{tuning:?}"));
    let backups = has_archive(steps).then(|| Backups::start(world, &config, &hosts));
    let start = |id| if id <= initial { Start::Bootstrap } else { Start::Not };
    let members = (1..).zip(hosts).map(|(id, host)| Arc::new(Member::new(id, host, start(id))));
    let mut bootstrap = config.clone();
    bootstrap.nodes.truncate(nodes as usize);
    let has_splits = steps.iter().any(|step| step.fault.divides());
    let partitions = steps.iter().find_map(|step| match step.fault {
        Fault::StartDivided(count) => Some(count),
        _ => None,
    });
    let has_layout =
        has_splits || steps.iter().any(|step| matches!(step.fault, Fault::Placement(_)));
    let placement =
        has_layout.then(|| Placement::draw(racks, stale, &mut world.random("placement")));
    placement.iter().for_each(|placement| world.note(format!("{placement:?}")));
    let limits = Limits::of(steps);
    let sets_clocks =
        steps.iter().any(|step| matches!(step.fault, Fault::Clock(..) | Fault::WrongClocks(..)));
    let evicts = steps.iter().any(|step| step.fault == Fault::Expect(Expectation::FairEviction));
    let asks_topology =
        |step: &Step| matches!(step.fault, Fault::Expect(Expectation::NoElection(_)));
    const CLIENTS: usize = 6;
    let mut traffic = Traffic::new(config, PASSWORD, has_splits).with_tiers(limits.exist());
    traffic.is_lan = latency < LAN_LATENCY_MAX;
    let cluster = Arc::new(Cluster {
        world: world.clone(),
        members: members.collect(),
        clients: (0..CLIENTS).map(|client| world.add_host(&format!("client{client}"))).collect(),
        bootstrap,
        tuning,
        checker: traffic.checker.clone(),
        traffic: Arc::new(traffic),
        limits,
        backups,
        faults_ended: AtomicBool::new(false),
        operator: Mutex::new(false),
        requests: RwLock::default(),
        placement,
        parties: Mutex::default(),
        partitions: partitions.unwrap_or(1),
        unexpected: Mutex::default(),
        sets_clocks,
        far_clocks: Mutex::default(),
        has_lasting_key: AtomicBool::new(false),
        has_stops: steps.iter().any(|step| matches!(step.fault, Fault::Stop(_))),
        has_standby,
        has_discovery_ports: steps.iter().any(asks_topology),
    });
    if sets_clocks {
        let cluster = Arc::clone(&cluster);
        squall_hook::spawn(move || clocks::watch_members(&cluster));
    }
    if cluster.backups.is_some() {
        cluster.checker.record_all_states();
    }
    for member in &cluster.members {
        let (cluster, member) = (Arc::clone(&cluster), Arc::clone(member));
        squall_hook::spawn(move || supervise(&cluster, &member));
    }
    for member in cluster.members.iter().filter(|_| cluster.limits.exist()) {
        let (cluster, member) = (Arc::clone(&cluster), Arc::clone(member));
        squall_hook::spawn(move || tiers::count(&cluster, &member));
    }
    if has_splits {
        let cluster = Arc::clone(&cluster);
        squall_hook::spawn(move || balance::watch_files(&cluster));
    }
    let start_client = |(client, host): (usize, &Host)| {
        let (traffic, inner) = (Arc::clone(&cluster.traffic), world.clone());
        host.start("client", move || work(&traffic, &inner, client, client >= CLIENTS / 2))
    };
    let clients: Vec<Process> = cluster.clients.iter().enumerate().map(start_client).collect();

    const WATCHERS: usize = 2;
    let watchers: Vec<Process> = (0..WATCHERS)
        .map(|watcher| {
            let traffic = Arc::clone(&cluster.traffic);
            world
                .add_host(&format!("watcher{watcher}"))
                .start("watcher", move || watch(&traffic, watcher))
        })
        .collect();

    let probed = Arc::clone(&cluster);
    let prober = world.add_host("prober").start("prober", move || {
        let has_lasting_key =
            !evicts && probes::probe(&probed.traffic, &probed.checker, &probed.world);
        probed.has_lasting_key.store(has_lasting_key, Relaxed);
    });
    let workload = (!evicts).then(|| Running::start(tuning.workload, &cluster));
    let has_lists = !evicts && steps.iter().any(|step| step.fault == Fault::StartTransactions);
    let lists = has_lists.then(|| Arc::new(Lists::new(world, steps)));
    let appenders = lists.clone().map(|lists| Running::start_lists(lists, &cluster));
    let threatens_leaders = !steps.iter().all(keeps_leaders);
    for step in steps {
        std::thread::sleep(step.at.saturating_sub(world.now()));
        cluster.traffic.is_disturbed.fetch_or(threatens_leaders && !is_harmless(step), Relaxed);
        inject(&cluster, step.fault);
    }
    std::thread::sleep(length.saturating_sub(world.now()));

    if steps.is_empty() && cluster.checker.elections() > 1 {
        cluster.fail("without faults a leader was deposed".into());
    }
    let mut failures = require_recovery(&cluster);
    cluster.traffic.stop.store(true, Relaxed);
    for client in clients.iter().chain(&watchers).chain([&prober]) {
        client.wait();
    }
    if failures.is_empty() && has_standby {
        failures.extend(sites::require_switch(&cluster));
    }
    if failures.is_empty() && !read_all(&cluster.traffic, world, CLIENTS) {
        failures.push("a key is unreadable after the faults".into());
    }
    if failures.is_empty() {
        failures.extend(workload.and_then(|workload| workload.finish(&cluster).err()));
        failures.extend(appenders.and_then(|running| running.finish(&cluster).err()));
        let expects_lasting =
            clocks::are_outvoted(&cluster) && cluster.has_lasting_key.load(Relaxed);
        probes::check_lifetimes(&cluster.traffic, expects_lasting);
    }
    if let Some(backups) = cluster.backups.as_ref().filter(|_| failures.is_empty()) {
        let clocks = if sets_clocks { Clocks::Faulty } else { Clocks::Right };
        failures.extend(backups.finish(&cluster.checker, clocks, lists));
    }
    if failures.is_empty() {
        failures.extend(tiers::require_release_of_spills(&cluster));
    }
    failures.extend(lock(&cluster.unexpected).drain(..));
    failures.extend(cluster.checker.violations());
    failures.extend(cluster.checker.check_seals(replicas::options(&cluster.bootstrap)));
    failures.extend(cluster.traffic.changes.violations());
    let invalid_replies = lock(&cluster.traffic.invalid_replies).clone();
    failures.extend(invalid_replies);
    let (illegal, undecided) = cluster.traffic.history.check();
    failures.extend(illegal);
    failures.extend(undecided.iter().map(|key| format!("the history of {key} is undecided")));
    Report {
        failures,
        operations: cluster.traffic.history.counts(),
        undecided: undecided.len(),
        elections: cluster.checker.elections(),
        ..Report::default()
    }
}

/// Ends all faults and requires progress: first from a random majority, then from all nodes.
fn require_recovery(cluster: &Arc<Cluster>) -> Vec<String> {
    let world = &cluster.world;
    world.note("the faults are over; a majority must get on with it");
    cluster.faults_ended.store(true, Relaxed);
    cluster.backups.iter().for_each(|backups| backups.end_faults());
    world.heal_all();
    cluster.checker.set_cut(false);
    for member in &cluster.members {
        member.set_disk_faults(DiskFaults::default());
        if !member.host.is_up() && !member.is_gone.load(Relaxed) {
            member.host.power_on();
        }
        if let Some(process) = member.process() {
            process.spare();
            process.resume();
        }
    }
    if !members::settle(cluster, RECOVERY_MAX) {
        return vec![format!("a membership change is stuck after {RECOVERY_MAX:?}")];
    }
    let (others, majority) = &draw_majority(cluster);
    let some: Vec<&Host> = others.iter().map(|member| &member.host).collect();
    let rest: Vec<&Host> = majority.iter().map(|member| &member.host).collect();
    cluster.traffic.is_disturbed.store(true, Relaxed);
    world.partition(&some, &rest);
    let ids = |members: &[&Arc<Member>]| members.iter().map(|member| member.id).collect::<Vec<_>>();
    world.note(format!("nodes {:?} are on their own, without {:?}", ids(majority), ids(others)));
    let began = world.now();
    if !write_within(cluster, RECOVERY_MAX) {
        return vec![format!("a majority without faults did no write within {RECOVERY_MAX:?}")];
    }
    let took = world.now() - began;
    // With tiny append limits a lagging node would never catch up under load.
    cluster.traffic.stop.store(true, Relaxed);
    world.note(format!("a majority writes again after {took:?}; now all nodes"));
    world.heal_all();
    if let Some(failure) = replicas::require_repairs(cluster) {
        return vec![failure];
    }
    drop(cluster.requests.write());
    if cluster.traffic.has_splits
        && let Some(failure) = splits::require_completion(cluster)
    {
        return vec![failure];
    }
    if cluster.placement.is_some()
        && let Some(failure) = balance::require(cluster)
    {
        return vec![failure];
    }
    let partitions = cluster.checker.partitions();
    let mut groups = partitions.iter().chain([&cluster.checker]);
    Vec::from_iter(groups.find_map(|group| require_catch_up(cluster, group)))
}

/// Returns some nodes, and others that have a majority of each group without them.
fn draw_majority(cluster: &Cluster) -> (Vec<&Arc<Member>>, Vec<&Arc<Member>>) {
    let mut nodes = if cluster.placement.is_some() { cluster.working() } else { cluster.voters() };
    cluster.world.random("majority").shuffle(&mut nodes);
    // A node that lost entries, also by a misdirected read, may rightly refuse its only peer a
    // vote.
    nodes.sort_by_key(|member| cluster.is_healthy(member));
    if cluster.placement.is_none() {
        let majority = nodes.split_off((nodes.len() - 1) / 2);
        return (nodes, majority);
    }
    let mut absent = Vec::new();
    nodes.into_iter().partition(|member| {
        let is_spare = cluster.survives_without(&[&absent[..], &[member.id]].concat());
        absent.extend(is_spare.then_some(member.id));
        is_spare
    })
}

/// Waits until all members have applied the same entry of a group. Returns a failure otherwise.
fn require_catch_up(cluster: &Cluster, group: &Checker) -> Option<String> {
    let (world, id) = (&cluster.world, group.partition().group);
    let place = if id.is_root() { String::new() } else { format!(" of group {id}") };
    let until = world.now() + CATCH_UP_MAX;
    loop {
        let known = group.applied();
        let of_member = |member: &Arc<Member>| (member.id, known.get(&member.id).copied());
        let members = group.membership();
        let belongs =
            |member: &&Arc<Member>| members.as_ref().is_none_or(|all| all.contains(member.id));
        let applied: Vec<(NodeId, Option<u64>)> =
            cluster.working().into_iter().filter(belongs).map(of_member).collect();
        let first = applied.first().and_then(|(_, index)| *index);
        if first.is_some() && applied.iter().all(|(_, index)| *index == first) {
            world.note(format!("all nodes are at entry {}{place}", first.unwrap_or(0)));
            return None;
        }
        if world.now() > until {
            return Some(format!(
                "the nodes are at different entries{place} for {CATCH_UP_MAX:?}: {applied:?}"
            ));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
