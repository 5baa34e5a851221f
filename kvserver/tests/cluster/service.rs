//! What a service manager uses: the start notification, the node's own id, and the health check.

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::harness::{Cluster, eventually};

/// Returns the exit code and standard error of `kvserver health`.
fn health(cluster: &Cluster, options: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvserver"));
    command.args(["health", "-f"]).arg(cluster.config_file()).args(options);
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn node_is_healthy_only_with_a_majority() {
    let mut cluster = Cluster::prepare(&["password=secret"]);
    cluster.start_node(1);
    eventually("node 1 responds without a leader", || {
        let (code, message) = health(&cluster, &["--id", "1"]);
        assert_eq!(code, Some(1));
        message.contains("node 1 has no leader").then_some(())
    });
    cluster.start_node(2);
    for id in ["1", "2"] {
        eventually("ready", || (health(&cluster, &["--id", id]).0 == Some(0)).then_some(()));
    }
    assert_eq!(health(&cluster, &["--id", "3"]).0, Some(1));
}

#[test]
fn node_may_be_restarted_while_its_network_is_missing() {
    // The address is reserved for documentation, and is only bound.
    let (code, message) = Cluster::prepare(&["listen=192.0.2.1"]).run_node_to_exit(1);
    assert!(code == Some(1) && message.contains("cannot listen on"), "{code:?}: {message}");
    let (code, message) = Cluster::prepare(&[]).run_node_to_exit_with(1, &["--join"]);
    assert!(code == Some(1) && message.contains("no node of the file"), "{code:?}: {message}");
}

#[test]
fn replaced_node_joins_without_an_option_and_is_ready_once_it_votes() {
    let mut cluster = Cluster::start(&[]);
    cluster.kvctl_ok(&["put", "key", "value"]);
    cluster.stop_node(3);
    cluster.kvctl_ok(&["member", "remove", "3"]);
    std::fs::remove_dir_all(cluster.node_dir(3)).unwrap();
    cluster.start_node(3);
    let status = eventually("node 3 runs", || cluster.status(3));
    assert_eq!(status["members"], serde_json::json!([]), "it has bootstrapped");

    cluster.kvctl_ok(&["member", "add", "3"]);
    let is_ready = |options: &[&str]| (health(&cluster, options).0 == Some(0)).then_some(());
    eventually("the learner serves", || is_ready(&["--id", "3"]));
    assert_eq!(is_ready(&["--id", "3", "--voter"]), None);
    cluster.kvctl_ok(&["member", "promote", "3"]);
    eventually("it votes", || is_ready(&["--id", "3", "--voter"]));
}

#[test]
fn two_nodes_that_lost_their_disks_found_no_second_cluster() {
    let mut cluster = Cluster::start(&[]);
    eventually("every member's disk is known", || {
        let status = cluster.status(1)?;
        let is_bound = |member: &serde_json::Value| member["incarnation"] != "0000000000000000";
        status["members"].as_array()?.iter().all(is_bound).then_some(())
    });
    cluster.make_leader(2);
    for id in [3, 2] {
        cluster.kill_node(id);
        std::fs::remove_dir_all(cluster.node_dir(id)).unwrap();
    }
    // At the second start they have a log, which is empty.
    for id in [2, 3, 2, 3] {
        cluster.start_node(id);
        let status = eventually("it runs", || cluster.status(id));
        assert_eq!(status["last_index"], 0, "node {id} has bootstrapped");
        cluster.kill_node(id);
    }
}

#[test]
fn several_nodes_on_one_host_need_an_id() {
    let (code, message) = health(&Cluster::prepare(&[]), &[]);
    assert_eq!(code, Some(2));
    assert!(message.contains("nodes 1, 2, 3 have addresses of this host"), "{message}");
}

#[test]
fn node_finds_its_id_and_reports_its_start() {
    let cluster = Cluster::prepare_to_grow(1, 1, &[]);
    let path = cluster.config_file().with_file_name("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut command = cluster.kvserver(&["node"]);
    let mut node = command.env("NOTIFY_SOCKET", path).stderr(Stdio::null()).spawn().unwrap();
    let mut message = [0; 64];
    // With a timeout, the kernel does not restart a call that a signal interrupts.
    let received = loop {
        match manager.recv(&mut message) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => break result,
        }
    };
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(&message[..received.unwrap()], b"READY=1\n");
    assert!(cluster.node_dir(1).exists());
}
