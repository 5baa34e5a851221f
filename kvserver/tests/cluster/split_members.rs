//! Changes of members and a switch of sites in a store with partitions.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use squall_api::partitions::{NodeReport, Survey};
use squall_client::AdminClient;

use crate::harness::history::Clients;
use crate::harness::{Cluster, eventually, http_get};

const SETTINGS: [&str; 4] = [
    "partitions=2",
    "election_timeout_ms=1000",
    "leader_wait_timeout_ms=30000",
    "cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33",
];
const KEYS: usize = 20;

fn reports(cluster: &Cluster) -> BTreeMap<u64, NodeReport> {
    AdminClient::new(&cluster.config(), Duration::from_secs(5)).partition_reports().unwrap()
}

fn start(cluster: &mut Cluster) {
    cluster.start_all();
    let mut client = cluster.redis(1);
    for key in 0..KEYS {
        assert_eq!(client.run(&format!("SET kept{key} {key}")), "OK");
    }
}

fn assert_keys(cluster: &Cluster, id: u64) {
    let mut client = cluster.redis(id);
    for key in 0..KEYS {
        assert_eq!(client.run(&format!("GET kept{key}")), key.to_string());
    }
}

/// Does not wait: `kvctl` must have done that.
#[track_caller]
fn assert_members(cluster: &Cluster, voters: &[u64], learners: &[u64]) {
    let reports = reports(cluster);
    let partitions = Survey::of(reports.values()).partitions();
    assert_eq!(partitions.len(), 3);
    for partition in partitions {
        // Leadership may be moving, so the replica that is furthest stands for the leader.
        let replicas = reports.values().filter_map(|report| report.replica(partition.group));
        let newest = replicas.max_by_key(|replica| replica.applied).unwrap();
        assert_eq!((&newest.voters[..], &newest.learners[..]), (voters, learners), "{newest:?}");
    }
}

#[test]
#[ignore = "long: `make test-long`"]
fn members_are_added_replaced_and_removed_in_every_partition() {
    let mut cluster = Cluster::prepare_to_grow(4, 3, &SETTINGS);
    start(&mut cluster);
    cluster.write_config_of(4, &SETTINGS);
    let clients = Clients::start(&[cluster.redis_address(1), cluster.redis_address(2)]);
    clients.wait_for_operations(20);

    cluster.start_node_to_join(4);
    cluster.kvctl_ok(&["member", "add", "4"]);
    assert_members(&cluster, &[1, 2, 3], &[4]);
    cluster.kvctl_ok(&["member", "promote", "4"]);
    assert_members(&cluster, &[1, 2, 3, 4], &[]);
    assert_keys(&cluster, 4);

    cluster.kill_node(3);
    fs::remove_dir_all(cluster.node_dir(3)).unwrap();
    cluster.kvctl_ok(&["member", "remove", "3"]);
    assert_members(&cluster, &[1, 2, 4], &[]);
    cluster.start_node_to_join(3);
    cluster.kvctl_ok(&["member", "add", "3"]);
    cluster.kvctl_ok(&["member", "promote", "3"]);
    assert_members(&cluster, &[1, 2, 3, 4], &[]);

    let note = cluster.kvctl_ok(&["transfer", "4"]);
    assert!(note.contains("only the root's leader"), "{note}");
    cluster.kvctl_ok(&["member", "remove", "4"]);
    assert_eq!(cluster.wait_for_node(4).code(), Some(3));
    assert_members(&cluster, &[1, 2, 3], &[]);

    // The replaced node is now necessary for each quorum.
    clients.use_nodes(&[cluster.redis_address(1)]);
    cluster.stop_node(2);
    clients.wait_for_operations(20);
    clients.check();
    assert_keys(&cluster, 3);
}

#[test]
#[ignore = "long: `make test-long`"]
fn learner_without_a_partition_is_not_ready_and_not_promoted() {
    let mut cluster = Cluster::prepare_to_grow(2, 1, &SETTINGS);
    start(&mut cluster);
    cluster.write_config_of(2, &SETTINGS);
    // The node cannot create the partition's directory.
    let obstacle = cluster.node_dir(2).join("group-2");
    fs::create_dir_all(cluster.node_dir(2)).unwrap();
    fs::write(&obstacle, "").unwrap();
    cluster.start_node_to_join(2);
    cluster.kvctl_ok(&["member", "add", "2"]);

    let says = |arguments: &[&str], text: &str| {
        let output = cluster.kvctl(&[arguments, &["--timeout", "3"]].concat());
        let all = [output.stdout, output.stderr].concat();
        (!output.status.success() && String::from_utf8_lossy(&all).contains(text)).then_some(())
    };
    eventually("the doctor sees it", || says(&["doctor"], "Node 2 takes no part"));
    eventually("the promotion is refused", || {
        says(&["member", "promote", "2"], "node 2 has not caught up in partition")
    });
    assert_members(&cluster, &[1], &[2]);
    let probe = || http_get(cluster.admin_address(2), "/readyz/linearizable_read").unwrap().0;
    assert_eq!(probe(), 503);

    fs::remove_file(obstacle).unwrap();
    cluster.kvctl_ok(&["member", "promote", "2"]);
    assert_members(&cluster, &[1, 2], &[]);
    eventually("the node is ready", || (probe() == 200).then_some(()));
}

#[test]
#[ignore = "long: `make test-long`"]
fn switch_moves_the_voters_and_leaders_of_every_partition() {
    let mut cluster = Cluster::prepare_to_grow(2, 1, &SETTINGS);
    let sites = ["standby_site=west", "node0site=east", "node1site=west"];
    cluster.write_config_of(2, &[&SETTINGS[..], &sites].concat());
    start(&mut cluster);
    let clients = Clients::start(&[cluster.redis_address(1), cluster.redis_address(2)]);
    for (site, voter, standby) in [("west", 2, 1), ("east", 1, 2), ("west", 2, 1)] {
        clients.wait_for_operations(20);
        cluster.kvctl_ok(&["site", "switch", site]);
        assert_members(&cluster, &[voter], &[standby]);
        let status = cluster.status(voter).unwrap();
        let partitions = status["partitions"].as_array().unwrap();
        assert!(partitions.iter().all(|partition| partition["leader"] == voter), "{status}");
    }
    clients.check();

    let lag_ms = || cluster.status(2)?["members"][0]["lag_ms"].as_u64();
    eventually("the standby has all writes", || lag_ms().filter(|ms| *ms == 0));
    let mut client = cluster.redis(2);
    assert_eq!(client.run("SET both 1;WAIT 1 0"), "OK, 1");
    cluster.signal(1, Signal::SIGSTOP);
    assert_keys(&cluster, 2);
    assert_eq!(client.run("SET alone 1;WAIT 1 300"), "OK, 0");
    eventually("the standby lags", || lag_ms().filter(|ms| *ms > 0));
}
