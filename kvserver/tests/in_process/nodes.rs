//! Invariant 3: the server has no global mutable state, so a whole cluster can run in one process.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use squall_kvserver::client::KvClient;
use squall_kvserver::config::ClusterConfig;
use squall_kvserver::node::Node;

/// Returns the configuration of a cluster on free ports.
pub fn config(nodes: usize) -> ClusterConfig {
    let listeners: Vec<_> =
        (0..3 * nodes).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let ports: Vec<u16> =
        listeners.iter().map(|listener| listener.local_addr().unwrap().port()).collect();
    let node = |n: usize| {
        let [rpc, redis, admin] = [ports[3 * n], ports[3 * n + 1], ports[3 * n + 2]];
        format!(
            "node{n}ip=127.0.0.1\nnode{n}port={rpc}\n\
             node{n}redisport={redis}\nnode{n}adminport={admin}\n"
        )
    };
    let text: String = (0..nodes).map(node).collect();
    ClusterConfig::parse(Path::new("test.conf"), &text).unwrap()
}

/// Starts the node from a fiber, so that its tasks are fibers too.
pub fn start(config: &ClusterConfig, id: u64, data: &Path) -> Node {
    let (config, data) = (config.clone(), data.to_owned());
    squall_hook::spawn(move || Node::start(&config, id, &data)).join().unwrap().unwrap()
}

pub fn stop(node: Node) {
    squall_hook::spawn(move || node.stop()).join().unwrap();
}

fn redis(config: &ClusterConfig, id: u64, command: &str) -> String {
    let mut stream = TcpStream::connect(config.node(id).unwrap().redis_address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(format!("{command}\r\n").as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines();
    let first = lines.next().unwrap().unwrap();
    if first.starts_with('$') && first != "$-1" { lines.next().unwrap().unwrap() } else { first }
}

#[test]
fn three_nodes_serve_fail_over_and_recover_in_one_process() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(3);
    let mut nodes: Vec<Node> = (1..=3).map(|id| start(&config, id, directory.path())).collect();
    assert_eq!(redis(&config, 1, "SET greeting hello"), "+OK");
    for id in 1..=3 {
        assert_eq!(redis(&config, id, "GET greeting"), "hello");
    }

    // Any two nodes continue without the third.
    stop(nodes.remove(0));
    assert_eq!(redis(&config, 2, "SET greeting again"), "+OK");
    assert_eq!(redis(&config, 3, "GET greeting"), "again");
    nodes.insert(0, start(&config, 1, directory.path()));
    assert_eq!(redis(&config, 1, "GET greeting"), "again");

    // The data survive a stop of all nodes.
    nodes.drain(..).for_each(stop);
    let nodes: Vec<Node> = (1..=3).map(|id| start(&config, id, directory.path())).collect();
    assert_eq!(redis(&config, 3, "GET greeting"), "again");

    let kv_client = KvClient::new(&config).unwrap().with_timeout(Duration::from_secs(60));
    kv_client.put("k", "1").unwrap();
    assert_eq!(kv_client.append("k", "2").unwrap(), 2);
    assert_eq!(kv_client.get("k").unwrap().unwrap(), "12");
    drop(kv_client);
    nodes.into_iter().for_each(stop);
}

#[test]
fn a_lone_node_waits_for_a_leader_and_says_that_there_is_none() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(3);
    config.settings.no_leader_wait_ms = 300;
    let node = start(&config, 2, directory.path());
    let started = Instant::now();
    assert_eq!(redis(&config, 2, "SET a 1"), "-CLUSTERDOWN no leader");
    assert_eq!(redis(&config, 2, "GET a"), "-CLUSTERDOWN no leader");
    assert!(started.elapsed() >= Duration::from_millis(600), "it did not wait");
    stop(node);
}
