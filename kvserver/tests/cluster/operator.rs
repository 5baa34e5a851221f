//! An operator can trust "done": waits, stops, one list of members, and settings in the log.

use std::{fs, thread};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::{Cluster, eventually};
use crate::split_backup::{assert_filled, fill};

const ID: &str = "cluster_id=bb0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";

#[track_caller]
pub fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = cluster.kvctl(&[arguments, &["--json", "--timeout", "50"]].concat());
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the value of a setting, at a node if it takes one.
fn setting(cluster: &Cluster, name: &str, node: u64) -> Value {
    json(cluster, &["config", "get", name, "--node", &node.to_string()])["settings"][0]["value"]
        .take()
}

fn voters(cluster: &Cluster) -> Vec<u64> {
    cluster.admin().overview().unwrap().redundancy.remove(0).voters
}

/// Starts a node from a file that has only its own lines and those of node 1. Returns the
/// arguments that add it.
fn start_with_one_peer(cluster: &mut Cluster, id: u64, settings: &[&str]) -> Vec<String> {
    let own_file = fs::read_to_string(cluster.config_file()).unwrap();
    cluster.write_config("127.0.0.1", settings);
    let prefix = format!("node{}", id - 1);
    let is_kept = |line: &&str| {
        !line.starts_with("node") || line.starts_with("node0") || line.starts_with(&prefix)
    };
    let all = fs::read_to_string(cluster.config_file()).unwrap();
    fs::write(cluster.config_file(), Vec::from_iter(all.lines().filter(is_kept)).join("\n"))
        .unwrap();
    cluster.start_node(id);
    eventually("the node runs", || cluster.status(id));
    let arguments = add(cluster, id);
    fs::write(cluster.config_file(), own_file).unwrap();
    arguments
}

fn add(cluster: &Cluster, id: u64) -> Vec<String> {
    let [redis, admin] = [cluster.redis_address(id), cluster.admin_address(id)].map(|it| it.port());
    let line = format!(
        "node add {id} {} --redis-port {redis} --admin-port {admin}",
        cluster.rpc_address(id)
    );
    line.split(' ').map(String::from).collect()
}

fn words(line: &[String]) -> Vec<&str> {
    line.iter().map(String::as_str).collect()
}

#[test]
fn nodes_come_and_go_while_no_other_file_changes() {
    let mut cluster = Cluster::prepare_to_grow(5, 5, &[ID]);
    let add_fourth = add(&cluster, 4);
    cluster.write_config_of(3, &[ID]);
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    fill(&cluster, "value");
    let impatient = [&words(&add_fourth)[..], &["--timeout", "1"]].concat().join(" ");
    cluster.kvctl_fails(&Vec::from_iter(impatient.split(' ')), 2, "so it was not added");
    assert_eq!(cluster.admin().members().unwrap().len(), 3);
    cluster.kvctl_fails(&["node", "remove", "3", "--timeout", "50"], 2, "--no-drain");

    start_with_one_peer(&mut cluster, 4, &[ID]);
    for _ in 0..2 {
        assert!(cluster.kvctl_ok(&words(&add_fourth)).contains("Node 4 is a voter"));
    }
    cluster.kvctl_fails(&["node", "remove", "22"], 1, "node 22 is not a member");
    cluster.kvctl_ok(&["node", "remove", "2", "--dry-run"]);
    assert_eq!(voters(&cluster), [1, 2, 3, 4]);
    cluster.kvctl_ok(&["node", "remove", "2"]);
    assert_eq!((voters(&cluster), cluster.wait_for_node(2).code()), (vec![1, 3, 4], Some(3)));

    cluster.split("0", "4");
    let add_fifth = start_with_one_peer(&mut cluster, 5, &[ID]);
    cluster.kvctl_ok(&words(&add_fifth));
    assert!(!cluster.groups_on_disk(5).is_empty());
    cluster.kill_node(3);
    cluster.kvctl_ok(&["node", "remove", "3"]);
    // The command has returned, so one more node may die at once.
    cluster.kill_node(1);
    cluster.write_config("127.0.0.1", &[ID]);
    assert_filled(cluster.redis(5), "value");
}

