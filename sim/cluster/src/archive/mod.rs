//! Runs the real archiver against a bucket in memory, and injects the faults of both.
//!
//! It copies the bucket at random moments. `restores.rs` checks the copies at the end of the run,
//! when the replicas' state after every entry is known.

mod bucket;
mod cuts;
mod restores;

use self::bucket::{LATENCY_MAX, MemoryBucket, Objects, Outage};
use self::restores::Restorer;
use crate::checker::{Checker, unix_ms};
use crate::lock;
use crate::plan::ArchiveFault;
use crate::workloads::Lists;
use squall_api::partitions::GroupId;
use squall_archive::envelope::Key;
use squall_archive::{
    Archive, ArchiveError, Archiver, Catalog, LogName, Point, Retention, Schedule,
};
use squall_client::admin_client::ClusterSource;
use squall_kvserver::config::ClusterConfig;
use squall_sim::{Host, Process, World};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, sleep};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the archive to reach the present without faults. Snapshots back off for up to 2 min.
const CATCH_UP_MAX: Duration = Duration::from_secs(150);

/// Whether the hosts' clocks show the same time throughout a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clocks {
    Right,
    Faulty,
}

pub struct Backups {
    world: World,
    config: ClusterConfig,
    nodes: Vec<Host>,
    /// The host of the archiver which is always restarted, and that of all others.
    hosts: [Host; 2],
    process: Mutex<Option<Process>>,
    bucket: MemoryBucket,
    key: Option<Key>,
    schedule: Schedule,
    /// The bucket's content at several moments, in order.
    copies: Mutex<Vec<(Duration, Objects)>>,
    faults_ended: AtomicBool,
    /// When a second archiver has first run.
    second_archiver_at: OnceLock<Duration>,
    failures: Mutex<Vec<String>>,
}

impl Backups {
    pub fn start(world: &World, config: &ClusterConfig, nodes: &[Host]) -> Arc<Self> {
        let mut random = world.random("backups");
        let schedule = Schedule {
            log_every: Duration::from_millis(*random.choice(&[150, 500, 1_500])),
            snapshot_every: Duration::from_secs(*random.choice(&[2, 5, 15])),
            retention: Retention {
                age: Duration::from_secs(*random.choice(&[0, 6, 20])),
                snapshots: random.index(3) + 1,
            },
        };
        let key = random.chance(0.3).then(|| {
            std::fs::write("/key", "5a".repeat(32)).expect("the scenario's disk has no faults");
            Key::from_file("/key".as_ref()).expect("the key is well-formed")
        });
        world.note(format!("{schedule:?}, {key:?}"));
        let backups = Arc::new(Self {
            world: world.clone(),
            config: config.clone(),
            nodes: nodes.to_vec(),
            hosts: ["archiver1", "archiver2"].map(|name| world.add_host(name)),
            process: Mutex::default(),
            bucket: MemoryBucket::new(world),
            key,
            schedule,
            copies: Mutex::default(),
            faults_ended: AtomicBool::new(false),
            second_archiver_at: OnceLock::new(),
            failures: Mutex::default(),
        });
        backups.spawn(Self::supervise);
        backups.spawn(move |backups| {
            while !backups.faults_ended.load(Relaxed) {
                sleep(random.duration(Duration::ZERO..Duration::from_secs(6)));
                backups.copy_bucket();
            }
        });
        backups
    }

