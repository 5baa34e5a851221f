//! What large data costs: the bytes that a node writes, its space, and the copies for a new member.

use std::path::Path;

use crate::harness::{Cluster, Reply, eventually};
use crate::tiers::figure;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 16 << 10;

fn value(key: usize, round: usize) -> String {
    format!("{key:8}{round:8}").repeat(VALUE_BYTES / 16)
}

/// Sets 64 keys for each MiB.
pub fn write(cluster: &Cluster, mib: usize, round: usize) {
    let mut redis = cluster.redis(1);
    for first in (0..64 * mib).step_by(16) {
        let set = |key: usize| vec!["SET".into(), key.to_string(), value(key, round)];
        let replies = redis.pipeline(&Vec::from_iter((first..first + 16).map(set))).unwrap();
        assert_eq!(replies, vec![Reply::ok(); 16]);
    }
}

pub fn check(cluster: &Cluster, id: u64, mib: usize, round: usize) {
    let mut redis = cluster.redis(id);
    for key in 0..64 * mib {
        assert!(redis.call(&["GET", &key.to_string()]) == Reply::bulk(value(key, round)), "{key}");
    }
}

fn bytes_below(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| bytes_below(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
fn overwrites_cost_a_constant_factor_and_survive_a_crash_and_a_flush_frees_the_space() {
    let mut cluster = Cluster::single_node(&["hot_bytes_max=2mb", "snapshot_log_bytes=4mb"]);
    (0..3).for_each(|round| write(&cluster, 32, round));
    let [changed, spilled, saved] = ["changed_bytes", "spilled_bytes", "snapshot_bytes"]
        .map(|name| figure(&cluster, 1, name).unwrap());
    // On a slow machine the time of the replay may cause further snapshots.
    assert!(spilled < changed * 11 / 10 && saved < 4 * changed, "{changed} {spilled} {saved}");
    cluster.kill_node(1);
    cluster.start_all();
    check(&cluster, 1, 32, 2);
    assert_eq!(cluster.redis(1).call(&["FLUSHALL"]), Reply::ok());
    eventually("the space is free", || (bytes_below(&cluster.node_dir(1)) < 6 * MIB).then_some(()));
}

#[test]
fn small_changes_of_a_large_collection_do_not_write_it_and_the_doctor_names_it() {
    let cluster = Cluster::single_node(&["hot_bytes_max=4mb"]);
    let mut redis = cluster.redis(1);
    for element in 0..800 {
        redis.call(&["RPUSH", "jobs", &value(element, 0)]);
    }
    let counts =
        || ["spilled_bytes", "delayed_writes"].map(|name| figure(&cluster, 1, name).unwrap());
    let before = counts();
    for _ in 0..30 {
        assert_eq!(redis.call(&["LSET", "jobs", "0", "done"]), Reply::ok());
    }
    assert_eq!(counts(), before);
    eventually("the doctor names the list", || {
        redis.call(&["RPUSH", "jobs", "next"]);
        String::from_utf8(cluster.kvctl(&["doctor"]).stdout)
            .unwrap()
            .contains("jobs.")
            .then_some(())
    });
}

#[test]
fn new_member_needs_one_snapshot_although_the_leader_compacts_during_the_copy() {
    const SETTINGS: &[&str] = &[
        "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33",
        "hot_bytes_max=2mb",
        "snapshot_log_bytes=1mb",
        "partitions=2",
        "move_bytes_per_second=64kb",
    ];
    let mut cluster = Cluster::prepare_to_grow(2, 1, SETTINGS);
    cluster.start_all();
    cluster.kvctl_ok(&["balance", "wait"]);
    write(&cluster, 12, 0);
    cluster.write_config_of(2, SETTINGS);
    cluster.start_node_to_join(2);
    cluster.kvctl_ok(&["member", "add", "2"]);
    eventually("node 2 votes", || {
        cluster.kvctl(&["member", "promote", "2"]).status.success().then_some(())
    });
    let is_copying = |group| bytes_below(&cluster.node_dir(2).join(group).join("snapshots")) > 0;
    eventually("a copy has begun", || {
        (is_copying("group-1") || is_copying("group-2")).then_some(())
    });
    write(&cluster, 12, 1);
    cluster.kvctl_ok(&["compact", "1"]);
    cluster.kvctl_ok(&["config", "set", "move_bytes_per_second", "1gb"]);
    cluster.kvctl_ok(&["--timeout", "60", "balance", "wait"]);
    check(&cluster, 2, 12, 1);
    let log = cluster.log("node-2");
    for group in [1, 2] {
        assert_eq!(
            log.matches(&format!("group {group} installs the snapshot")).count(),
            1,
            "{log}"
        );
    }
}
