//! Requests across partitions. Database 0 has four, and the keys `b`, `c`, `d` and `a` lie in one
//! each. `serializable.rs` checks their histories, and `archive/transfers.rs` their restores.

use std::thread;

use crate::blocking::block;
use crate::harness::{Cluster, Redis, eventually, free_ports};

fn start() -> Cluster {
    Cluster::start(&["partitions=4"])
}

/// Returns the reply to `EXEC`.
pub fn exec(redis: &mut Redis, lines: &str) -> String {
    redis.run(&format!("MULTI;{lines}"));
    redis.run("EXEC")
}

#[test]
fn replies_equal_those_of_a_whole_database() {
    let cluster = start();
    let (divided, whole) = (&mut cluster.redis(2), &mut cluster.redis(3));
    whole.run("SELECT 1");
    for lines in [
        "MSET a 1 b 2 c 3 a 4;MGET c a none b a;EXISTS a a b none;TOUCH a b d",
        "MSET b 5 f 6;MGET f b;MSET a 1 b",
        "RPUSH d x;MGET d a;DEL a a b none;UNLINK c f;KEYS *",
        "MULTI;INCR a;INCR d;MSET a 7 b 8;ECHO hi;MGET a b;INCR b;DBSIZE;PUBLISH ch m;EXEC",
        "MULTI;GET a;LRANGE d 0 -1;MGET b a;DBSIZE;RANGE - + LIMIT 2;KEYS b;EXEC",
        "MULTI;SET a 1 PX 9000;SET b 1 PX 9000;PTTL a;PTTL b;RENAME a {a}2;BLPOP c 0;EXEC",
        "MULTI;SET c 1;FLUSHDB;SET b 2;DBSIZE;EXEC;KEYS *;FLUSHDB;DBSIZE",
    ] {
        assert_eq!(divided.run(lines), whole.run(lines), "{lines}");
    }
    let databases = "SET a 0;SELECT 2;SET a 2;SELECT 3;MSET a 3 b 3;SELECT 0;MGET a b";
    assert_eq!(exec(divided, databases), "[OK OK OK OK OK OK [0 nil]]");
    assert_eq!(divided.run("SELECT 2;GET a;SELECT 3;GET a"), "OK, 2, OK, 3");
    assert_eq!(exec(divided, "FLUSHALL;SET x 1;DBSIZE;SELECT 0;DBSIZE"), "[OK OK 1 OK 0]");
    assert!(cluster.metric(2, "squall_cross_partition_writes_total") > Some(5.0));
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn contended_keys_fail_no_request() {
    let cluster = start();
    thread::scope(|scope| {
        for client in 0..12 {
            let mut redis = cluster.redis(client % 3 + 1);
            let lines = ["INCR a;INCR b", "INCR b;INCR c;INCR a"][client as usize % 2];
            scope.spawn(move || {
                for _ in 0..10 {
                    assert!(exec(&mut redis, lines).starts_with('['));
                    let both = redis.run("MGET a b");
                    let (a, b) = both.trim_matches(['[', ']']).split_once(' ').unwrap();
                    assert_eq!(a, b);
                    redis.call(&["INCR", "c"]).integer();
                }
            });
        }
    });
    assert_eq!(cluster.redis(1).run("MGET a b c"), "[120 120 180]");
    let reports = cluster.admin().partition_reports().unwrap().into_values();
    let mut contended = reports.flat_map(|node| node.replicas).filter_map(|it| it.contended);
    assert!(contended.any(|it| it.key == "\"b\""));
}

#[test]
fn limits_refuse_a_whole_transaction_and_let_deletions_run() {
    let cluster = start();
    let (admin, user) = (&mut cluster.redis(1), &mut cluster.redis(2));
    admin.run("MSET a 1 b 1 c 1 d 1;ACL SETUSER ann on >pw ~a ~b +@all memory=2kb");
    user.run("AUTH ann pw");
    assert!(user.run("MSET a 2 c 2").starts_with("NOPERM"));
    assert!(user.run(&format!("MSET a 2 b {}", "x".repeat(9000))).starts_with("OOM user"));
    admin.run("CONFIG SET read-only yes");
    assert!(user.run("DEL a b").starts_with("READONLY"));
    admin.run("CONFIG SET read-only no maxmemory 1");
    assert!(admin.run("MSET a 2 b 2").starts_with("OOM"));
    assert_eq!(admin.run("MGET a b c;DEL a b;FLUSHDB"), "[1 1 1], 2, OK");
}

#[test]
fn pieces_wake_waiters_and_send_events() {
    let cluster = start();
    let (redis, subscriber) = (&mut cluster.redis(1), &mut cluster.redis(2));
    redis.run("CONFIG SET notify-keyspace-events E$");
    subscriber.run("SUBSCRIBE __keyevent@0__:set");
    let mut workers = ["b", "a"].map(|key| block(&cluster, 3, &format!("BLPOP {key} 0")));
    assert_eq!(exec(redis, "RPUSH a x;RPUSH b y;MSET c 1 d 1;LLEN a"), "[1 1 OK 1]");
    assert_eq!(workers.each_mut().map(Redis::next), ["[b y]", "[a x]"]);
    let mut events = [subscriber.next(), subscriber.next()];
    events.sort();
    assert_eq!(events, ["c", "d"].map(|key| format!("[message __keyevent@0__:set {key}]")));
}

#[test]
fn cluster_port_and_an_unfinished_upgrade_keep_the_rules_of_redis_cluster() {
    let port = free_ports(1)[0];
    let settings = ["partitions=4", &format!("node0clusterport={port}"), "feature_level_max=6"];
    let mut cluster = Cluster::prepare_to_grow(1, 1, &settings);
    let count_refusals = |mut redis: Redis| {
        let replies = redis.run("MSET a 1 b 1;MGET b f;MULTI;GET a;GET b;EXEC;FLUSHDB;KEYS *");
        assert!(replies.ends_with("OK, []"), "{replies}");
        replies.matches("CROSSSLOT").count()
    };
    cluster.start_all();
    assert_eq!(count_refusals(cluster.redis(1)), 3);
    cluster.kill_all();
    cluster.write_config_of(1, &settings[..2]);
    cluster.start_all();
    eventually("the level rises", || (count_refusals(cluster.redis(1)) == 0).then_some(()));
    assert_eq!(count_refusals(Redis::connect(([127, 0, 0, 1], port).into()).unwrap()), 3);
}
