//! Blocked clients on several nodes, through failovers.

use std::collections::BTreeSet;
use std::thread;

use nix::sys::signal::Signal;

use crate::harness::{Cluster, Redis, eventually};

/// Sends a blocking command, and returns when it waits.
pub fn block(cluster: &Cluster, node: u64, line: &str) -> Redis {
    let mut redis = cluster.redis(node);
    let list = format!("CLIENT LIST ID {}", redis.run("CLIENT ID"));
    redis.send(format!("{line}\r\n").as_bytes()).unwrap();
    eventually("the client waits", || {
        cluster.redis(node).run(&list).contains("flags=b").then_some(())
    });
    redis
}

#[test]
fn waiters_of_all_nodes_are_served_in_the_order_of_arrival() {
    let cluster = Cluster::start_with_all_features();
    let mut waiters = [3, 1, 2, 1].map(|node| block(&cluster, node, "BLPOP queue 0"));
    assert_eq!(
        cluster.redis(2).run("MULTI; RPUSH queue a b c d e; LPOP queue; EXEC; DBSIZE"),
        "OK, QUEUED, QUEUED, [5 a], 0"
    );
    assert_eq!(
        waiters.each_mut().map(Redis::next),
        ["[queue b]", "[queue c]", "[queue d]", "[queue e]"]
    );
    assert_eq!(waiters[0].run("BLPOP queue 0.01; PING"), "nil, PONG");
}

#[test]
fn waiters_of_a_dead_leader_take_nothing_and_the_others_keep_their_places() {
    let mut cluster = Cluster::start_with_all_features();
    let leader = cluster.wait_for_leader();
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let [_dead, mut early, mut late] =
        [leader, first, second].map(|node| block(&cluster, node, "BRPOP queue 0"));
    let mut reader = block(&cluster, first, "XREAD BLOCK 0 STREAMS log $");
    cluster.kill_node(leader);
    cluster.wait_for_other_leader(leader);
    assert_eq!(cluster.redis(second).run("LPUSH queue a b c; XADD log 1 f v"), "3, 1-0");
    assert_eq!(
        [early.next(), late.next(), reader.next()],
        ["[queue a]", "[queue b]", "[[log [[1-0 [f v]]]]]"]
    );
    assert_eq!(early.run("LRANGE queue 0 -1"), "[c]");
}

#[test]
fn a_client_that_leaves_or_is_unblocked_takes_nothing() {
    let cluster = Cluster::start_with_all_features();
    let (mut redis, mut unblocked) = (cluster.redis(1), block(&cluster, 1, "BZPOPMIN queue 0"));
    let id = redis.call(&["CLIENT", "ID"]).integer();
    drop(block(&cluster, 1, "BZPOPMAX queue 0"));
    eventually("the client has left", || {
        (!redis.run("CLIENT LIST").contains("bzpopmax")).then_some(())
    });
    assert_eq!(redis.run(&format!("CLIENT UNBLOCK {} ERROR", id + 1)), "1");
    assert!(unblocked.next().starts_with("UNBLOCKED"));
    assert_eq!(redis.run("ZADD queue 1 a; ZCARD queue"), "1, 1");
}

#[test]
fn a_failover_under_load_loses_and_repeats_no_element() {
    let mut cluster = Cluster::start_with_all_features();
    let leader = cluster.wait_for_leader();
    let survivor = |number: u64| cluster.redis((leader + number % 2) % 3 + 1);
    let consumers = [0, 1, 2, 3].map(survivor).map(|mut redis| {
        thread::spawn(move || {
            let replies = std::iter::repeat_with(|| redis.run("BLPOP queue 0.02"));
            Vec::from_iter(
                replies.filter(|reply| reply != "nil").take_while(|reply| reply != "[queue end]"),
            )
        })
    });
    let mut producer = survivor(0);
    for element in 0..300 {
        producer.send(format!("RPUSH queue {element}\r\n").as_bytes()).unwrap();
        if element == 150 {
            cluster.kill_node(leader);
        }
        producer.receive().unwrap().integer();
    }
    producer.run("RPUSH queue end end end end");
    let taken = consumers.map(|consumer| consumer.join().unwrap()).concat();
    assert_eq!(taken.len(), 300);
    assert_eq!(
        BTreeSet::from_iter(taken),
        (0..300).map(|element| format!("[queue {element}]")).collect()
    );
}

#[test]
fn jobs_for_a_frozen_node_return_and_go_to_one_worker_each() {
    for mode in ["at-most-once", "at-least-once"] {
        let cluster = Cluster::start_with_all_features();
        let leader = cluster.wait_for_leader();
        let (follower, mut producer) = (leader % 3 + 1, cluster.redis(leader));
        assert_eq!(producer.run(&format!("CONFIG SET blocking-delivery {mode}")), "OK");
        let mut workers = [(); 2].map(|()| block(&cluster, follower, "BLPOP jobs 0"));
        cluster.signal(follower, Signal::SIGSTOP);
        assert_eq!(producer.run("RPUSH jobs a b c"), "3");
        eventually("the jobs return", || {
            (producer.run("LRANGE jobs 0 -1") == "[a b c]").then_some(())
        });

        cluster.signal(follower, Signal::SIGCONT);
        let jobs = BTreeSet::from_iter(workers.each_mut().map(Redis::next));
        assert_eq!(jobs, ["[jobs a]".to_owned(), "[jobs b]".to_owned()].into());
        // The node had the replies, and in the second mode it sends them before it settles.
        let left = producer.run("LRANGE jobs 0 -1");
        assert!(left == "[c]" || (mode == "at-least-once" && left.ends_with("c]")), "{left}");
    }
}

#[test]
fn worker_whose_user_has_lost_the_key_takes_nothing() {
    let cluster = Cluster::start_with_all_features();
    let mut admin = cluster.redis(1);
    assert_eq!(admin.run("ACL SETUSER worker on >word ~* +@all"), "OK");
    let mut worker = cluster.redis(2);
    let list =
        format!("CLIENT LIST ID {}", worker.run("AUTH worker word;CLIENT ID").replace("OK, ", ""));
    worker.send(b"BLMOVE jobs taken LEFT LEFT 0\r\n").unwrap();
    eventually("the worker waits", || {
        cluster.redis(2).run(&list).contains("flags=b").then_some(())
    });
    assert_eq!(admin.run("ACL SETUSER worker resetkeys ~jobs;RPUSH jobs a"), "OK, 1");
    assert!(worker.next().starts_with("NOPERM"));
    assert_eq!(admin.run("LLEN jobs;EXISTS taken"), "1, 0");
    assert!(cluster.redis(2).run("ACL LOG").contains("object taken"));
}
