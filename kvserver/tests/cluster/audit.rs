//! The audit log: which requests get a line. `audit/` has the tests of special topics.

mod exports;
mod files;
mod kvctl;
mod scripts;
mod secrets;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::{Cluster, Redis, eventually, free_ports};

pub const ON: &str = "audit_dir=audit";
const ANN: &str = "ACL SETUSER ann on >sesame ~* &* +@all;AUTH ann sesame";

fn path(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.config_file().with_file_name(format!("audit/audit-node-{id}.jsonl"))
}

/// Reads the whole lines of a node's current file.
fn lines(cluster: &Cluster, id: u64) -> Vec<Value> {
    let bytes = fs::read(path(cluster, id)).unwrap_or_default();
    let whole = bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
    whole.map(|line| serde_json::from_slice(line).unwrap()).collect()
}

/// Returns the lines that have all fields of `pattern`.
pub fn matching(cluster: &Cluster, id: u64, pattern: &Value) -> Vec<Value> {
    let fields = pattern.as_object().unwrap();
    let mut lines = lines(cluster, id);
    lines.retain(|line| fields.iter().all(|(name, value)| line[name] == *value));
    lines
}

/// Waits for a line that has all fields of `pattern`.
#[track_caller]
pub fn expect(cluster: &Cluster, id: u64, pattern: Value) -> Value {
    eventually(&format!("node {id} logs {pattern}"), || matching(cluster, id, &pattern).pop())
}

/// Waits for a line of any node.
#[track_caller]
fn expect_anywhere(cluster: &Cluster, pattern: Value) -> Value {
    eventually(&format!("a node logs {pattern}"), || {
        cluster.ids().into_iter().find_map(|id| matching(cluster, id, &pattern).pop())
    })
}

/// Shows some fields of a node's lines of one event. Each is on disk by the end of this call.
fn show(cluster: &Cluster, id: u64, event: &str, fields: &str) -> Vec<String> {
    assert_eq!(cluster.redis(id).run("SLOWLOG RESET"), "OK");
    let show_line = |line: &Value| {
        let values = fields.split(' ').filter_map(|name| line.get(name));
        Vec::from_iter(values.map(|value| value.to_string().replace('"', ""))).join(" ")
    };
    matching(cluster, id, &json!({ "event": event })).iter().map(show_line).collect()
}

fn start(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(&[&[ON], settings].concat());
    cluster.wait_for_all_features();
    cluster
}

/// Logs in as a new user. Returns the client with its address.
fn ann(cluster: &Cluster, id: u64) -> (Redis, String) {
    let mut redis = cluster.redis(id);
    assert_eq!(redis.run(ANN), "OK, OK");
    let info = redis.run("CLIENT INFO");
    let address = info.split(' ').find_map(|field| field.strip_prefix("addr=")).unwrap().into();
    (redis, address)
}

/// Sends a request of the console, and returns the status.
fn console(cluster: &Cluster, user: &str, password: &str, action: Value) -> String {
    let body = json!({ "user": user, "password": password, "action": action }).to_string();
    let mut stream = TcpStream::connect(cluster.admin_address(1)).unwrap();
    let head = "POST /console HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response[9..12]).into()
}

#[test]
fn log_is_off_by_default() {
    let cluster = Cluster::single_node(&[]);
    assert_eq!(cluster.redis(1).run("FLUSHALL"), "OK");
    assert!(!path(&cluster, 1).exists() && !cluster.log("node-1").contains("audit"));
    assert_eq!(cluster.metric(1, "squall_audit_lines_total"), Some(0.0));
}

