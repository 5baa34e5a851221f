//! Node-wide limits: the error names the limit, and other clients are unaffected. bad_input.rs has
//! the limits per request, and transactions.rs the memory limit.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;

use crate::harness::{Cluster, Redis, Reply, TIMEOUT, eventually};
use crate::pause::Frozen;

#[test]
fn client_over_the_limit_gets_an_error() {
    let cluster = Cluster::start(&["connections_max=3"]);
    let mut served: Vec<Redis> = (0..3).map(|_| cluster.redis(1)).collect();
    served
        .iter_mut()
        .for_each(|redis| assert_eq!(redis.call(&["PING"]), Reply::Status("PONG".into())));
    let refusal = cluster.redis(1).rest();
    assert_eq!(refusal, "-ERR max number of clients reached: 3 (connections_max)\r\n");
    served.pop();
    // The slot is free once the node sees the disconnect.
    eventually("there is room again", || {
        cluster
            .redis(1)
            .try_call(&["PING"])
            .ok()
            .filter(|reply| *reply != Reply::Error(refusal[1..refusal.len() - 2].into()))
    });
    assert_eq!(served[0].call(&["SET", "a", "1"]), Reply::ok());
}

/// std's listen backlog is only 128.
#[test]
fn listen_backlog_holds_a_burst_of_connections() {
    let cluster = Cluster::start(&[]);
    let frozen = Frozen::new(&cluster, 1);
    let crowd: Vec<TcpStream> = (0..400)
        .map(|number| {
            TcpStream::connect_timeout(&cluster.redis_address(1), TIMEOUT)
                .unwrap_or_else(|error| panic!("connection {number}: {error}"))
        })
        .collect();
    drop(frozen);
    for mut connection in crowd {
        connection.write_all(b"PING\r\n").unwrap();
        let mut answer = [0; 7];
        connection.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"+PONG\r\n");
    }
}

/// Writes pile up at a leader whose followers hang.
#[test]
fn leader_refuses_writes_over_its_pending_limit() {
    const VALUE_BYTES: usize = 1_000_000;
    const CLIENTS: usize = 40;
    // It must not step down meanwhile.
    let cluster = Cluster::start(&[
        "value_bytes_max=1000000",
        "election_timeout_ms=3000",
        "leader_wait_timeout_ms=60000",
    ]);
    let leader = cluster.wait_for_leader();
    // A node's first request confirms the users, which needs a majority.
    assert_eq!(cluster.redis(leader).call(&["GET", "small"]), Reply::Nil);
    let (sender, replies) = mpsc::channel();
    let frozen: Vec<Frozen<'_>> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .map(|id| Frozen::new(&cluster, id))
        .collect();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let (sender, mut redis) = (sender.clone(), cluster.redis(leader));
            thread::spawn(move || {
                let value = "x".repeat(VALUE_BYTES);
                let _ = sender.send(redis.call(&["SET", &format!("large {number}"), &value]));
            })
        })
        .collect();
    let refused = replies.recv_timeout(TIMEOUT).unwrap().text();
    assert!(refused.starts_with("TRYAGAIN the node is overloaded: "), "{refused}");
    assert!(refused.contains("bytes of proposals are in flight, the limit is"), "{refused}");
    drop(frozen);
    clients.into_iter().for_each(|client| client.join().unwrap());
    let done = replies.try_iter().filter(|reply| *reply == Reply::ok()).count();
    assert!((5..CLIENTS).contains(&done), "{done} of {CLIENTS} writes were taken on");
    assert_eq!(cluster.redis(leader).call(&["SET", "small", "1"]), Reply::ok());
}
