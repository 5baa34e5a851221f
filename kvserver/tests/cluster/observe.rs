//! Latency diagnostics: traces, the slow log and per-stage metrics.

use serde_json::Value;

use crate::harness::{Cluster, Reply, eventually, http_get};

const STAGES: [&str; 7] = ["parse", "propose", "queue", "wal", "quorum", "apply", "reply"];

fn kvctl(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = cluster.kvctl(arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn a_write_is_followed_from_its_client_to_every_node_s_disk() {
    let cluster = Cluster::start(&[]);
    for id in cluster.ids() {
        eventually("traces are followed", || {
            cluster.number(id, "feature_level").filter(|level| *level >= 2)
        });
    }
    let trace = kvctl(&cluster, &["trace", "--json", "INCR", "a"]);
    assert_eq!(trace["reply"], 1);
    let events = trace["events"].as_array().unwrap();
    let at = |node: Option<u64>, what: &str| {
        let event =
            events.iter().find(|event| event["node_id"].as_u64() == node && event["what"] == what);
        event.unwrap_or_else(|| panic!("node {node:?} {what}: {trace:#}"))["us"].as_i64().unwrap()
    };
    for id in cluster.ids() {
        assert!(at(Some(id), "has it on disk") > 0);
        assert!(at(Some(id), "has it in its log") <= at(Some(id), "has applied it"));
    }
    // All nodes share one clock here.
    let leader =
        events.iter().find(|event| event["what"] == "answers").unwrap()["node_id"].as_u64();
    let way =
        ["has received it", "has it in its log", "knows that a majority has it on disk", "answers"];
    let mut times: Vec<i64> = way.iter().map(|what| at(leader, what)).collect();
    times.push(at(None, "has the reply"));
    assert!(times.is_sorted(), "{times:?} in {trace:#}");
    let on_disk =
        cluster.ids().into_iter().filter(|id| at(Some(*id), "has it on disk") <= times[2]).count();
    assert!(on_disk >= 2, "committed before a majority had it: {trace:#}");
}

#[test]
fn slow_log_has_the_time_of_each_stage() {
    let cluster = Cluster::start(&[
        "slowlog_threshold_us=0",
        "slowlog_entries_max=3",
        "election_timeout_ms=2000",
    ]);
    let leader = cluster.wait_for_leader();
    // Followers, which only forward the write, log it too.
    for node in cluster.ids() {
        let mut redis = cluster.redis(node);
        for number in 0..5 {
            assert_eq!(redis.call(&["SET", &format!("key {number}"), "secret"]), Reply::ok());
        }
        let Reply::Array(entries) = redis.call(&["SLOWLOG", "GET", "1"]) else {
            panic!("no entries")
        };
        let Reply::Array(entry) = &entries[0] else { panic!("{entries:?}") };
        assert_eq!(
            entry[3],
            Reply::Array(["SET", "key 4", "... (1 more arguments)"].map(Reply::bulk).to_vec())
        );
        let Reply::Array(stages) = &entry[6] else { panic!("{entry:?}") };
        let names: Vec<String> =
            stages.iter().step_by(2).map(Reply::text).filter(|name| name != "leader").collect();
        assert_eq!(names, STAGES);
        let us: Vec<i64> = stages.iter().skip(1).step_by(2).map(Reply::integer).collect();
        let whole = us.iter().sum::<i64>() - us[3];
        assert!(us[4] > 0 && whole <= entry[2].integer(), "{entry:?}");
        assert_eq!(redis.call(&["SLOWLOG", "LEN"]), Reply::Integer(3));
        assert_eq!(redis.call(&["SLOWLOG", "RESET"]), Reply::ok());
        // As in Redis, the reset is itself over a threshold of 0.
        assert_eq!(redis.call(&["SLOWLOG", "LEN"]), Reply::Integer(1));
    }

    cluster.redis(leader).call(&["SET", "the latest", "1"]);
    // Times have whole seconds, so entries of different nodes are in no certain order.
    let slow = kvctl(&cluster, &["slowlog", "--json", "--count", "9"]);
    let latest = slow.as_array().unwrap().iter().find(|entry| entry["node_id"] == leader).unwrap();
    assert_eq!(latest["command"][1], "the latest", "{slow:#}");
    assert!(latest["stages_us"]["quorum"].as_u64() > Some(0), "{slow:#}");

    let latency = kvctl(&cluster, &["latency", "--json"]);
    let nodes = latency.as_array().unwrap();
    let writes = |node: &Value| node["stages"][0]["writes"].as_u64().unwrap();
    assert_eq!(nodes.iter().map(writes).sum::<u64>(), 16, "{latency:#}");
    let (_, metrics) = http_get(cluster.admin_address(leader), "/metrics").unwrap();
    for stage in STAGES {
        let line = format!("squall_write_seconds_count{{stage=\"{stage}\"}} 16\n");
        assert!(metrics.contains(&line), "{line} in {metrics}");
    }
}
