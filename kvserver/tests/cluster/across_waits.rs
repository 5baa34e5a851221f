//! Blocking commands across partitions. The keys `b`, `c`, `d` and `a` lie in one each.

use std::thread;

use nix::sys::signal::Signal;

use crate::across::{exec, start};
use crate::blocking::block;
use crate::harness::{Cluster, Redis, eventually};

#[test]
fn waits_end_as_in_a_whole_database() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    let groups = "XGROUP CREATE a g 0 MKSTREAM;XGROUP CREATE b g 0 MKSTREAM";
    let read_group = "XREADGROUP GROUP g me BLOCK 0 STREAMS a b > >";
    for (before, wait, change, expected) in [
        ("PING", "BLPOP a b c 0", "RPUSH c x y", "[c x]"),
        ("PING", "BRPOP b f 0", "RPUSH f x y", "[f y]"),
        ("PING", "BLMPOP 0 3 a b c RIGHT COUNT 2", "RPUSH b x y z", "[b [z y]]"),
        ("PING", "BZPOPMIN a b 0", "ZADD a 2 x 1 y", "[a y 1]"),
        ("SADD c x", "BZMPOP 0 2 a b MAX", "ZUNIONSTORE b 1 c", "[b [[x 1]]]"),
        ("PING", "BLMOVE a b LEFT LEFT 0", "RPUSH a x", "x"),
        ("SET b 1", "BRPOPLPUSH a b 0", "RPUSH a x", "WRONGTYPE"),
        ("XADD b 1 f 1", "XREAD BLOCK 0 STREAMS a b $ $", "XADD b 2 f 2", "[[b [[2-0 [f 2]]]]]"),
        (groups, read_group, "XADD a 2 f 2", "[[a [[2-0 [f 2]]]]]"),
        (groups, read_group, "DEL b", "NOGROUP"),
    ] {
        redis.run(&format!("FLUSHDB;{before}"));
        let mut waiter = block(&cluster, 2, wait);
        redis.run(change);
        let reply = waiter.next();
        assert!(reply.starts_with(expected), "{wait}: {reply}");
    }
    redis.run(&format!("FLUSHDB;{groups}"));
    let mut heir = block(&cluster, 2, &read_group.replace("BLOCK", "CLAIM 100 BLOCK"));
    exec(redis, "XADD b 1 f 1;XREADGROUP GROUP g other STREAMS b >");
    assert!(heir.next().starts_with("[[b [[1-0"));

    let at_once = "FLUSHDB;RPUSH b 1;RPUSH c 2;BLPOP a c b 0;BLPOP a c b 0;BLPOP a c b 0.05";
    assert_eq!(redis.run(at_once), "OK, 1, 1, [c 2], [b 1], nil");
    assert!(redis.run("SET a 1;BLPOP b a 0").contains("WRONGTYPE"));
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn oldest_client_is_served_and_an_unused_turn_passes_on() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    let waiters = [(3, "a b"), (1, "b"), (2, "c b"), (1, "a b")]
        .map(|(node, keys)| block(&cluster, node, &format!("BLPOP {keys} 0")));
    for (number, mut waiter) in waiters.into_iter().enumerate() {
        redis.run(&format!("RPUSH b {number}"));
        assert_eq!(waiter.next(), format!("[b {number}]"));
    }
    let mut waiters = ["BLPOP a b 0", "BLPOP c b 0"].map(|line| block(&cluster, 2, line));
    exec(redis, "RPUSH b y;RPUSH a x");
    assert_eq!(waiters.each_mut().map(Redis::next), ["[a x]", "[b y]"]);
}

#[test]
fn each_element_goes_to_one_worker() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    let mut taken = thread::scope(|scope| {
        let workers = [1, 2, 3, 1, 2, 3].map(|node| {
            let mut worker = cluster.redis(node);
            scope.spawn(move || [(); 10].map(|()| worker.run("BRPOP a b c 0")))
        });
        (0..20).for_each(|it| drop(redis.run(&format!("LPUSH c {it};LPUSH a {it};LPUSH b {it}"))));
        workers.map(|worker| worker.join().unwrap()).concat()
    });
    taken.sort();
    taken.dedup();
    assert_eq!((taken.len(), redis.run("DBSIZE")), (60, "0".into()), "{taken:?}");
}