#[test]
fn command_of_the_page_says_who_flushed_database_3() {
    let cluster = start(&[]);
    let follower = cluster.others(cluster.wait_for_leader())[0];
    let (mut redis, address) = ann(&cluster, follower);
    assert_eq!(redis.run("FLUSHDB;SELECT 3;SET k v;FLUSHDB"), "OK, OK, OK, OK");

    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/audit.md"));
    let page = page.unwrap();
    let command = page.split_once("\n$ ").unwrap().1.split_once("\n20").unwrap().0;
    if !squall_test_support::has_program("jq") {
        return;
    }
    let dir = path(&cluster, 1).with_file_name("");
    // The file of a node that has crashed, and is still down.
    fs::write(path(&cluster, 0), r#"{"node":0,"event":"flush","us"#).unwrap();
    let output = Command::new("sh").arg("-c").arg(command).current_dir(dir).output();
    let output = String::from_utf8(output.unwrap().stdout).unwrap();
    let rows = Vec::from_iter(output.lines().map(|row| row.split_once('\t').unwrap()));
    let row = |outcome| format!("ann\t{address}\tredis\tflushdb\t{outcome}\t");
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.1)), [row("started"), row("ok")]);
    assert!(humantime::parse_rfc3339(rows[1].0).is_ok(), "{output}");
}

#[test]
fn flushes_name_their_databases_also_in_transactions() {
    let cluster = Cluster::single_node(&[ON]);
    let (mut redis, _) = ann(&cluster, 1);
    redis.run("SWAPDB 1 2;FLUSHDB NOW;MULTI;SELECT 5;CONFIG SET maxmemory 0;FLUSHDB;EXEC");
    redis.run("TRANSACTION 0 1 FLUSHDB;MULTI;FLUSHALL;DISCARD;WATCH k;SET k v;MULTI;FLUSHDB;EXEC");
    assert_eq!(
        show(&cluster, 1, "flush", "command databases within outcome error"),
        [
            "swapdb [1,2] started",
            "swapdb [1,2] ok",
            "flushdb [0] failed ERR",
            "flushdb [5] transaction started",
            "flushdb [5] transaction ok",
            "flushdb [5] transaction started",
            "flushdb [5] transaction ok",
            "flushdb [5] transaction started",
            "flushdb [5] transaction failed EXECABORT",
        ]
    );
    assert_eq!(show(&cluster, 1, "settings", "arguments within"), ["[maxmemory,0] transaction"]);
    redis.run("FLUSHALL");
    expect(&cluster, 1, json!({ "databases": Vec::from_iter(0..16), "outcome": "ok" }));
}

#[test]
fn each_replica_logs_the_flush_of_a_script_once() {
    let mut cluster = start(&[]);
    let follower = cluster.others(cluster.wait_for_leader())[0];
    let (mut redis, address) = ann(&cluster, follower);
    // It outlasts its trial, so it is undone and runs again.
    let script = "redis.call('select', 3) redis.call('flushdb') for i = 1, 3000000 do end return 1";
    assert_eq!(redis.call(&["EVAL", script, "0"]).integer(), 1);
    drop(redis);
    let flush = json!({ "user": "ann", "databases": [3], "within": "script", "outcome": "ok" });
    let own = expect(&cluster, follower, flush.clone());
    assert_eq!(own["address"], *address);
    for id in cluster.others(follower) {
        let line = expect(&cluster, id, flush.clone());
        assert_eq!((&line["time"], &line["client"]), (&own["time"], &own["client"]));
    }

    // A start replays the entry.
    cluster.kill_node(follower);
    cluster.start_node(follower);
    assert_eq!(cluster.redis(follower).run("GET k"), "nil");
    for id in cluster.ids() {
        assert_eq!(show(&cluster, id, "flush", "command"), ["flushdb"]);
    }
    assert_eq!(show(&cluster, follower, "start", "outcome"), ["ok", "ok"]);
}

#[test]
fn divided_store_has_one_line_for_a_flush_of_all_partitions() {
    let cluster = Cluster::single_node(&[ON, "partitions=4", "audit_keys=*"]);
    let (mut redis, address) = ann(&cluster, 1);
    assert_eq!(redis.run("SET a 1;SET b 2;FLUSHDB;SELECT 3;FLUSHDB"), "OK, OK, OK, OK, OK");
    assert_eq!(show(&cluster, 1, "command", "keys outcome"), ["[a] ok", "[b] ok"]);
    assert_eq!(
        show(&cluster, 1, "flush", "databases outcome"),
        ["[0] started", "[0] ok", "[3] started", "[3] ok"]
    );
    assert_eq!(redis.run("EVAL \"return redis.call('flushdb')\" 0"), "OK");
    expect(&cluster, 1, json!({ "within": "script", "databases": [3], "address": address }));
    assert_eq!(redis.run("SELECT 0;EVAL \"return redis.call('flushdb')\" 0"), "OK, OK");
    expect(&cluster, 1, json!({ "within": "script", "databases": [0], "address": address }));
}

