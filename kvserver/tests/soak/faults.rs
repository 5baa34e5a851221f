//! Begins and ends random faults, several at a time, and writes each into `faults.log`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal;

use crate::backups::Backups;
use crate::harness::wall_clock::Time;
use crate::nodes::Nodes;

const TICK: Duration = Duration::from_millis(100);
/// A fault begins every 2.5 s on average.
const TICKS_PER_FAULT: u32 = 25;
/// With three replicas of each partition, two nodes can already take a quorum.
const FAULTS_AT_ONCE_MAX: usize = 3;
/// A majority of wrong clocks would rightly change the cluster's time.
const WRONG_CLOCKS_MAX: usize = 2;
pub const SPARED_NODES: [u64; 2] = [1, 2];

/// The processes that a round may kill.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kills {
    Any,
    /// Neither the [`SPARED_NODES`] nor the backup process.
    SpareSome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Kill,
    Pause,
    FullDisk,
    ClockAhead,
    ClockBehind,
    /// Takes no time: all nodes start again at once.
    KillOfAll,
    KillOfBackupProcess,
}

use Kind::*;

const KINDS: [Kind; 7] =
    [Kill, Pause, FullDisk, ClockAhead, ClockBehind, KillOfAll, KillOfBackupProcess];

impl Kind {
    fn weight(self) -> usize {
        match self {
            Kill | Pause => 6,
            FullDisk => 4,
            ClockAhead | ClockBehind => 2,
            KillOfAll | KillOfBackupProcess => 1,
        }
    }

    fn stops_node(self) -> bool {
        matches!(self, Kill | Pause)
    }

    fn sets_clock(self) -> bool {
        matches!(self, ClockAhead | ClockBehind)
    }
}

struct Fault {
    kind: Kind,
    /// Has no meaning for the kills of all nodes and of the backup process.
    node: u64,
    ends: Instant,
}

pub struct Faults {
    active: Vec<Fault>,
    counts: BTreeMap<Kind, usize>,
    log: File,
}

impl Faults {
    pub fn new(dir: &Path) -> Faults {
        let log = File::create(dir.join("faults.log")).unwrap();
        Faults { active: Vec::new(), counts: BTreeMap::new(), log }
    }

    pub fn count(&self) -> usize {
        self.counts.values().sum()
    }

    pub fn check_that_each_kind_occurred(&self) {
        println!("faults: {:?}", self.counts);
        assert_eq!(Vec::from_iter(self.counts.keys().copied()), KINDS);
    }

    /// Causes faults for `duration`, and then ends them all.
    pub fn run(
        &mut self,
        duration: Duration,
        kills: Kills,
        nodes: &mut Nodes,
        backups: &mut Backups,
    ) {
        let end = Instant::now() + duration;
        while Instant::now() < end || !self.active.is_empty() {
            thread::sleep(TICK);
            nodes.check_processes();
            backups.check_process();
            let now = Instant::now();
            for fault in Vec::from_iter(self.active.extract_if(.., |fault| fault.ends <= now)) {
                self.end(&fault, nodes, backups);
            }
            if now < end && fastrand::u32(..TICKS_PER_FAULT) == 0 {
                let node = fastrand::choice(nodes.cluster.ids()).unwrap();
                if let Some(kind) = self.draw_kind(node, kills) {
                    let ends = end.min(now + draw_duration(kind));
                    self.begin(Fault { kind, node, ends }, nodes, backups);
                }
            }
        }
    }

    /// Takes the kinds in turn at first, so that even a short run has each.
    fn draw_kind(&self, node: u64, kills: Kills) -> Option<Kind> {
        let possible = KINDS.into_iter().filter(|kind| self.is_possible(*kind, node, kills));
        let unseen = possible.clone().rfind(|kind| !self.counts.contains_key(kind));
        let weighted = possible.flat_map(|kind| vec![kind; kind.weight()]);
        unseen.or_else(|| fastrand::choice(Vec::from_iter(weighted)))
    }

    fn is_possible(&self, kind: Kind, node: u64, kills: Kills) -> bool {
        let all = || self.active.iter().map(|fault| fault.kind);
        let mut of_node = self.active.iter().filter(|it| it.node == node).map(|it| it.kind);
        let may_kill_any = kills == Kills::Any;
        let is_allowed = match kind {
            Kill if !may_kill_any && SPARED_NODES.contains(&node) => false,
            Kill | Pause => !of_node.any(Kind::stops_node),
            FullDisk => !of_node.any(|other| other == FullDisk),
            ClockAhead | ClockBehind => {
                !of_node.any(Kind::sets_clock)
                    && all().filter(|other| other.sets_clock()).count() < WRONG_CLOCKS_MAX
            }
            KillOfAll => may_kill_any && !all().any(Kind::stops_node),
            KillOfBackupProcess => may_kill_any && !all().any(|other| other == kind),
        };
        is_allowed && self.active.len() < FAULTS_AT_ONCE_MAX
    }

    fn begin(&mut self, fault: Fault, nodes: &mut Nodes, backups: &mut Backups) {
        self.note("begins", &fault);
        let node = fault.node;
        match fault.kind {
            Kill => nodes.cluster.kill_node(node),
            Pause => nodes.cluster.signal(node, Signal::SIGSTOP),
            FullDisk => nodes.disk(node).fill(),
            ClockAhead => nodes.clock(node).set(Time::Ahead),
            ClockBehind => nodes.clock(node).set(Time::Behind),
            KillOfAll => nodes.cluster.kill_all(),
            KillOfBackupProcess => backups.kill_process(),
        }
        *self.counts.entry(fault.kind).or_default() += 1;
        self.active.push(fault);
    }

    fn end(&mut self, fault: &Fault, nodes: &mut Nodes, backups: &mut Backups) {
        self.note("ends", fault);
        let node = fault.node;
        match fault.kind {
            Kill => nodes.start_node(node),
            Pause => nodes.cluster.signal(node, Signal::SIGCONT),
            FullDisk => nodes.disk(node).free(),
            ClockAhead | ClockBehind => nodes.clock(node).set(Time::Right),
            KillOfAll => nodes.cluster.ids().into_iter().for_each(|id| nodes.start_node(id)),
            KillOfBackupProcess => backups.start_process(),
        }
    }

    fn note(&mut self, verb: &str, Fault { kind, node, .. }: &Fault) {
        let time = humantime::format_rfc3339_millis(SystemTime::now());
        let subject = match kind {
            KillOfAll | KillOfBackupProcess => format!("{kind:?}"),
            _ => format!("{kind:?} of node {node}"),
        };
        writeln!(self.log, "{time} {subject} {verb}").unwrap();
    }
}

/// Some faults end before an election, and some outlast `lost_after_ms`.
fn draw_duration(kind: Kind) -> Duration {
    let most_ms = fastrand::choice([500, 3_000, 10_000, 25_000]).unwrap();
    Duration::from_millis(if kind == KillOfAll { 0 } else { fastrand::u64(..most_ms) })
}
