//! Nodes whose data differ: from the start, after a wrong restore, or later.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::{Value, json};
use squall_kvserver::session::SessionLimits;
use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_raft::wal::Identity;
use tempfile::TempDir;

use crate::harness::{Cluster, Reply, eventually, http_get};

const NEW_ID: &str = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
const OFTEN: &str = "compare_interval_ms=100";
const NEVER: &str = "compare_interval_ms=0";

/// Returns a directory with a backup of one cluster after each value of `key`.
fn backups<const N: usize>(values: [&str; N]) -> (TempDir, [PathBuf; N]) {
    let dir = tempfile::tempdir().unwrap();
    let mut old = Cluster::prepare_to_grow(1, 1, &[]);
    old.start_all();
    let files = values.map(|value| {
        assert_eq!(old.redis(1).call(&["SET", "key", value]), Reply::ok());
        let file = dir.path().join(value);
        old.kvctl_ok(&["snapshot", "save", file.to_str().unwrap()]);
        file
    });
    (dir, files)
}

fn restore(cluster: &Cluster, id: u64, backup: &Path) {
    let (backup, data, id) = (backup.to_str().unwrap(), cluster.data_dir(), id.to_string());
    let data = data.to_str().unwrap();
    cluster.kvctl_ok(&["snapshot", "restore", backup, "--data-dir", data, "--id", &id]);
}

/// Changes `key` in the snapshot of a node, with valid checksums, and leaves the node stopped.
fn falsify(cluster: &mut Cluster, id: u64, value: &str) {
    cluster.kvctl_ok(&["compact", &id.to_string()]);
    cluster.kill_node(id);
    let cluster_id = cluster.config().settings.cluster_id;
    let identity = Identity { cluster_id: cluster_id.to_be_bytes(), node_id: id };
    let dir = cluster.node_dir(id).join("snapshots");
    let snapshots = SnapshotStore::open(&dir, identity, SnapshotOptions::default()).unwrap();
    let meta = snapshots.list().unwrap()[0];
    let mut reader = snapshots.open_reader(meta).unwrap();
    let options = MachineOptions { hash_key: cluster_id, sessions: SessionLimits::DEFAULT };
    let mut machine = KvStateMachine::read_snapshot(options, &mut reader).unwrap();
    let commands = vec![["SET", "key", value].map(|word| Bytes::from(word.to_owned())).to_vec()];
    let set = Proposal { value_bytes_max: 100, commands, ..Proposal::default() };
    machine.apply(&set.encode()).unwrap();
    let mut out = snapshots.create(meta, reader.members()).unwrap();
    machine.view().write_snapshot(&mut out).unwrap();
    out.finish().unwrap();
}

fn start_with_key(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(settings);
    cluster.wait_for_all_features();
    assert_eq!(cluster.redis(1).call(&["SET", "key", "right"]), Reply::ok());
    cluster.wait_until_replicas_agree();
    cluster
}

#[track_caller]
fn wait_for_status(cluster: &Cluster, id: u64, pointer: &str, expected: Value) {
    eventually(&format!("{pointer} of node {id} is {expected}"), || {
        (cluster.status(id)?.pointer(pointer) == Some(&expected)).then_some(())
    });
}

fn get(cluster: &Cluster, id: u64) -> Reply {
    cluster.redis(id).call(&["GET", "key"])
}

#[track_caller]
fn assert_reported(cluster: &Cluster, id: u64, metric: &str, finding: &str) {
    let (_, metrics) = http_get(cluster.admin_address(id), "/metrics").unwrap();
    assert!(metrics.lines().any(|line| line == metric), "{metrics}");
    let findings = String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
    assert!(findings.contains(finding), "{findings}");
}

#[test]
fn restored_node_and_empty_nodes_refuse_each_other() {
    let (_dir, [backup]) = backups(["restored"]);
    let mut cluster = Cluster::prepare(&["leader_wait_timeout_ms=0"]);
    restore(&cluster, 2, &backup);
    let leader = cluster.start_all();
    wait_for_status(&cluster, leader, "/refused_nodes", json!([2]));
    eventually("node 2 logs the cause", || {
        cluster.log("node-2").contains("did not start from the same state").then_some(())
    });
    assert!(matches!(get(&cluster, 2), Reply::Error(_)));
    assert!(!cluster.kvctl(&["status", "--wait", "--timeout", "1"]).status.success());
    assert_reported(&cluster, leader, "squall_refused_nodes 1", "node 2: backup");
}

