//! Consensus does not wait for commands, and clients cost only their share.

use std::fs;

use crate::harness::{Cluster, Reply, eventually};

#[test]
fn nodes_commit_and_elect_while_a_command_computes_on_all_of_them() {
    let cluster = Cluster::start(&[]);
    cluster.wait_for_all_features();
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    assert_eq!(redis.call(&["SET", "text", &"a".repeat(3000)]), Reply::ok());
    let before = cluster.number(leader, "last_index").unwrap();
    // 180 billion comparisons: the test ends long before.
    let reads = "LCS text text LEN\r\n".repeat(20_000);
    redis.send(format!("MULTI\r\nSET done 1\r\n{reads}EXEC\r\n").as_bytes()).unwrap();
    let all_commit = |index| {
        eventually("all nodes commit", || {
            cluster
                .ids()
                .into_iter()
                .all(|id| cluster.number(id, "commit") >= Some(index))
                .then_some(())
        });
    };
    all_commit(before + 1);
    cluster.make_leader(leader % 3 + 1);
    all_commit(before + 2);
    assert_eq!(
        eventually("the node answers", || cluster.number(leader, "keys")),
        1,
        "the command has ended"
    );
}

#[test]
fn large_requests_pass_through_a_follower() {
    let cluster = Cluster::start(&[]);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    assert_eq!(redis.call(&["SET", "large", &"x".repeat(16 << 20)]), Reply::ok());
    let watch = std::iter::once("WATCH".to_owned()).chain((0..50_000).map(|key| key.to_string()));
    assert_eq!(redis.call(&watch.collect::<Vec<_>>()), Reply::ok());
    redis.call(&["MULTI"]);
    redis.pipeline(&vec![vec!["INCR".to_owned(), "count".to_owned()]; 20_000]).unwrap();
    let Reply::Array(replies) = redis.call(&["EXEC"]) else { panic!("EXEC failed") };
    assert_eq!(replies[19_999], Reply::Integer(20_000));
    cluster.wait_until_replicas_agree();
}

#[test]
fn memory_of_clients_that_read_nothing_returns() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    cluster.start_all();
    let resident_mib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(1))).unwrap();
        status
            .split("RssAnon:")
            .nth(1)
            .unwrap()
            .split_whitespace()
            .next()
            .unwrap()
            .parse::<u64>()
            .unwrap()
            >> 10
    };
    cluster.redis(1).call(&["SET", "large", &"x".repeat(1 << 20)]);
    let before = resident_mib();
    let mut clients = [cluster.redis(1), cluster.redis(1)];
    clients
        .iter_mut()
        .for_each(|client| client.send("GET large\r\n".repeat(200).as_bytes()).unwrap());
    eventually("the replies pile up", || (resident_mib() > before + 100).then_some(()));
    drop(clients);
    eventually("the memory returns", || (resident_mib() < before + 16).then_some(()));
}

#[test]
fn clients_that_write_in_turn_share_one_session() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    cluster.start_all();
    let mut clients: Vec<_> = (0..50).map(|_| cluster.redis(1)).collect();
    for (count, client) in (1..).zip(&mut clients) {
        assert_eq!(client.call(&["INCR", "count"]).integer(), count);
    }
    assert_eq!(cluster.number(1, "sessions"), Some(1));
}
