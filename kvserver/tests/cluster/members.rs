//! Membership changes and leadership transfers under load.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::history::Clients;
use crate::harness::{Cluster, eventually, free_ports};

const CLUSTER_ID: &str = "cluster_id=5e0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";

/// Runs `kvctl … --json`, which must succeed, and returns what it prints.
#[track_caller]
fn kvctl(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = cluster.kvctl(&[&["--timeout", "50"], arguments, &["--json"]].concat());
    let (out, error) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "kvctl {arguments:?}: {error}");
    serde_json::from_str(&out).unwrap()
}

/// Formats `kvctl node list` as `1 voter, 2 voter, 4 learner`.
fn members(cluster: &Cluster) -> String {
    let list = kvctl(cluster, &["member", "list"]);
    let members = list["members"].as_array().unwrap().iter();
    let shown = members
        .map(|member| format!("{} {}", member["node_id"], member["peer_role"].as_str().unwrap()));
    shown.collect::<Vec<_>>().join(", ")
}

/// Starts a node, adds it as a learner, and makes it a voter.
fn grow(cluster: &mut Cluster, id: u64) {
    cluster.start_node_to_join(id);
    kvctl(cluster, &["member", "add", &id.to_string()]);
    kvctl(cluster, &["member", "promote", &id.to_string()]);
}

#[test]
#[ignore = "long: `make test-long`"]
fn a_cluster_grows_from_one_to_three_to_five_and_shrinks_to_three_while_clients_write() {
    let mut cluster = Cluster::prepare_to_grow(5, 1, &[CLUSTER_ID]);
    cluster.start_node(1);
    cluster.wait_for_leader();
    cluster.write_config_of(5, &[CLUSTER_ID]);
    let redis = |cluster: &Cluster, ids: &[u64]| {
        ids.iter().map(|id| cluster.redis_address(*id)).collect::<Vec<_>>()
    };
    let clients = Clients::start(&redis(&cluster, &[1]));
    clients.wait_for_operations(50);
    for id in [2, 3] {
        grow(&mut cluster, id);
    }
    assert_eq!(members(&cluster), "1 voter, 2 voter, 3 voter");
    clients.use_nodes(&redis(&cluster, &[1, 2, 3]));
    clients.wait_for_operations(100);
    for id in [4, 5] {
        grow(&mut cluster, id);
    }
    assert_eq!(members(&cluster), "1 voter, 2 voter, 3 voter, 4 voter, 5 voter");
    clients.use_nodes(&redis(&cluster, &[1, 2, 3, 4, 5]));
    clients.wait_for_operations(100);

    // Remove the leader and one more node.
    for _ in 0..2 {
        let leader = cluster.wait_for_leader();
        kvctl(&cluster, &["member", "remove", &leader.to_string()]);
        assert_eq!(
            cluster.wait_for_node(leader).code(),
            Some(3),
            "it says that it was removed, and stops"
        );
        let log = cluster.log(&format!("node-{leader}"));
        assert!(log.contains("the group does not know this node. If you have removed it"), "{log}");
        clients.wait_for_operations(50);
    }
    let left: Vec<u64> = cluster.running();
    assert_eq!(left.len(), 3);
    let expected: Vec<String> = left.iter().map(|id| format!("{id} voter")).collect();
    assert_eq!(members(&cluster), expected.join(", "));
    clients.wait_for_operations(100);
    // A client whose file was written before the leader joined.
    let last = *left.last().unwrap();
    if cluster.wait_for_leader() != last {
        kvctl(&cluster, &["transfer", &last.to_string()]);
    }
    cluster.write_config_of(last as usize - 1, &[CLUSTER_ID]);
    let written = cluster.kvctl(&["--timeout", "50", "put", "by", "an old file"]);
    assert!(written.status.success(), "{written:?}");
    println!("{} operations", clients.check());
}

#[test]
fn wiped_node_is_rejected_and_rejoins_under_its_id() {
    let mut cluster = Cluster::start(&[CLUSTER_ID]);
    let clients = Clients::start(
        &cluster.ids().iter().map(|id| cluster.redis_address(*id)).collect::<Vec<_>>(),
    );
    clients.wait_for_operations(100);
    let lost = 1 + cluster.wait_for_leader() % 3;
    eventually("every member's disk is known", || {
        let list = kvctl(&cluster, &["member", "list"]);
        let members = list["members"].as_array().unwrap();
        members.iter().all(|member| member["incarnation"] != "0000000000000000").then_some(())
    });
    cluster.kill_node(lost);
    fs::remove_dir_all(cluster.node_dir(lost)).unwrap();
    let (code, message) = cluster.run_node_to_exit(lost);
    assert_eq!(code, Some(3), "{message}");
    assert!(message.contains("its data were lost"), "{message}");
    clients.wait_for_operations(50);

    let name = lost.to_string();
    let twice = cluster.kvctl(&["member", "add", &name]);
    assert_eq!(twice.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&twice.stderr).contains("is a member already"), "{twice:?}");
    kvctl(&cluster, &["member", "remove", &name]);
    fs::remove_dir_all(cluster.node_dir(lost)).unwrap();
    grow(&mut cluster, lost);
    assert_eq!(members(&cluster), "1 voter, 2 voter, 3 voter");
    // Make the replaced node necessary for the quorum.
    let other =
        cluster.ids().into_iter().find(|id| *id != lost && Some(*id) != cluster.leader()).unwrap();
    cluster.kill_node(other);
    clients.wait_for_operations(50);
    clients.check();
    cluster.start_node(other);
    cluster.wait_until_replicas_agree();
}

