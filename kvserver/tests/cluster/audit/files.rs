//! Rotation, a full disk, a flood of refusals, and errors in the configuration.

use std::fs;

use serde_json::{Value, json};

use super::{ON, expect, lines, matching, path};
use crate::full_disk::{SmallDisks, fill};
use crate::harness::{Cluster, eventually};

/// Sets the keys from 0 on, each to a value of 1,000 bytes.
fn set_keys(cluster: &Cluster, count: usize) {
    let set = |key: usize| vec!["SET".into(), key.to_string(), "v".repeat(1000)];
    let mut redis = cluster.redis(1);
    for commands in Vec::from_iter((0..count).map(set)).chunks(100) {
        assert!(redis.pipeline(commands).unwrap().iter().all(|reply| reply.text() == "OK"));
    }
}

#[test]
fn rotation_keeps_the_newest_lines_without_a_gap() {
    let sizes = ["audit_file_bytes_max=64kb", "audit_files_max=3"];
    let mut cluster =
        Cluster::single_node(&[ON, "audit_keys=*", "audit_values=yes", sizes[0], sizes[1]]);
    set_keys(&cluster, 500);
    assert!(cluster.stop_node(1).success());
    let current = path(&cluster, 1);
    assert_eq!(fs::read_dir(current.parent().unwrap()).unwrap().count(), 3);
    let mut kept: Vec<Value> = Vec::new();
    for suffix in [".2", ".1", ""] {
        let text = fs::read_to_string(format!("{}{suffix}", current.display())).unwrap();
        assert!(text.len() <= 64 << 10);
        kept.extend(text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    }
    assert_eq!(kept.pop().unwrap()["event"], "stop");
    let keys = Vec::from_iter(kept.iter().map(|line| line["keys"][0].as_str().unwrap()));
    assert!(keys.len() > 100);
    assert_eq!(keys, Vec::from_iter((500 - keys.len()..500).map(|key| key.to_string())));
}

#[test]
fn file_that_an_operator_moves_is_replaced() {
    let cluster = Cluster::single_node(&[ON]);
    fs::rename(path(&cluster, 1), path(&cluster, 7)).unwrap();
    assert_eq!(cluster.redis(1).run("FLUSHALL"), "OK");
    assert_eq!((lines(&cluster, 7).len(), lines(&cluster, 1).len()), (1, 2));
}

#[test]
fn full_disk_fails_no_request_and_the_log_counts_what_it_loses() {
    const COMMANDS: usize = 9000;
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[ON, "audit_keys=*", "audit_values=yes"]);
    let dir = cluster.config_file().with_file_name("audit");
    let Some(_disk) = SmallDisks::mount(std::slice::from_ref(&dir)) else { return };
    fill(&dir.join("filler"));
    cluster.start_all();
    set_keys(&cluster, COMMANDS);
    assert_eq!(cluster.redis(1).run("FLUSHALL"), "OK");
    assert_eq!(cluster.metric(1, "squall_audit_failing"), Some(1.0));
    let warning = "No space left on device (os error 28); requests continue";
    eventually("a warning", || (cluster.log("node-1").matches(warning).count() == 1).then_some(()));

    fs::remove_file(dir.join("filler")).unwrap();
    let lost = expect(&cluster, 1, json!({ "event": "lost" }))["count"].as_u64().unwrap();
    let written = matching(&cluster, 1, &json!({ "event": "command" })).len();
    assert_eq!(written + lost as usize, COMMANDS);
    expect(&cluster, 1, json!({ "event": "flush", "outcome": "ok" }));
    assert_eq!(cluster.metric(1, "squall_audit_lost_lines_total"), Some(lost as f64));
    eventually("its end", || cluster.metric(1, "squall_audit_failing").filter(|it| *it == 0.0));
}

#[test]
fn flood_of_refusals_is_counted() {
    let mut cluster = Cluster::single_node(&[ON, "password=sesame"]);
    cluster.redis(1).pipeline(&vec![vec!["PING".into()]; 1000]).unwrap();
    assert!(cluster.stop_node(1).success());
    let written = matching(&cluster, 1, &json!({ "outcome": "refused" })).len() as u64;
    let summaries = matching(&cluster, 1, &json!({ "event": "refusal", "outcome": "omitted" }));
    let omitted: u64 = summaries.iter().map(|line| line["count"].as_u64().unwrap()).sum();
    assert!(written <= 200 && written + omitted == 1000, "{written} + {omitted}");
}

#[test]
fn floods_of_logins_and_of_harmless_commands_are_counted_apart() {
    let mut cluster = Cluster::single_node(&[ON]);
    let mut redis = cluster.redis(1);
    redis.run("ACL SETUSER bob on >sesame +@scripting");
    for command in ["AUTH bob sesame", "AUTH bob wrong", "SCRIPT FLUSH", "SCRIPT KILL"] {
        redis.run(&[command; 130].join(";"));
    }
    assert!(cluster.stop_node(1).success());
    for (event, outcome) in
        [("login", "ok"), ("login", "refused"), ("admin", "ok"), ("admin", "failed")]
    {
        let written = json!({ "event": event, "user": "bob", "outcome": outcome });
        assert_eq!(matching(&cluster, 1, &written).len(), 100, "{written}");
        let details = json!({ "succeeded": outcome == "ok" });
        let summary = json!({ "event": event, "outcome": "omitted", "details": details });
        assert_eq!(expect(&cluster, 1, summary)["count"], 30);
    }
}

#[test]
fn start_removes_a_torn_line() {
    let mut cluster = Cluster::single_node(&[ON]);
    cluster.kill_node(1);
    let whole = fs::read_to_string(path(&cluster, 1)).unwrap();
    fs::write(path(&cluster, 1), format!("{whole}{{\"keys\":[\"{}", "k".repeat(10_000))).unwrap();
    cluster.start_all();
    assert_eq!(matching(&cluster, 1, &json!({ "event": "start" })).len(), 2);
}

#[test]
fn wrong_settings_name_line_cause_and_remedy() {
    let cluster = Cluster::prepare_to_grow(1, 1, &[]);
    for (settings, message) in [
        (&["audit_users=ann"][..], "test.conf:1: audit_users: needs audit_dir"),
        (&[ON, "audit_keys=a,b"], "test.conf:2: audit_keys: separate patterns by spaces"),
        (&[ON, "audit_values=all"], "test.conf:2: audit_values: `all` is neither `yes` nor `no`"),
        (&[ON, "audit_files_max=1"], "test.conf:2: audit_files_max: `1` is not a number from 2"),
        (&["audit_dir=test.conf/audit"], "let the node write there, or change audit_dir"),
    ] {
        cluster.write_config_of(1, settings);
        let (code, log) = cluster.run_node_to_exit(1);
        assert!(code == Some(2) && log.contains(message), "{log}");
    }
}