    pub fn inject(self: &Arc<Self>, fault: ArchiveFault) {
        let mut random = self.world.random(&format!("{fault} at {:?}", self.world.now()));
        let set_outage = |outage, time, name| {
            self.world.count_fault(name);
            self.bucket.set_outage(outage, time);
        };
        match fault {
            ArchiveFault::Kill => self.kill(),
            ArchiveFault::KillIn(call) => self.spawn(move |backups| {
                backups.bucket.wait_for(call);
                sleep(random.duration(Duration::ZERO..3 * LATENCY_MAX));
                backups.world.count_fault("kill in a request to the bucket");
                backups.kill();
            }),
            ArchiveFault::Pause(time) => {
                let Some(process) = self.process() else { return };
                process.pause();
                self.later(time, move |_| process.resume());
            }
            ArchiveFault::Isolate(time) => {
                self.world.count_fault("archiver isolated");
                self.world.partition(&[&self.hosts[0]], &Vec::from_iter(&self.nodes));
                self.later(time, |Self { world, nodes, hosts: [host, _], .. }| {
                    for node in nodes {
                        world.heal(host, node);
                        world.heal(node, host);
                    }
                });
            }
            ArchiveFault::Second(time) => {
                self.world.count_fault("second archiver");
                self.second_archiver_at.get_or_init(|| self.world.now());
                let process = self.start_archiver(&self.hosts[1]);
                self.later(time, move |_| process.kill());
            }
            ArchiveFault::Failing(time) => {
                set_outage(Outage::Failing(*random.choice(&[0.3, 1.0])), time, "failing bucket");
            }
            ArchiveFault::Stalling(time) => set_outage(Outage::Stalling, time, "stalling bucket"),
            ArchiveFault::Unresponsive(time) => {
                set_outage(Outage::Unresponsive, time, "unresponsive bucket");
            }
        }
    }

    pub fn end_faults(&self) {
        self.faults_ended.store(true, Relaxed);
        self.bucket.end_outage();
    }

    /// Requires the archive to reach the present, and restores from all copies. Returns the
    /// violations. The cluster must have recovered.
    pub fn finish(
        self: &Arc<Self>,
        checker: &Arc<Checker>,
        clocks: Clocks,
        lists: Option<Arc<Lists>>,
    ) -> Vec<String> {
        let end_of = |group: &Arc<Checker>| {
            (group.partition().group, group.applied().into_values().max().unwrap_or(0))
        };
        let applied = Vec::from_iter(checker.partitions().iter().chain([checker]).map(end_of));
        let now = || match clocks {
            Clocks::Right => Point::At(unix_ms()),
            Clocks::Faulty => Point::Latest,
        };
        let (mut present, mut may_be_in_gap) = (now(), true);
        let until = self.world.now() + CATCH_UP_MAX;
        while let Err(error) = self.reaches(present, &applied) {
            // The gap from a fault lasts until the next snapshot, which may follow the present.
            if may_be_in_gap && self.is_beyond(present) {
                (present, may_be_in_gap) = (now(), false);
            } else if self.has_expired(present) {
                // A short retention has deleted it between two attempts.
                present = now();
            }
            if self.world.now() > until {
                self.fail(format!("the archive lags {CATCH_UP_MAX:?} after the faults: {error}"));
                break;
            }
            sleep(Duration::from_millis(200));
        }
        self.copy_bucket();
        let (copies, states) = (std::mem::take(&mut *lock(&self.copies)), checker.all_states());
        let (retention, second_at) =
            (self.schedule.retention, self.second_archiver_at.get().copied());
        let restorer = Restorer::new(&self.world, states, retention, clocks, second_at, lists);
        for name in self.bucket.all_names().iter().filter_map(|name| LogName::parse(name)) {
            if let Err(violation) = restorer.check_complete(name.group, name.last, name.until_ms) {
                return vec![format!("{name} is wrongly named: {violation}")];
            }
        }
        let backups = Arc::clone(self);
        let restore = move || {
            let archives = copies.into_iter().map(|(at, objects)| (at, backups.open(objects)));
            if let Err(violation) = restorer.check(archives.collect()) {
                backups.fail(violation);
            }
        };
        self.world.add_host("restorer").start("restorer", restore).wait();
        lock(&self.failures).clone()
    }

    fn reaches(&self, point: Point, ends: &[(GroupId, u64)]) -> Result<(), ArchiveError> {
        let (lineage, none) = (self.open(self.bucket.objects()).lineage(None)?, Catalog::default());
        for (group, index) in ends {
            let catalog = lineage.catalog(*group).unwrap_or(&none);
            catalog.locate(point)?;
            if catalog.last_index() < *index {
                catalog.locate(Point::Before { index: index + 1, request: None })?;
            }
        }
        Ok(())
    }

