//! The cluster of the run, with a disk and a clock for each node, and the checks of its health.

use std::fs;
use std::path::{Path, PathBuf};

use crate::disk::{self, Disk};
use crate::harness::wall_clock::WallClock;
use crate::harness::{Cluster, is_alive};

const NODES: usize = 5;
const WORKERS: u64 = 2;
/// Small limits and short intervals, so that each round has what a server has in days.
const SETTINGS: &[&str] = &[
    "hot_bytes_max=16mb",
    "snapshot_log_bytes=4mb",
    "watch_history_bytes=1mb",
    "lost_after_ms=15s",
    "compare_interval_ms=20s",
    "scrub_interval_ms=60s",
    "leader_wait_timeout_ms=2s",
];
/// Only keeps a cluster that cannot heal from hanging the run.
const HEALING_TIMEOUT_SECONDS: &str = "300";
/// A node repairs or contains these faults, so clients may never see them. None of the run's faults
/// is an excuse for them.
const SIGNS_OF_BUGS: &[&str] =
    &["panicked", "differs", "corrupt", "damaged", "unlike its draft", "cannot read"];

pub struct Nodes {
    /// Declared before the cluster, which cannot delete its directory until they are unmounted.
    disks: Vec<Disk>,
    clocks: Vec<WallClock>,
    pub cluster: Cluster,
    dir: PathBuf,
}

impl Nodes {
    pub fn start(dir: &Path) -> Nodes {
        disk::keep_mounts_private();
        let cluster = Cluster::prepare_to_grow(NODES, NODES, SETTINGS);
        let mount = |id| Disk::mount(&dir.join(format!("node-{id}.ext4")), cluster.node_dir(id));
        let disks = cluster.ids().into_iter().map(mount).collect();
        let clocks = cluster.ids().into_iter().map(|id| WallClock::of(&cluster, id)).collect();
        let mut nodes = Nodes { disks, clocks, cluster, dir: dir.to_owned() };
        nodes.cluster.ids().into_iter().for_each(|id| nodes.start_node(id));
        nodes.cluster.wait_for_all_features();
        nodes
    }

    pub fn disk(&self, id: u64) -> &Disk {
        &self.disks[id as usize - 1]
    }

    pub fn clock(&self, id: u64) -> &WallClock {
        &self.clocks[id as usize - 1]
    }

    pub fn start_node(&mut self, id: u64) {
        let workers = format!("SQUALL_STEADY_WORKERS={WORKERS}");
        self.clocks[id as usize - 1].start_node(&mut self.cluster, &[&workers]);
    }

    /// Kills all nodes, takes their disks away, and configures a new cluster in their place.
    pub fn destroy(&mut self) {
        self.cluster.kill_all();
        self.disks.clear();
        fs::remove_dir_all(self.cluster.data_dir()).unwrap();
        let new_id = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
        self.cluster.write_config_of(NODES, &[SETTINGS, &[new_id]].concat());
    }

    /// Checks that no process has ended by itself.
    pub fn check_processes(&self) {
        for id in self.cluster.running() {
            assert!(is_alive(self.cluster.pid(id)), "node {id} has ended");
        }
    }

    /// Waits until each partition has a leader, and all its replicas have caught up.
    pub fn wait_until_healed(&self) {
        let output = self.cluster.kvctl(&["wait", "--timeout", HEALING_TIMEOUT_SECONDS]);
        self.check_processes();
        assert!(
            output.status.success(),
            "the cluster does not heal: {output:?}\n{}",
            self.report()
        );
        self.cluster.wait_for_balance();
    }

    fn report(&self) -> String {
        let commands = [&["status"][..], &["partition", "list"], &["balance", "plan"], &["doctor"]];
        let outputs = commands.map(|command| self.cluster.kvctl(command));
        let texts = outputs.iter().flat_map(|output| [&output.stdout, &output.stderr]);
        texts.map(|text| String::from_utf8_lossy(text)).collect()
    }

    /// Compares the replicas, and searches the logs.
    pub fn check(&self) {
        self.cluster.kvctl_ok(&["check"]);
        let shows_bug = |line: &&str| SIGNS_OF_BUGS.iter().any(|sign| line.contains(sign));
        self.logs().for_each(|log| assert_eq!(log.lines().find(shows_bug), None));
    }

    fn logs(&self) -> impl Iterator<Item = String> {
        self.cluster.ids().into_iter().map(|id| self.cluster.log(&format!("node-{id}")))
    }

    pub fn check_use_of_tiers_and_full_disks(&self) {
        assert!(self.logs().any(|log| log.contains("the disk is full")), "no write lacked space");
        let cluster = &self.cluster;
        let sum = |name| cluster.ids().iter().map(|id| cluster.metric(*id, name).unwrap()).sum();
        let [reads, spilled]: [f64; 2] =
            ["squall_tier_misses_total", "squall_tier_spilled_bytes_total"].map(sum);
        assert!(reads > 0.0 && spilled > 0.0, "{reads} cold reads, {spilled} bytes spilled");
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.cluster.ids().into_iter().map(|id| format!("node-{id}")) {
                let _ = fs::write(self.dir.join(format!("{name}.log")), self.cluster.log(&name));
            }
            let _ = fs::copy(self.cluster.config_file(), self.dir.join("cluster.conf"));
        }
    }
}
