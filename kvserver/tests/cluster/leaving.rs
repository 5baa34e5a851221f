//! Clients that leave: they take no job, and their commands do not outlast them.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use nix::sys::signal::Signal;

use crate::blocking::block;
use crate::harness::{Cluster, Redis, eventually};

/// Blocks a worker with each command, at a follower. They leave while it is frozen, so the leader
/// serves them from `push`. Returns when that follower has ended their connections.
fn abandon(cluster: &Cluster, commands: &[&str], push: &str) -> Redis {
    let leader = cluster.wait_for_leader();
    let (follower, mut redis) = (leader % 3 + 1, cluster.redis(leader));
    let workers: Vec<_> = commands.iter().map(|line| block(cluster, follower, line)).collect();
    cluster.signal(follower, Signal::SIGSTOP);
    drop(workers);
    redis.run(push);
    cluster.signal(follower, Signal::SIGCONT);
    wait_for_clients(cluster, follower, 0);
    redis
}

/// Waits until a node has this many `others` than the client that counts them.
fn wait_for_clients(cluster: &Cluster, node: u64, others: usize) {
    let (mut redis, line) = (cluster.redis(node), format!("connected_clients:{}\r", others + 1));
    eventually("the workers' connections have ended", || {
        redis.run("INFO clients").contains(&line).then_some(())
    });
}

#[test]
fn elements_return_in_their_order_and_with_their_expiry() {
    let cluster = Cluster::start_with_all_features();
    let pops =
        ["BLPOP left 0", "BLMPOP 0 1 left LEFT COUNT 2", "BLPOP none left 0", "BLPOP left 0"];
    let mut redis = abandon(&cluster, &pops, "RPUSH left a b c d e f");
    assert_eq!(redis.run("LRANGE left 0 -1"), "[a b c d e f]");

    let push = "MULTI; RPUSH right a b; EXPIRE right 1000; EXEC";
    let mut redis = abandon(&cluster, &["BRPOP right 0"; 3], push);
    assert_eq!(redis.run("LRANGE right 0 -1"), "[a b]");
    assert!(redis.call(&["TTL", "right"]).integer() > 0);

    let moves = ["BLMOVE from to LEFT LEFT 0", "BRPOPLPUSH from to 0"];
    let mut redis = abandon(&cluster, &moves, "RPUSH to old; RPUSH from a b c");
    assert_eq!(redis.run("LRANGE from 0 -1; LRANGE to 0 -1"), "[a b c], [old]");

    let pops = ["BZPOPMIN set 0", "BZMPOP 0 1 set MAX COUNT 2"];
    let mut redis = abandon(&cluster, &pops, "ZADD set -inf a 0.1 b 3 c");
    assert_eq!(redis.run("ZRANGE set 0 -1 WITHSCORES"), "[a -inf b 0.1 c 3]");
    cluster.wait_until_replicas_agree();
}

#[test]
fn a_group_delivers_again_what_its_consumers_never_received() {
    let cluster = Cluster::start_with_all_features();
    cluster.redis(1).run("XGROUP CREATE log g 0 MKSTREAM");
    let reads = [
        "XREADGROUP GROUP g first COUNT 1 BLOCK 0 STREAMS log >",
        "XREADGROUP GROUP g second NOACK BLOCK 0 STREAMS log >",
    ];
    let push = "MULTI; XADD log 1 f a; XADD log 2 f b; XADD log 3 f c; EXEC";
    let mut redis = abandon(&cluster, &reads, push);
    assert_eq!(redis.run("XPENDING log g - + 9"), "[]");
    assert!(redis.run("XINFO GROUPS log").contains("lag 3"));
    assert_eq!(
        redis.run("XREADGROUP GROUP g third STREAMS log >"),
        "[[log [[1-0 [f a]] [2-0 [f b]] [3-0 [f c]]]]]"
    );
}

#[test]
fn a_long_element_returns_at_the_memory_limit() {
    let cluster = Cluster::start_with_all_features();
    cluster.redis(1).run("CONFIG SET maxmemory 3000000");
    // The session table does not keep a reply of this size.
    let push = "EVAL \"redis.call('SETRANGE','full',4e6,'x') \
                redis.call('RPUSH','jobs',string.rep('x',5e6))\" 0";
    let mut redis = abandon(&cluster, &["BLPOP jobs 0"], push);
    assert!(redis.run("RPUSH other a").starts_with("OOM"));
    assert_eq!(redis.run("LLEN jobs"), "1");
}

#[test]
fn a_client_that_only_stops_sending_gets_its_element_and_one_that_closes_does_not() {
    let cluster = Cluster::start_with_all_features();
    let node = cluster.wait_for_leader() % 3 + 1;
    cluster.redis(node).run("SELECT 2; RPUSH jobs a b");
    let pop = || {
        let mut stream = TcpStream::connect(cluster.redis_address(node)).unwrap();
        stream.write_all(b"SELECT 2\r\nBLPOP jobs 0\r\n").unwrap();
        stream
    };
    let (mut reader, mut replies) = (pop(), String::new());
    reader.shutdown(Shutdown::Write).unwrap();
    reader.read_to_string(&mut replies).unwrap();
    assert!(replies.ends_with("jobs\r\n$1\r\na\r\n"), "{replies}");

    cluster.signal(node, Signal::SIGSTOP);
    drop(pop());
    cluster.signal(node, Signal::SIGCONT);
    wait_for_clients(&cluster, node, 0);
    assert_eq!(cluster.redis(node).run("SELECT 2; LRANGE jobs 0 -1"), "OK, [b]");
}

#[test]
fn commands_of_closed_connections_do_not_run_after_an_election() {
    let mut cluster = Cluster::start(&["leader_wait_timeout_ms=600000"]);
    cluster.wait_for_all_features();
    let leader = cluster.wait_for_leader();
    let (survivor, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.redis(survivor).run("RPUSH jobs a b c d");
    let mut workers = [
        "BLPOP jobs 0",
        "LPOP jobs",
        "MULTI\r\nRPOP jobs\r\nEXEC",
        "DEL jobs\r\nPUBLISH news gone",
    ]
    .map(|lines| (cluster.redis(survivor), lines));
    let mut subscriber = cluster.redis(survivor);
    subscriber.run("SUBSCRIBE news");
    cluster.kill_node(other);
    cluster.kill_node(leader);
    for (worker, lines) in &mut workers {
        worker.send(format!("{lines}\r\n").as_bytes()).unwrap();
    }
    drop(workers);
    wait_for_clients(&cluster, survivor, 1);
    cluster.start_node(other);
    assert_eq!(cluster.redis(survivor).run("LRANGE jobs 0 -1"), "[a b c d]");
    assert_eq!(subscriber.run("PING"), "[pong ]");
}
