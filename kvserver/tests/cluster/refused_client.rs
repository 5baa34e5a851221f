//! `kvctl` distinguishes nodes that refuse its configuration from nodes that are down.

use nix::sys::signal::Signal;

use crate::encryption::{has_openssl, make_certificates, settings};
use crate::harness::{Cluster, eventually};

const QUORUM_ADVICE: &str = "start a majority of the nodes";
pub const WRONG_PASSWORD: &str = "wrong cluster id or password";
/// One subcommand for each client: of keys, of the members, and of the admin port.
const SUBCOMMANDS: [&str; 3] = ["get a", "transfer", "status"];

/// Repeats a subcommand until it prints `expected`, because a node on a busy host may miss a
/// timeout. Returns all messages of that run.
fn wait_for_message(cluster: &Cluster, line: &str, expected: &str) -> String {
    let words = Vec::from_iter(line.split(' ').chain(["--timeout", "1"]));
    eventually(&format!("`{line}` says `{expected}`"), || {
        let output = cluster.kvctl(&words);
        String::from_utf8(output.stderr).ok().filter(|text| text.contains(expected))
    })
}

pub fn assert_refused(cluster: &Cluster, line: &str, cause: &str) {
    let text = wait_for_message(cluster, line, "the nodes refuse this configuration file");
    assert!(text.contains(cause) && !text.contains(QUORUM_ADVICE), "{line}: {text}");
}

#[test]
fn untrusted_certificate_is_not_taken_for_a_lost_quorum() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    let use_new_authority = |cluster: &Cluster, folder: &str| {
        make_certificates(&cluster.config_file().with_file_name(folder));
        cluster.write_config_of(1, &settings(folder).each_ref().map(String::as_str));
    };
    use_new_authority(&cluster, "ours");
    cluster.start_node(1);
    cluster.kvctl_ok(&["status", "--wait"]);
    use_new_authority(&cluster, "theirs");
    for line in SUBCOMMANDS {
        assert_refused(&cluster, line, "a certificate is not trusted");
    }

    cluster.kill_node(1);
    for line in SUBCOMMANDS {
        wait_for_message(&cluster, line, QUORUM_ADVICE);
    }
}

#[test]
fn wrong_password_is_named_though_a_node_is_silent() {
    let cluster = Cluster::start(&["password=new"]);
    cluster.signal(1, Signal::SIGSTOP);
    cluster.write_config("127.0.0.1", &["password=old"]);
    let archive = cluster.config_file().with_file_name("archive");
    for line in ["get a", "node list", "wait", &format!("backup run --to {}", archive.display())] {
        assert_refused(&cluster, line, WRONG_PASSWORD);
    }
}

#[test]
fn more_nodes_must_refuse_than_accept() {
    let mut cluster = Cluster::prepare(&[]);
    let start = |cluster: &mut Cluster, id, password| {
        cluster.write_config("127.0.0.1", &[password]);
        cluster.start_node(id);
        eventually("the node runs", || cluster.status(id));
        cluster.write_config("127.0.0.1", &["password=old"]);
    };
    start(&mut cluster, 1, "password=old");
    start(&mut cluster, 2, "password=new");
    for line in SUBCOMMANDS {
        wait_for_message(&cluster, line, QUORUM_ADVICE);
    }

    start(&mut cluster, 3, "password=new");
    assert_refused(&cluster, "get a", WRONG_PASSWORD);
}
