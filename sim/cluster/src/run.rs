//! One run: the cluster is started, clients work while the plan's faults come, then the faults stop and a majority must get on with it, and
//! in the end everything that was seen is checked.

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
/// How long a majority may take to do a write once nothing goes wrong any more: some elections, and the clients' own pauses.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// How long all nodes together may take to be at the same entry.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// How long an orderly stop may take, also on a node that is cut off: the supervisor of a local
/// cluster kills it then.
const STOP_MAX: Duration = Duration::from_secs(15);

/// What to run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The kinds of faults.
    pub profile: Profile,
    /// How long clients work and faults come, in simulated time.
    pub length: Duration,
    /// How many nodes.
    pub nodes: u64,
    /// These faults and no others.
    pub steps: Option<Vec<Step>>,
    /// Every event becomes a line of the timeline.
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

/// What came of a run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// What is wrong; empty if all is well.
    pub failures: Vec<String>,
    /// The faults that were planned.
    pub steps: Vec<Step>,
    /// The digest of everything that happened.
    pub digest: u64,
    /// How many events are in it.
    pub events: u64,
    /// Operations of clients that returned, and those of which nobody knows.
    pub operations: (u64, u64),
    /// Keys whose history the search for an order gave up.
    pub undecided: usize,
    /// Terms that had a leader.
    pub elections: usize,
    /// How much time passed in the world.
    pub simulated: Duration,
    /// How often each kind of fault was made.
    pub faults: BTreeMap<&'static str, u64>,
    /// What happened, for people.
    pub timeline: Vec<Line>,
}

/// The faults that a seed brings.
pub fn steps_of(seed: u64, options: &Options) -> Vec<Step> {
    let drawn =
        || draw(options.profile, options.nodes, options.length, &mut Random::new(seed, "plan"));
    options.steps.clone().unwrap_or_else(drawn)
}

/// Makes the run of a seed.
pub fn run(seed: u64, options: &Options) -> Report {
    squall_sim::log_to_timeline(log::LevelFilter::Info);
    let steps = steps_of(seed, options);
    let mut random = Random::new(seed, "conditions");
    let conditions = Conditions {
        // Of one room, or of several towns: there two candidates often stand at the same time.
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
    // The power would have to fail within a few calls to show the harm.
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

/// How a machine's service manager starts the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// With the others, as the configuration file has them.
    Bootstrap,
    /// To wait until the cluster takes it in.
    Joining,
    /// Not at all: it belongs to no cluster.
    Not,
}

/// A node's machine, and the program that runs there.
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) host: Host,
    process: Mutex<Option<Process>>,
    start: Mutex<Start>,
    /// Its removal was asked for.
    pub(crate) leaves: AtomicBool,
    /// Its disk was replaced by an empty one while it was a member.
    pub(crate) wiped: AtomicBool,
    /// A bit of what it has on its disk was flipped.
    pub(crate) rotten: AtomicBool,
    /// Its machine has lost its power, and it has not read its disk since.
    has_lost_power: AtomicBool,
    /// What it reads may be something else.
    misled: AtomicBool,
    /// It was ever misled: files from a repair may remain.
    was_misled: AtomicBool,
    /// It has refused its rotten data, or was refused without data; until somebody repairs it, it stays away.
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

    /// Not everything that it has acknowledged is there.
    pub(crate) fn is_harmed(&self) -> bool {
        self.is_lost() || self.misled.load(Ordering::Relaxed)
    }

    /// Nothing is expected of it but that it does no harm.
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

/// Everything that the activities of a scenario share.
pub(crate) struct Cluster {
    pub(crate) world: World,
    /// All machines, those that are no members now among them.
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) clients: Vec<Host>,
    /// The cluster as its founders' configuration files have it.
    pub(crate) bootstrap: ClusterConfig,
    tuning: Tuning,
    pub(crate) checker: Arc<Checker>,
    pub(crate) traffic: Arc<Traffic>,
    /// Nothing goes wrong any more.
    calm: AtomicBool,
    /// Who changes the members, one change at a time; true if the outcome of the last one is not known.
    pub(crate) operator: Mutex<bool>,
    /// What the plan expected and did not come.
    unexpected: Mutex<Vec<String>>,
    /// The clocks that were ever far off: each node with whether its clock was ahead.
    far_clocks: Mutex<Vec<(NodeId, bool)>>,
    has_lasting_key: AtomicBool,
    /// The plan stops nodes in order. Other runs save the polling for that.
    has_stops: bool,
}

/// What differs between the clusters of two seeds.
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
    // Below what a file may say: snapshots and compaction must happen all the time.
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
        // After a restart of all nodes a clock that is behind may set the time; one that is ahead never does.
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

