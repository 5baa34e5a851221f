//! One run: starts the cluster, injects the planned faults while clients work, requires recovery,
//! and checks the results.

use crate::checker::Checker;
use crate::clients::{Traffic, checker, read_all, work};
use crate::plan::{Fault, NODES, Profile, SPARES, Step, Target, draw};
use crate::workloads::{Kind, Running};
use crate::{members, probes};
use squall_kvserver::client::KvClient;
use squall_kvserver::config::ClusterConfig;
use squall_kvserver::node::{Node, NodeError, NodeOptions};
use squall_kvserver::session::SessionLimits;
use squall_raft::RaftError;
use squall_raft::core::types::NodeId;
use squall_raft::group::Observer;
use squall_raft::snapshot::SnapshotError;
use squall_raft::wal::WalError;
use squall_sim::{Conditions, Counted, DiskFaults, Host, Line, Process, Random, Simulation, World};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const PASSWORD: &str = "secret";

/// With these limits sessions are forgotten while their clients still retry.
const TINY_SESSIONS: SessionLimits =
    SessionLimits { sessions_max: 2, idle_ms_max: 2_000, reply_bytes_max: 200 };
/// A clock within this many milliseconds cannot expire a key that has a day to live.
const CLOCK_NEAR_MS: RangeInclusive<i64> = -100_000..=100_000;
/// Time for a majority to complete a write after the faults: several elections plus client backoff.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// Time for all nodes to reach the same entry.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// Time for a graceful stop, even of an isolated node. The real supervisor then kills the node.
const STOP_MAX: Duration = Duration::from_secs(15);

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
#[derive(Debug)]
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
    /// Keys whose linearizability check reached its step limit.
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
    let drawn =
        || draw(options.profile, options.nodes, options.length, &mut Random::new(seed, "plan"));
    options.steps.clone().unwrap_or_else(drawn)
}

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    squall_sim::log_to_timeline(log::LevelFilter::Info);
    let steps = steps_of(seed, options);
    let mut random = Random::new(seed, "conditions");
    let conditions = Conditions {
        // LAN or WAN latency. The latter causes split votes.
        latency: match random.chance(0.75) {
            true => random.duration(Duration::from_micros(50)..Duration::from_millis(3)),
            false => random.duration(Duration::from_millis(3)..Duration::from_millis(30)),
        },
        sync_latency: random.duration(Duration::from_micros(100)..Duration::from_millis(4)),
        preemption: if random.chance(0.5) { 0.0 } else { 0.1 },
    };
    let tuning = Tuning {
        snapshot_log_bytes: *random.choice(&[3 << 10, 12 << 10, 50 << 10, 300 << 10]),
        append_bytes_max: *random.choice(&[None, None, Some(0), Some(200)]),
        log_keep_bytes: *random.choice(&[None, Some(0)]),
        lease_reads: random.chance(0.5),
        has_tiny_limits: random.chance(0.4),
        scrub_interval_ms: *random.choice(&[0, 3_000]),
        workload: Kind::of(seed),
    };
    let simulation = Simulation::new(seed).conditions(conditions);
    let simulation = if options.detailed { simulation.detailed() } else { simulation };
    let (planned, nodes, length) = (steps.clone(), options.nodes, options.length);
    let outcome = simulation.run(move |world| scenario(world, nodes, length, &planned, tuning));
    let mut report = Report {
        seed,
        failures: outcome.failures,
        steps,
        digest: outcome.digest,
        events: outcome.events,
        operations: (0, 0),
        undecided: 0,
        elections: 0,
        simulated: outcome.simulated,
        faults: outcome.faults,
        timeline: outcome.timeline,
    };
    // A power loss exposes this only within a few calls, so fail on the write itself.
    if report.faults.contains_key(squall_sim::WRITE_AFTER_UNSYNCED_RENAME) {
        report
            .failures
            .push("a node wrote to a renamed file before it synced the directory".into());
    }
    match outcome.result {
        Ok(seen) => {
            report.failures.extend(seen.failures);
            (report.operations, report.undecided, report.elections) =
                (seen.operations, seen.undecided, seen.elections);
        }
        Err(panic) => report.failures.push(format!("the scenario panicked: {panic}")),
    }
    report
}

struct Seen {
    failures: Vec<String>,
    operations: (u64, u64),
    undecided: usize,
    elections: usize,
}

