//! The admin port bounds its connections and their memory, and still answers probes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::harness::{Cluster, eventually, http_get};

/// Opens connections that send `start`, and then nothing.
fn stall(cluster: &Cluster, count: usize, start: &str) -> Vec<TcpStream> {
    let address = cluster.admin_address(1);
    let open = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(start.as_bytes()).unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    };
    (0..count).map(open).collect()
}

fn is_silent(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn assert_probes_pass(cluster: &Cluster) {
    for path in ["/status", "/metrics"] {
        let response = eventually("it responds", || http_get(cluster.admin_address(1), path).ok());
        assert_eq!(response.0, 200, "{path}");
    }
}

#[test]
fn stalled_requests_make_room_for_probes() {
    let cluster = Cluster::start(&[]);
    let post = "POST /console HTTP/1.1\r\nContent-Type: application/json\r\n\
                Content-Length: 1048576\r\n\r\n{";
    for (count, start, kept_max) in [(300, "GET /sta", 256), (30, post, 8)] {
        let streams = stall(&cluster, count, start);
        assert_probes_pass(&cluster);
        let kept = streams.iter().filter(|stream| is_silent(stream)).count();
        assert!(kept <= kept_max, "{kept} of {count} are open");
    }
}

#[test]
fn long_requests_are_limited_and_not_displaced() {
    let cluster = Cluster::start(&[]);
    let profiles = stall(&cluster, 65, "GET /debug/offcpu?seconds=600&rate=1 HTTP/1.1\r\n\r\n");
    let mut refused = eventually("one ends", || profiles.iter().find(|stream| !is_silent(stream)));
    let mut status = [0; 12];
    refused.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 503");
    let _idle = stall(&cluster, 300, "");
    assert_probes_pass(&cluster);
    assert_eq!(profiles.iter().filter(|stream| is_silent(stream)).count(), 64);
}