/// Starts a node whenever its machine has power and it does not run, as an operating system's service manager does.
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
            // The file of a node that joins names all that there are: until it has the log, it knows its leader from there.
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

/// Whether a node stopped because what it has on its disk cannot be what it wrote there.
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
    /// A node says that its data are bad. If nothing was done to them, that is a bug. Rotten, they stay so; misread, they may be fine.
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

    /// A crash alone never leaves a log that needs repair. A repair that loses nothing would hide it.
    fn check_no_repair(&self, member: &Member) {
        let is_excused = member.is_harmed() || member.was_misled.load(Ordering::Relaxed);
        if !is_excused && member.host.files("/data").iter().any(|file| file.ends_with(".damaged")) {
            self.complain(format!(
                "node {} has repaired a log that no fault has damaged",
                member.id
            ));
        }
    }

    /// A node was told that it does not belong to the cluster, and stays away.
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
        // Whatever it has on its disk, it is not started again.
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

    /// Whether a member has all that it has acknowledged.
    pub(crate) fn is_sound(&self, member: &Member) -> bool {
        !member.is_harmed() && !self.checker.is_below_vote_floor(member.id)
    }

    /// Whether a node must serve clients once the faults are over.
    pub(crate) fn must_serve(&self, member: &Member) -> bool {
        self.voters().iter().any(|voter| voter.id == member.id)
            && !(member.is_lost() || member.is_retired() || member.leaves.load(Ordering::Relaxed))
    }

    /// Stops a node in order when the plan says so.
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

    /// Who votes, as far as anybody knows.
    pub(crate) fn voters(&self) -> Vec<&Arc<Member>> {
        let membership = self.checker.membership();
        let votes = |member: &&Arc<Member>| match &membership {
            Some(membership) => membership.stays_voter(member.id),
            None => self.bootstrap.node(member.id).is_ok(),
        };
        self.members.iter().filter(votes).collect()
    }

    /// The node to harm, if it may be: of every acknowledged entry a majority has a copy, and only as long as a minority is harmed must one
    /// of the good ones be found in every majority.
    /// And not while members change, because then two majorities count.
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

    /// Does something later, unless everything has calmed down by then.
    fn later(self: &Arc<Self>, after: Duration, undo: impl FnOnce(&Self) + Send + 'static) {
        let cluster = Arc::clone(self);
        squall_hook::spawn(move || {
            std::thread::sleep(after);
            if !cluster.calm.load(Ordering::Relaxed) {
                undo(&cluster);
            }
        });
    }

    /// Cuts ways between nodes for a time.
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

    /// Cuts the ways between all clients and a node. What they have sent arrives when the time is up.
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

    /// Of nodes and of clients: what a client has sent may arrive when it has long asked somebody else, and gone on.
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

    /// Not a rotten one: what proves that a record was synced need not be synced itself, and without it a rotten record at the end cannot
    /// be told from one that was never finished.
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
        // Not before it has happened.
        squall_hook::spawn(move || {
            process.wait();
            member.has_lost_power.store(true, Ordering::Relaxed);
            std::thread::sleep(time);
            member.host.power_on();
        });
    }

    /// Has a node read its data again, from a disk with these faults.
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

/// Makes a fault.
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
            // Nor one that has lost its power and did not start since, for the same reason as in `unplug`.
            let is_meant = |member: &&Arc<Member>| !member.has_lost_power.load(Ordering::Relaxed);
            if let Some(member) = cluster.find_to_harm(node).filter(is_meant) {
                cluster.rot(member);
            }
        }
        // What the smallest logs keep in reserve is less than a single entry.
        Fault::ExpectDeletes(_) if cluster.tuning.snapshot_log_bytes < 50 << 10 => {}
        Fault::ExpectDeletes(limit) => {
            let kv_client = KvClient::new(&cluster.traffic.config)
                .map(|kv_client| kv_client.with_timeout(limit));
            // A read first: what was written must be there, too.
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

/// Harms whoever is elected, while it begins to lead: when more is under way between nodes and disks than at any other time.
fn churn(cluster: &Arc<Cluster>, time: Duration) {
    let cluster = Arc::clone(cluster);
    let until = cluster.world.now() + time;
    let mut random = cluster.world.random(&format!("churn until {until:?}"));
    squall_hook::spawn(move || {
        // Whoever leads now is the first.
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

/// Ends all faults, and demands progress: first of a random majority, then of all.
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
    // A node that lost entries, also by a misdirected read, may rightly refuse its only peer a vote.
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
    // A node that was away writes its log in pieces of a few entries here, and would follow for ever if more came all the time.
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

/// Tries again when it is refused: nodes whose disks were full a moment ago take a second to find out that they have room.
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