/// How the service manager starts a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// As an initial member.
    Bootstrap,
    /// With `--join`.
    Joining,
    /// The host is a spare, or its node was removed.
    Not,
}

/// A node's host and process. The flags are its part of the fault atlas.
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) host: Host,
    process: Mutex<Option<Process>>,
    start: Mutex<Start>,
    /// The operator has requested its removal.
    pub(crate) leaves: AtomicBool,
    /// Its disk was replaced by an empty one while it was a member.
    pub(crate) wiped: AtomicBool,
    /// Its disk has a flipped bit or an unreadable sector.
    pub(crate) rotten: AtomicBool,
    /// It lost power and has not recovered its log since.
    has_lost_power: AtomicBool,
    /// Its reads may be misdirected.
    misled: AtomicBool,
    /// It has had misdirected reads, so files from a repair may remain.
    was_misled: AtomicBool,
    /// It rejected its corrupt data, or the cluster rejected it. It stays down until replaced.
    pub(crate) retired: AtomicBool,
    must_stop: AtomicBool,
}

impl Member {
    fn new(id: NodeId, host: Host, start: Start) -> Self {
        let no = || AtomicBool::new(false);
        let (process, start) = (Mutex::new(None), Mutex::new(start));
        Self {
            id,
            host,
            process,
            start,
            leaves: no(),
            wiped: no(),
            rotten: no(),
            has_lost_power: no(),
            misled: no(),
            was_misled: no(),
            retired: no(),
            must_stop: no(),
        }
    }

    /// Returns whether the node may lack acknowledged data.
    pub(crate) fn is_harmed(&self) -> bool {
        self.is_lost() || self.misled.load(Ordering::Relaxed)
    }

    /// Returns whether the node is exempt from liveness checks.
    pub(crate) fn is_lost(&self) -> bool {
        self.rotten.load(Ordering::Relaxed) || self.wiped.load(Ordering::Relaxed)
    }

    pub(crate) fn start(&self) -> Start {
        *self.start.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Relaxed)
    }

    pub(crate) fn set_start(&self, start: Start) {
        *self.start.lock().unwrap_or_else(PoisonError::into_inner) = start;
    }

    pub(crate) fn process(&self) -> Option<Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The state that the tasks of a run share.
pub(crate) struct Cluster {
    pub(crate) world: World,
    /// All node hosts, including spares.
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) clients: Vec<Host>,
    /// The configuration file of the initial members.
    pub(crate) bootstrap: ClusterConfig,
    tuning: Tuning,
    pub(crate) checker: Arc<Checker>,
    pub(crate) traffic: Arc<Traffic>,
    /// The fault phase is over.
    calm: AtomicBool,
    /// Serializes membership changes. True if the outcome of the last one is unknown.
    pub(crate) operator: Mutex<bool>,
    /// Failed expectations about nodes and progress.
    unexpected: Mutex<Vec<String>>,
    /// Each node whose clock was ever far off, and whether it was ahead.
    far_clocks: Mutex<Vec<(NodeId, bool)>>,
    has_lasting_key: AtomicBool,
    /// The plan has graceful stops. Other runs skip the polling for them.
    has_stops: bool,
}

/// Server settings that vary by seed. Their `Debug` text is part of the digest.
#[derive(Debug, Clone, Copy)]
struct Tuning {
    snapshot_log_bytes: u64,
    append_bytes_max: Option<usize>,
    log_keep_bytes: Option<u64>,
    lease_reads: bool,
    has_tiny_limits: bool,
    scrub_interval_ms: u64,
    workload: Kind,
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

fn scenario(world: &World, nodes: u64, length: Duration, steps: &[Step], tuning: Tuning) -> Seen {
    let machines =
        if steps.iter().any(|step| step.fault.changes_members()) { nodes + SPARES } else { nodes };
    let hosts: Vec<Host> = (1..=machines).map(|id| world.add_host(&format!("node{id}"))).collect();
    let config = make_config(&hosts, tuning);
    world.note(format!("{tuning:?}"));
    let start = |id| if id <= nodes { Start::Bootstrap } else { Start::Not };
    let members = (1..).zip(hosts).map(|(id, host)| Arc::new(Member::new(id, host, start(id))));
    let mut bootstrap = config.clone();
    bootstrap.nodes.truncate(nodes as usize);
    const CLIENTS: usize = 6;
    let cluster = Arc::new(Cluster {
        world: world.clone(),
        members: members.collect(),
        clients: (0..CLIENTS).map(|client| world.add_host(&format!("client{client}"))).collect(),
        bootstrap,
        tuning,
        checker: Arc::default(),
        traffic: Arc::new(Traffic::new(config, PASSWORD)),
        calm: AtomicBool::new(false),
        operator: Mutex::new(false),
        unexpected: Mutex::default(),
        far_clocks: Mutex::default(),
        has_lasting_key: AtomicBool::new(false),
        has_stops: steps.iter().any(|step| matches!(step.fault, Fault::Stop(_))),
    });
    for member in &cluster.members {
        let (cluster, member) = (Arc::clone(&cluster), Arc::clone(member));
        squall_hook::spawn(move || supervise(&cluster, &member));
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
                .start("watcher", move || checker(&traffic, watcher))
        })
        .collect();