#[test]
fn flush_has_a_line_although_its_client_leaves_or_its_node_crashes() {
    let mut cluster = start(&["election_timeout_ms=2000", "leader_wait_timeout_ms=3000"]);
    let leader = cluster.wait_for_leader();
    let (mut redis, address) = ann(&cluster, leader);
    redis.send(b"SELECT 1\r\nFLUSHDB\r\n").unwrap();
    assert_eq!(redis.next(), "OK");
    drop(redis);
    expect(&cluster, leader, json!({ "databases": [1], "address": address, "outcome": "ok" }));

    // The leader takes the flush, but cannot commit it. It may also have stepped down already.
    let (mut redis, _) = ann(&cluster, leader);
    assert_eq!(redis.run("SELECT 2;GET k"), "OK, nil");
    cluster.others(leader).into_iter().for_each(|id| cluster.signal(id, Signal::SIGSTOP));
    let is_in_doubt = redis.run("FLUSHDB").starts_with("UNCERTAIN");
    let outcome = if is_in_doubt { "uncertain" } else { "failed" };
    expect(&cluster, leader, json!({ "databases": [2], "user": "ann", "outcome": outcome }));

    let mut redis = cluster.redis(leader);
    redis.send(b"SELECT 3\r\nFLUSHDB\r\n").unwrap();
    expect(&cluster, leader, json!({ "databases": [3], "outcome": "started" }));
    cluster.kill_node(leader);
    cluster.others(leader).into_iter().for_each(|id| cluster.signal(id, Signal::SIGCONT));
    cluster.start_node(leader);
    assert_eq!(cluster.redis(leader).run("ECHO up"), "up");
    assert_eq!(matching(&cluster, leader, &json!({ "event": "start" })).len(), 2);
    expect(&cluster, leader, json!({ "databases": [3], "outcome": "started" }));
}

#[test]
fn logins_and_refusals_name_their_port() {
    let ports = free_ports(2);
    let keys =
        [format!("node0clusterport={}", ports[0]), format!("node0sentinelport={}", ports[1])];
    let cluster =
        Cluster::single_node(&[ON, "password=sesame", "node0unixsocket=s", &keys[0], &keys[1]]);
    let at = |port: u16| Redis::connect(([127, 0, 0, 1], port).into()).unwrap();
    let socket = Redis::connect_unix(&cluster.config_file().with_file_name("s")).unwrap();
    for (port, mut redis) in [
        ("redis", cluster.redis(1)),
        ("socket", socket),
        ("cluster", at(ports[0])),
        ("sentinel", at(ports[1])),
    ] {
        redis.run("PING;AUTH wrong;HELLO 2 AUTH default sesame");
        for line in [
            json!({ "port": port, "event": "refusal", "user": null, "error": "NOAUTH" }),
            json!({ "port": port, "event": "login", "user": "default", "error": "WRONGPASS" }),
            json!({ "port": port, "event": "login", "user": "default", "outcome": "ok" }),
        ] {
            assert!(expect(&cluster, 1, line)["address"].is_string());
        }
    }
    let mut stream = TcpStream::connect(cluster.admin_address(1)).unwrap();
    stream.write_all(b"GET /status HTTP/1.1\r\nHost: other.example\r\n\r\n").unwrap();
    expect(&cluster, 1, json!({ "port": "admin", "event": "refusal", "error": "DENIED" }));
}

