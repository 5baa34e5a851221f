//! Backups of a running cluster, and restores into a new one.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use serde_json::Value;

use crate::harness::{Cluster, Redis, Reply, eventually};

const OLD_ID: &str = "cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
const NEW_ID: &str = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
const WRITERS: usize = 3;

fn number(redis: &mut Redis, key: &str) -> u64 {
    redis.call(&["GET", key]).text().parse().unwrap()
}

/// Runs kvctl, checks its exit code, and returns stdout and stderr.
#[track_caller]
fn kvctl(cluster: &Cluster, code: i32, arguments: &[&str]) -> (String, String) {
    let output = cluster.kvctl(arguments);
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "kvctl {arguments:?}: {error}");
    (String::from_utf8(output.stdout).unwrap(), error)
}

#[test]
fn backup_under_load_is_consistent_and_restores() {
    let mut cluster = Cluster::start(&[OLD_ID]);
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    redis.call(&["SET", "lease", "held", "PX", "600000"]);
    redis.call(&["SET", "short", "held", "PX", "3000"]);
    let acknowledged: Vec<AtomicU64> = (0..WRITERS).map(|_| AtomicU64::new(0)).collect();
    let stopping = AtomicBool::new(false);
    let file = cluster.data_dir().with_file_name("backup.snap");
    let path = file.to_str().unwrap();
    let (before, saved, after) = thread::scope(|scope| {
        for (writer, acknowledged) in acknowledged.iter().enumerate() {
            let mut redis = cluster.redis(writer as u64 + 1);
            let stopping = &stopping;
            scope.spawn(move || {
                let (left, right) = (format!("left {writer}"), format!("right {writer}"));
                for round in 1.. {
                    if stopping.load(Ordering::SeqCst) {
                        return;
                    }
                    let value = round.to_string();
                    assert_eq!(redis.call(&["MSET", &left, &value, &right, &value]), Reply::ok());
                    acknowledged.store(round, Ordering::SeqCst);
                }
            });
        }
        let figures =
            || acknowledged.iter().map(|count| count.load(Ordering::SeqCst)).collect::<Vec<_>>();
        eventually("all writers write", || figures().iter().all(|count| *count > 50).then_some(()));
        let before = figures();
        let (saved, _) = kvctl(&cluster, 0, &["snapshot", "save", path, "--json"]);
        let saved: Value = serde_json::from_str(&saved).unwrap();
        let reached = figures();
        eventually("all writers continue", || {
            figures().iter().zip(&reached).all(|(now, then)| *now > then + 10).then_some(())
        });
        stopping.store(true, Ordering::SeqCst);
        (before, saved, figures())
    });
    assert_eq!(saved["node_id"], leader);
    let revision = redis.call(&["REVISION"]).integer();

    // Only an intact backup is valid.
    let (status, _) = kvctl(&cluster, 0, &["snapshot", "status", path, "--json"]);
    assert_eq!(serde_json::from_str::<Value>(&status).unwrap(), saved);
    let bytes = fs::read(&file).unwrap();
    let damaged = file.with_file_name("damaged.snap");
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 4;
    fs::write(&damaged, flipped).unwrap();
    let (_, error) = kvctl(&cluster, 1, &["snapshot", "status", damaged.to_str().unwrap()]);
    assert!(
        error.contains("is damaged at byte") && error.contains("use another backup"),
        "{error}"
    );

    // A restore must not reuse the old cluster's id or overwrite data.
    let data = cluster.data_dir();
    let data = data.to_str().unwrap();
    let (_, error) = kvctl(&cluster, 2, &["snapshot", "restore", path, "--data-dir", data]);
    assert!(error.contains("is not empty"), "{error}");
    for id in cluster.ids() {
        cluster.stop_node(id);
    }
    let old_data = cluster.data_dir().with_file_name("old-data");
    fs::rename(cluster.data_dir(), &old_data).unwrap();
    let (_, error) = kvctl(&cluster, 2, &["snapshot", "restore", path, "--data-dir", data]);
    assert!(
        error.contains("an id of its own") && error.contains("for example cluster_id="),
        "{error}"
    );
    assert!(!cluster.data_dir().exists());

    cluster.write_config("127.0.0.1", &[NEW_ID]);
    kvctl(&cluster, 0, &["snapshot", "restore", path, "--data-dir", data]);
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.wait_for_leader();
    cluster.wait_until_replicas_agree();
    for (writer, (before, after)) in before.into_iter().zip(after).enumerate() {
        let mut redis = cluster.redis(writer as u64 + 1);
        let (left, right) = (
            number(&mut redis, &format!("left {writer}")),
            number(&mut redis, &format!("right {writer}")),
        );
        println!(
            "writer {writer}: {before} acknowledged before the backup, {left} in it, \
             {after} in the end"
        );
        assert_eq!(left, right, "both were set by one command");
        assert!(
            (before..=after).contains(&left),
            "{before} were acknowledged before, {after} in the end"
        );
    }
    let mut redis = cluster.redis(1);
    assert_eq!(redis.call(&["GET", "lease"]), Reply::bulk("held"));
    eventually("what has expired does not come back", || {
        (redis.call(&["GET", "short"]) == Reply::Nil).then_some(())
    });
    assert!(redis.call(&["REVISION"]).integer() > revision + (1 << 30), "no revision comes twice");
    kvctl(&cluster, 0, &["put", "new", "life"]);
    kvctl(&cluster, 0, &["check"]);

    // The new cluster rejects the data of an old node.
    cluster.stop_node(3);
    fs::rename(cluster.node_dir(3), old_data.join("restored")).unwrap();
    fs::rename(old_data.join("node-3"), cluster.node_dir(3)).unwrap();
    let (code, message) = cluster.run_node_to_exit(3);
    assert_eq!(code, Some(2), "{message}");
    assert!(message.contains("belongs to node 3 of cluster 5e0c9a52"), "{message}");
}

#[test]
#[ignore = "long: `make test-long`"]
fn log_is_compacted_on_request() {
    // An idle node compacts by itself once its log has an eighth of this limit.
    let cluster = Cluster::start(&["snapshot_log_bytes=2147483648"]);
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    let value = "x".repeat(1 << 20);
    for key in 0..100 {
        assert_eq!(redis.call(&["SET", &(key % 10).to_string(), &value]), Reply::ok());
    }
    cluster.wait_until_replicas_agree();
    let (done, _) = kvctl(&cluster, 0, &["compact", "--json"]);
    let done: Value = serde_json::from_str(&done).unwrap();
    let nodes = done.as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        let figure = |name: &str| node[name].as_u64().unwrap();
        assert!(figure("snapshot_index") > 100, "{done}");
        assert!(figure("log_bytes") < 50 << 20, "{done}");
        assert!(figure("log_bytes") < figure("log_bytes_before"), "{done}");
    }
    for id in cluster.ids() {
        assert!(cluster.number(id, "snapshot_index").unwrap() > 100);
    }
    let (again, _) = kvctl(&cluster, 0, &["compact", "2", "--json"]);
    let again: Value = serde_json::from_str(&again).unwrap();
    assert_eq!(again.as_array().unwrap().len(), 1, "only that node");
}
