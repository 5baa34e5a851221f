//! Gives a node other data than its peers: by a partial restore, or by a change to its snapshot.

use crate::cluster::{Cluster, Member, Start};
use crate::plan::Target;
use bytes::Bytes;
use squall_kvserver::admin_client::AdminClient;
use squall_kvserver::backup;
use squall_kvserver::config::{ClusterConfig, data_dir};
use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};
use squall_raft::core::Membership;
use squall_raft::core::types::{Entry, Index, NodeId, SnapshotMeta};
use squall_raft::group::Observer;
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_raft::wal::Identity;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Time for a comparison to find a difference, and for the node to restart.
const REPAIR_MAX: Duration = Duration::from_secs(60);

/// Observes a node that was restored alone. Its log is another cluster's, so the checker must not
/// see it, and it must never get past its backup.
#[derive(Debug)]
pub struct Foreign(pub Weak<Cluster>);

impl Observer for Foreign {
    fn applies(&self, node: NodeId, _: &Entry) {
        if let Some(cluster) = self.0.upgrade() {
            cluster.fail(format!("node {node} started from another state, but applies entries"));
        }
    }

    fn writes(&self, _: NodeId, _: u64, _: Option<SnapshotMeta>, _: &[Entry]) {}

    fn commits(&self, _: NodeId, _: Index) {}

    fn restored(&self, _: NodeId, _: SnapshotMeta) {}

    fn wants_state(&self, _: NodeId, _: Index) -> bool {
        false
    }

    fn state(&self, _: NodeId, _: Index, _: &[u8]) {}
}

/// Replaces a node's disk by one with a backup of another cluster.
pub fn restore(cluster: &Arc<Cluster>, target: Target) {
    let Some(member) = cluster.find_to_damage(target) else { return };
    cluster.world.count_fault("partial restore");
    member.kill();
    member.host.replace_disk();
    cluster.checker.forgets(member.id);
    member.is_foreign.store(true, Relaxed);
    run_tool(cluster, member, |config, id| {
        let mut machine = KvStateMachine::new(options(config));
        apply(&mut machine, &["SET", "restored", "1"])?;
        let identity = Identity { cluster_id: [1; 16], node_id: id };
        let backups = SnapshotStore::open("/backup".as_ref(), identity, Default::default())?;
        // The cluster's first leader usually has this term, so the logs seem to match.
        let meta = SnapshotMeta { index: 5, term: 2 };
        let file =
            write(&backups, meta, &Membership::bootstrap(config.initial_members()), &machine)?;
        backup::restore(&file, config, &[id], "/data".as_ref())?;
        Ok(())
    });
}

/// Restarts a node with a change in its snapshot that has valid checksums. No client reads the
/// changed setting, so the other checks still hold, and only a comparison can find it.
pub fn diverge(cluster: &Arc<Cluster>, target: Target) {
    let Some(member) = cluster.find_to_damage(target) else { return };
    let mut operator = AdminClient::new(&cluster.traffic.config, Duration::from_secs(5));
    if operator.compact(member.id).is_err() {
        return;
    }
    cluster.world.count_fault("divergence");
    member.kill();
    member.has_diverged.store(true, Relaxed);
    cluster.checker.diverges(member.id);
    run_tool(cluster, member, |config, id| {
        let identity =
            Identity { cluster_id: config.settings.cluster_id.to_be_bytes(), node_id: id };
        let dir = data_dir(Path::new("/data"), id).join("snapshots");
        let snapshots = SnapshotStore::open(&dir, identity, SnapshotOptions::default())?;
        for meta in snapshots.list()? {
            let mut reader = snapshots.open_reader(meta)?;
            let mut machine = KvStateMachine::read_snapshot(options(config), &mut reader)?;
            apply(&mut machine, &["CONFIG", "SET", "hll-sparse-max-bytes", "1"])?;
            write(&snapshots, meta, reader.members(), &machine)?;
        }
        Ok(())
    });
}

/// Waits until every diverged node has discarded its state. Returns a failure otherwise.
pub fn require_repairs(cluster: &Cluster) -> Option<String> {
    let until = cluster.world.now() + REPAIR_MAX;
    while let Some(node) = cluster.checker.diverged() {
        if cluster.world.now() > until {
            return Some(format!("node {node} keeps its wrong state for {REPAIR_MAX:?}"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    None
}

/// Runs a program on the host of a killed node, which stays down meanwhile.
fn run_tool(
    cluster: &Arc<Cluster>,
    member: &Member,
    tool: fn(&ClusterConfig, NodeId) -> anyhow::Result<()>,
) {
    let (start, id, cluster) = (member.start(), member.id, Arc::clone(cluster));
    member.set_start(Start::Not);
    let run = move || {
        if let Err(error) = tool(&cluster.bootstrap, id) {
            cluster.fail(format!("the data of node {id} cannot be changed: {error}"));
        }
    };
    member.host.start("tool", run).wait();
    member.set_start(start);
}

pub fn options(config: &ClusterConfig) -> MachineOptions {
    MachineOptions { hash_key: config.settings.cluster_id, sessions: config.settings.sessions }
}

fn apply(machine: &mut KvStateMachine, words: &[&'static str]) -> anyhow::Result<()> {
    let commands = vec![words.iter().copied().map(Bytes::from).collect::<Vec<_>>()];
    let entry = Proposal { value_bytes_max: 100, commands, ..Proposal::default() }.encode();
    let replies = machine.apply(&entry)?;
    anyhow::ensure!(!replies.iter().any(|reply| reply.is_error()), "{replies:?}");
    Ok(())
}

fn write(
    snapshots: &SnapshotStore,
    meta: SnapshotMeta,
    members: &Membership,
    machine: &KvStateMachine,
) -> anyhow::Result<PathBuf> {
    let mut out = snapshots.create(meta, members)?;
    machine.view().write_snapshot(&mut out)?;
    Ok(out.finish()?)
}