#[test]
fn wait_and_stop_say_no_while_a_replica_is_missing() {
    let mut cluster = Cluster::start(&["partitions=2"]);
    cluster.kvctl_ok(&["wait"]);
    cluster.kvctl_ok(&["node", "ok-to-stop", "3"]);
    let may_stop = |cluster: &Cluster, ids: &[&str]| {
        cluster.kvctl(&[&["node", "ok-to-stop", "--timeout", "1"], ids].concat()).status.code()
    };
    assert_eq!([&["2", "3"][..], &["9"]].map(|ids| may_stop(&cluster, ids)), [Some(1), Some(2)]);

    cluster.stop_node(3);
    cluster.wait_for_overview("node 3 is down", |it| it.missing_replicas() == 3);
    assert_eq!(may_stop(&cluster, &["1"]), Some(1));
    for wait in [&["wait"][..], &["balance", "wait"]] {
        cluster.kvctl_fails(&[wait, &["--timeout", "3"]].concat(), 2, "node 3 does not respond");
    }
    assert_eq!(json(&cluster, &["balance", "plan"])["is_balanced"], false);
    let row = &json(&cluster, &["partition", "list"])["partitions"][0];
    assert_eq!((&row["voters_ready"], &row["voters_wanted"]), (&2.into(), &3.into()));

    cluster.start_node(3);
    cluster.kvctl_ok(&["node", "ok-to-stop", "1"]);
    cluster.kvctl_ok(&["wait"]);
}

#[test]
fn stale_file_never_wins_and_chosen_settings_outlast_restarts() {
    let mut cluster = Cluster::prepare_to_grow(4, 3, &[ID, "replicas=1", "lost_after_ms=1h"]);
    cluster.start_node(1);
    eventually("node 1 has read its file", || cluster.status(1));
    cluster.write_config_of(3, &[ID, "lost_after_ms=40min"]);
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    cluster.kvctl_ok(&["wait"]);
    cluster.make_leader(1);
    cluster.split("0", "2");
    assert_eq!(setting(&cluster, "lost_after_ms", 1), 2_400_000);
    assert_eq!(setting(&cluster, "replicas", 1), 3);
    let add_fourth = start_with_one_peer(&mut cluster, 4, &[ID]);
    cluster.kvctl_ok(&words(&add_fourth));
    assert_eq!(setting(&cluster, "lost_after_ms", 1), 2_400_000);

    for (slip, problem) in [
        (&["partition_bytes_max", "8"][..], "without a unit"),
        (&["partition_bytes_max", "8b"], "too few"),
        (&["replicas", "5", "--node", "2"], "takes no --node"),
        (&["workers", "2"], "CONFIG"),
        (&["election_timeout_ms", "2s"], "from its file"),
    ] {
        cluster.kvctl_fails(&[&["config", "set"], slip].concat(), 2, problem);
    }
    cluster.kvctl_ok(&["config", "set", "replicas", "4", "--dry-run"]);
    assert_eq!(setting(&cluster, "replicas", 1), 3);
    cluster.kvctl_ok(&["config", "set", "move_bytes_per_second", "32MB/s"]);
    cluster.kvctl_ok(&["config", "set", "lost_after_ms", "2s"]);
    cluster.kill_node(4);
    cluster.wait_for_overview("the replicas are made again", |it| it.nodes[3].replicas == 0);
    cluster.kvctl_ok(&["wait"]);

    cluster.kill_all();
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    assert_eq!(setting(&cluster, "move_bytes_per_second", 2), 32 << 20);
    cluster.kvctl_ok(&["config", "unset", "lost_after_ms"]);
    assert_eq!(setting(&cluster, "lost_after_ms", 1), 2_400_000);
}

#[test]
fn stale_file_does_not_win_against_defaults_once_a_node_is_added() {
    let mut cluster = Cluster::prepare_to_grow(4, 3, &[ID, "lost_after_ms=1h"]);
    cluster.start_node(1);
    eventually("node 1 has read its file", || cluster.status(1));
    cluster.write_config_of(3, &[ID]);
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    cluster.kvctl_ok(&["wait"]);
    cluster.split("0", "2");
    let add_fourth = start_with_one_peer(&mut cluster, 4, &[ID]);
    cluster.kvctl_ok(&words(&add_fourth));
    assert_eq!(setting(&cluster, "lost_after_ms", 1), 600_000);
}

