//! The commands about the node and the cluster, as far as they need several nodes or clients.

use crate::harness::{Cluster, Redis, eventually};

/// Returns the value of a field of `INFO`.
fn info(redis: &mut Redis, field: &str) -> String {
    let text = redis.call(&["INFO"]).text();
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("INFO lacks {field}")).to_owned()
}

#[test]
fn waitaof_counts_only_the_nodes_that_have_synced() {
    let mut cluster = Cluster::start(&[]);
    cluster.make_leader(1);
    let mut follower = cluster.redis(2);
    assert_eq!(follower.run("SET k 1;WAITAOF 1 2 0"), "OK, [1 2]");

    cluster.kill_node(3);
    assert_eq!(follower.run("SET k 2;WAITAOF 1 1 0;WAITAOF 1 2 50"), "OK, [1 1], [1 1]");
    follower.send(b"WAITAOF 1 2 0\r\n").unwrap();
    cluster.start_node(3);
    assert_eq!(follower.next(), "[1 2]");
}

#[test]
fn failover_makes_the_named_node_the_leader() {
    let cluster = Cluster::start(&["election_timeout_ms=1500"]);
    let mut redis = cluster.redis(1);
    for id in [2, 3, 1] {
        let command = format!("FAILOVER TO 127.0.0.1 {}", cluster.redis_address(id).port());
        // A target that lags is refused.
        eventually("the transfer", || (redis.run(&command) == "OK").then_some(()));
        eventually("the new leader", || (cluster.leader() == Some(id)).then_some(()));
    }
    let refusal = redis.run("FAILOVER TO 127.0.0.1 1");
    assert_eq!(refusal, "ERR FAILOVER target HOST and PORT is not a replica.");
}

#[test]
fn info_counts_refused_clients_and_the_traffic_of_those_that_left() {
    let cluster = Cluster::start(&[]);
    let mut redis = cluster.redis(1);
    redis.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1000 0 0"]);
    assert_eq!(redis.run("CONFIG RESETSTAT"), "OK");

    let value = "v".repeat(100_000);
    cluster.redis(1).call(&["ECHO", &value]);
    eventually("the client's end", || (info(&mut redis, "connected_clients") == "1").then_some(()));
    for field in ["total_net_input_bytes", "total_net_output_bytes"] {
        let bytes: usize = info(&mut redis, field).parse().unwrap();
        assert!(bytes > value.len(), "{field} is {bytes}");
    }

    // One message may exceed the limit, and the transaction delivers the next before it is read.
    let mut subscriber = cluster.redis(1);
    subscriber.run("SUBSCRIBE news");
    let publish = format!("PUBLISH news {};", &value[..2000]);
    eventually("the subscriber's end", || {
        redis.run(&format!("MULTI;{}EXEC", publish.repeat(20)));
        (info(&mut redis, "client_output_buffer_limit_disconnections") == "1").then_some(())
    });

    assert_eq!(redis.run("CONFIG SET maxclients 1"), "OK");
    assert!(cluster.redis(1).rest().starts_with("-ERR max number of clients"));
    assert_eq!(info(&mut redis, "rejected_connections"), "1");
}
