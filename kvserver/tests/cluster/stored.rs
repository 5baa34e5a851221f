//! What an earlier release has stored opens whole.
//!
//! `stored/level-2.tar.gz` was written by commit 3219032: three data directories, each with a
//! snapshot and a log after it, and a backup of the snapshot's state. Never write it again.

use std::process::Command;

use crate::harness::{Cluster, Redis, Reply};

const CLUSTER_ID: &str = "cluster_id=5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a";

fn unpack(cluster: &Cluster, name: &str) {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored/level-2.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["-xzf", archive, name]).current_dir(cluster.data_dir().parent().unwrap());
    assert!(tar.status().unwrap().success());
}

fn check(redis: &mut Redis, numbers: std::ops::Range<i64>, suffix: &str) {
    assert_eq!(redis.call(&["DBSIZE"]).integer(), numbers.end - numbers.start + 3);
    for number in numbers {
        assert_eq!(redis.call(&["GET", &format!("key:{number}")]), Reply::bulk(format!("value {number}")));
    }
    assert_eq!(redis.call(&["PEXPIRETIME", "expiring"]).integer(), 4_102_444_800_000);
    assert_eq!(redis.call(&["GET", "empty"]), Reply::bulk(""));
    assert_eq!(redis.call(&["GET", "long"]), Reply::bulk("ab".repeat(5000) + suffix));
}

#[test]
fn data_directories_open_and_migrate() {
    let mut cluster = Cluster::prepare(&[CLUSTER_ID]);
    unpack(&cluster, "data");
    // The second round reads the snapshots that the first has written.
    for _ in 0..2 {
        cluster.start_all();
        cluster.wait_for_all_features();
        cluster.ids().into_iter().for_each(|id| check(&mut cluster.redis(id), 1..150, "!"));
        cluster.kvctl_ok(&["check"]);
        cluster.kvctl_ok(&["compact"]);
        cluster.kill_all();
    }
}

#[test]
fn backup_restores() {
    let mut cluster = Cluster::prepare(&[]);
    unpack(&cluster, "backup");
    let (backup, data) = (cluster.data_dir().with_file_name("backup"), cluster.data_dir());
    cluster.kvctl_ok(&["snapshot", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]);
    cluster.start_all();
    check(&mut cluster.redis(1), 0..100, "");
}
