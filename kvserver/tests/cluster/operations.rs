//! Operational behaviour of ports, signals and logs.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};

use crate::harness::{Cluster, Reply, eventually};

fn single(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_to_grow(1, 1, settings);
    cluster.start_all();
    cluster
}

fn metrics(cluster: &Cluster, header: &str) -> String {
    let mut stream = TcpStream::connect(cluster.admin_address(1)).unwrap();
    stream.write_all(format!("GET /metrics HTTP/1.1\r\n{header}\r\n\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn admin_port_checks_host_and_gives_the_accepted_format() {
    let cluster = single(&["admin_hosts=db.test, other.test"]);
    for (host, status) in
        [("[::1]:80", "200"), ("localhost", "200"), ("DB.test:1", "200"), ("127.0.0.1.test", "403")]
    {
        assert_eq!(&metrics(&cluster, &format!("Host: {host}"))[9..12], status, "{host}");
    }
    let (text, open) = ("# TYPE squall_rpc_calls_total counter", "# TYPE squall_rpc_calls counter");
    for (accept, expected) in [
        ("*/*", text),
        ("application/openmetrics-text;q=0.2,text/plain", text),
        ("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3", open),
    ] {
        assert!(metrics(&cluster, &format!("Accept: {accept}")).contains(expected), "{accept}");
    }
}

#[test]
fn silent_and_trickling_clients_are_disconnected() {
    let cluster = single(&["timeout=3", "memory_bytes_max=123456"]);
    let mut redis = cluster.redis(1);
    assert!(redis.call(&["INFO"]).text().contains("maxmemory:123456"));
    let mut stream = TcpStream::connect(cluster.admin_address(1)).unwrap();
    stream.write_all(b"GET /").unwrap();
    eventually("the admin port gives up", || stream.write_all(b"a").err());
    assert_eq!(redis.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    assert!(cluster.kvctl_ok(&["--version"]).starts_with("kvctl "));
}

#[test]
fn node_continues_when_its_log_is_not_read() {
    let cluster = Cluster::prepare_to_grow(1, 1, &["password=secret"]);
    let mut command = cluster.kvserver(&["node", "--supervised", "--id", "1"]);
    let mut node = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Each is a line of the log: more than the pipe and the queue hold.
    let failures = vec![vec!["AUTH".to_owned(), "wrong".to_owned()]; 1000];
    for _ in 0..10 {
        cluster.redis(1).pipeline(&failures).unwrap();
    }
    cluster.kvctl_ok(&["put", "key", "value"]);
    assert!(node.wait().unwrap().success());
}

#[test]
fn hangup_and_repeated_sigterm_stop_a_leader_in_order() {
    let mut cluster = Cluster::prepare(&[]);
    // The tests themselves may run under nohup.
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_node_under(id, &["env", "--default-signal=HUP"]));
    cluster.wait_for_all_features();
    for signals in [&[Signal::SIGHUP][..], &[Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]] {
        let leader = cluster.wait_for_leader();
        signals.iter().for_each(|signal| kill(cluster.pid(leader), *signal).unwrap());
        assert_eq!(cluster.wait_for_node(leader).code(), Some(0));
        assert!(cluster.log(&format!("node-{leader}")).contains("has stopped"));
    }
}

#[test]
fn follower_passes_on_a_refusal_with_one_code() {
    // From level 4 on a follower sends checked commands, which the leader does not check again.
    let mut cluster = Cluster::prepare(&["value_bytes_max=10", "feature_level_max=3"]);
    (1..=2).for_each(|id| cluster.start_node(id));
    cluster.wait_for_leader();
    cluster.write_config_of(3, &["election_timeout_ms=60000"]);
    cluster.start_node(3);
    let refusal = cluster.redis(3).call(&["SET", "key", "eleven bytes"]).text();
    assert!(refusal.starts_with("ERR value is"), "{refusal}");
}

#[test]
fn slow_log_names_the_wait_for_a_leader() {
    let mut cluster = Cluster::prepare(&["leader_wait_timeout_ms=50000", "slowlog_threshold_us=0"]);
    cluster.start_node(1);
    let mut redis = cluster.redis(1);
    redis.send(b"SET key value\r\n").unwrap();
    (2..=3).for_each(|id| cluster.start_node(id));
    assert_eq!(redis.receive().unwrap(), Reply::ok());
    assert!(cluster.kvctl_ok(&["slowlog"]).contains("  leader "));
}

#[test]
fn transaction_queues_commands_of_the_connection() {
    let cluster = single(&[]);
    let mut redis = cluster.redis(1);
    redis.send(b"MULTI\r\nPING\r\nINCR a\r\nECHO b\r\nEXEC\r\n").unwrap();
    redis.send(b"WATCH c\r\nSET c 1\r\nDEL c\r\nMULTI\r\nUNWATCH\r\nEXEC\r\nQUIT\r\n").unwrap();
    let expected = "+OK +QUEUED +QUEUED +QUEUED *3 +PONG :1 $1 b +OK +OK :1 +OK +QUEUED *-1 +OK ";
    assert_eq!(redis.rest().replace("\r\n", " "), expected);
}
