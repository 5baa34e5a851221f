//! Splits databases and moves replicas with `kvctl`, whatever faults there are.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Overview};
use squall_client::AdminClient;

use crate::harness::{Cluster, KVCTL};

/// A database, and its new number of partitions.
pub type Split = (u8, u8);

/// They end with 20 partitions of databases in use. One of those databases stays whole.
pub const SPLITS: [Split; 8] = [(0, 2), (3, 2), (1, 1), (0, 4), (3, 4), (1, 3), (0, 8), (3, 8)];

const PAUSE_MS_MAX: u64 = 6_000;
/// Only keeps a split that cannot end from hanging the run.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(400);

pub struct Operator {
    stopping: Arc<AtomicBool>,
    splitter: JoinHandle<()>,
    mover: JoinHandle<usize>,
}

impl Operator {
    pub fn start(cluster: &Cluster, splits: Vec<Split>) -> Operator {
        let stopping = Arc::new(AtomicBool::new(false));
        let kvctl = Kvctl(cluster.config_file());
        let splitter = thread::spawn(move || splits.into_iter().for_each(|it| kvctl.split(it)));
        let kvctl = Kvctl(cluster.config_file());
        let mut admin = AdminClient::new(&cluster.config(), Duration::from_secs(3));
        let is_stopping = Arc::clone(&stopping);
        let mover = thread::spawn(move || {
            let mut accepted = Vec::new();
            let mut moves = 0;
            while !is_stopping.load(Ordering::Relaxed) {
                pause();
                if let Ok(overview) = admin.overview() {
                    let before = accepted.len();
                    accepted.retain(|(group, node)| !has_voter(&overview, *group, *node));
                    moves += before - accepted.len();
                    accepted.extend(kvctl.move_a_replica(&overview));
                }
            }
            kvctl.unpin_all(&mut admin);
            moves
        });
        Operator { stopping, splitter, mover }
    }

    /// Waits for the splits, and returns the number of moves that were seen to succeed.
    pub fn finish(self) -> usize {
        self.splitter.join().unwrap();
        self.stopping.store(true, Ordering::Relaxed);
        self.mover.join().unwrap()
    }
}

fn has_voter(overview: &Overview, group: GroupId, node: u64) -> bool {
    let views = overview.partitions.iter().filter(|view| view.partition.group == group);
    views.flat_map(|view| &view.seats).any(|seat| seat.node == node && seat.is_voter)
}

fn pause() {
    thread::sleep(Duration::from_millis(fastrand::u64(..PAUSE_MS_MAX)));
}

/// Has the configuration file.
struct Kvctl(PathBuf);

impl Kvctl {
    fn run(&self, line: &str) -> Output {
        Command::new(KVCTL).arg("-f").arg(&self.0).args(line.split(' ')).output().unwrap()
    }

    /// Repeats the command until the split has ended.
    fn split(&self, (database, count): Split) {
        let started = Instant::now();
        loop {
            pause();
            // The load has `SWAPDB`, which a divided database refuses.
            let output = self.run(&format!("database split {database} --into {count} --force"));
            if output.status.success() {
                return;
            }
            assert!(started.elapsed() < SPLIT_TIMEOUT, "database {database}: {output:?}");
        }
    }

    /// Returns the partition and its new node, if the cluster has accepted the move.
    fn move_a_replica(&self, overview: &Overview) -> Option<(GroupId, u64)> {
        let view = fastrand::choice(&overview.partitions)?;
        let ids = overview.nodes.iter().map(|node| node.id);
        let (holders, others): (Vec<u64>, Vec<u64>) =
            ids.partition(|id| view.seats.iter().any(|seat| seat.node == *id));
        let (from, to) = (fastrand::choice(holders)?, fastrand::choice(others)?);
        let group = view.partition.group;
        let output = self.run(&format!("partition move {group} --from {from} --to {to}"));
        output.status.success().then_some((group, to))
    }

    /// Lets the balancer even out the nodes, so that their resources can be compared.
    fn unpin_all(&self, admin: &mut AdminClient) {
        crate::harness::eventually("no replica is pinned", || {
            let partitions = admin.overview().ok()?.partitions;
            let pinned = partitions.iter().filter(|it| it.seats.iter().any(|seat| seat.is_pinned));
            let groups = Vec::from_iter(pinned.map(|view| view.partition.group));
            groups.iter().for_each(|group| _ = self.run(&format!("partition unpin {group}")));
            groups.is_empty().then_some(())
        });
    }
}