    let probed = Arc::clone(&cluster);
    let prober = world.add_host("prober").start("prober", move || {
        let has_lasting_key = probes::probe(&probed.traffic, &probed.checker, &probed.world);
        probed.has_lasting_key.store(has_lasting_key, Ordering::Relaxed);
    });
    let workload = Running::start(tuning.workload, &cluster);
    for step in steps {
        std::thread::sleep(step.at.saturating_sub(world.now()));
        make(&cluster, step.fault);
    }
    std::thread::sleep(length.saturating_sub(world.now()));

    let mut failures = calm_down(&cluster);
    cluster.traffic.stop.store(true, Ordering::Relaxed);
    for client in clients.iter().chain(&watchers).chain([&prober]) {
        client.wait();
    }
    if failures.is_empty() && !read_all(&cluster.traffic, world, CLIENTS) {
        failures.push("after everything had calmed down, a key could not be read".into());
    }
    if failures.is_empty() {
        failures.extend(workload.finish(&cluster).err());
        // After a restart of all nodes a clock that is behind may set the time; one that is ahead
        // never does.
        let far = cluster.far_clocks.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let is_outvoted = far.iter().all(|clock| nodes >= NODES && *clock == (far[0].0, true));
        probes::check_lifetimes(
            &cluster.traffic,
            is_outvoted && cluster.has_lasting_key.load(Ordering::Relaxed),
        );
    }
    failures.extend(cluster.unexpected.lock().unwrap_or_else(PoisonError::into_inner).drain(..));
    failures.extend(cluster.checker.violations());
    failures.extend(cluster.traffic.changes.violations());
    let nonsense = cluster.traffic.nonsense.lock().unwrap_or_else(PoisonError::into_inner).clone();
    failures.extend(nonsense);
    let (illegal, undecided) = cluster.traffic.history.check();
    failures.extend(illegal);
    Seen {
        failures,
        operations: cluster.traffic.history.counts(),
        undecided: undecided.len(),
        elections: cluster.checker.elections(),
    }
}

/// Restarts a node whenever it is down and its host has power, like a service manager.
fn supervise(cluster: &Arc<Cluster>, member: &Arc<Member>) {
    let mut random = cluster.world.random(&format!("supervisor of node {}", member.id));
    loop {
        let start = member.start();
        if !member.host.is_up() || member.is_retired() || start == Start::Not {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        }
        cluster.checker.starts(member.id);
        if member.is_harmed() {
            cluster.checker.may_lack_entries(member.id);
        }
        let (inner, own) = (Arc::clone(cluster), Arc::clone(member));
        let process = member.host.start("node", move || {
            let options = NodeOptions {
                join: start == Start::Joining,
                observer: Some(Arc::clone(&inner.checker) as Arc<dyn Observer>),
                append_bytes_max: inner.tuning.append_bytes_max,
                log_keep_bytes: inner.tuning.log_keep_bytes,
            };
            // A joining node finds its leader in the file, so that must list all nodes.
            let config = if options.join { &inner.traffic.config } else { &inner.bootstrap };
            let started = Node::start_with(config, own.id, Path::new("/data"), options);
            let ended = started.and_then(|node| {
                own.has_lost_power.store(false, Ordering::Relaxed);
                inner.check_no_repair(&own);
                let node = Arc::new(node);
                let stopper = inner.has_stops.then(|| {
                    let (cluster, member, node) =
                        (Arc::clone(&inner), Arc::clone(&own), Arc::clone(&node));
                    squall_hook::spawn(move || cluster.stop_on_request(&member, &node))
                });
                node.wait().map(|()| drop(stopper.map(|stopper| stopper.join())))
            });
            if let Err(error) = ended {
                log::error!("{error}");
                if blames_data(&error) {
                    inner.note_refusal(&own, &error);
                } else if error.is_removed() {
                    inner.note_removal(&own);
                }
            }
        });
        *member.process.lock().unwrap_or_else(PoisonError::into_inner) = Some(process.clone());
        process.wait();
        let longest = if cluster.calm.load(Ordering::Relaxed) { 200 } else { 3_000 };
        std::thread::sleep(Duration::from_millis(random.below(longest)));
    }
}

