//! Without a quorum, reads and writes fail.

use crate::harness::{Cluster, Reply, eventually};

fn cluster_down() -> Reply {
    Reply::Error("CLUSTERDOWN no leader".into())
}

#[test]
fn a_node_alone_neither_writes_nor_reads_until_a_second_one_returns() {
    let mut cluster = Cluster::start(&["leader_wait_timeout_ms=300"]);
    let alone = cluster.wait_for_leader();
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != alone).collect();
    assert_eq!(cluster.redis(others[0]).call(&["SET", "a", "1"]), Reply::ok());
    for id in &others {
        cluster.kill_node(*id);
    }
    // Until the leader steps down, it may accept a write with an unknown outcome.
    eventually("the leader has stepped down", || (cluster.leader() != Some(alone)).then_some(()));
    for command in [&["SET", "a", "2"][..], &["GET", "a"], &["DBSIZE"]] {
        assert_eq!(cluster.redis(alone).call(command), cluster_down());
    }
    let mut redis = cluster.redis(alone);
    let info = redis.call(&["INFO", "raft"]).text();
    assert!(info.contains("raft_leader:none"), "{info}");
    for line in ["get a", "member remove 2", "status", "doctor"] {
        let output = cluster.kvctl(&Vec::from_iter(line.split(' ').chain(["--timeout", "1"])));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("`kvctl site takeover --help`"), "{line}: {text}");
    }

    cluster.start_node(others[0]);
    cluster.wait_for_leader();
    assert_eq!(redis.call(&["GET", "a"]), Reply::bulk("1"), "what was refused was not executed");
    assert_eq!(redis.call(&["SET", "a", "3"]), Reply::ok());
    assert_eq!(cluster.redis(others[0]).call(&["GET", "a"]), Reply::bulk("3"));
}

#[test]
fn a_leader_that_has_just_lost_its_followers_answers_no_read() {
    let mut cluster = Cluster::start(&["leader_wait_timeout_ms=300"]);
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    assert_eq!(redis.call(&["SET", "a", "1"]), Reply::ok());
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.kill_node(id);
    }
    // Another leader may exist, and no quorum confirms this one.
    assert_eq!(redis.call(&["GET", "a"]), cluster_down());
    let write = cluster.redis(leader).call(&["SET", "a", "2"]).text();
    assert!(write.starts_with("CLUSTERDOWN") || write.starts_with("UNCERTAIN"), "{write}");
}
