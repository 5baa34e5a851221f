//! Scripts and functions across partitions. The keys `b`, `c`, `d` and `a` lie in one each.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crate::across::start;
use crate::harness::{Cluster, Redis, eventually};
use crate::hot_leaders::leader_of;
use crate::tiers::wait_until_cold;
use crate::tracking::{assert_invalidated, track};

/// Returns the line of an `EVAL`, in whose text `r` stands for `redis.call`.
fn script(text: &str, keys: &str) -> String {
    format!("EVAL \"local r = redis.call {text}\" {} {keys}", keys.split_whitespace().count())
}

fn eval(redis: &mut Redis, text: &str, keys: &str) -> String {
    redis.run(&script(text, keys))
}

#[test]
fn scripts_reply_and_write_as_in_a_whole_database() {
    let cluster = start();
    let (divided, whole) = (&mut cluster.redis(2), &mut cluster.redis(3));
    whole.run("SELECT 1");
    for text in [
        "return {r('incr', 'a'), r('incrby', 'b', r('get', 'a')), r('mget', 'a', 'b', 'c')}",
        "return r('set', 'job' .. r('incr', 'c'), r('get', 'a'))",
        "r('incr', 'a') r('incr', 'b') return r('lpush', 'a', 1)",
        "return {redis.pcall('mset', 'a', 1, 'b'), redis.pcall('lmove', 'a', 'b', 'UP', 'UP')}",
        "r('rpush', 'x', 1, 2) r('rpoplpush', 'x', 'y') r('rename', 'y', 'z') return r('del', 'x')",
        "r('set', 'd', 1, 'px', 9000) r('copy', 'd', 'e') return {r('pttl', 'e'), r('del', 'e')}",
        "r('del', 'z', 'd') r('set', 'new', 1) \
         return {r('dbsize'), r('keys', 'n*'), r('del', 'a')}",
        "local k = {} for i = 1, 2100 do k[i] = 'k' .. i end r('mset', unpack(k)) \
         return r('del', unpack(r('keys', 'k*')))",
        "r('mset', 'a', 1, 'b', 1, 'c', 1, 'd', 1) local at, n = 0, 0 repeat \
         local page = r('scan', at) at, n = page[1], n + #page[2] until at == '0' return n",
        "redis.setresp(3) r('zadd', 'x', 1.5, 'm') r('get', 'a') return r('zpopmin', 'x')",
        // The engine rolls back at such a key, and begins again in another interpreter.
        "r('incr', 'a') r('incr', 'b') return ({[{}] = 1, r('incr', 'c')})[1]",
        "r('select', 2) r('set', 'a', 5) r('move', 'a', 3) r('select', 3) return r('getdel', 'a')",
        "r('flushdb') r('set', 'b', 1) return {r('keys', '*'), r('randomkey'), r('ping')}",
        "not lua",
    ] {
        let within = format!("MULTI;INCR a;{};GET a;EXEC", script(text, "a"));
        for line in [script(text, ""), script(text, "a b"), within] {
            let lines = format!("INCR b;{line};MGET a b c;DBSIZE");
            assert_eq!(divided.run(&lines), whole.run(&lines), "{line}");
        }
    }
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn logs_get_the_times_and_random_choices_that_the_script_has_seen() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    let text = "r('sadd', 'a', 1, 2, 3, 4, 5, 6, 7, 8) r('srandmember', 'a') \
                r('set', 'b', r('spop', 'a')) return r('xadd', 'c', '*', 'f', 1)";
    for _ in 0..5 {
        let (id, popped) = (eval(redis, text, "a"), redis.run("GET b"));
        assert_eq!(redis.run(&format!("SISMEMBER a {popped};XDEL c {id}")), "0, 1");
    }
    // Each run names another key.
    let by_time = "return r('incr', table.concat(r('time'))) + r('scard', 'a')";
    assert_eq!((eval(redis, by_time, "a b"), redis.run("DBSIZE")), ("8".into(), "4".into()));
}