/// Returns whether a node stopped because it found corrupt data.
fn blames_data(error: &NodeError) -> bool {
    let error = match error {
        NodeError::Data { source, .. } => source,
        NodeError::Stopped { source, .. } => &**source,
        _ => return false,
    };
    match error {
        RaftError::Log(error) => {
            matches!(
                error,
                WalError::Corrupt { .. }
                    | WalError::Unsupported { .. }
                    | WalError::WrongIdentity { .. }
            )
        }
        RaftError::Snapshot(error) => matches!(
            error,
            SnapshotError::Corrupt { .. }
                | SnapshotError::Unsupported { .. }
                | SnapshotError::WrongIdentity { .. }
        ),
        RaftError::Inconsistent(_) | RaftError::SnapshotMissing { .. } => true,
        _ => false,
    }
}

impl Cluster {
    /// Handles a node that rejects its data. Bit rot is permanent, a misdirected read is not, and
    /// any other cause is a bug.
    fn note_refusal(&self, member: &Member, error: &NodeError) {
        if member.rotten.load(Ordering::Relaxed) {
            member.retired.store(true, Ordering::Relaxed);
            self.world.note(format!("node {} is retired", member.id));
        } else if !member.misled.load(Ordering::Relaxed) {
            self.complain(format!(
                "node {} refuses data that nobody has harmed: {error}",
                member.id
            ));
        }
    }

    /// A crash alone never leaves a log that needs repair. A repair that loses nothing would hide
    /// it.
    fn check_no_repair(&self, member: &Member) {
        let is_excused = member.is_harmed() || member.was_misled.load(Ordering::Relaxed);
        if !is_excused && member.host.files("/data").iter().any(|file| file.ends_with(".damaged")) {
            self.complain(format!(
                "node {} has repaired a log that no fault has damaged",
                member.id
            ));
        }
    }

    /// Handles a node that exits because it is not a member.
    fn note_removal(&self, member: &Member) {
        if member.leaves.load(Ordering::Relaxed) {
            member.set_start(Start::Not);
        } else if !member.wiped.load(Ordering::Relaxed) {
            self.complain(format!(
                "node {} was turned away, though nobody has removed it",
                member.id
            ));
        }
        member.retired.store(true, Ordering::Relaxed);
        // It never restarts with this disk.
        self.checker.forgets(member.id);
        self.world.note(format!("node {} is no member any more", member.id));
    }

    fn complain(&self, text: String) {
        let mut unexpected = self.unexpected.lock().unwrap_or_else(PoisonError::into_inner);
        if !unexpected.contains(&text) {
            unexpected.push(text);
        }
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.calm.load(Ordering::Relaxed)
    }

    /// Returns whether a member has all entries that it acknowledged.
    pub(crate) fn is_sound(&self, member: &Member) -> bool {
        !member.is_harmed() && !self.checker.is_below_vote_floor(member.id)
    }

    /// Returns whether a node must serve clients after the faults.
    pub(crate) fn must_serve(&self, member: &Member) -> bool {
        self.voters().iter().any(|voter| voter.id == member.id)
            && !(member.is_lost() || member.is_retired() || member.leaves.load(Ordering::Relaxed))
    }