#[test]
fn values_leave_the_memory_of_a_running_node() {
    let mut cluster = Cluster::start_with_all_features();
    let value = &"x".repeat(50_000);
    fill(&cluster, value);
    let cold_bytes = |cluster: &Cluster, id| cluster.status(id)?["tiers"]["cold_bytes"].as_u64();
    cluster.kvctl_ok(&["config", "set", "hot_bytes_max", "0.002GB", "--node", "2"]);
    eventually("values are cold", || cold_bytes(&cluster, 2).filter(|bytes| *bytes > 5 << 20));
    assert_eq!(cold_bytes(&cluster, 3).unwrap_or(0), 0);
    assert_filled(cluster.redis(2), value);

    cluster.kill_node(2);
    cluster.start_node(2);
    eventually("values stay cold", || cold_bytes(&cluster, 2).filter(|bytes| *bytes > 5 << 20));
    cluster.kvctl_ok(&["config", "unset", "hot_bytes_max", "--node", "2"]);
    fill(&cluster, "short");
    assert_filled(cluster.redis(2), "short");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn standby_joins_without_a_restart_and_a_switch_waits_for_its_replicas() {
    let mut cluster = Cluster::prepare_to_grow(6, 3, &[ID, "partitions=2"]);
    cluster.start_all();
    let whole = cluster.kvctl_ok(&["wait", "--json"]);
    assert!(whole.contains(r#""can_lose_a_voter":true"#), "{whole}");
    fill(&cluster, "value");
    cluster.kvctl_ok(&["balance", "pause"]);
    let sites = (0..6).map(|at| format!("node{at}site={}", if at < 3 { "East 1" } else { "west" }));
    let sites = Vec::from_iter(sites).join("\n");
    cluster.write_config("127.0.0.1", &[ID, "standby_site=west", &sites]);
    for id in 4..=6 {
        cluster.start_node(id);
        eventually("the node runs", || cluster.status(id));
    }
    let members = cluster.kvctl_ok(&["site", "add", "west"]);
    assert_eq!(members.matches("west").count(), 3, "{members}");
    assert!(members.contains("The active site is East 1."), "{members}");
    cluster.kvctl_fails(&["site", "switch", "west", "--timeout", "3"], 2, "");
    assert_eq!(voters(&cluster), [1, 2, 3]);

    cluster.kvctl_ok(&["balance", "resume"]);
    cluster.kvctl_ok(&["config", "set", "standby_site", "East 1"]);
    let groups = cluster.admin().overview().unwrap().redundancy;
    assert!(groups.iter().all(|group| group.voters == [4, 5, 6]), "{groups:?}");
    cluster.kill_node(4);
    assert_filled(cluster.redis(5), "value");
}

#[test]
#[ignore = "long: `make test-long`"]
fn switch_that_loses_a_new_voter_keeps_all_replicas_and_ends_with_its_removal() {
    let sites = (0..7).map(|at| format!("node{at}site={}", if at < 3 { "east" } else { "west" }));
    let sites = Vec::from_iter(sites).join("\n");
    let settings = [ID, "partitions=3", "lost_after_ms=3000", "standby_site=west", &sites];
    let mut cluster = Cluster::prepare_to_grow(7, 7, &settings);
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    fill(&cluster, "value");
    let switch = thread::scope(|scope| {
        let switch = scope.spawn(|| cluster.kvctl(&["site", "switch", "west", "--timeout", "15"]));
        // No pause, since the partitions follow the root within moments.
        let is_voter = || cluster.status(5).is_some_and(|it| it["members"][4]["part"] == "voter");
        while !is_voter() && !switch.is_finished() {}
        cluster.signal(6, Signal::SIGKILL);
        switch.join().unwrap()
    });
    let said = String::from_utf8_lossy(&switch.stderr);
    assert!(switch.status.success() || said.contains("node 6 does not respond"), "{said}");
    let partitions = || cluster.admin().overview().unwrap().redundancy.split_off(1);
    assert!(partitions().iter().all(|it| it.voters.len() >= 3), "{:?}", partitions());
    assert_filled(cluster.redis(1), "value");

    thread::scope(|scope| {
        scope.spawn(|| cluster.kvctl_ok(&["node", "remove", "6"]));
        eventually("node 6 is removed", || (voters(&cluster) == [4, 5, 7]).then_some(()));
        cluster.kvctl_ok(&["site", "switch", "west"]);
        assert!(partitions().iter().all(|it| it.voters == [4, 5, 7]), "{:?}", partitions());
    });
    assert_filled(cluster.redis(4), "value");
}
