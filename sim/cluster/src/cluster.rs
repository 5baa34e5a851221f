//! The shared state of a run: its nodes, their service manager, and the fault atlas, which limits
//! disk damage so that a good copy of all acknowledged data survives.

use crate::archive::Backups;
use crate::checker::Checker;
use crate::clients::Traffic;
use crate::clocks::FarClocks;
use crate::expectations::{CLUSTER_PORT, SENTINEL_PORT};
use crate::placement::{self, Parties, Placement};
use crate::plan::Target;
use crate::replicas::Foreign;
use crate::tiers::{self, DiskTrouble, Limits};
use crate::workloads::Kind;
use crate::{lock, sites};
use squall_kvserver::config::ClusterConfig;
use squall_kvserver::node::{FixedWorkers, Node, NodeError, NodeOptions};
use squall_raft::RaftError;
use squall_raft::core::types::NodeId;
use squall_raft::group::Observer;
use squall_raft::snapshot::SnapshotError;
use squall_raft::wal::WalError;
use squall_sim::{DiskFaults, Host, Process, World};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

/// Time for a graceful stop, even of an isolated node. The real supervisor then kills the node.
const STOP_MAX: Duration = Duration::from_secs(15);
/// Each has its own bundles and sessions, although the simulation has one real worker.
const RESTLESS_WORKERS: NonZeroUsize = NonZeroUsize::new(3).unwrap();

/// How the service manager starts a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// As an initial member.
    Bootstrap,
    /// With `--join`.
    Joining,
    /// The host is a spare, or its node was removed.
    Not,
}

/// A node's host and process. The flags are its part of the fault atlas.
pub struct Member {
    pub id: NodeId,
    pub host: Host,
    process: Mutex<Option<Process>>,
    start: Mutex<Start>,
    /// How many processes it has had.
    pub starts: AtomicU64,
    /// The limit of its latest process.
    pub hot_bytes_max: AtomicU64,
    /// The disk's current faults, and what it has had since the latest start.
    disk: Mutex<(DiskFaults, DiskTrouble)>,
    /// The operator has requested its removal.
    pub leaves: AtomicBool,
    /// Its disk was replaced by an empty one while it was a member.
    pub wiped: AtomicBool,
    /// Its host was lost for good, with its disk.
    pub is_gone: AtomicBool,
    /// Its data are from a backup that the other nodes did not get.
    pub is_foreign: AtomicBool,
    /// Its disk has a flipped bit or an unreadable sector.
    pub rotten: AtomicBool,
    /// That damage is only in cold values or the journal, so the node must not reject its data.
    pub must_repair: AtomicBool,
    /// Its disk has had any fault in this run, other than being slow.
    pub had_disk_faults: AtomicBool,
    /// It lost power and has not recovered its log since.
    pub has_lost_power: AtomicBool,
    /// Its reads may be misdirected.
    pub misreads: AtomicBool,
    /// It has had misdirected reads, so files from a repair may remain.
    pub has_misread: AtomicBool,
    /// It rejected its corrupt data, or the cluster rejected it. It stays down until replaced.
    pub retired: AtomicBool,
    pub must_stop: AtomicBool,
    /// Its state was changed once, so it may discard it.
    pub has_diverged: AtomicBool,
    /// The checker knows the state of its disk for this start, and the node has yet to read it.
    pub is_starting: AtomicBool,
}

impl Member {
    pub fn new(id: NodeId, host: Host, start: Start) -> Self {
        let no = || AtomicBool::new(false);
        let (process, start) = (Mutex::new(None), Mutex::new(start));
        Self {
            id,
            host,
            process,
            start,
            starts: AtomicU64::new(0),
            hot_bytes_max: AtomicU64::new(0),
            disk: Mutex::default(),
            leaves: no(),
            wiped: no(),
            is_gone: no(),
            is_foreign: no(),
            rotten: no(),
            must_repair: no(),
            had_disk_faults: no(),
            has_lost_power: no(),
            misreads: no(),
            has_misread: no(),
            retired: no(),
            must_stop: no(),
            has_diverged: no(),
            is_starting: no(),
        }
    }

    /// Returns whether the node may lack acknowledged data.
    pub fn is_damaged(&self) -> bool {
        self.is_lost() || self.misreads.load(Relaxed)
    }

    /// Returns whether the node is exempt from liveness checks.
    pub fn is_lost(&self) -> bool {
        [&self.rotten, &self.wiped, &self.is_gone, &self.is_foreign]
            .iter()
            .any(|is| is.load(Relaxed))
    }

    pub fn start(&self) -> Start {
        *lock(&self.start)
    }

    pub fn is_retired(&self) -> bool {
        self.retired.load(Relaxed)
    }

    pub fn set_start(&self, start: Start) {
        *lock(&self.start) = start;
    }