    fn stop_on_request(&self, member: &Member, node: &Node) {
        while !member.must_stop.swap(false, Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
        let began = self.world.now();
        node.stop();
        let took = self.world.now() - began;
        if took > STOP_MAX {
            self.complain(format!("node {} took {took:?} to stop", member.id));
        }
    }

    /// Returns the voters of the latest applied configuration.
    pub(crate) fn voters(&self) -> Vec<&Arc<Member>> {
        let membership = self.checker.membership();
        let votes = |member: &&Arc<Member>| match &membership {
            Some(membership) => membership.stays_voter(member.id),
            None => self.bootstrap.node(member.id).is_ok(),
        };
        self.members.iter().filter(votes).collect()
    }

    /// Returns the target if its disk may be damaged. Every majority has a good copy of each
    /// acknowledged entry only while a minority is damaged. No damage is allowed during a
    /// membership change, when two majorities count.
    pub(crate) fn find_to_harm(&self, target: Target) -> Option<&Arc<Member>> {
        let (member, voters) = (self.find(target), self.voters());
        let others =
            voters.iter().filter(|other| other.id != member.id && !self.is_sound(other)).count();
        let is_settled = self.operator.try_lock().is_ok_and(|in_doubt| !*in_doubt);
        (others < (voters.len() - 1) / 2 && member.host.is_up() && is_settled).then_some(member)
    }

    pub(crate) fn find(&self, target: Target) -> &Arc<Member> {
        let leader = self.checker.leader();
        let is_meant = |member: &&Arc<Member>| match target {
            Target::Node(id) => member.id == id,
            Target::Leader => leader.is_none_or(|leader| member.id == leader),
            Target::Follower => leader != Some(member.id),
        };
        self.members.iter().find(is_meant).unwrap_or(&self.members[0])
    }

    fn pairs(&self) -> Vec<(&Host, &Host)> {
        let hosts: Vec<&Host> = self.members.iter().map(|member| &member.host).collect();
        let pairs = hosts.iter().flat_map(|from| hosts.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| from.address() != to.address()).collect()
    }

    /// Schedules `undo`. It is skipped if the fault phase ends first.
    fn later(self: &Arc<Self>, after: Duration, undo: impl FnOnce(&Self) + Send + 'static) {
        let cluster = Arc::clone(self);
        squall_hook::spawn(move || {
            std::thread::sleep(after);
            if !cluster.calm.load(Ordering::Relaxed) {
                undo(&cluster);
            }
        });
    }

    /// Cuts the selected links between nodes for `time`.
    fn cut(
        self: &Arc<Self>,
        is_meant: impl Fn(&Host, &Host) -> bool,
        time: Duration,
        fault: &'static str,
    ) {
        self.world.count_fault(fault);
        let cuts: Vec<(Host, Host)> = self
            .pairs()
            .into_iter()
            .filter(|(from, to)| is_meant(from, to))
            .map(|(from, to)| (from.clone(), to.clone()))
            .collect();
        for (from, to) in &cuts {
            self.world.cut(from, to);
        }
        self.later(time, move |cluster| {
            cluster.world.note(format!("the cut ends ({fault})"));
            for (from, to) in &cuts {
                cluster.world.mend(from, to);
            }
        });
    }

    /// Cuts a node off from all clients. Their requests arrive after `time`.
    fn hide(self: &Arc<Self>, node: Target, time: Duration) {
        self.world.count_fault("cut from clients");
        let member = Arc::clone(self.find(node));
        for client in &self.clients {
            self.world.cut(client, &member.host);
            self.world.cut(&member.host, client);
        }
        self.later(time, move |cluster| {
            cluster.world.note(format!("clients reach node {} again", member.id));
            for client in &cluster.clients {
                cluster.world.mend(client, &member.host);
                cluster.world.mend(&member.host, client);
            }
        });
    }

    /// Degrades client links too, so that a request can arrive long after its retry.
    fn set_links(
        self: &Arc<Self>,
        latency: Duration,
        loss: f64,
        time: Duration,
        fault: &'static str,
    ) {
        self.world.count_fault(fault);
        let set = |cluster: &Self, latency, loss| {
            for (from, to) in cluster.pairs() {
                cluster.world.set_link(from, to, latency, loss);
            }
            for (client, member) in cluster
                .clients
                .iter()
                .flat_map(|client| cluster.members.iter().map(move |member| (client, member)))
            {
                cluster.world.set_link(client, &member.host, latency, loss);
                cluster.world.set_link(&member.host, client, latency, loss);
            }
        };
        set(self, latency, loss);
        self.later(time, move |cluster| {
            cluster.world.note(format!("the links are good again ({fault})"));
            set(cluster, Duration::from_micros(200), 0.0);
        });
    }

    fn set_disk(
        self: &Arc<Self>,
        target: Target,
        faults: DiskFaults,
        time: Duration,
        fault: &'static str,
    ) {
        self.world.count_fault(fault);
        let host = self.find(target).host.clone();
        host.set_disk_faults(faults);
        self.later(time, move |_| host.set_disk_faults(DiskFaults::default()));
    }

    /// Skips nodes with bit rot. The proof that a record was synced may itself be unsynced, and
    /// without it a corrupt last record looks like a torn tail.
    fn unplug(self: &Arc<Self>, member: &Member, time: Duration) {
        let host = member.host.clone();
        if host.is_up() && !member.rotten.load(Ordering::Relaxed) {
            host.power_off();
            member.has_lost_power.store(true, Ordering::Relaxed);
            self.later(time, move |_| host.power_on());
        }
    }

    fn unplug_in_call(
        self: &Arc<Self>,
        member: &Arc<Member>,
        calls: u64,
        of: Counted,
        time: Duration,
    ) {
        let Some(process) = member.process().filter(|_| !member.rotten.load(Ordering::Relaxed))
        else {
            return;
        };
        process.unplug_after(calls, of);
        let member = Arc::clone(member);
        squall_hook::spawn(move || {
            process.wait();
            member.has_lost_power.store(true, Ordering::Relaxed);
            std::thread::sleep(time);
            member.host.power_on();
        });
    }

    /// Restarts a node, so that it recovers from a disk with these faults.
    fn restart_with(self: &Arc<Self>, member: &Arc<Member>, faults: DiskFaults, time: Duration) {
        member.host.set_disk_faults(faults);
        if let Some(process) = member.process() {
            process.kill();
        }
        let member = Arc::clone(member);
        self.later(time, move |_| {
            member.host.set_disk_faults(DiskFaults::default());
            member.misled.store(false, Ordering::Relaxed);
        });
    }

    fn rot(&self, member: &Member) {
        let mut random = self.world.random(&format!("rot at {:?}", self.world.now()));
        // A node that keeps running meets the damage when it scrubs, or sends a snapshot.
        if let Some(process) = member.process().filter(|_| random.chance(0.7)) {
            process.kill();
        }
        let harm = if random.chance(0.3) { Host::break_sector } else { Host::rot };
        let is_data = |path: &String| path.ends_with(".wal") || path.ends_with(".snap");
        let files: Vec<String> = member.host.files("/data").into_iter().filter(is_data).collect();
        if !files.is_empty() && harm(&member.host, random.choice::<String>(&files)) {
            member.rotten.store(true, Ordering::Relaxed);
        }
    }
}

fn make(cluster: &Arc<Cluster>, fault: Fault) {
    cluster.world.note(format!("fault: {fault}"));
    let is = |host: &Host, target: Target| host.address() == cluster.find(target).host.address();
    match fault {
        Fault::Kill(target) => {
            if let Some(process) = cluster.find(target).process() {
                process.kill();
            }
        }
        Fault::Stop(target) => {
            cluster.world.count_fault("stop");
            cluster.find(target).must_stop.store(true, Ordering::Relaxed);
        }
        Fault::KillInCall(target, calls, of) => {
            if let Some(process) = cluster.find(target).process() {
                process.kill_after(calls, of);
            }
        }
        Fault::UnplugInCall(target, calls, of, time) => {
            cluster.unplug_in_call(cluster.find(target), calls, of, time)
        }
        Fault::Churn(time) => churn(cluster, time),
        Fault::Unplug(target, time) => cluster.unplug(cluster.find(target), time),
        Fault::UnplugAll(time) => {
            cluster.members.iter().for_each(|member| cluster.unplug(member, time))
        }
        Fault::Pause(target, time) => {
            if let Some(process) = cluster.find(target).process() {
                process.pause();
                cluster.later(time, move |_| process.resume());
            }
        }
        Fault::Isolate(node, time) => {
            cluster.cut(|from, to| is(from, node) || is(to, node), time, "isolation")
        }
        Fault::Hide(node, time) => cluster.hide(node, time),
        Fault::Mute(node, time) => cluster.cut(|from, _| is(from, node), time, "one-way cut"),
        Fault::Deafen(node, time) => cluster.cut(|_, to| is(to, node), time, "one-way cut"),
        Fault::Unlink(one, other, time) => {
            let joining = |from: &Host, to: &Host| {
                is(from, one) && is(to, other) || is(from, other) && is(to, one)
            };
            cluster.cut(joining, time, "partial cut");
        }
        Fault::Scatter(time) => cluster.cut(|_, _| true, time, "full cut"),
        Fault::Reset(node) => cluster.find(node).host.reset_connections(),
        Fault::SlowLinks(ms, time) => {
            cluster.set_links(Duration::from_millis(ms), 0.0, time, "slow links")
        }
        Fault::LossyLinks(percent, time) => {
            cluster.set_links(
                Duration::from_millis(1),
                percent as f64 / 100.0,
                time,
                "lossy links",
            );
        }
        Fault::SlowDisk(node, times, time) => {
            let faults = DiskFaults { slowness: times as f64, ..DiskFaults::default() };
            cluster.set_disk(node, faults, time, "slow disk");
        }
        Fault::FailingSyncs(node, time) => {
            cluster.set_disk(
                node,
                DiskFaults { sync_error: 0.3, ..DiskFaults::default() },
                time,
                "failing syncs",
            );
        }
        Fault::FailingWrites(node, time) => {
            cluster.set_disk(
                node,
                DiskFaults { write_error: 0.1, ..DiskFaults::default() },
                time,
                "failing writes",
            );
        }
        Fault::FullDisk(node, time) => {
            cluster.set_disk(
                node,
                DiskFaults { capacity_bytes: 0, ..DiskFaults::default() },
                time,
                "full disk",
            );
        }
        Fault::HangingDisk(node, time) => {
            let faults = DiskFaults { hangs: true, ..DiskFaults::default() };
            cluster.set_disk(node, faults, time, "hanging disk");
        }
        Fault::FailingReads(node, time) => {
            let faults = DiskFaults { read_error: 0.1, ..DiskFaults::default() };
            cluster.world.count_fault("failing reads");
            cluster.restart_with(cluster.find(node), faults, time);
        }
        Fault::MisdirectedReads(node, time) => {
            if let Some(member) = cluster.find_to_harm(node) {
                let faults = DiskFaults { misdirected_read: 0.05, ..DiskFaults::default() };
                cluster.world.count_fault("misdirected reads");
                member.misled.store(true, Ordering::Relaxed);
                member.was_misled.store(true, Ordering::Relaxed);
                cluster.restart_with(member, faults, time);
            }
        }
        Fault::Rot(node) => {
            // Bit rot must not follow an unrecovered power loss either: see `power_off`.
            let is_meant = |member: &&Arc<Member>| !member.has_lost_power.load(Ordering::Relaxed);
            if let Some(member) = cluster.find_to_harm(node).filter(is_meant) {
                cluster.rot(member);
            }
        }
        // The reserve of the smallest logs is less than one entry.
        Fault::ExpectDeletes(_) if cluster.tuning.snapshot_log_bytes < 50 << 10 => {}
        Fault::ExpectDeletes(limit) => {
            let kv_client = KvClient::new(&cluster.traffic.config)
                .map(|kv_client| kv_client.with_timeout(limit));
            // Reads must work too.
            let delete = |kv_client: &KvClient| {
                kv_client.get("progress").and_then(|_| kv_client.delete("progress"))
            };
            if let Err(error) = kv_client.and_then(|kv_client| delete(&kv_client)) {
                cluster.complain(format!("no key could be deleted within {limit:?}: {error}"));
            }
        }
        Fault::ExpectProgress(limit) => {
            if !write_within(cluster, limit) {
                cluster.complain(format!(
                    "no write succeeded within {limit:?}, though the scenario expects it"
                ));
            }
        }
        Fault::Transfer(to) => members::transfer(cluster, cluster.find(to)),
        Fault::Add(node) => members::add(cluster, cluster.find(node), true),
        Fault::AddLearner(node) => members::add(cluster, cluster.find(node), false),
        Fault::Remove(node) => members::remove(cluster, cluster.find(node)),
        Fault::Wipe(node) => members::wipe(cluster, node),
        Fault::Clock(node, ahead_ms, drift_ppm) => {
            let member = cluster.find(node);
            if !CLOCK_NEAR_MS.contains(&ahead_ms) {
                cluster
                    .far_clocks
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push((member.id, ahead_ms > 0));
            }
            member.host.set_clock(ahead_ms, drift_ppm);
        }
    }
}

/// Disrupts each new leader right after its election, when the most work is in flight.
fn churn(cluster: &Arc<Cluster>, time: Duration) {
    let cluster = Arc::clone(cluster);
    let until = cluster.world.now() + time;
    let mut random = cluster.world.random(&format!("churn until {until:?}"));
    squall_hook::spawn(move || {
        // Start with the current leader.
        let mut term = cluster.checker.term().saturating_sub(1);
        loop {
            let election =
                cluster.checker.wait_for_election(term, until.saturating_sub(cluster.world.now()));
            let Some((next, leader)) = election.filter(|_| !cluster.is_calm()) else { return };
            term = next;
            let (member, leader) = (cluster.find(Target::Node(leader)), Target::Node(leader));
            let pause = random.duration(Duration::from_millis(10)..Duration::from_millis(1_000));
            match (random.below(4), member.process()) {
                (0, Some(process)) => process.kill_after(random.below(100), Counted::Calls),
                (1, _) => cluster.unplug_in_call(member, random.below(60), Counted::Calls, pause),
                (2, _) => {
                    cluster.unplug_in_call(member, random.below(10), Counted::DiskCalls, pause)
                }
                _ => make(&cluster, Fault::Isolate(leader, pause)),
            }
        }
    });
}

/// Ends all faults and requires progress: first from a random majority, then from all nodes.
fn calm_down(cluster: &Arc<Cluster>) -> Vec<String> {
    let world = &cluster.world;
    let mut random = world.random("majority");
    world.note("the faults are over; a majority must get on with it");
    cluster.calm.store(true, Ordering::Relaxed);
    world.mend_all();
    for member in &cluster.members {
        member.host.set_disk_faults(DiskFaults::default());
        if !member.host.is_up() {
            member.host.power_on();
        }
        if let Some(process) = member.process() {
            process.spare();
            process.resume();
        }
    }
    if !members::settle(cluster, RECOVERY_MAX) {
        return vec![format!(
            "a change of members without faults did not end within {RECOVERY_MAX:?}"
        )];
    }
    let mut voters = cluster.voters();
    random.shuffle(&mut voters);
    // A node that lost entries, also by a misdirected read, may rightly refuse its only peer a
    // vote.
    voters.sort_by_key(|member| cluster.is_sound(member));
    let (others, majority) = voters.split_at((voters.len() - 1) / 2);
    let some: Vec<&Host> = others.iter().map(|member| &member.host).collect();
    let rest: Vec<&Host> = majority.iter().map(|member| &member.host).collect();
    world.separate(&some, &rest);
    let ids = |members: &[&Arc<Member>]| members.iter().map(|member| member.id).collect::<Vec<_>>();
    world.note(format!("nodes {:?} are on their own, without {:?}", ids(majority), ids(others)));
    let began = world.now();
    if !write_within(cluster, RECOVERY_MAX) {
        return vec![format!("a majority without faults did no write within {RECOVERY_MAX:?}")];
    }
    let took = world.now() - began;
    // With tiny append limits a lagging node would never catch up under load.
    cluster.traffic.stop.store(true, Ordering::Relaxed);
    world.note(format!("a majority writes again after {took:?}; now all nodes"));
    world.mend_all();
    let until = world.now() + CATCH_UP_MAX;
    loop {
        let known = cluster.checker.applied();
        let membership = cluster.checker.membership();
        let belongs = |member: &&Arc<Member>| {
            membership.as_ref().is_none_or(|known| known.contains(member.id))
                && !member.is_retired()
        };
        let working = cluster.members.iter().filter(belongs);
        let applied: Vec<(NodeId, Option<u64>)> =
            working.map(|member| (member.id, known.get(&member.id).copied())).collect();
        let first = applied.first().and_then(|(_, index)| *index);
        if first.is_some() && applied.iter().all(|(_, index)| *index == first) {
            world.note(format!("all nodes are at entry {}", first.unwrap_or(0)));
            return Vec::new();
        }
        if world.now() > until {
            return vec![format!(
                "the nodes are at different entries for {CATCH_UP_MAX:?}: {applied:?}"
            )];
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Retries refused writes: a node needs a second to notice that its disk has free space again.
fn write_within(cluster: &Cluster, limit: Duration) -> bool {
    let Ok(kv_client) =
        KvClient::new(&cluster.traffic.config).map(|kv_client| kv_client.with_timeout(limit))
    else {
        return false;
    };
    let began = cluster.world.now();
    while kv_client.put("progress", "1").is_err() {
        if cluster.world.now() - began > limit {
            return false;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    cluster.world.now() - began <= limit
}