#[test]
fn refusals_name_the_command_and_its_keys() {
    let cluster = Cluster::single_node(&[ON]);
    let mut redis = cluster.redis(1);
    redis.run("ACL SETUSER bob on >sesame ~own:* +@all -flushdb;AUTH bob sesame;SELECT 3");
    redis.run("FLUSHDB;SET other v;MULTI;GET other;EXEC;EVAL \"redis.call('flushdb')\" 0");
    cluster.redis(1).run("ACL SETUSER bob requests-per-second=1");
    eventually("a limit", || redis.run("GET own:1").starts_with("LIMIT").then_some(()));
    assert_eq!(
        show(&cluster, 1, "refusal", "user command databases keys within error"),
        [
            "bob flushdb [3] NOPERM",
            "bob set [3] [other] NOPERM",
            "bob get [3] [other] transaction NOPERM",
            "bob flushdb [3] script NOPERM",
            "bob get [3] [own:1] LIMIT",
        ]
    );
    assert_eq!(show(&cluster, 1, "flush", "outcome"), [""; 0]);
}

#[test]
fn only_chosen_users_and_keys_have_their_commands_logged() {
    let cluster = Cluster::single_node(&[ON, "audit_users=a?n", "audit_keys=card:* pin"]);
    let mut redis = cluster.redis(1);
    redis.run("SET other 1;MSET other 1 card:1 secret;LPOP card:1;MULTI;SELECT 2;GET pin;EXEC");
    redis.run("RPUSH pin a;BLPOP pin 1");
    ann(&cluster, 1).0.run("SET other secret");
    assert_eq!(
        show(&cluster, 1, "command", "user command databases keys arguments error"),
        [
            "default mset [0] [card:1,other]",
            "default lpop [0] [card:1] WRONGTYPE",
            "default get [2] [pin]",
            "default rpush [2] [pin]",
            "default blpop [2] [pin]",
            "ann client|info",
            "ann set [0] [other]",
        ]
    );
}

#[test]
fn commands_that_may_return_values_of_chosen_keys_are_logged() {
    let cluster = Cluster::single_node(&[ON, "audit_keys=card:*"]);
    let mut redis = cluster.redis(1);
    redis.run("RPUSH l 1;SORT l;PREFIX other;RANGE [cat1 [cat2;CHANGES 0 PREFIX other");
    redis.run("CHANGES 0;SORT l GET card:*;SORT_RO l BY card:*;PREFIX c;PREFIX card:1;RANGE - +");
    assert_eq!(
        show(&cluster, 1, "command", "command outcome"),
        ["changes ok", "sort ok", "sort_ro ok", "prefix ok", "prefix ok", "range ok"]
    );
}

#[test]
fn resets_of_logs_have_lines() {
    let cluster = Cluster::single_node(&[ON]);
    cluster.redis(1).run("LATENCY RESET;HOTKEYS RESET;ACL LOG RESET");
    assert_eq!(
        show(&cluster, 1, "admin", "command"),
        ["latency|reset", "hotkeys|reset", "acl|log", "slowlog|reset"]
    );
}

#[test]
fn console_names_its_user() {
    let cluster = Cluster::single_node(&[ON]);
    cluster.redis(1).run(&format!("ACL SETUSER bob on >sesame +get;{ANN}"));
    let flush = json!({ "line": { "database": 3, "text": "FLUSHDB", "consent": "given" } });
    for (user, password, action, status) in [
        ("ann", "wrong", json!("sign_in"), "401"),
        ("ann", "sesame", json!("sign_in"), "200"),
        ("ann", "sesame", flush, "200"),
        ("ann", "sesame", json!("backup"), "200"),
        ("ann", "sesame", json!({ "remove": 7 }), "409"),
        ("bob", "sesame", json!({ "remove": 1 }), "403"),
    ] {
        assert_eq!(console(&cluster, user, password, action), status);
    }
    expect(&cluster, 1, json!({ "user": "bob", "event": "refusal" }));
    let lines = matching(&cluster, 1, &json!({ "port": "console" }));
    let show =
        |line: &Value| ["event", "user", "outcome"].map(|it| line[it].as_str().unwrap()).join(" ");
    assert_eq!(
        Vec::from_iter(lines.iter().map(show)),
        [
            "login ann refused",
            "login ann ok",
            "flush ann started",
            "flush ann ok",
            "export ann ok",
            "admin ann failed",
            "refusal bob refused",
        ]
    );
}
