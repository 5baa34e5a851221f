//! Restarts of the whole cluster, after a graceful stop or a kill.

use nix::sys::signal::Signal;

use crate::harness::load::Load;
use crate::harness::{Cluster, Reply, eventually};

fn kill_all(cluster: &mut Cluster) {
    // Signal all nodes before reaping any, so that none continues alone.
    for id in cluster.ids() {
        cluster.signal(id, Signal::SIGKILL);
    }
    for id in cluster.ids() {
        cluster.wait_for_node(id);
    }
}

#[test]
#[ignore = "long: `make test-long`"]
fn a_cluster_that_is_killed_under_load_again_and_again_loses_nothing() {
    let mut cluster = Cluster::start(&[]);
    let load = Load::start(&cluster);
    for _ in 0..4 {
        load.wait_for_rounds(&cluster.ids(), 100);
        kill_all(&mut cluster);
        cluster.start_all();
    }
    load.wait_for_rounds(&cluster.ids(), 1);
    load.stop().check(&cluster, &cluster.ids());
    cluster.wait_until_replicas_agree();
}

#[test]
#[ignore = "long: `make test-long`"]
fn a_cluster_that_is_stopped_under_load_loses_nothing() {
    let mut cluster = Cluster::start(&[]);
    let load = Load::start(&cluster);
    load.wait_for_rounds(&cluster.ids(), 100);
    for id in cluster.ids() {
        assert_eq!(cluster.stop_node(id).code(), Some(0), "node {id}");
    }
    cluster.start_all();
    load.wait_for_rounds(&cluster.ids(), 1);
    load.stop().check(&cluster, &cluster.ids());
    cluster.wait_until_replicas_agree();
}

#[test]
#[ignore = "long: `make test-long`"]
fn snapshots_compact_the_log_and_catch_up_a_lagging_node() {
    const LOG_BYTES: u64 = 1 << 20;
    // By default the log grows as large as the data.
    let mut cluster = Cluster::start(&["snapshot_log_bytes=1048576", "snapshot_log_percent=0"]);
    let leader = cluster.wait_for_leader();
    let away = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    cluster.redis(leader).call(&["SET", "before", "1"]);
    cluster.wait_until_replicas_agree();
    cluster.kill_node(away);
    let missed_from = cluster.number(leader, "last_index").unwrap();

    let load = Load::start(&cluster);
    let pad = "x".repeat(20_000);
    let mut redis = cluster.redis(leader);
    let mut written = 0;
    // Write until the leader has compacted entries that the absent node needs.
    while cluster.number(leader, "first_index").unwrap() <= missed_from + 1 || written < 400 {
        for _ in 0..50 {
            let (key, value) = (format!("large {written}"), format!("{written} {pad}"));
            assert_eq!(redis.call(&["SET", &key, &value]), Reply::ok());
            written += 1;
        }
        assert!(written < 20_000, "the log is never cut: {:?}", cluster.status(leader));
    }
    cluster.start_node(away);
    load.wait_for_rounds(&cluster.ids(), 5);
    let record = load.stop();
    cluster.wait_until_replicas_agree();
    assert!(
        cluster.number(away, "snapshot_index").unwrap() > missed_from,
        "{:?}",
        cluster.status(away)
    );
    let logs: String = cluster.ids().iter().map(|id| cluster.log(&format!("node-{id}"))).collect();
    assert!(
        logs.contains(&format!("node {away} has the snapshot at")),
        "no snapshot was sent:\n{logs}"
    );
    for id in cluster.ids() {
        let log_bytes = cluster.number(id, "log_bytes").unwrap();
        println!("node {id}: {log_bytes} bytes of log after {} of writes", written * pad.len());
    }

    let check = |cluster: &Cluster| {
        record.check(cluster, &cluster.ids());
        for node in cluster.ids() {
            let mut redis = cluster.redis(node);
            for number in 0..written {
                let value = redis.call(&["GET", &format!("large {number}")]);
                assert_eq!(value, Reply::bulk(format!("{number} {pad}")), "node {node}");
            }
        }
    };
    check(&cluster);
    // Recover from the snapshots and the remaining logs.
    kill_all(&mut cluster);
    cluster.start_all();
    cluster.wait_until_replicas_agree();
    check(&cluster);
    eventually("the log stays short", || {
        let bytes: Option<Vec<u64>> =
            cluster.ids().into_iter().map(|id| cluster.number(id, "log_bytes")).collect();
        bytes?.iter().all(|bytes| *bytes < 8 * LOG_BYTES).then_some(())
    });
}
