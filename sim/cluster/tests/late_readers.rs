//! A client that pauses for minutes before it reads its replies. The simulated clock makes the
//! pause free; `kvserver/tests/cluster/late_readers.rs` has the cases with real sockets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use squall_kvserver::config::ClusterConfig;
use squall_kvserver::node::Node;
use squall_sim::{Simulation, World};

/// Far above the minute for which a node waits for a client after that client's last request.
const PAUSE: Duration = Duration::from_secs(200);
const VALUE_BYTES: usize = 1 << 20;
/// Their replies far exceed the node's output buffer and the socket's window.
const REQUESTS: usize = 32;

/// Starts a cluster of one node, and returns the address of its Redis port.
fn start_node(world: &World, setting: &str) -> SocketAddr {
    let host = world.add_host("node");
    let text = format!(
        "password=secret\noutput_bytes_max={VALUE_BYTES}\n{setting}\n\
         node0ip={}\nnode0port=7000\nnode0redisport=6379\nnode0adminport=8080\n",
        host.address()
    );
    let config = ClusterConfig::parse(Path::new("sim.conf"), &text).unwrap();
    let address = config.nodes[0].redis_address();
    host.start("node", move || {
        Node::start(&config, 1, Path::new("/data")).unwrap().wait().unwrap();
    });
    sleep(Duration::from_secs(5));
    address
}

/// Sends the requests, pauses, and returns how many complete replies the client can then read.
fn replies_after_a_pause(setting: &'static str) -> usize {
    let outcome = Simulation::new(1).time_limit(2 * PAUSE).run(move |world| {
        let mut client = TcpStream::connect(start_node(world, setting)).unwrap();
        let value = format!("${VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES));
        write!(client, "AUTH secret\r\n*3\r\n$3\r\nSET\r\n$5\r\nvalue\r\n{value}").unwrap();
        let mut confirmations = [0; 10];
        client.read_exact(&mut confirmations).unwrap();
        assert_eq!(&confirmations, b"+OK\r\n+OK\r\n");

        client.write_all(&b"GET value\r\n".repeat(REQUESTS)).unwrap();
        sleep(PAUSE);
        let mut reply = vec![0; value.len()];
        (0..REQUESTS)
            .take_while(|_| client.read_exact(&mut reply).is_ok() && reply == value.as_bytes())
            .count()
    });
    outcome.expect()
}

#[test]
fn client_may_pause_for_over_a_minute() {
    assert_eq!(replies_after_a_pause(""), REQUESTS);
}

/// Also shows that the replies wait in the node, and not in the network.
#[test]
fn idle_timeout_ends_a_client_that_pauses_for_longer() {
    assert!(replies_after_a_pause("timeout=60") < REQUESTS);
}
