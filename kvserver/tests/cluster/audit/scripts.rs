//! The flushes and the outcomes of scripts.

use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use serde_json::json;

use super::{ON, ann, expect, matching, show, start};
use crate::clocks::start_ahead;
use crate::harness::wall_clock::Time;
use crate::harness::{Cluster, eventually};

const FLUSH: &str = "EVAL \"return redis.call('flushdb')\" 0";

#[test]
fn flush_is_on_disk_before_its_reply() {
    let cluster = start(&[]);
    let leader = cluster.wait_for_leader();
    for id in cluster.ids() {
        let (mut redis, address) = ann(&cluster, id);
        for (database, commands) in [(id, FLUSH.into()), (id + 3, format!("MULTI;{FLUSH};EXEC"))] {
            redis.run(&format!("SELECT {database};{commands}"));
            let flush = json!({ "event": "flush", "databases": [database], "outcome": "ok" });
            assert_eq!(matching(&cluster, id, &flush).pop().unwrap()["address"], *address);
            // The client's node may lack the partition.
            assert_eq!(matching(&cluster, leader, &flush).len(), 1);
        }
    }
}

#[test]
fn flush_of_an_undone_transaction_has_no_line() {
    let cluster = Cluster::single_node(&[ON, "partitions=4"]);
    let sets = "redis.call('select', 0) for _, key in ipairs{'a', 'b', 'c'} do \
                redis.call('set', key, 1) end return 1";
    let replies = cluster.redis(1).run(&format!("SELECT 3;MULTI;{FLUSH};EVAL \"{sets}\" 0;EXEC"));
    assert!(replies.ends_with("[OK 1]"), "{replies}");
    let mut outcomes = show(&cluster, 1, "flush", "outcome");
    outcomes.dedup();
    assert_eq!(outcomes, ["started"]);

    cluster.redis(1).run(&format!("SELECT 4;MULTI;{FLUSH};EXEC"));
    expect(&cluster, 1, json!({ "databases": [4], "outcome": "ok" }));
}

#[test]
fn flush_has_unix_time_after_a_correction_of_the_clock() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[ON]);
    let clock = start_ahead(&mut cluster);
    assert_eq!(cluster.redis(1).run("SET k v"), "OK");
    clock.set(Time::Right);
    eventually("the time is corrected", || {
        (cluster.status(1)?["clock_is_off"] == false).then_some(())
    });
    assert_eq!(cluster.redis(1).run(FLUSH), "OK");
    let line = expect(&cluster, 1, json!({ "event": "flush" }));
    let time = humantime::parse_rfc3339(line["time"].as_str().unwrap()).unwrap();
    assert!(time < SystemTime::now() + Duration::from_secs(3600), "{line}");

    // A script of the RPC port has no client that would tell it from a replayed one.
    cluster.kvctl_ok(&["exec", "EVAL", "return redis.call('swapdb', 1, 2)", "0"]);
    expect(&cluster, 1, json!({ "command": "swapdb", "within": "script" }));
}

#[test]
fn script_chooses_neither_outcome_nor_code() {
    let cluster = Cluster::single_node(&[ON, "audit_keys=k"]);
    let mut redis = cluster.redis(1);
    for error in ["NOPERM x", "VALUE x", "UNCERTAIN x", "ERR executed, but x"] {
        let eval = format!("EVAL \"redis.call('incr', 'k') return {{err = '{error}'}}\" 1 k");
        redis.run(&format!("{eval};MULTI;{eval};EXEC"));
    }
    assert_eq!(show(&cluster, 1, "command", "outcome error"), ["failed SCRIPT"; 8]);
}

#[test]
fn script_without_a_majority_has_the_code_of_the_node() {
    let cluster = start(&["audit_keys=k", "leader_wait_timeout_ms=2000"]);
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    assert_eq!(redis.run("GET other"), "nil");
    cluster.others(leader).into_iter().for_each(|id| cluster.signal(id, Signal::SIGSTOP));
    let reply = redis.run("EVAL \"return redis.call('incr', 'k')\" 1 k");
    let line = expect(&cluster, leader, json!({ "command": "eval" }));
    cluster.others(leader).into_iter().for_each(|id| cluster.signal(id, Signal::SIGCONT));
    match reply.split(' ').next().unwrap() {
        "UNCERTAIN" => assert_eq!(line["outcome"], "uncertain"),
        code => assert_eq!(line["error"], code),
    }
}
