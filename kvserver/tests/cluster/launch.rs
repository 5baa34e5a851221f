//! What an operator sees who starts nodes from a configuration file: the command line and the log.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Cluster, KVSERVER, eventually};

/// Reserved for documentation, so no host has it. No test sends anything to it.
const REMOTE_IP: &str = "192.0.2.1";

/// A `kvserver` in the directory of a cluster's file. Its nodes end with it.
struct Launch<'a> {
    cluster: &'a Cluster,
    child: Child,
}

impl<'a> Launch<'a> {
    fn start(cluster: &'a Cluster, line: &str) -> Self {
        let output = File::create(cluster.config_file().with_file_name("launch.log")).unwrap();
        let mut command = Command::new(KVSERVER);
        command.args(line.split(' ')).current_dir(cluster.config_file().parent().unwrap());
        command.env("RUST_LOG", "info").stdin(Stdio::null());
        command.stdout(output.try_clone().unwrap()).stderr(output);
        Launch { cluster, child: command.spawn().unwrap() }
    }

    /// Waits for the exit, and returns its code and the output.
    fn end(mut self) -> (Option<i32>, String) {
        let status = eventually("kvserver ends", || self.child.try_wait().unwrap());
        (status.code(), self.cluster.log("launch"))
    }

    /// Presses Ctrl-C once the output has `text`, and returns the output.
    fn stop_at(self, text: &str) -> String {
        wait_for_line(self.cluster, "launch", text);
        kill(Pid::from_raw(self.child.id() as i32), Signal::SIGINT).unwrap();
        let (code, output) = self.end();
        assert_eq!(code, Some(0), "{output}");
        output
    }
}

impl Drop for Launch<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[track_caller]
fn wait_for_line(cluster: &Cluster, log: &str, text: &str) {
    eventually(&format!("{log} has `{text}`"), || cluster.log(log).contains(text).then_some(()));
}

fn assert_readable(log: &str) {
    for line in log.lines() {
        let marks = ["Some(", "None", "{", "[", "Follower", "Leader", "Candidate"];
        // `Debug` writes no space between a duration and its unit.
        let is_debug_duration = |word: &str| {
            let word = word.trim_end_matches([',', ';', ':', ')']);
            let number = |unit| word.strip_suffix(unit)?.parse::<f64>().ok();
            ["ns", "µs", "ms", "s"].into_iter().any(|unit| number(unit).is_some())
        };
        assert!(!marks.iter().any(|mark| line.contains(mark)), "{line}");
        assert!(!line.split(' ').any(is_debug_duration), "{line}");
    }
}

#[test]
fn log_explains_start_wait_failover_and_restart() {
    let mut cluster = Cluster::prepare(&[]);
    let missing = |cluster: &Cluster, ids: &[u64]| {
        let nodes = ids.iter().map(|id| format!("node {id} at {}", cluster.rpc_address(*id)));
        format!("majority of the 3 voters: no message from {};", Vec::from_iter(nodes).join(", "))
    };
    cluster.start_node(1);
    wait_for_line(&cluster, "node-1", &missing(&cluster, &[2, 3]));
    let log = cluster.log("node-1");
    let first = log.lines().next().unwrap();
    assert!(first.contains(concat!("kvserver ", env!("CARGO_PKG_VERSION"))), "{log}");
    assert!(first.ends_with(cluster.node_dir(1).to_str().unwrap()), "{log}");
    assert!(log.contains("node 1 has no data, and creates a cluster"), "{log}");

    cluster.start_node(2);
    cluster.start_node(3);
    wait_for_line(&cluster, "node-1", "node 1 can serve after a wait of");
    cluster.make_leader(1);
    cluster.kvctl_ok(&["put", "key", "value"]);
    cluster.kvctl_ok(&["compact", "1"]);
    cluster.kill_node(1);
    cluster.kvctl_ok(&["put", "key", "value"]);
    cluster.kill_node(2);
    wait_for_line(&cluster, "node-3", &missing(&cluster, &[1, 2]));

    cluster.start_node(1);
    wait_for_line(&cluster, "node-1", "node 1 restarts from its data");
    wait_for_line(&cluster, "node-1", "keys from a snapshot");
    wait_for_line(&cluster, "node-3", "node 3 can serve after a wait of");
    cluster.ids().iter().for_each(|id| assert_readable(&cluster.log(&format!("node-{id}"))));
}

