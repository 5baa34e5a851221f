//! Clients that read their replies late or never.
//!
//! `sim/cluster/tests/late_readers.rs` has the pauses that are too long for a real clock.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::harness::{Cluster, Redis, Reply, eventually};

/// Far more than the kernel's socket buffers hold.
const FLOOD_BYTES: usize = 32 << 20;

/// Starts one node whose key `value` has 1 MiB.
fn start(settings: &[&str]) -> (Cluster, Redis) {
    let mut cluster = Cluster::prepare_to_grow(1, 1, settings);
    cluster.start_all();
    let mut redis = cluster.redis(1);
    assert_eq!(redis.call(&["SET", "value", &"v".repeat(1 << 20)]), Reply::ok());
    (cluster, redis)
}

/// Connects a client that requests `mib` of replies, and reads none.
fn request(cluster: &Cluster, name: &str, mib: usize) -> Redis {
    let mut redis = cluster.redis(1);
    assert_eq!(redis.call(&["CLIENT", "SETNAME", name]), Reply::ok());
    redis.send(&b"GET value\r\n".repeat(mib)).unwrap();
    redis
}

fn receive_values(redis: &mut Redis, count: usize) {
    for _ in 0..count {
        assert!(matches!(redis.receive().unwrap(), Reply::Bulk(value) if value.len() == 1 << 20));
    }
}

fn held_bytes(redis: &mut Redis) -> usize {
    let info = redis.run("INFO memory");
    info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:")?.parse().ok()).unwrap()
}

fn wait_for_disconnection(cluster: &Cluster, name: &str) -> String {
    let is_it = |line: &&str| line.contains(name) && line.contains("is disconnected");
    eventually("it is logged", || cluster.log("node-1").lines().find(is_it).map(str::to_owned))
}

#[test]
fn pipeline_beyond_the_output_buffer_is_answered_in_order() {
    let (cluster, mut redis) = start(&["output_bytes_max=65536"]);
    // A RESP3 client that tracks reads its socket in another fiber.
    for prelude in ["PING", "HELLO 3\r\nCLIENT TRACKING ON"] {
        let mut stream = TcpStream::connect(cluster.redis_address(1)).unwrap();
        stream.set_write_timeout(Some(crate::harness::TIMEOUT)).unwrap();
        write!(stream, "{prelude}\r\n").unwrap();
        let mut expected = String::new();
        for number in 0..FLOOD_BYTES / 50_000 {
            let bulk = format!("$50000\r\n{}\r\n", format!("{number:05}").repeat(10_000));
            stream.write_all(format!("*2\r\n$4\r\nECHO\r\n{bulk}").as_bytes()).unwrap();
            expected += &bulk;
        }
        stream.write_all(b"QUIT\r\n").unwrap();
        let mut replies = Vec::new();
        stream.read_to_end(&mut replies).unwrap();
        assert!(replies.ends_with((expected + "+OK\r\n").as_bytes()), "{prelude}");
    }
    eventually("the memory is free", || (held_bytes(&mut redis) == 0).then_some(()));
}

#[test]
fn limit_of_the_node_ends_only_the_largest_stalled_client() {
    let (cluster, mut redis) = start(&[]);
    assert_eq!(redis.run("CONFIG SET maxmemory-clients 40mb"), "OK");
    let mut modest = request(&cluster, "modest", 12);
    eventually("its replies wait", || (held_bytes(&mut redis) > 0).then_some(()));
    let _greedy = request(&cluster, "greedy", 1000);
    eventually("the limit is reached", || (held_bytes(&mut redis) >= 40 << 20).then_some(()));
    assert!(held_bytes(&mut redis) < 42 << 20);
    receive_values(&mut request(&cluster, "prompt", 50), 50);

    let line = wait_for_disconnection(&cluster, "greedy");
    assert!(line.contains("41943040 (maxmemory-clients)"), "{line}");
    receive_values(&mut modest, 12);
    eventually("the memory is free", || (held_bytes(&mut redis) == 0).then_some(()));
}

#[test]
fn idle_timeout_ends_a_client_with_unread_replies() {
    let (cluster, _) = start(&["timeout=1"]);
    let _sleeper = request(&cluster, "sleeper", FLOOD_BYTES >> 20);
    assert!(wait_for_disconnection(&cluster, "sleeper").contains("(timeout)"));
}