#[test]
fn leadership_transfers_leave_no_write_uncertain() {
    let cluster = Cluster::start(&[]);
    let clients = Clients::start(
        &cluster.ids().iter().map(|id| cluster.redis_address(*id)).collect::<Vec<_>>(),
    );
    clients.wait_for_operations(50);
    // A transfer to the leader succeeds too.
    for to in [1, 2, 2, 3, 1, 2, 3] {
        kvctl(&cluster, &["transfer", &to.to_string()]);
        eventually("it leads", || (cluster.leader() == Some(to)).then_some(()));
        clients.wait_for_operations(50);
    }
    let unknown = cluster.kvctl(&["transfer", "9"]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&unknown.stderr).contains("node 9 is not another voter"),
        "{unknown:?}"
    );
    clients.check();
}

#[test]
fn stopping_leader_transfers_leadership() {
    let mut cluster = Cluster::start(&[]);
    let leader = cluster.wait_for_leader();
    // A leader has recent contact with its followers, so it has a transfer target.
    assert_eq!(cluster.stop_node(leader).code(), Some(0));
    let log = cluster.log(&format!("node-{leader}"));
    assert!(log.contains(&format!("node {leader} has handed leadership over")), "{log}");
    cluster.wait_for_other_leader(leader);
}

#[test]
fn a_node_joins_by_the_cluster_s_id_only() {
    let mut cluster = Cluster::prepare(&[]);
    let (code, message) = cluster.run_node_to_exit_with(1, &["--join"]);
    assert_eq!(code, Some(1), "{message}");
    assert!(message.contains("cluster_id"), "{message}");
    let list = cluster.kvctl(&["--timeout", "1", "member", "list"]);
    assert_eq!(list.status.code(), Some(2), "no node runs");
    cluster.start_node(1);
    drop(cluster);
}

/// Runs kvctl, which must fail, and returns its message.
#[track_caller]
fn refusal(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.kvctl(arguments);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn removal_that_leaves_no_responding_majority_is_refused() {
    let cluster = Cluster::start(&[]);
    cluster.make_leader(1);
    cluster.wait_until_replicas_agree();
    // Its connections stay open, and the leader has just received its messages.
    cluster.signal(3, Signal::SIGSTOP);
    let named = |id| {
        format!("node {id} at {} (lines node{}… in the file)", cluster.rpc_address(id), id - 1)
    };
    for wrong in [2, 1] {
        let message = refusal(&cluster, &["member", "remove", &wrong.to_string()]);
        assert!(message.contains(&format!("removing {}", named(wrong))), "{message}");
        assert!(message.contains(&named(3)), "{message}");
    }
    let removed = cluster.kvctl_ok(&["member", "remove", "3"]);
    assert!(removed.contains(&format!("removed {}", named(3))), "{removed}");
    assert_eq!(members(&cluster), "1 voter, 2 voter");
}

#[test]
fn forced_removal_completes_when_the_majority_returns() {
    let mut cluster = Cluster::start(&[]);
    cluster.make_leader(1);
    cluster.kill_node(3);
    let message = refusal(&cluster, &["member", "remove", "2", "--force"]);
    assert!(message.contains("the outcome is not known"), "{message}");
    cluster.start_node(3);
    eventually("node 2 is removed", || (members(&cluster) == "1 voter, 3 voter").then_some(()));
}

#[test]
fn stopped_learner_does_not_become_the_second_voter() {
    let mut cluster = Cluster::prepare_to_grow(2, 1, &[CLUSTER_ID]);
    cluster.start_all();
    cluster.write_config_of(2, &[CLUSTER_ID]);
    cluster.start_node_to_join(2);
    kvctl(&cluster, &["member", "add", "2"]);
    cluster.wait_until_replicas_agree();
    cluster.kill_node(2);
    let message = refusal(&cluster, &["--timeout", "3", "member", "promote", "2"]);
    assert!(message.contains("promoting node 2 at"), "{message}");
    cluster.kvctl_ok(&["put", "still", "serves"]);
}

#[test]
fn address_of_a_member_is_refused_for_another() {
    let cluster = Cluster::start(&[]);
    let (taken, free) = (cluster.ports[1], free_ports(1)[0]);
    for address in [
        format!("127.0.0.1:{}", taken.rpc),
        format!("localhost:{}", taken.rpc),
        format!("127.0.0.1:{free} --redis-port {}", taken.redis),
    ] {
        let line = format!("member add 4 {address}");
        let message = refusal(&cluster, &line.split(' ').collect::<Vec<_>>());
        assert!(message.contains("node 4 cannot have port"), "{message}");
    }
    assert_eq!(members(&cluster), "1 voter, 2 voter, 3 voter");
}
