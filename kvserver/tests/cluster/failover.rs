//! The leader dies under load.

use std::time::Duration;

use crate::harness::load::Load;
use crate::harness::{Cluster, eventually};

/// The target is 2 s. This bound only separates a slow machine from a stuck cluster.
const RESUME_MAX: Duration = Duration::from_secs(10);

/// Waits until each of `nodes` takes writes again.
#[track_caller]
fn wait_until_writes_resume(load: &Load, nodes: &[u64]) {
    let resumed = load.wait_for_rounds(nodes, 1);
    println!("writes through nodes {nodes:?} resumed within {resumed:?}");
    assert!(resumed < RESUME_MAX, "{resumed:?}");
}

#[test]
fn a_supervised_leader_that_is_killed_again_and_again_loses_nothing() {
    let mut cluster = Cluster::start_supervised(&[]);
    let load = Load::start(&cluster);
    load.wait_for_rounds(&cluster.ids(), 100);
    for _ in 0..3 {
        let leader = cluster.wait_for_leader();
        let process = cluster.pid(leader);
        cluster.kill_node(leader);
        wait_until_writes_resume(&load, &cluster.others(leader));
        eventually("the supervisor has started the node again", || {
            cluster.number(leader, "process_id").filter(|pid| *pid != process.as_raw() as u64)
        });
        load.wait_for_rounds(&cluster.ids(), 100);
    }
    let record = load.stop();
    record.check(&cluster, &cluster.ids());
    cluster.wait_until_replicas_agree();
}

#[test]
fn a_leader_that_stays_dead_is_replaced_and_catches_up_when_it_returns() {
    let mut cluster = Cluster::start(&[]);
    let load = Load::start(&cluster);
    load.wait_for_rounds(&cluster.ids(), 100);
    let dead = cluster.wait_for_leader();
    let survivors = cluster.others(dead);
    cluster.kill_node(dead);
    wait_until_writes_resume(&load, &survivors);
    load.wait_for_rounds(&survivors, 50);
    let record = load.stop();
    record.check(&cluster, &survivors);
    // Survivors retried forwarded writes on the new leader, with the same sequence number.
    for node in &survivors {
        assert_eq!(record.in_doubt(*node), 0, "a client of node {node} was left in doubt");
    }

    cluster.start_node(dead);
    cluster.wait_until_replicas_agree();
    record.check(&cluster, &cluster.ids());

    // Make the restarted node necessary for every quorum.
    let next = cluster.wait_for_leader();
    cluster.kill_node(next);
    cluster.wait_for_other_leader(next);
    record.check(&cluster, &cluster.others(next));
}
