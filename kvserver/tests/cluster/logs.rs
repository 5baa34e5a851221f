//! The format of the log, and changes of its level.

use nix::sys::signal::{Signal, kill};
use serde_json::Value;

use crate::harness::{Cluster, eventually};

fn objects(log: &str) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {line}"));
    log.lines().map(parse).collect()
}

#[test]
fn supervisor_and_nodes_write_only_json_objects() {
    // Reading the file logs a warning about these quotes.
    let mut cluster = Cluster::start_supervised(&["log_format=json", "password=\"secret\""]);
    kill(cluster.supervisor_pid(), Signal::SIGTERM).unwrap();
    assert!(cluster.wait_for_supervisor().success());
    let lines = objects(&cluster.log("cluster"));
    for origin in ["cluster", "node-1", "node-2", "node-3"] {
        assert!(lines.iter().any(|line| line["origin"] == origin), "no line of {origin}");
    }
    for field in ["time", "level", "module", "message"] {
        assert!(lines.iter().all(|line| line[field].is_string()), "a line lacks {field}");
    }
}

#[test]
fn failure_of_a_start_is_a_json_object() {
    let cluster = Cluster::prepare(&["log_format=json"]);
    let _taken = std::net::TcpListener::bind(cluster.redis_address(1)).unwrap();
    let (code, log) = cluster.run_node_to_exit(1);
    let last = objects(&log).pop().unwrap();
    assert_eq!((code, &last["level"]), (Some(2), &Value::from("ERROR")));
    assert!(last["message"].as_str().unwrap().starts_with("node 1: cannot listen"), "{last}");
}

#[test]
fn level_changes_for_one_node_or_all() {
    let cluster = Cluster::start(&[]);
    // The released name of `squall_kvserver_frontend::local::debug`.
    let module = "squall_kvserver::frontend::local::debug";
    cluster.kvctl_ok(&["log-level", "warn"]);
    cluster.kvctl_ok(&["log-level", &format!("warn,{module}=info"), "--node", "2"]);
    let levels = format!("node 1: warn\nnode 2: warn,{module}=info\nnode 3: warn\n");
    assert_eq!(cluster.kvctl_ok(&["log-level"]), levels);

    for (id, shows_first) in [(1, false), (2, true)] {
        cluster.redis(id).run("DEBUG LOG early;CONFIG SET loglevel notice;DEBUG LOG late");
        let read = || Some(cluster.log(&format!("node-{id}")));
        let log = eventually("the line", || read().filter(|log| log.contains("\"late\"")));
        assert_eq!(log.contains("\"early\""), shows_first, "{log}");
    }
}