#[test]
fn clients_that_leave_or_lose_their_permission_take_nothing() {
    let cluster = start();
    let redis = &mut cluster.redis(1);
    redis.run("ACL SETUSER ann on >pw ~* +@all");
    drop(block(&cluster, 2, "BLPOP a b 0"));
    let mut revoked = block(&cluster, 3, "AUTH ann pw\r\nBLPOP a b 0");
    redis.run("ACL SETUSER ann resetkeys ~a;RPUSH b x y");
    assert_eq!(revoked.next(), "OK");
    assert!(revoked.next().starts_with("NOPERM"));

    // This one pops, and only then finds its client gone.
    let subscriber = &mut cluster.redis(3);
    subscriber.run("CONFIG SET notify-keyspace-events Kl;SUBSCRIBE __keyspace@0__:b");
    cluster.redis(2).send(b"BLPOP a b 0\r\n").unwrap();
    assert!(subscriber.next().ends_with("lpop]"));
    eventually("the element returns", || (redis.run("LRANGE b 0 -1") == "[x y]").then_some(()));
}

#[test]
fn moves_and_reads_of_a_client_that_has_left_are_undone() {
    let cluster = start();
    let (redis, subscriber) = (&mut cluster.redis(1), &mut cluster.redis(3));
    redis.run("ACL SETUSER ann on >pw ~* +blmove;RPUSH a x;PEXPIREAT a 4102444800000;RPUSH b x y");
    redis.run("XADD c 1 f 1;XADD c 2 f 2;XADD d 1 f 1;XGROUP CREATE c g 0;XGROUP CREATE d g 0");
    subscriber.run("CONFIG SET notify-keyspace-events KA;PSUBSCRIBE __keyspace@0__:*");
    let mut leave = |greeting: &str, command: &str, event_of_undo: &str| {
        let mut client = cluster.redis(2);
        client.run(greeting);
        // The reply must not arrive before the client has left.
        cluster.signal(2, Signal::SIGSTOP);
        client.send(format!("{command}\r\n").as_bytes()).unwrap();
        drop(client);
        cluster.signal(2, Signal::SIGCONT);
        while !subscriber.next().contains(event_of_undo) {}
    };
    leave("AUTH ann pw", "BLMOVE a b LEFT RIGHT 0", "lrem");
    assert_eq!(redis.run("LRANGE a 0 -1;PEXPIRETIME a;LRANGE b 0 -1"), "[x], 4102444800000, [x y]");
    leave("PING", "XREADGROUP GROUP g ann NOACK BLOCK 0 STREAMS c d > >", "d xgroup-setid");
    leave(
        "PING",
        "CLIENT REPLY SKIP\r\nHELLO 3\r\nXREADGROUP GROUP g ann BLOCK 0 STREAMS c d > >",
        "d xgroup-setid",
    );
    assert_eq!(
        redis.run("XREADGROUP GROUP g bob STREAMS c d > >"),
        "[[c [[1-0 [f 1]] [2-0 [f 2]]]] [d [[1-0 [f 1]]]]]"
    );
}

#[test]
fn waits_outlast_splits_and_failovers() {
    let mut cluster = Cluster::start_with_all_features();
    let redis = &mut cluster.redis(1);
    redis.run("XADD d 1 f 1");
    let lines = ["BLPOP a b 0", "BLPOP b c 0", "XREAD BLOCK 0 STREAMS f d $ $"];
    let mut waiters = lines.map(|line| block(&cluster, 1, line));
    for count in ["2", "8"] {
        cluster.kvctl_ok(&["database", "split", "0", "--into", count]);
    }
    cluster.kill_node(2);
    assert_eq!(redis.run("RPUSH a x;RPUSH c y;XADD d 2 f 2"), "1, 1, 2-0");
    assert_eq!(waiters.each_mut().map(Redis::next), ["[a x]", "[c y]", "[[d [[2-0 [f 2]]]]]"]);
}
