//! Requests across partitions. Database 0 has four, and the keys `b`, `c`, `d` and `a` lie in one
//! each. `serializable.rs` checks their histories, and `archive/transfers.rs` their restores.

use std::thread;

use crate::blocking::block;
use crate::harness::{Cluster, Redis, eventually, free_ports};

pub fn start() -> Cluster {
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
        "MSETNX a ohm b hm;MSETNX c 1 b 1;LCS a b;BITOP XOR c a b;STRLEN c;RENAMENX a b",
        "PEXPIREAT a 4102444800000;RENAME a b;PEXPIRETIME b;EXISTS a;RENAME a b;COPY b a",
        "RPUSH d 1 2 3;LMOVE d a LEFT LEFT;DEL a;RPOPLPUSH d a;LMPOP 2 none a LEFT",
        "MSET w1 9 w2 8;SORT d BY w* GET w* GET #;SORT d BY w* STORE a;LRANGE a 0 -1",
        "MULTI;FLUSHDB;SADD a 1 2;SMOVE a b 1;SUNIONSTORE c a b;RENAME c d;SDIFF d a;EXEC",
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
fn later_commands_see_the_random_choices_of_earlier_ones() {
    let cluster = start();
    let redis = &mut cluster.redis(2);
    for _ in 0..10 {
        exec(redis, "SADD a 1 2 3 4 5 6 7 8;SRANDMEMBER a;SPOP a 4;COPY a b REPLACE");
        assert_eq!(redis.run("SINTERCARD 2 a b"), "4");
    }
}

#[test]
fn watched_keys_guard_other_partitions() {
    let cluster = start();
    let (redis, other) = (&mut cluster.redis(1), &mut cluster.redis(2));
    assert_eq!(redis.run("MSET a 1 b 1;WATCH a b"), "OK, OK");
    assert_eq!(exec(redis, "INCR c;INCR d"), "[1 1]");
    for (change, lines) in [("INCR a", "INCR c;INCR d"), ("DEL b", "GET c"), ("SET b 1", "INCR a")]
    {
        redis.run("WATCH a b");
        other.run(change);
        assert_eq!(exec(redis, lines), "nil", "{change}");
    }
    assert_eq!(redis.run("MGET a c d"), "[2 1 1]");
}

#[test]
fn values_travel_with_their_events_and_up_to_a_limit() {
    let cluster = Cluster::start(&["partitions=4", "key_bytes_max=1024", "value_bytes_max=524288"]);
    let (redis, subscriber) = (&mut cluster.redis(1), &mut cluster.redis(2));
    redis.run("CONFIG SET notify-keyspace-events KA");
    subscriber.run("SUBSCRIBE __keyspace@0__:b");
    assert_eq!(
        redis.run("SET a 1;RENAME a b;MOVE b 1;SELECT 1;GET b;SELECT 0"),
        "OK, OK, 1, OK, 1, OK"
    );
    for event in ["rename_to", "move_from"] {
        assert_eq!(subscriber.next(), format!("[message __keyspace@0__:b {event}]"));
    }
    for _ in 0..20 {
        redis.call(&["RPUSH", "a", &"x".repeat(100_000), "y"]);
    }
    assert!(redis.run("RENAME a b").contains("would copy more than"));
    assert!(exec(redis, "RENAME a b;DEL a").starts_with("ERR the command would copy"));
    assert_eq!(redis.run("RPOPLPUSH a b;LLEN a;LLEN b"), "y, 39, 1");
}

#[test]
fn limits_on_memory_never_refuse_half_of_a_move() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    redis.run("CONFIG SET maxmemory 2mb;RPUSH a x;SETRANGE c 500000 x");
    let copies = String::from_iter((0..30).map(|number| format!("COPY c {{b}}{number};")));
    for growth in ["SETRANGE {b}0 9000000 x;", &copies] {
        let reply = exec(redis, &format!("{growth}RPOPLPUSH a b"));
        assert!(reply.starts_with("OOM"), "{reply}");
        assert_eq!(redis.run("LLEN a;DBSIZE"), "1, 2");
    }
    assert_eq!(exec(redis, "SETRANGE {b}0 3000000 x;RPOPLPUSH a b"), "[3000001 x]");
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
fn waits_at_the_clients_node_name_their_key() {
    let cluster = Cluster::single_node(&["partitions=4"]);
    let mut clients = [(); 8].map(|()| cluster.redis(1));
    let contended = eventually("a request waits for its turn", || {
        clients.iter_mut().for_each(|it| it.send(b"MSET a 1 b 1\r\n").unwrap());
        assert_eq!(clients.each_mut().map(Redis::next), ["OK"; 8]);
        let mut reports = cluster.admin().partition_reports().unwrap();
        let mut replicas = reports.remove(&1)?.replicas.into_iter();
        replicas.find(|it| it.partition.group.is_root())?.contended
    });
    assert_eq!(contended.key, "\"a\"");
    assert!(cluster.metric(1, "squall_lock_waits_total") > Some(0.0));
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
        let replies = redis.run(
            "BLPOP a b 0.01;EVAL \"redis.call('get', 'f')\" 1 b;EVAL return 2 a b;\
             MSET a 1 b 1;MGET b f;MULTI;GET a;GET b;EXEC;FLUSHDB;KEYS *",
        );
        assert!(replies.ends_with("OK, []"), "{replies}");
        replies.matches("CROSSSLOT").count()
    };
    cluster.start_all();
    assert_eq!(count_refusals(cluster.redis(1)), 6);
    cluster.kill_all();
    cluster.write_config_of(1, &settings[..2]);
    cluster.start_all();
    eventually("the level rises", || (count_refusals(cluster.redis(1)) == 0).then_some(()));
    assert_eq!(count_refusals(Redis::connect(([127, 0, 0, 1], port).into()).unwrap()), 6);
}

#[test]
fn trace_shows_the_locks_and_the_commit() {
    let cluster = start();
    let trace = format!("{:?}", cluster.kvctl(&["trace", "MSET", "a", "1", "b", "2"]));
    for line in ["locked its keys in partition 5", "commit to partition 2", "node 3", "finished"] {
        assert!(trace.contains(line), "{trace}");
    }
    assert_eq!(cluster.redis(2).run("MGET a b"), "[1 2]");
}
