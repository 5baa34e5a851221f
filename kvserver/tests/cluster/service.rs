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