#[test]
fn node_with_another_backup_is_refused_also_after_a_compaction_until_it_is_emptied() {
    let (_dir, [monday, tuesday]) = backups(["monday", "tuesday"]);
    let mut cluster = Cluster::prepare(&[]);
    for (id, backup) in [(1, &monday), (2, &monday), (3, &tuesday)] {
        restore(&cluster, id, backup);
    }
    for id in [1, 2] {
        cluster.start_node(id);
    }
    for id in [1, 2] {
        assert_eq!(cluster.redis(id).call(&["SET", "other", "1"]), Reply::ok());
        assert_eq!(get(&cluster, id), Reply::bulk("monday"));
        cluster.kvctl_ok(&["compact", &id.to_string()]);
    }
    cluster.kill_all();
    let leader = cluster.start_all();
    wait_for_status(&cluster, leader, "/refused_nodes", json!([3]));
    assert!(cluster.status(3).unwrap()["leader"].is_null());

    cluster.kill_node(3);
    fs::remove_dir_all(cluster.node_dir(3)).unwrap();
    cluster.start_node(3);
    cluster.wait_until_replicas_agree();
    assert_eq!(get(&cluster, 3), Reply::bulk("monday"));
    cluster.kill_node(3);
    cluster.start_node(3);
    wait_for_status(&cluster, 3, "/origin", cluster.status(1).unwrap()["origin"].clone());
}

#[test]
fn new_member_joins_a_restored_cluster() {
    let (_dir, [backup]) = backups(["restored"]);
    let mut cluster = Cluster::prepare_to_grow(2, 1, &[NEW_ID]);
    restore(&cluster, 1, &backup);
    cluster.start_all();
    cluster.write_config_of(2, &[NEW_ID]);
    cluster.start_node_to_join(2);
    cluster.kvctl_ok(&["member", "add", "2"]);
    assert_eq!(get(&cluster, 2), Reply::bulk("restored"));
    wait_for_status(&cluster, 2, "/origin", cluster.status(1).unwrap()["origin"].clone());
}

#[test]
fn follower_that_differs_repairs_itself() {
    let mut cluster = start_with_key(&[OFTEN]);
    let follower = cluster.wait_for_leader() % 3 + 1;
    falsify(&mut cluster, follower, "wrong");
    cluster.start_node(follower);
    wait_for_status(&cluster, follower, "/repaired", json!(true));
    assert_eq!(get(&cluster, follower), Reply::bulk("right"));
    wait_for_status(&cluster, follower, "/comparison/result", json!("equal"));
    assert_reported(&cluster, follower, "squall_replica_repaired 1", "has replaced its data");
    let repaired = |id: &u64| cluster.status(*id).unwrap()["repaired"] == true;
    assert_eq!(Vec::from_iter(cluster.ids().into_iter().filter(repaired)), [follower]);
}

#[test]
fn leader_that_differs_repairs_itself_after_a_requested_check() {
    let mut cluster = start_with_key(&[]);
    falsify(&mut cluster, 1, "wrong");
    cluster.start_node(1);
    cluster.wait_until_replicas_agree();
    cluster.make_leader(1);
    assert_eq!(get(&cluster, 1), Reply::bulk("wrong"));
    assert!(!cluster.kvctl(&["check"]).status.success());
    wait_for_status(&cluster, 1, "/repaired", json!(true));
    cluster.wait_until_replicas_agree();
    cluster.kvctl_ok(&["check"]);
    assert_eq!(get(&cluster, 1), Reply::bulk("right"));
}

#[test]
fn node_that_is_killed_before_its_repair_does_not_start_from_its_wrong_state() {
    let mut cluster = start_with_key(&[NEVER]);
    falsify(&mut cluster, 1, "wrong");
    cluster.kill_all();
    fs::write(cluster.node_dir(1).join("diverged"), "").unwrap();
    let mut recover = cluster.kvserver(&["recover", "--dry-run"]);
    let refusal = String::from_utf8(recover.arg(cluster.node_dir(1)).output().unwrap().stderr);
    assert!(refusal.unwrap().contains("differ from those of the majority"));
    cluster.start_node(1);
    wait_for_status(&cluster, 1, "/keys", json!(0));
    cluster.start_node(2);
    cluster.start_node(3);
    assert_eq!(get(&cluster, 1), Reply::bulk("right"));
}

#[test]
fn replicas_without_an_equal_majority_raise_an_alarm_and_keep_their_data() {
    let mut cluster = start_with_key(&[NEVER]);
    for (id, value) in [(1, "one"), (2, "two")] {
        falsify(&mut cluster, id, value);
    }
    cluster.kill_all();
    cluster.write_config("127.0.0.1", &[OFTEN]);
    cluster.start_all();
    for id in cluster.ids() {
        wait_for_status(&cluster, id, "/comparison/result", json!("no_majority"));
        assert_eq!(cluster.status(id).unwrap()["repaired"], false);
    }
    assert_reported(&cluster, 1, "squall_replicas_differ 1", "no majority agrees");
}