    /// Whether the archive can restore a later time than `point`.
    fn is_beyond(&self, point: Point) -> bool {
        let lineage = self.open(self.bucket.objects()).lineage(None);
        let newest_ms = lineage.ok().and_then(|lineage| lineage.newest_ms());
        matches!((point, newest_ms), (Point::At(ms), Some(newest_ms)) if newest_ms > ms)
    }

    /// Whether `point` is older than the retention's age, and the archive has only later times.
    fn has_expired(&self, point: Point) -> bool {
        let Point::At(ms) = point else { return false };
        let is_old = ms + self.schedule.retention.age.as_millis() as u64 <= unix_ms();
        let lineage = self.open(self.bucket.objects()).lineage(None);
        let oldest_ms = lineage.ok().and_then(|lineage| Some(*lineage.times_ms().first()?.start()));
        is_old && oldest_ms.is_some_and(|oldest_ms| oldest_ms > ms)
    }

    fn open(&self, objects: Objects) -> Archive {
        Archive::new(Box::new(MemoryBucket::copy_of(&self.world, objects)), self.key.clone())
    }

    fn copy_bucket(&self) {
        let copy = (self.world.now(), self.bucket.objects());
        lock(&self.copies).push(copy);
    }

    /// Restarts the archiver whenever it has ended, like a service manager.
    fn supervise(self: &Arc<Self>) {
        let mut random = self.world.random("supervisor of the archiver");
        loop {
            sleep(random.duration(2 * LATENCY_MAX..Duration::from_millis(1_500)));
            // What a kill has left.
            if !self.faults_ended.load(Relaxed) {
                self.copy_bucket();
            }
            let process = self.start_archiver(&self.hosts[0]);
            *lock(&self.process) = Some(process.clone());
            process.wait();
        }
    }

    fn start_archiver(self: &Arc<Self>, host: &Host) -> Process {
        let backups = Arc::clone(self);
        host.start("archiver", move || {
            if let Err(error) = backups.archive() {
                backups.fail(format!("the archiver gives up: {error}"));
            }
        })
    }

    /// Does what `kvctl backup run` does.
    fn archive(&self) -> Result<(), ArchiveError> {
        let source = || ClusterSource::new(&self.config, TIMEOUT);
        let archiver = loop {
            let archive = Archive::new(Box::new(self.bucket.clone()), self.key.clone());
            match Archiver::open(archive, self.schedule, &mut source()) {
                Err(error) if error.is_transient() => sleep(Duration::from_secs(1)),
                opened => break opened?,
            }
        };
        let archiver = archiver.with_idle_pauses(Box::new(|_| true));
        thread::scope(|scope| {
            scope.spawn(|| archiver.upload_log());
            scope.spawn(|| archiver.keep_snapshots(&mut source()));
            scope.spawn(|| {
                let source_of = |group| ClusterSource::of_group(&self.config, TIMEOUT, group);
                if let Err(error) = archiver.follow_partitions(&source_of) {
                    self.fail(format!("the archiver gives up: {error}"));
                }
            });
            archiver.follow_log(&mut source())
        })
    }

    fn process(&self) -> Option<Process> {
        lock(&self.process).clone()
    }

    fn kill(&self) {
        if let Some(process) = self.process().filter(|_| !self.faults_ended.load(Relaxed)) {
            process.kill();
        }
    }

    fn spawn(self: &Arc<Self>, task: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let backups = Arc::clone(self);
        squall_hook::spawn(move || task(&backups));
    }

    fn later(self: &Arc<Self>, after: Duration, undo: impl FnOnce(&Self) + Send + 'static) {
        self.spawn(move |backups| {
            sleep(after);
            undo(backups);
        });
    }

    fn fail(&self, text: String) {
        let mut failures = lock(&self.failures);
        if !failures.contains(&text) {
            failures.push(text);
        }
    }
}
