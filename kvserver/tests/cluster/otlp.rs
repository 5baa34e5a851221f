//! Traces reach a collector, and a missing collector harms no request.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::Value;

use crate::harness::{Cluster, eventually, free_ports, http_get};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

/// Answers the next export with `response`, and returns its head and its body.
fn respond(collector: &TcpListener, response: &str) -> (String, Value) {
    let (mut stream, _) = eventually("a node exports", || collector.accept().ok());
    let mut reader = BufReader::new(&stream);
    let head = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    let head = Vec::from_iter(head).join("\n");
    assert!(
        head.starts_with("POST /v1/traces HTTP/1.1") && head.contains("type: application/json"),
        "{head}"
    );
    let body: Value =
        serde_json::Deserializer::from_reader(reader).into_iter().next().unwrap().unwrap();
    write!(stream, "HTTP/1.1 {response}\r\nConnection: close\r\n\r\n{{}}").unwrap();
    (head, body)
}

/// Returns the spans of the next export, each with its node.
fn receive(collector: &TcpListener) -> Vec<(String, Value)> {
    let (_, body) = respond(collector, "200 OK");
    assert!(!body.to_string().contains("secret"));
    let mut spans = Vec::new();
    for resource in body["resourceSpans"].as_array().unwrap() {
        let node = resource["resource"]["attributes"][2]["value"]["stringValue"].as_str().unwrap();
        let own = resource["scopeSpans"][0]["spans"].as_array().unwrap();
        spans.extend(own.iter().map(|span| (node.to_owned(), span.clone())));
    }
    spans
}

#[test]
fn trace_of_a_client_continues_to_the_disk_of_every_node() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    collector.set_nonblocking(true).unwrap();
    let cluster =
        Cluster::start(&[&format!("otlp_endpoint=http://{}", collector.local_addr().unwrap())]);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    assert!(redis.run("CLIENT SETINFO TRACEPARENT 00-1-2-01").starts_with("ERR a traceparent is"));
    // A follower that is slow on a busy host misses one export.
    eventually("all disks are in a trace", || {
        redis.run(&format!("CLIENT SETINFO TRACEPARENT 00-{TRACE}-{PARENT}-00; DEL unsampled"));
        redis.run(&format!("CLIENT SETINFO TRACEPARENT 00-{TRACE}-{PARENT}-01; SET secret secret"));
        redis.run("DEL untraced");
        let spans = receive(&collector);
        let [(_, request), stages @ ..] = &spans[..] else { panic!("no spans") };
        assert_eq!([&request["name"], &request["parentSpanId"]], ["SET", PARENT]);
        assert!(spans.iter().all(|(_, span)| span["traceId"] == TRACE));
        assert!(stages.iter().all(|(_, span)| span["parentSpanId"] == request["spanId"]));
        let disks = stages.iter().filter(|(_, span)| span["name"] == "wal");
        disks.map(|(node, _)| node).eq(["1", "2", "3"]).then_some(())
    });
}

fn dropped(cluster: &Cluster) -> Option<u64> {
    let (_, metrics) = http_get(cluster.admin_address(1), "/metrics").ok()?;
    metrics.lines().find_map(|line| line.strip_prefix("squall_dropped_traces_total ")?.parse().ok())
}

#[test]
fn export_is_repeated_after_throttling_but_not_after_a_refusal() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    collector.set_nonblocking(true).unwrap();
    let host = format!("localhost:{}", collector.local_addr().unwrap().port());
    let cluster = Cluster::start(&[&format!("otlp_endpoint=http://{host}"), "trace_one_in=2"]);
    let mut redis = cluster.redis(1);
    redis.run("SET a 1");
    let (head, first) = respond(&collector, "503 Service Unavailable");
    assert!(head.contains(&format!("host: {host}")), "{head}");
    assert_eq!(respond(&collector, "429 Too Many Requests\r\nRetry-After: 0").1, first);
    assert_eq!(respond(&collector, "200 OK").1, first);
    redis.run("DEL unsampled");
    redis.run("SET a 2");
    let (_, refused) = respond(&collector, "400 Bad Request");
    assert_ne!(refused, first);
    assert_eq!(eventually("it is counted", || dropped(&cluster).filter(|count| *count > 0)), 1);
}

#[test]
fn traces_without_a_collector_are_counted_as_dropped() {
    let endpoint = format!("otlp_endpoint=http://127.0.0.1:{}/", free_ports(1)[0]);
    let cluster = Cluster::start(&[&endpoint, "trace_one_in=1"]);
    let mut redis = cluster.redis(1);
    // More than an export that waits for its next attempt, and a full queue.
    (1..=210).for_each(|count| assert_eq!(redis.run("INCR a"), count.to_string()));
    eventually("the drops are counted", || dropped(&cluster).filter(|count| *count >= 10));
}