    pub fn set_disk_faults(&self, faults: DiskFaults) {
        self.host.set_disk_faults(faults);
        let errors =
            faults.read_error + faults.misdirected_read + faults.write_error + faults.sync_error;
        self.had_disk_faults.fetch_or(errors > 0.0 || faults.capacity_bytes < u64::MAX, Relaxed);
        let mut disk = lock(&self.disk);
        *disk = (faults, disk.1.with(&faults));
    }

    /// Returns what its disk has had since the latest start.
    pub fn disk_trouble(&self) -> DiskTrouble {
        lock(&self.disk).1
    }

    fn note_start(&self, hot_bytes_max: u64) {
        self.starts.fetch_add(1, Relaxed);
        self.hot_bytes_max.store(hot_bytes_max, Relaxed);
        let mut disk = lock(&self.disk);
        disk.1 = DiskTrouble::default().with(&disk.0);
    }

    pub fn kill(&self) {
        if let Some(process) = self.process() {
            process.kill();
        }
    }

    pub fn process(&self) -> Option<Process> {
        lock(&self.process).clone()
    }
}

/// The state that the tasks of a run share.
pub struct Cluster {
    pub world: World,
    /// All node hosts, including spares.
    pub members: Vec<Arc<Member>>,
    pub clients: Vec<Host>,
    /// The configuration file of the initial members.
    pub bootstrap: ClusterConfig,
    pub tuning: Tuning,
    pub limits: Limits,
    pub checker: Arc<Checker>,
    pub traffic: Arc<Traffic>,
    /// `None` unless the plan has faults of the archive.
    pub backups: Option<Arc<Backups>>,
    /// The fault phase is over.
    pub faults_ended: AtomicBool,
    /// Serializes membership changes. True if the outcome of the last one is unknown.
    pub operator: Mutex<bool>,
    /// Each request for a split or for a change of the layout holds it for reading.
    pub requests: RwLock<()>,
    /// `None` unless the plan has splits, or steps of the layout.
    pub placement: Option<Placement>,
    pub parties: Mutex<Parties>,
    /// The key `partitions` of the configuration.
    pub partitions: u64,
    /// Failed expectations about nodes and progress.
    pub unexpected: Mutex<Vec<String>>,
    /// The plan has wrong clocks.
    pub sets_clocks: bool,
    pub far_clocks: Mutex<FarClocks>,
    pub has_lasting_key: AtomicBool,
    /// The plan has graceful stops. Other runs skip the polling for them.
    pub has_stops: bool,
    /// The members that `bootstrap` lacks are a standby site.
    pub has_standby: bool,
    /// The nodes open the Sentinel port and the cluster port.
    pub has_discovery_ports: bool,
}

/// Server settings that vary by seed. Their `Debug` text is part of the digest.
#[derive(Debug, Clone, Copy)]
pub struct Tuning {
    pub snapshot_log_bytes: u64,
    pub snapshot_log_percent: u64,
    pub append_bytes_max: Option<usize>,
    pub log_keep_bytes: Option<u64>,
    pub lease_reads: bool,
    pub has_tiny_limits: bool,
    pub scrub_interval_ms: u64,
    pub compare_interval_ms: u64,
    pub workload: Kind,
}

impl Cluster {
    /// Handles a node that rejects its data. Bit rot is permanent, a misdirected read is not, and
    /// any other cause is a bug.
    fn note_refusal(&self, member: &Member, error: &NodeError) {
        let is_rotten = member.rotten.load(Relaxed);
        if is_rotten && member.must_repair.load(Relaxed) && !member.has_misread.load(Relaxed) {
            self.fail(format!("node {} does not repair its data: {error}", member.id));
        }
        if is_rotten {
            member.retired.store(true, Relaxed);
            self.world.note(format!("node {} is retired", member.id));
        } else if !member.misreads.load(Relaxed) {
            self.fail(format!("node {} rejects undamaged data: {error}", member.id));
        }
    }

    /// A crash alone never leaves a log that needs repair. A repair that loses nothing would hide
    /// it.
    fn check_no_repair(&self, member: &Member) {
        let is_excused = member.is_damaged() || member.has_misread.load(Relaxed);
        if !is_excused && member.host.files("/data").iter().any(|file| file.ends_with(".damaged")) {
            self.fail(format!("node {} repaired an undamaged log", member.id));
        }
    }

    /// Handles a node that exits because it is not a member.
    fn note_removal(&self, member: &Member) {
        if member.leaves.load(Relaxed) {
            member.set_start(Start::Not);
        } else if !member.wiped.load(Relaxed) {
            self.fail(format!("node {} was rejected, but never removed", member.id));
        }
        member.retired.store(true, Relaxed);
        // It never restarts with this disk.
        self.checker.forgets(member.id);
        self.world.note(format!("node {} is no member any more", member.id));
    }

