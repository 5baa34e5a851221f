//! Requests that arrive together share an entry, a read or an RPC, and still behave as if alone.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;

use crate::harness::{Cluster, Redis, Reply};

const CLIENTS: usize = 32;

fn connect(cluster: &Cluster, id: u64) -> Vec<Redis> {
    let mut clients = Vec::from_iter((0..CLIENTS).map(|_| cluster.redis(id)));
    // The node opens a session for each write that it has at the same time.
    for _ in 0..3 {
        together(cluster, id, &mut clients, |_| "DEL warm".into());
    }
    clients
}

/// Has node `id` find a command of every client at once.
fn send_together(
    cluster: &Cluster,
    id: u64,
    clients: &mut [Redis],
    line: impl Fn(usize) -> String,
) {
    cluster.signal(id, Signal::SIGSTOP);
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(format!("{}\r\n", line(number)).as_bytes()).unwrap();
    }
    cluster.signal(id, Signal::SIGCONT);
}

/// As [`send_together`], and returns the replies.
pub fn together(
    cluster: &Cluster,
    id: u64,
    clients: &mut [Redis],
    line: impl Fn(usize) -> String,
) -> Vec<String> {
    send_together(cluster, id, clients, line);
    clients.iter_mut().map(Redis::next).collect()
}

fn leader_and_follower(cluster: &Cluster) -> [u64; 2] {
    let leader = cluster.wait_for_leader();
    [leader, leader % 3 + 1]
}

#[test]
fn writes_share_entries_and_each_client_gets_its_own_reply() {
    let cluster = Cluster::start_with_all_features();
    for id in leader_and_follower(&cluster) {
        let mut clients = connect(&cluster, id);
        let applied = || {
            cluster.wait_until_replicas_agree();
            cluster.number(id, "applied").unwrap()
        };
        let before = applied();
        for round in 1..=10 {
            let expected = Vec::from_iter((0..CLIENTS).map(|n| (round * n).to_string()));
            let written = together(&cluster, id, &mut clients, |n| format!("INCRBY {id}:{n} {n}"));
            assert_eq!(written, expected);
            assert_eq!(together(&cluster, id, &mut clients, |n| format!("GET {id}:{n}")), expected);
        }
        let entries = applied() - before;
        assert!(entries < 10 * CLIENTS as u64 / 2, "{entries} entries");
    }
}

/// The leader applies what it has parsed, and the followers what they have decoded.
#[test]
fn replicas_agree_on_errors_scripts_and_random_choices() {
    let cluster = Cluster::start_with_all_features();
    let members = Vec::from_iter((0..1000).map(|member| member.to_string())).join(" ");
    cluster.redis(1).run(&format!("SADD set {members};SET text a"));
    for id in leader_and_follower(&cluster) {
        let replies = together(&cluster, id, &mut connect(&cluster, id), |n| match n % 4 {
            0 => "sPoP set".into(),
            1 => "InCr text".into(),
            2 => "eVaL \"redis.call('INCR', 'runs') error('fails')\" 0".into(),
            _ => "ExPiRe text 9223372036854775807".into(),
        });
        for four in replies.chunks(4) {
            assert!(four[0].parse::<u32>().is_ok(), "{four:?}");
            assert!(four[1].contains("not an integer") && four[2].contains("fails"), "{four:?}");
            assert!(four[3].contains("invalid expire time in 'expire'"), "{four:?}");
        }
    }
    assert_eq!(cluster.redis(1).run("GET runs;SCARD set"), "16, 984");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn a_full_store_refuses_only_the_requests_that_need_memory() {
    let cluster = Cluster::start_with_all_features();
    for id in leader_and_follower(&cluster) {
        let mut clients = connect(&cluster, id);
        together(&cluster, id, &mut clients, |n| format!("SET {n} old"));
        assert_eq!(cluster.redis(id).run("CONFIG SET maxmemory 1"), "OK");
        let line = |n| if n % 2 == 0 { format!("SET {n} new") } else { format!("GETDEL {n}") };
        for pair in together(&cluster, id, &mut clients, line).chunks(2) {
            assert!(pair[0].starts_with("OOM") && pair[1] == "old", "{pair:?}");
        }
        assert_eq!(cluster.redis(id).run("CONFIG SET maxmemory 0;MGET 0 1"), "OK, [old nil]");
    }
}

#[test]
fn replies_that_are_too_long_for_a_bundle_and_a_session_arrive() {
    let cluster = Cluster::start(&["election_timeout_ms=2000"]);
    cluster.wait_for_all_features();
    let [_, follower] = leader_and_follower(&cluster);
    let mut clients = connect(&cluster, follower);
    let bytes = |n: usize| if n % 16 == 5 { 5 << 20 } else { 1 + n };
    together(&cluster, follower, &mut clients, |n| format!("SETRANGE {n} {} x", bytes(n) - 1));
    send_together(&cluster, follower, &mut clients, |n| format!("GETDEL {n}"));
    for (n, client) in clients.iter_mut().enumerate() {
        let Reply::Bulk(value) = client.receive().unwrap() else { panic!("no value for {n}") };
        assert_eq!(value.len(), bytes(n));
    }
}

#[test]
fn each_write_of_a_bundle_runs_once_through_a_failover() {
    let mut cluster = Cluster::start(&[]);
    cluster.wait_for_all_features();
    let [leader, follower] = leader_and_follower(&cluster);
    let mut clients = connect(&cluster, follower);
    let mut counts = BTreeSet::new();
    for round in 0..6 {
        send_together(&cluster, follower, &mut clients, |_| "INCR counter".into());
        if round == 3 {
            cluster.kill_node(leader);
        }
        counts.extend(clients.iter_mut().map(|client| client.receive().unwrap().integer()));
    }
    assert_eq!(counts, BTreeSet::from_iter(1..=6 * CLIENTS as i64));
}

#[test]
fn each_publisher_gets_the_count_of_its_own_channel() {
    let cluster = Cluster::start_with_all_features();
    let mut subscriber = cluster.redis(2);
    assert_eq!(subscriber.run("SUBSCRIBE channel:0"), "[subscribe channel:0 1]");
    let mut clients = connect(&cluster, 1);
    for _ in 0..2 {
        let counts =
            together(&cluster, 1, &mut clients, |n| format!("PUBLISH channel:{} m", n % 2));
        assert!(counts.chunks(2).all(|pair| pair == ["1", "0"]), "{counts:?}");
    }
    (0..CLIENTS).for_each(|_| assert_eq!(subscriber.next(), "[message channel:0 m]"));
}
