//! `kvctl site takeover` and `kvctl partition recover`, which work while the survivors run.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::harness::{Cluster, Redis, eventually, files_below};
use crate::operator::json;
use crate::split_backup::{assert_filled, beside, fill, text};

const SITES: &str = "standby_site=west\nelection_timeout_ms=1000\n\
    node0site=east\nnode1site=east\nnode2site=east\nnode3site=west\nnode4site=west\nnode5site=west";

/// Waits until a node that has restarted by itself answers.
fn connect(cluster: &Cluster, id: u64) -> Redis {
    eventually("the node accepts clients", || Redis::connect(cluster.redis_address(id)).ok())
}

fn take_over_and_bring_the_lost_site_back(partitions: &str) {
    let mut cluster = Cluster::prepare_to_grow(6, 6, &[SITES, partitions]);
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    fill(&cluster, "value");
    let mut redis = cluster.redis(1);
    let version: u64 = redis.run("EXSET lock 1 WITHVERSION").parse().unwrap();
    // The survivors differ: one lacks the last write.
    cluster.kill_node(6);
    assert_eq!(redis.run("SET last 1;WAIT 4 0"), "OK, 4");
    cluster.kvctl_fails(&["site", "takeover", "west"], 2, "have a quorum");
    [1, 2, 3].into_iter().for_each(|id| cluster.kill_node(id));
    cluster.start_node(6);
    connect(&cluster, 6);

    cluster.kvctl_fails(&["site", "takeover", "east"], 2, "which is west");
    assert!(cluster.kvctl_ok(&["site", "takeover", "west", "--dry-run"]).contains("Loss: at most"));
    assert_eq!(json(&cluster, &["site", "takeover", "west"])["lost_nodes"].to_string(), "[1,2,3]");
    cluster.kvctl_ok(&["site", "takeover", "west"]);
    cluster.kill_node(4);
    assert_filled(cluster.redis(6), "value");
    let mut redis = cluster.redis(6);
    assert_eq!(redis.run("GET last"), "1");
    let later: u64 = redis.run("EXSET lock 2 WITHVERSION").parse().unwrap();
    assert!(later > version + 1_000_000, "lost writes may have had the versions between");
    cluster.start_node(4);

    // An old node that returns finds out, and changes nothing.
    cluster.start_node(1);
    assert!(!cluster.wait_for_node(1).success());
    for id in [1, 2, 3] {
        fs::remove_dir_all(cluster.node_dir(id)).unwrap();
        cluster.start_node(id);
    }
    eventually("the nodes run", || (1..=3).try_for_each(|id| cluster.status(id).map(drop)));
    cluster.kvctl_ok(&["site", "add", "east"]);
    cluster.kvctl_ok(&["site", "switch", "east"]);
    assert_eq!(cluster.redis(1).run("GET lock"), "2");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn standby_takes_over_with_one_command() {
    take_over_and_bring_the_lost_site_back("partitions=1");
}

#[test]
fn standby_takes_over_all_partitions() {
    take_over_and_bring_the_lost_site_back("partitions=3");
}

/// One voter in the east, and two standby nodes in the west.
fn prepare_small_sites(setting: &str) -> Cluster {
    let sites = "standby_site=west\nnode0site=east\nnode1site=west\nnode2site=west";
    Cluster::prepare_to_grow(3, 3, &[sites, setting])
}

/// Stops a node, and copies the files below `dir`. The result puts them back, at a restart.
fn remember_files(cluster: &mut Cluster, id: u64, dir: PathBuf) -> impl Fn(&mut Cluster) + use<> {
    cluster.stop_node(id);
    let files = files_below(&dir);
    cluster.start_node(id);
    move |cluster| {
        cluster.stop_node(id);
        files_below(&dir).keys().for_each(|file| fs::remove_file(dir.join(file)).unwrap());
        files.iter().for_each(|(file, content)| fs::write(dir.join(file), content).unwrap());
        cluster.start_node(id);
        connect(cluster, id);
    }
}

#[test]
fn takeover_keeps_a_survivor_that_has_not_learned_the_feature_level() {
    let mut cluster = prepare_small_sites("partitions=1");
    cluster.start_node(3);
    connect(&cluster, 3);
    let dir = cluster.node_dir(3);
    let set_back = remember_files(&mut cluster, 3, dir);
    [1, 2].into_iter().for_each(|id| cluster.start_node(id));
    cluster.kvctl_ok(&["wait"]);
    // The command needs the level of a takeover.
    assert_eq!(cluster.redis(1).run("BF.ADD filter a;SET key 1;WAIT 2 0"), "1, OK, 2");
    cluster.kill_node(1);
    set_back(&mut cluster);
    assert_eq!(json(&cluster, &["site", "takeover", "west"])["lost_nodes"].to_string(), "[1]");
    assert_eq!(connect(&cluster, 3).run("GET key"), "1");
}

#[test]
fn takeover_below_its_feature_level_changes_nothing() {
    let mut cluster = prepare_small_sites("feature_level_max=6");
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    cluster.kill_node(1);
    cluster.kvctl_fails(&["site", "takeover", "west"], 2, "level 7, so nothing was changed");
    cluster.start_node(1);
    assert_eq!(connect(&cluster, 1).run("SET key 1;WAIT 2 0"), "OK, 2");
}

#[test]
#[ignore = "long: `make test-long`"]
fn takeover_waits_for_a_slow_survivor() {
    let mut cluster = prepare_small_sites("partitions=1");
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    assert_eq!(cluster.redis(1).run("BF.ADD filter a;WAIT 2 0"), "1, 2");
    cluster.kill_node(1);
    // Until then the command would wait in any case.
    cluster.kvctl_ok(&["site", "takeover", "west", "--dry-run"]);
    cluster.signal(3, Signal::SIGSTOP);
    let outcome = std::thread::scope(|scope| {
        let takeover = scope.spawn(|| json(&cluster, &["site", "takeover", "west"]));
        // Longer than the silence after which the other site counts as lost.
        std::thread::sleep(Duration::from_secs(8));
        cluster.signal(3, Signal::SIGCONT);
        takeover.join().unwrap()
    });
    assert_eq!(outcome["lost_nodes"].to_string(), "[1]");
}

/// Loses the site east. At the nodes 2 and 3, the partition of `a` lacks the last two transfers.
/// The nodes `with_snapshots` have those in the snapshots of the others.
fn lose_site_during_transfers(with_snapshots: &[&str]) -> Cluster {
    let mut cluster = prepare_small_sites("partitions=4");
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    let redis = &mut cluster.redis(1);
    assert_eq!(redis.run("MSET a 9 b 0 c 0;WAIT 2 0"), "OK, 2");
    let group = &json(&cluster, &["partition", "where", "a"])["partition"];
    let set_backs = [2, 3].map(|id| {
        let dir = cluster.node_dir(id).join(format!("group-{group}"));
        remember_files(&mut cluster, id, dir)
    });
    assert_eq!(redis.run("MSET a 5 b 4;MSET b 1 c 3;SET d 1;WAIT 2 0"), "OK, OK, OK, 2");
    with_snapshots.iter().for_each(|id| drop(cluster.kvctl_ok(&["compact", id])));
    cluster.kill_node(1);
    set_backs.iter().for_each(|set_back| set_back(&mut cluster));
    cluster
}

#[test]
fn takeover_drops_the_transactions_of_which_a_part_is_lost() {
    let mut cluster = lose_site_during_transfers(&["3"]);
    assert_eq!(
        json(&cluster, &["site", "takeover", "west"])["rewound_partitions"].to_string(),
        "[2,3]"
    );
    assert_eq!(connect(&cluster, 3).run("MGET a b c d;MSET a 8 b 1"), "[9 0 0 1], OK");
    cluster.kill_node(2);
    cluster.start_node(2);
    cluster.kvctl_ok(&["wait"]);
    assert_eq!(cluster.redis(2).run("MGET a b c"), "[8 1 0]");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn takeover_tears_a_transaction_only_on_request() {
    let cluster = lose_site_during_transfers(&["2", "3"]);
    cluster.kvctl_fails(&["site", "takeover", "west"], 2, "--uneven");
    assert!(cluster.kvctl_ok(&["site", "takeover", "west", "--uneven"]).contains("may have parts"));
    assert_eq!(connect(&cluster, 2).run("MGET a b c;MSET a 5 b 1"), "[9 1 3], OK");
}

#[test]
fn takeover_waits_until_an_idle_standby_has_missed_its_leader() {
    let sites = "standby_site=west\nelection_timeout_ms=1500\nnode0site=east\nnode1site=west";
    let mut cluster = Cluster::prepare_to_grow(2, 2, &[sites]);
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    // The group becomes idle.
    std::thread::sleep(Duration::from_secs(5));
    cluster.kill_node(1);
    let output = cluster.kvctl(&["site", "takeover", "west", "--dry-run", "--timeout", "1"]);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("needs a new URL"), "{output:?}");
}

#[test]
fn last_voter_takes_over_from_a_lost_majority() {
    let mut cluster = Cluster::start_with_all_features();
    fill(&cluster, "value");
    cluster.wait_until_replicas_agree();
    [1, 3].into_iter().for_each(|id| cluster.kill_node(id));
    cluster.kvctl_ok(&["site", "takeover"]);
    assert_filled(connect(&cluster, 2), "value");
    cluster.kill_node(2);
    cluster.start_node(2);
    assert_eq!(connect(&cluster, 2).run("SET again 1"), "OK");

    // The old majority could serve its old data.
    [1, 3].into_iter().for_each(|id| cluster.start_node(id));
    assert_eq!([1, 3].map(|id| cluster.wait_for_node(id).code()), [Some(3); 2]);
}

/// Five nodes. Database 1 is a partition of its own, whose number and nodes are returned.
fn start_with_partition(replicas: &str) -> (Cluster, String, Vec<u64>) {
    let mut cluster = Cluster::prepare_to_grow(5, 5, &["leader_wait_timeout_ms=3000"]);
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    fill(&cluster, "value");
    cluster.split("1", "1");
    cluster.kvctl_ok(&["config", "set", "replicas", "5"]);
    cluster.kvctl_ok(&["database", "set", "1", "--replicas", replicas]);
    cluster.kvctl_ok(&["wait"]);
    let place = json(&cluster, &["partition", "where", "page", "--db", "1"]);
    let nodes = place["nodes"].as_array().unwrap().iter().map(|id| id.as_u64().unwrap());
    let (group, nodes) = (place["partition"].to_string(), nodes.collect());
    (cluster, group, nodes)
}

fn wait_until_down(cluster: &Cluster) {
    cluster.wait_for_overview("only one partition is down", |overview| {
        let down = overview.partitions.iter().filter(|view| view.leader.is_none());
        overview.balancer.is_some()
            && down.count() == 1
            && overview.redundancy.iter().any(|it| !it.has_quorum())
    });
}

#[test]
fn partition_continues_from_its_surviving_replica_and_old_ones_give_way() {
    let (mut cluster, group, nodes) = start_with_partition("3");
    let mut redis = cluster.redis(nodes[0]);
    assert_eq!(redis.run("SELECT 1;SET page 1;WAIT 2 0"), "OK, OK, 2");
    assert!(cluster.kvctl_ok(&["partition", "recover", &group]).contains("has a quorum"));
    nodes[1..].iter().for_each(|id| cluster.kill_node(*id));
    wait_until_down(&cluster);

    let backup = beside(&cluster, "backup");
    cluster.kvctl_fails(
        &["snapshot", "save", text(&backup), "--timeout", "3"],
        0,
        "may lack its writes",
    );
    cluster.kvctl_fails(&["partition", "recover", &group, "--empty"], 2, "later writes");
    assert_eq!(json(&cluster, &["partition", "recover", &group, "--dry-run"])["keys"], 1);
    cluster.kvctl_ok(&["partition", "recover", &group]);
    let groups = cluster.admin().overview().unwrap().redundancy;
    assert!(groups.iter().any(|it| it.group.to_string() == group && it.voters_ready() == 3));
    for id in cluster.running() {
        assert_eq!(cluster.redis(id).run("SELECT 1;GET page;SCAN 0"), "OK, 1, [0 [page]]");
    }
    assert_eq!(cluster.redis(nodes[0]).run("SELECT 1;INCR page"), "OK, 2");

    // These two were a majority of the old partition.
    nodes[1..].iter().for_each(|id| cluster.start_node(*id));
    cluster.kvctl_ok(&["wait"]);
    cluster.kill_all();
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    for id in cluster.ids() {
        assert_eq!(cluster.redis(id).run("SELECT 1;GET page"), "OK, 2");
    }
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn partition_without_a_replica_is_given_up_or_taken_from_a_backup() {
    for (source, expected) in [("--empty", "1"), ("--from", "2")] {
        let (mut cluster, group, nodes) = start_with_partition("1");
        let (lost, other) = (nodes[0], cluster.others(nodes[0])[0]);
        let mut redis = cluster.redis(other);
        assert_eq!(redis.run("SELECT 1;SET page 1"), "OK, OK");
        let (whole, partial) = (beside(&cluster, "whole"), beside(&cluster, "partial"));
        cluster.kvctl_ok(&["snapshot", "save", text(&whole)]);
        cluster.kill_node(lost);
        wait_until_down(&cluster);

        cluster.kvctl_fails(&["snapshot", "save", text(&whole), "--timeout", "3"], 2, "is kept");
        cluster.kvctl_fails(
            &["snapshot", "save", text(&partial), "--timeout", "3"],
            0,
            "lacks all",
        );
        cluster.kvctl_fails(&["snapshot", "status", text(&partial)], 0, "lacks all");
        cluster.kvctl_fails(&["node", "remove", &lost.to_string()], 2, "partition recover");
        cluster.kvctl_fails(&["partition", "recover", &group], 2, "--empty");
        let arguments = ["partition", "recover", &group, source, text(&whole)];
        cluster.kvctl_ok(&arguments[..if source == "--from" { 5 } else { 4 }]);
        assert_eq!(cluster.redis(other).run("SELECT 1;INCR page"), format!("OK, {expected}"));
        cluster.kvctl_ok(&["node", "remove", &lost.to_string()]);
        assert_filled(cluster.redis(other), "value");
    }
}
