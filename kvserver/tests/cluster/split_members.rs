//! Changes of members and a switch of sites in a store with partitions.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use squall_api::partitions::{GroupId, NodeReport, Partition, Survey};
use squall_client::AdminClient;

use crate::harness::history::Clients;
use crate::harness::{Cluster, eventually, http_get};

const SETTINGS: [&str; 3] =
    ["partitions=2", "election_timeout_ms=1000", "cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33"];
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

/// Returns the voters and the learners of each partition.
fn members(cluster: &Cluster) -> Vec<(Vec<u64>, Vec<u64>)> {
    let reports = reports(cluster);
    let of_partition = |partition: Partition| {
        // Leadership may be moving, so the replica that is furthest stands for the leader.
        let replicas = reports.values().filter_map(|report| report.replica(partition.group));
        let newest = replicas.max_by_key(|replica| replica.applied).unwrap();
        (newest.voters.clone(), newest.learners.clone())
    };
    Survey::of(reports.values()).partitions().into_iter().map(of_partition).collect()
}

/// Does not wait: `kvctl` must have done that.
#[track_caller]
fn assert_members(cluster: &Cluster, voters: &[u64], learners: &[u64]) {
    assert_eq!(members(cluster), vec![(voters.to_vec(), learners.to_vec()); 3]);
}

#[track_caller]
fn wait_for_voters(cluster: &Cluster, voters: &[u64]) {
    eventually("the balancer has given each partition the voters", || {
        (members(cluster) == vec![(voters.to_vec(), Vec::new()); 3]).then_some(())
    });
}

#[test]
#[ignore = "long: `make test-long`"]
fn members_are_added_replaced_and_removed_in_every_partition() {
    let settings = [&SETTINGS[..], &["replicas=4"]].concat();
    let mut cluster = Cluster::prepare_to_grow(4, 3, &settings);
    start(&mut cluster);
    cluster.write_config_of(4, &settings);
    let clients = Clients::start(&[cluster.redis_address(1), cluster.redis_address(2)]);
    clients.wait_for_operations(20);

    cluster.start_node_to_join(4);
    cluster.kvctl_ok(&["member", "add", "4"]);
    wait_for_voters(&cluster, &[1, 2, 3, 4]);
    cluster.kvctl_ok(&["member", "promote", "4"]);
    assert_keys(&cluster, 4);

    cluster.kill_node(3);
    fs::remove_dir_all(cluster.node_dir(3)).unwrap();
    cluster.kvctl_ok(&["member", "remove", "3"]);
    assert_members(&cluster, &[1, 2, 4], &[]);
    cluster.start_node_to_join(3);
    cluster.kvctl_ok(&["member", "add", "3"]);
    cluster.kvctl_ok(&["member", "promote", "3"]);
    wait_for_voters(&cluster, &[1, 2, 3, 4]);

    let note = cluster.kvctl_ok(&["transfer", "4"]);
    assert!(note.contains("only the root group's leader"), "{note}");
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
fn node_that_cannot_store_a_partition_serves_it_and_does_not_vote_in_it() {
    let mut cluster = Cluster::prepare_to_grow(2, 1, &SETTINGS);
    start(&mut cluster);
    cluster.write_config_of(2, &SETTINGS);
    // The node cannot create the partition's directory.
    let obstacle = cluster.node_dir(2).join("group-2");
    fs::create_dir_all(cluster.node_dir(2)).unwrap();
    fs::write(&obstacle, "").unwrap();
    cluster.start_node_to_join(2);
    cluster.kvctl_ok(&["member", "add", "2"]);

    eventually("the node gives up its seat", || {
        cluster.log("node-1").contains("partition 2 to node 2 was cancelled").then_some(())
    });
    let probe = || http_get(cluster.admin_address(2), "/readyz/linearizable_read").unwrap().0;
    eventually("the node is ready", || (probe() == 200).then_some(()));
    assert_keys(&cluster, 2);
    let reports = reports(&cluster);
    assert_eq!(Survey::of(reports.values()).leader(GroupId::new(2).unwrap()).unwrap().voters, [1]);

    fs::remove_file(obstacle).unwrap();
    wait_for_voters(&cluster, &[1, 2]);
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

#[test]
#[ignore = "long: `make test-long`"]
fn standby_that_waits_for_its_first_copy_lags_and_is_no_replica() {
    let id = "cluster_id=000102030405060708090a0b0c0d0e0f";
    let settings = [id, "partitions=2", "move_bytes_per_second=4kb", "node0site=east"];
    let mut cluster = Cluster::prepare_to_grow(2, 1, &settings);
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("DEBUG POPULATE 4000 filler 500"), "OK");
    cluster.kvctl_ok(&["compact"]);
    cluster.write_config_of(2, &[&settings[..], &["standby_site=west", "node1site=west"]].concat());
    cluster.start_node(2);
    cluster.kvctl_ok(&["site", "add", "west"]);
    let status = || Some(cluster.status(1)?["members"][1].take());
    eventually("the standby has no copy", || status().filter(|it| it["is_lag_unbounded"] == true));
    // Its root has caught up by now.
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(status().unwrap()["lag_ms"].as_u64(), None);
    assert_eq!(cluster.redis(1).run("SET key 1;WAIT 1 500"), "OK, 0");
}