#[test]
fn joining_node_says_what_it_waits_for() {
    let cluster = Cluster::prepare(&["cluster_id=5e0c9a5235b04b2c9c2e8a4f6d1b7c33"]);
    let launch = Launch::start(&cluster, "-f test.conf --id 3 --join");
    let log = launch.stop_at("waits for `kvctl node add 3`");
    assert!(log.contains("node 3 has no data, and joins an existing cluster"), "{log}");
}

#[test]
fn file_starts_its_nodes_and_stays_unchanged() {
    let cluster = Cluster::prepare(&[]);
    // As an editor on Windows saves it.
    let text = fs::read_to_string(cluster.config_file()).unwrap().replace('\n', "\r\n");
    let text = format!("\u{feff}{text}");
    fs::write(cluster.config_file(), &text).unwrap();
    let launch = Launch::start(&cluster, "-n 5 -f test.conf");
    cluster.kvctl_ok(&["status", "--wait"]);
    let log = launch.stop_at("leads in term");
    assert!(log.contains("-n 5 has no effect"), "{log}");
    assert_eq!(log.matches("creates a cluster").count(), 3, "{log}");
    assert_readable(&log);

    for line in ["-f test.conf --id 2", "test.conf --id 2", "-f test.conf node --id 2"] {
        let log = Launch::start(&cluster, line).stop_at("node 2 serves");
        assert_eq!(log.matches("restarts from its data").count(), 1, "{line}: {log}");
    }
    assert_eq!(fs::read_to_string(cluster.config_file()).unwrap(), text);
}

#[test]
fn only_the_nodes_of_this_host_start() {
    let cluster = Cluster::prepare_to_grow(1, 1, &[]);
    let log = Launch::start(&cluster, "-f test.conf").stop_at("node 1 leads");
    assert!(!log.contains("Ctrl-C stops"), "a single node needs no supervisor: {log}");

    cluster.write_config(REMOTE_IP, &[]);
    let (code, log) = Launch::start(&cluster, "-f test.conf").end();
    assert!(code == Some(1) && log.contains("no node has an address of this host"), "{log}");
}

#[test]
fn wrong_command_line_gets_a_remedy_and_creates_nothing() {
    let cluster = Cluster::prepare(&[]);
    for (line, remedy) in [
        ("-f tset.conf", "`kvserver -f tset.conf -n 3`"),
        ("-f tset.conf --id 1", "`kvserver -f tset.conf -n 3`"),
        ("-f test.conf --id 0", "no node 0 among the 3 of the configuration"),
        ("-f test.conf --join", "give --id"),
        ("--id 1 node -f test.conf", "before a subcommand"),
    ] {
        let (code, log) = Launch::start(&cluster, line).end();
        assert!(code == Some(2) && log.contains(remedy), "{line}: {log}");
    }
    for name in ["tset.conf", "squall-data"] {
        assert!(!cluster.config_file().with_file_name(name).exists(), "{name}");
    }
}

#[test]
fn file_is_created_under_a_bare_name() {
    let cluster = Cluster::prepare(&[]);
    // An unknown node ends the program before it opens the file's fixed ports.
    let (_, log) = Launch::start(&cluster, "-f new.conf -n 1 --id 2").end();
    assert!(log.contains("wrote new.conf") && log.contains("no node 2"), "{log}");
}

#[test]
fn data_of_a_node_is_not_opened_without_its_file() {
    let data = tempfile::tempdir().unwrap();
    fs::create_dir(data.path().join("node-1")).unwrap();
    // A node that starts by mistake stops at the end of its standard input.
    let mut command = Command::new(KVSERVER);
    command.args(["--id", "1", "--supervised", "--data-dir"]).arg(data.path());
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("with -f"), "{output:?}");
    assert!(!data.path().join("cluster.conf").exists());
}