    pub fn fail(&self, text: String) {
        let mut unexpected = lock(&self.unexpected);
        if !unexpected.contains(&text) {
            unexpected.push(text);
        }
    }

    pub fn faults_ended(&self) -> bool {
        self.faults_ended.load(Relaxed)
    }

    /// Returns whether a member has all entries that it acknowledged.
    pub fn is_healthy(&self, member: &Member) -> bool {
        !member.is_damaged() && !self.checker.is_recovering(member.id)
    }

    /// Returns whether a node must serve clients after the faults.
    pub fn must_serve(&self, member: &Member) -> bool {
        let serving = if self.placement.is_some() { self.working() } else { self.voters() };
        serving.iter().any(|other| other.id == member.id)
            && !(member.is_lost() || member.is_retired() || member.leaves.load(Relaxed))
    }

    fn stop_on_request(&self, member: &Member, node: &Node) {
        while !member.must_stop.swap(false, Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
        let began = self.world.now();
        node.stop();
        let took = self.world.now() - began;
        if took > STOP_MAX {
            self.fail(format!("node {} took {took:?} to stop", member.id));
        }
    }

    /// Returns the voters of the latest applied configuration.
    pub fn voters(&self) -> Vec<&Arc<Member>> {
        let membership = self.checker.membership();
        let votes = |member: &&Arc<Member>| match &membership {
            Some(membership) => membership.stays_voter(member.id),
            None => self.bootstrap.node(member.id).is_ok(),
        };
        self.members.iter().filter(votes).collect()
    }

    /// Returns the members that must reach the last entry after the faults.
    pub fn working(&self) -> Vec<&Arc<Member>> {
        let membership = self.checker.membership();
        let belongs = |member: &&Arc<Member>| {
            membership.as_ref().is_none_or(|known| known.contains(member.id))
                && !member.is_retired()
                && !member.is_foreign.load(Relaxed)
        };
        self.members.iter().filter(belongs).collect()
    }

    /// Returns whether a node is among the [working](Self::working) ones, and has power.
    pub fn is_working(&self, id: NodeId) -> bool {
        self.working().iter().any(|member| member.id == id && member.host.is_up())
    }

    /// Returns the number of a node's rack, from 1.
    pub fn rack_of(&self, id: NodeId) -> Option<u64> {
        Some((id - 1) % self.placement.as_ref()?.racks? + 1)
    }

    /// Returns whether no membership change is in progress or in doubt.
    pub fn is_operator_idle(&self) -> bool {
        self.operator.try_lock().is_ok_and(|in_doubt| !*in_doubt)
    }

    /// Returns whether every group of a layout keeps a healthy majority without these nodes.
    pub fn survives_without(&self, ids: &[NodeId]) -> bool {
        let is_absent = |member: &&Arc<Member>| {
            ids.contains(&member.id) || member.is_retired() || !self.is_healthy(member)
        };
        let absent = self.members.iter().filter(is_absent).map(|member| member.id);
        self.checker.survives(&Vec::from_iter(absent))
    }

    /// Returns whether a cluster with a layout can lose the data of these nodes. No other damaged
    /// node may be running, because the balancer can give it any partition.
    pub fn can_spare(&self, ids: &[NodeId]) -> bool {
        let is_safe = |member: &&Arc<Member>| ids.contains(&member.id) || self.is_healthy(member);
        self.checker.membership().is_some()
            && self.working().iter().all(is_safe)
            && self.survives_without(ids)
    }

    /// Returns the target if its disk may be damaged. Every majority has a good copy of each
    /// acknowledged entry only while a minority is damaged. No damage is allowed during a
    /// membership change, when two majorities count.
    pub fn find_to_damage(&self, target: Target) -> Option<&Arc<Member>> {
        let (member, voters) = (self.find(target), self.voters());
        let others =
            voters.iter().filter(|other| other.id != member.id && !self.is_healthy(other)).count();
        let is_spare = match self.placement {
            Some(_) => self.can_spare(&[member.id]),
            None => others < (voters.len() - 1) / 2,
        };
        (is_spare && member.host.is_up() && self.is_operator_idle()).then_some(member)
    }

    pub fn find(&self, target: Target) -> &Arc<Member> {
        let leader = self.checker.leader();
        let is_selected = |member: &&Arc<Member>| match target {
            Target::Node(id) => member.id == id,
            Target::Leader => leader.is_none_or(|leader| member.id == leader),
            Target::Follower => leader != Some(member.id),
            role => placement::find_party(self, role) == Some(member.id),
        };
        self.members.iter().find(is_selected).unwrap_or(&self.members[0])
    }
}

/// Restarts a node whenever it is down and its host has power, like a service manager.
pub fn supervise(cluster: &Arc<Cluster>, member: &Arc<Member>) {
    let mut random = cluster.world.random(&format!("supervisor of node {}", member.id));
    let mut limits = cluster.world.random(&format!("limits of node {}", member.id));
    loop {
        let start = member.start();
        if !member.host.is_up() || member.is_retired() || start == Start::Not {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        }
        cluster.checker.starts(member.id);
        member.is_starting.store(true, Relaxed);
        let is_marked = member.host.files("/data").iter().any(|file| file.ends_with("/diverged"));
        if is_marked && !member.has_diverged.load(Relaxed) {
            cluster.fail(format!("node {} took its right state for a wrong one", member.id));
        }
        if member.is_damaged() || is_marked {
            cluster.checker.may_lack_entries(member.id);
        }
        let hot_bytes_max = cluster.limits.draw(member.id, &mut limits);
        member.note_start(hot_bytes_max);
        if cluster.limits.exist() {
            cluster.world.note(format!("node {} gets hot_bytes_max {hot_bytes_max}", member.id));
        }
        let restarts_itself = Arc::new(AtomicBool::new(false));
        let (inner, own) = (Arc::clone(cluster), Arc::clone(member));
        let restarts = Arc::clone(&restarts_itself);
        let process = member.host.start("node", move || {
            let observer: Arc<dyn Observer> = match own.is_foreign.load(Relaxed) {
                true => Arc::new(Foreign(Arc::downgrade(&inner))),
                false => inner.checker.clone(),
            };
            let options = NodeOptions {
                join: start == Start::Joining,
                observer: Some(observer),
                append_bytes_max: inner.tuning.append_bytes_max,
                log_keep_bytes: inner.tuning.log_keep_bytes,
            };
            // A joining node finds its leader in the file, so that must list all nodes.
            let lists_all = options.join || inner.has_standby;
            let config = if lists_all { &inner.traffic.config } else { &inner.bootstrap };
            let mut config = squall_kvserver::config::ConfigFile::from(config.clone());
            config.server.compare_interval_ms = inner.tuning.compare_interval_ms;
            config.server.snapshot_log_percent = inner.tuning.snapshot_log_percent;
            config.server.partitions = inner.partitions;
            config.server.hot_bytes_max = hot_bytes_max;
            config.cluster.settings.snapshot_log_bytes = tiers::log_bytes(&inner, hot_bytes_max);
            placement::configure(&inner, own.id, &mut config);
            if inner.has_discovery_ports {
                let node = config.server.nodes.entry(own.id).or_default();
                (node.sentinel_port, node.cluster_port) = (Some(SENTINEL_PORT), Some(CLUSTER_PORT));
            }
            if inner.has_standby {
                sites::configure(&inner, &mut config);
            }
            let started = Node::start_configured(&config, own.id, Path::new("/data"), options);
            let ended = started.and_then(|node| {
                own.has_lost_power.store(false, Relaxed);
                own.is_starting.store(false, Relaxed);
                inner.check_no_repair(&own);
                // Each run has nodes with one worker, and nodes whose connections keep moving.
                if own.id % 2 == 1 {
                    node.fix_workers(FixedWorkers::Restless(RESTLESS_WORKERS));
                }
                let node = Arc::new(node);
                let stopper = inner.has_stops.then(|| {
                    let (cluster, member, node) =
                        (Arc::clone(&inner), Arc::clone(&own), Arc::clone(&node));
                    squall_hook::spawn(move || cluster.stop_on_request(&member, &node))
                });
                let ended = node.wait();
                if let Some(error) = ended.as_ref().err().filter(|it| tiers::has_lost_values(it)) {
                    tiers::note_lost_values(&inner, &own, error);
                    // The real program stops in order, and then replaces itself.
                    node.stop();
                    restarts.store(true, Relaxed);
                }
                ended.map(|()| drop(stopper.map(|stopper| stopper.join())))
            });
            if let Err(error) = ended {
                log::error!("{error}");
                // Damage in a snapshot that has just arrived stops the node until its next start.
                let repairs_at_start = own.must_repair.load(Relaxed) && !error.is_permanent();
                if is_corruption(&error) && !repairs_at_start {
                    inner.note_refusal(&own, &error);
                } else if error.is_removed() {
                    inner.note_removal(&own);
                }
            }
        });
        *lock(&member.process) = Some(process.clone());
        process.wait();
        if restarts_itself.load(Relaxed) {
            continue;
        }
        let longest = if cluster.faults_ended.load(Relaxed) { 200 } else { 3_000 };
        std::thread::sleep(Duration::from_millis(random.below(longest)));
    }
}

/// Returns whether a node stopped because it found corrupt data.
fn is_corruption(error: &NodeError) -> bool {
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
                    | WalError::JournalLost { .. }
                    | WalError::JournalMissing { .. }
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
