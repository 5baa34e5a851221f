//! The journal, through which the partitions of a node share their synced writes.

use std::fs;

use serde_json::Value;

use crate::harness::{Cluster, eventually};

const DIVIDED: &str = "partitions=4";
/// These keys have three partitions.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// Increments all keys at once, ten times. Returns their value.
fn increment(cluster: &Cluster) -> i64 {
    let commands = KEYS.map(|key| vec!["INCR".into(), key.into()]);
    let mut redis = cluster.redis(1);
    (0..10).map(|_| redis.pipeline(&commands).unwrap()[0].integer()).max().unwrap()
}

fn assert_values(cluster: &Cluster, value: i64) {
    for id in cluster.running() {
        assert_eq!(
            cluster.redis(id).run("GET a;GET b;GET c"),
            format!("{value}, {value}, {value}")
        );
    }
}

/// Whether a stopped node has an entry that is in no segment of its partition.
pub fn needs_journal(cluster: &Cluster, id: u64) -> bool {
    let dir = cluster.node_dir(id);
    let report = cluster.kvctl_ok(&["wal", "inspect", dir.to_str().unwrap(), "--json"]);
    let report: Value = serde_json::from_str(&report).unwrap();
    report["partitions"].as_array().unwrap().iter().any(|log| {
        let segments = log["segments"].as_array().unwrap().iter();
        let own = segments.filter_map(|segment| segment["last_index"].as_u64()).max();
        own.is_some() && own < log["state"]["last_index"].as_u64()
    })
}

/// Kills all nodes while node 1 needs its journal. Returns the value of the keys.
fn crash_under_load(cluster: &mut Cluster) -> i64 {
    eventually("a crash leaves entries in the journal", || {
        cluster.start_all();
        let value = increment_through_journal(cluster);
        cluster.kill_all();
        needs_journal(cluster, 1).then_some(value)
    })
}

fn increment_through_journal(cluster: &Cluster) -> i64 {
    eventually("node 1 uses its journal", || {
        let value = increment(cluster);
        (cluster.metric(1, "squall_journal_writes_total")? >= 5.0).then_some(value)
    })
}

#[test]
fn node_that_has_lost_its_journal_gets_the_entries_from_its_peers() {
    let mut cluster = Cluster::prepare(&[DIVIDED]);
    let value = crash_under_load(&mut cluster);
    let dir = cluster.node_dir(1);
    fs::remove_dir_all(dir.join("journal")).unwrap();
    let verified = cluster.kvctl(&["wal", "verify", dir.to_str().unwrap()]);
    assert_eq!(verified.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&verified.stdout).contains("journal is missing"));
    assert_eq!(cluster.run_node_to_exit(1).0, Some(2));
    fs::create_dir(dir.join("journal")).unwrap();
    cluster.start_all();
    assert_values(&cluster, value);
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn lone_node_needs_its_journal_after_a_crash_but_not_after_a_stop() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[DIVIDED]);
    let value = crash_under_load(&mut cluster);
    let (journal, aside) = (cluster.node_dir(1).join("journal"), cluster.data_dir().join("aside"));
    fs::rename(&journal, &aside).unwrap();
    let (code, log) = cluster.run_node_to_exit(1);
    assert!(code == Some(2) && log.contains("journal is missing"), "{log}");
    fs::rename(&aside, &journal).unwrap();
    cluster.start_all();
    assert_values(&cluster, value);

    let value = increment_through_journal(&cluster);
    assert!(cluster.stop_node(1).success());
    fs::remove_dir_all(journal).unwrap();
    cluster.start_all();
    assert_values(&cluster, value);
}

#[test]
fn cluster_that_may_be_rolled_back_gets_no_journal() {
    let cluster = Cluster::start(&[DIVIDED, "feature_level_max=6"]);
    assert_eq!((0..20).map(|_| increment(&cluster)).max(), Some(200));
    assert!(cluster.ids().into_iter().all(|id| !cluster.node_dir(id).join("journal").exists()));
}
