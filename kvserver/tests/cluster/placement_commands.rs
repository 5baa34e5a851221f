//! The operator's commands for nodes, moves and the balancer, and their refusals. Also a blocking
//! command with a long reply, at a node that lacks the partition.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::harness::{Cluster, KVCTL, Reply, eventually};

const SETTINGS: [&str; 2] =
    ["election_timeout_ms=1000", "cluster_id=0b6f1c7e-52d4-4a39-8e17-c3a9d5f20e64"];

/// Runs commands with a copy of the cluster's file, which thus lacks later members.
struct Operator(PathBuf);

/// A command in progress. Some wait without a limit, so a test that fails kills it.
struct Running(Child);

impl Operator {
    fn of(cluster: &Cluster) -> Self {
        let copy = cluster.config_file().with_extension("operator");
        fs::copy(cluster.config_file(), &copy).unwrap();
        Self(copy)
    }

    fn start(&self, line: &str) -> Running {
        let mut kvctl = Command::new(KVCTL);
        kvctl.arg("-f").arg(&self.0).args(line.split(' '));
        if !line.contains("--timeout") {
            kvctl.args(["--timeout", "50"]);
        }
        Running(kvctl.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Returns both outputs.
    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (code, output, messages) = self.start(line).finish();
        assert_eq!(code, Some(0), "{line}: {output}{messages}");
        output + &messages
    }

    #[track_caller]
    fn says(&self, line: &str, text: &str) {
        let all = self.ok(line);
        assert!(all.contains(text), "{line}: {all}");
    }

    #[track_caller]
    fn fails(&self, line: &str, reason: &str) {
        let (code, output, messages) = self.start(line).finish();
        assert!(code == Some(2) && messages.contains(reason), "{line}: {output}{messages}");
    }

    /// Repeats a query while a group has no leader.
    fn json(&self, line: &str) -> Value {
        eventually(&format!("`{line}` succeeds"), || {
            let (code, output, _) = self.start(&format!("{line} --json")).finish();
            (code == Some(0)).then(|| serde_json::from_str(&output).unwrap())
        })
    }

    /// Returns a field of each node.
    fn nodes(&self, field: &str) -> Value {
        column(&self.json("node list")["nodes"], field)
    }

    fn seats(&self, partition: &Value) -> Value {
        let list = self.json("partition list");
        let mut rows = list["partitions"].as_array().unwrap().iter();
        rows.find(|row| row["partition"] == *partition).unwrap()["seats"].clone()
    }

    /// Asserts that all partitions agree, each among `count` replicas.
    #[track_caller]
    fn assert_replicas(&self, count: usize) {
        self.ok("status --wait");
        let check = self.json("check");
        let partitions = check["partitions"].as_array().unwrap();
        let has_count = |partition: &Value| partition["nodes"].as_array().unwrap().len() == count;
        assert!(check["complete"] == true && partitions.iter().all(has_count), "{check}");
    }
}

impl Running {
    /// Returns the first message, which shows that the command has begun to wait.
    fn first_message(&mut self) -> String {
        let mut line = String::new();
        BufReader::with_capacity(1, self.0.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
        line
    }

    /// Returns the exit code, standard output and standard error.
    #[track_caller]
    fn finish(mut self) -> (Option<i32>, String, String) {
        let status = eventually("kvctl ends", || self.0.try_wait().unwrap());
        let (mut output, mut messages) = (String::new(), String::new());
        self.0.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        self.0.stderr.take().unwrap().read_to_string(&mut messages).unwrap();
        (status.code(), output, messages)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

fn has_group(node_dir: &Path, partition: &Value) -> bool {
    node_dir.join(format!("group-{partition}")).exists()
}

/// Starts three nodes with four partitions, and a fourth node that waits to be added.
fn start_three_of_four(extra: &[&str]) -> (Cluster, Operator) {
    let settings = [&SETTINGS[..], extra].concat();
    let mut cluster = Cluster::prepare_to_grow(4, 3, &settings);
    cluster.start_all();
    let operator = Operator::of(&cluster);
    let split = operator.ok("database split 0 --into 3");
    assert!(!split.contains("only a part of the data"), "{split}");
    cluster.write_config_of(4, &settings);
    cluster.start_node_to_join(4);
    (cluster, operator)
}

fn add_fourth(cluster: &Cluster) -> String {
    let added = cluster.kvctl_ok(&["member", "add", "4"]);
    eventually("node 4 has joined", || cluster.status(4)?["leader"].as_u64());
    added
}

#[test]
#[ignore = "long: `make test-long`"]
fn cluster_grows_and_shrinks_by_command() {
    let (mut cluster, operator) = start_three_of_four(&[]);
    assert_eq!(cluster.redis(1).run("DEBUG POPULATE 300"), "OK");
    operator.fails("node drain 1 --wait", "node 1 cannot be drained");
    operator.fails("node drain 9", "node 9");
    assert_eq!(operator.nodes("is_draining"), json!([false, false, false]));

    operator.ok("balance pause");
    let added = add_fourth(&cluster);
    assert!(added.contains("move to it after `kvctl balance resume`"), "{added}");
    eventually("the plan has moves to the new node", || {
        let steps = operator.json("balance plan")["steps"].clone();
        let is_move = |step: &Value| step["kind"] == "move" && step["to"] == 4;
        steps.as_array()?.iter().any(is_move).then_some(())
    });
    operator.says("balance plan", "to node 4");
    operator.fails("balance wait --timeout 1", "is not whole: the balancer is paused");
    assert_eq!(operator.nodes("replicas"), json!([4, 4, 4, 0]));
    operator.assert_replicas(3);

    operator.ok("balance resume");
    operator.says("balance wait", "The cluster is balanced.");
    assert_eq!(operator.nodes("replicas"), json!([3, 3, 3, 3]));
    assert_eq!(operator.nodes("votes_in_root"), json!([true, true, true, false]));
    let responding = column(&operator.json("partition list")["partitions"], "responding");
    assert!(responding.as_array().unwrap().iter().all(|ids| ids[2].is_u64()), "{responding}");
    operator.assert_replicas(3);
    operator.ok("compact");

    // The balancer's own node leaves, so the wait outlasts a change of the root's leader.
    let leaving = cluster.wait_for_leader();
    operator.fails(&format!("node forget {leaving}"), "drain");
    operator.says(&format!("node drain {leaving} --wait"), &format!("node remove {leaving}`"));
    operator.says("node list", "up,drained");
    operator.ok("member promote 4");
    operator.ok(&format!("member remove {leaving}"));
    assert_eq!(cluster.wait_for_node(leaving).code(), Some(3));
    assert_eq!(operator.nodes("replicas"), json!([4, 4, 4]));
    operator.assert_replicas(3);
    assert_eq!(cluster.redis(4).run("DBSIZE"), "300");
}

#[test]
#[ignore = "long: `make test-long`"]
fn move_continues_after_an_interruption_and_pins_its_replica() {
    let (cluster, operator) = start_three_of_four(&["move_bytes_per_second=256kb"]);
    assert_eq!(cluster.redis(1).run("SET key kept"), "OK");
    // The move of this value takes longer than the commands that look at it.
    assert_eq!(cluster.redis(1).call(&["SET", "{key}large", &"v".repeat(2_000_000)]), Reply::ok());
    operator.ok("balance pause");
    add_fourth(&cluster);
    let group = &operator.json("partition where key")["partition"];
    let command = |from: u64, to: u64| format!("partition move {group} --from {from} --to {to}");
    operator.fails(&command(1, 2), "node 2");
    operator.fails(&command(1, 9), "node 9");
    operator.fails("partition move 77 --from 1 --to 4", "77");
    operator.fails("partition move 200 --from 1 --to 4", "no group has the number 200");

    let wait = format!("{} --wait", command(1, 4));
    let mut waiting = operator.start(&wait);
    let message = waiting.first_message();
    assert!(message.contains("node 1 leaves, node 4 joins"), "{message}");
    kill(Pid::from_raw(waiting.0.id() as i32), Signal::SIGINT).unwrap();
    let (code, _, message) = waiting.finish();
    assert!(code == Some(2) && message.contains("continues the move"), "{message}");
    operator.says("partition list", "-1 2 3 +4*");
    operator.says("balance plan", &format!("In progress:\n  partition {group}: node 1 leaves"));
    operator.assert_replicas(3);

    operator.says(&wait, "has moved from node 1 to node 4");
    operator.says("partition where key", "its nodes are 2 3 4*");
    assert_eq!(operator.json("partition where key")["nodes"], json!([2, 3, 4]));
    eventually("node 1 has deleted its copy", || {
        (!has_group(&cluster.node_dir(1), group)).then_some(())
    });
    assert_eq!(cluster.redis(1).run("GET key"), "kept");
    operator.ok(&format!("partition unpin {group}"));
    eventually("the pin is gone", || {
        (column(&operator.seats(group), "is_pinned") == json!([null, null, null])).then_some(())
    });

    let mut draining = operator.start("node drain 2 --wait");
    let message = draining.first_message();
    assert!(message.contains("replicas on node 2: 4"), "{message}");
    operator.ok("node drain 2 --cancel");
    let (code, _, messages) = draining.finish();
    assert!(code == Some(2) && messages.contains("was cancelled"), "{messages}");
}

#[test]
#[ignore = "long: `make test-long`"]
fn settings_place_the_replicas_and_a_forgotten_node_is_replaced() {
    let mut cluster = Cluster::prepare_to_grow(4, 4, &SETTINGS);
    cluster.start_all();
    let operator = Operator::of(&cluster);
    assert_eq!(cluster.redis(1).run("SET key kept"), "OK");
    operator.says("database split 0 --into 2", "keep 3 replicas on the 4 nodes");

    operator.ok("node set 1 --rack shared");
    operator.ok("node set 2 --rack shared --weight 200");
    operator.ok("balance wait");
    assert_eq!(operator.nodes("rack"), json!(["shared", "shared", null, null]));
    assert_eq!(operator.nodes("weight"), json!([100, 200, 100, 100]));
    // Each of the three partitions is in each of the three racks.
    assert_eq!(operator.nodes("replicas").as_array().unwrap()[2..], [3, 3]);
    operator.assert_replicas(3);

    operator.ok("database set 0 --replicas 4");
    eventually("the database has the number", || {
        (operator.json("database list")["databases"][0]["replicas"] == 4).then_some(())
    });
    operator.fails("node drain 3", "node 3 cannot be drained");
    operator.ok("database set --all --replicas 3");
    operator.ok("node set 1 --rack=");
    operator.ok("balance wait");
    assert_eq!(operator.nodes("rack"), json!([null, "shared", null, null]));

    // It accepts connections and never responds, and is the first in the file.
    cluster.signal(1, Signal::SIGSTOP);
    operator.says("node forget 1", "Node 1 is removed");
    cluster.kill_node(1);
    operator.says("node forget 1", "Node 1 is not a member");
    operator.ok("balance wait");
    assert_eq!(operator.nodes("replicas"), json!([3, 3, 3]));
    operator.assert_replicas(3);
    assert_eq!(cluster.redis(2).run("GET key"), "kept");
}

#[test]
#[ignore = "long: `make test-long`"]
fn long_element_reaches_a_client_whose_node_polls_late() {
    let (cluster, operator) = start_three_of_four(&[]);
    operator.ok("balance pause");
    add_fourth(&cluster);
    // No session keeps such a reply, and it alone fills a backlog.
    let element = "v".repeat(5 << 20);
    let mut writer = cluster.redis(1);
    assert_eq!(writer.run("CONFIG SET notify-keyspace-events K$"), "OK");
    assert_eq!(writer.call(&["RPUSH", "{q}staged", &element]).integer(), 1);
    let mut blocked = cluster.redis(4);
    assert_eq!(blocked.run("LLEN {q}staged"), "1");
    blocked.send(b"BLPOP {q}jobs 0\r\n").unwrap();
    eventually("the client is blocked", || {
        cluster.redis(4).run("INFO clients").contains("blocked_clients:1").then_some(())
    });

    // The first event ends the node's poll, and the second follows the wakeup.
    cluster.signal(4, Signal::SIGSTOP);
    for write in ["SET {q}first 1", "RENAME {q}staged {q}jobs", "SET {q}second 1"] {
        assert_eq!(writer.run(write), "OK");
    }
    cluster.signal(4, Signal::SIGCONT);
    match blocked.receive().unwrap() {
        Reply::Array(reply) => assert!(reply[1] == Reply::bulk(element)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn cluster_without_a_split_has_nothing_to_balance() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    cluster.start_all();
    let operator = Operator::of(&cluster);
    operator.says("node list", "every node has all data");
    operator.says("balance wait", "nothing to balance");
    assert_eq!(operator.json("balance plan")["version"], 0);
    assert!(!operator.ok("partition list").contains("nodes"));
    assert!(!operator.ok("database list").contains("replicas"));

    for (line, reason) in [
        ("node drain 1", "node 1"),
        ("partition move 1 --from 1 --to 2", "partition"),
        ("node drain 1 --wait --cancel", "cannot be used with"),
        ("node set 1", "--rack"),
        ("node set 1 --weight 0", "1..=10000"),
        ("database set --replicas 3", "<DATABASE>"),
        ("database set 16 --replicas 3", "0..16"),
        ("database set --all --replicas 10", "1..=9"),
        ("partition unpin 1 --db 2", "takes no --db"),
    ] {
        operator.fails(line, reason);
    }

    cluster.kill_all();
    operator.fails("balance wait", "node 1");
}