#[test]
fn counters_name_each_key_once_under_contention() {
    let cluster = start();
    let add = "local id = r('incr', 'a') r('rpush', 'b', id) return r('incr', 'job' .. id)";
    thread::scope(|scope| {
        for (node, keys) in [(1, ""), (2, "a"), (3, "a b"), (1, "b"), (2, "b a"), (3, "")] {
            let mut redis = cluster.redis(node);
            scope.spawn(move || (0..10).for_each(|_| assert_eq!(eval(&mut redis, add, keys), "1")));
        }
    });
    assert_eq!(cluster.redis(1).run("GET a;LLEN b;DBSIZE"), "60, 60, 62");
}

#[test]
fn any_node_finds_the_current_scripts_and_functions() {
    let cluster = start();
    let (admin, other) = (&mut cluster.redis(1), &mut cluster.redis(2));
    for step in [1, 10] {
        let library = format!(
            "#!lua name=l\nredis.register_function('f', function(k) \
             return redis.call('incrby', k[1], {step}) + redis.call('incr', 'c') end)"
        );
        admin.call(&["FUNCTION", "LOAD", "REPLACE", &library]);
        assert_eq!(other.run("FCALL f 1 a"), if step == 1 { "2" } else { "13" });
    }
    let text = "return redis.call('mget', unpack(KEYS))";
    let by_digest = format!("EVALSHA {} 2 a c", admin.call(&["SCRIPT", "LOAD", text]).text());
    assert_eq!(other.run(&by_digest), "[11 2]");
    admin.run("SCRIPT FLUSH");
    assert!(other.run(&by_digest).starts_with("NOSCRIPT"));
    admin.call(&["EVAL", text, "2", "d", "a"]);
    assert_eq!(other.run(&by_digest), "[11 2]");
}

#[test]
fn users_and_limits_apply_to_each_call() {
    let cluster = start();
    let (admin, user) = (&mut cluster.redis(1), &mut cluster.redis(2));
    admin.run("ACL SETUSER ann on >pw ~a ~b ~c +@all memory=20kb");
    user.run("AUTH ann pw");
    let write = "r('incr', 'c') return r('incr', 'b')";
    assert_eq!(eval(user, write, "a b"), "1");
    assert!(eval(user, "r('setrange', 'c', 5e4, 'x')", "a b").starts_with("OOM user"));
    admin.run("ACL SETUSER ann resetkeys ~a ~b");
    assert!(eval(user, write, "a b").contains("ACL failure in script"));
    for (setting, text, error) in [
        ("read-only yes", write, "READONLY"),
        ("read-only no", "r('incr', 'b') return r('version', 'b')", "version of its own"),
        ("read-only no", "r('incr', 'b') redis.pcall('swapdb', 0, 1)", "CROSSSLOT"),
        ("script-steps-max 90000", "r('incr', 'b') while true do end", "script-steps-max"),
        ("maxmemory 1", write, "OOM"),
    ] {
        admin.run(&format!("CONFIG SET {setting}"));
        let reply = eval(admin, text, "a b");
        assert!(reply.contains(error), "{text}: {reply}");
        assert_eq!(admin.run("MGET b c"), "[1 1]", "{text}");
    }
    assert_eq!(eval(admin, "return r('del', 'b', 'c')", "a b"), "2");
}

#[test]
fn script_crosses_in_a_pipeline_that_lacks_memory() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    let delete = script("return r('del', ARGV[1])", "a");
    // A script shares a batch once its node has seen it stay in its partition.
    assert_eq!(redis.run(&format!("SET b 1;{delete} a;SET a 1")), "OK, 0, OK");
    redis.run("CONFIG SET maxmemory 1");
    eventually("the limit holds", || redis.run("SET a 1").starts_with("OOM").then_some(()));
    let replies = redis.run(&format!("SET a 2;{delete} b"));
    assert!(replies.starts_with("OOM") && replies.ends_with(", 1"), "{replies}");
    assert_eq!(redis.run("MGET a b"), "[1 nil]");
}

#[test]
fn endless_script_can_be_killed() {
    let cluster = start();
    let (redis, admin) = (&mut cluster.redis(1), &mut cluster.redis(1));
    let endless = script("r('mset', 'a', 1, 'b', 1) while true do end", "a b");
    redis.send(format!("{endless}\r\n").as_bytes()).unwrap();
    eventually("the script ends", || (admin.run("SCRIPT KILL") == "OK").then_some(()));
    assert!(redis.next().contains("killed"));
    assert_eq!(admin.run("EXISTS a b"), "0");
}

#[test]
fn kill_stops_a_script_at_its_next_call() {
    let cluster = start();
    let (redis, admin) = (&mut cluster.redis(1), &mut cluster.redis(1));
    // It computes for all of its first trial. The second has the steps to complete it.
    let long = "for i = 1, 5e6 do end for i = 1, 2e4 do r('incr', 'a') end";
    redis.send(format!("{}\r\n", script(long, "a b")).as_bytes()).unwrap();
    eventually("the script ends", || (admin.run("SCRIPT KILL") == "OK").then_some(()));
    assert!(redis.next().contains("killed"));
    assert_eq!(admin.run("EXISTS a"), "0");
    assert_eq!(eval(redis, "return r('incr', 'a')", "a b"), "1");
}

#[test]
fn long_wait_for_a_lock_leaves_the_time_for_an_election() {
    let mut cluster = Cluster::start(&["partitions=4", "leader_wait_timeout_ms=8000"]);
    let leader = leader_of(&cluster.wait_for_balance(), "b").unwrap();
    let [mut holder, mut within, mut across] = [(); 3].map(|()| cluster.redis(leader % 3 + 1));
    // The time stands still within a run. So only the run after the failover ends.
    let end = UNIX_EPOCH.elapsed().unwrap().as_secs() + 9;
    let slow = script(&format!("while r('time')[1] + 0 < {end} do r('get', 'b') end"), "a b");
    holder.run(&format!("MULTI;{slow}"));
    holder.send(b"EXEC\r\n").unwrap();
    // If the script is slow to begin, the others only wait less.
    thread::sleep(Duration::from_secs(1));
    within.send(b"SET b 1\r\n").unwrap();
    across.send(b"MSET b 1 c 1\r\n").unwrap();
    thread::sleep(Duration::from_secs(9));
    cluster.kill_node(leader);
    assert_eq!([holder.next(), within.next(), across.next()], ["[nil]", "OK", "OK"]);
}

#[test]
fn repeated_runs_publish_once_and_are_tracked() {
    let cluster = start();
    let subscriber = &mut cluster.redis(3);
    subscriber.run("SUBSCRIBE news");
    let (mut reader, mut receiver) = track(&cluster, 2, "");
    eval(&mut reader, "r('publish', 'news', 1) r('get', 'b') r('get', 'c')", "a");
    reader.run("PUBLISH news 2");
    assert_eq!([subscriber.next(), subscriber.next()], ["[message news 1]", "[message news 2]"]);
    cluster.redis(1).run("SET c 1");
    assert_invalidated(&mut receiver, "c");
}

#[test]
fn drafts_read_cold_values() {
    let cluster = Cluster::single_node(&["partitions=4", "hot_bytes_max=1"]);
    let redis = &mut cluster.redis(1);
    redis.run("SETRANGE a 9999 x;SETRANGE {a}2 9999 y;SETRANGE b 9999 z");
    cluster.kvctl_ok(&["compact", "1"]);
    wait_until_cold(&cluster, 1);
    let text = "return {r('append', 'a', r('getrange', 'b', -1, -1)), #r('keys', '*'), \
                r('getrange', '{a}2', -1, -1)}";
    assert_eq!(eval(redis, text, "c"), "[10001 3 y]");
    assert_eq!(redis.run("GETRANGE a -2 -1"), "xz");
}
