//! Runs `kvserver/transcripts/connection/` on a cluster of one node.

use std::net::TcpListener;
use std::path::Path;

use squall_kvserver::client::KvClient;
use squall_kvserver::config::ClusterConfig;
use squall_kvserver::node::Node;
use squall_resp::Protocol;
use squall_transcripts::{Connections, Folder};
use tempfile::TempDir;

/// Another test can take a free port before the node does.
const START_ATTEMPTS: usize = 5;

/// Stops the node when it is dropped.
struct Running {
    node: Option<Node>,
    _directory: TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            squall_hook::spawn(move || node.stop()).join().unwrap();
        }
    }
}

fn config() -> ClusterConfig {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [rpc, redis, admin] = listeners.map(|listener| listener.local_addr().unwrap().port());
    let text = format!(
        "node0ip=127.0.0.1\nnode0port={rpc}\nnode0redisport={redis}\nnode0adminport={admin}\n\
         election_timeout_ms=100\nheartbeat_interval_ms=20\n"
    );
    ClusterConfig::parse(Path::new("test.conf"), &text).unwrap()
}

fn start(protocol: Protocol) -> Connections {
    let mut errors = Vec::new();
    while errors.len() < START_ATTEMPTS {
        let config = config();
        let directory = tempfile::tempdir().unwrap();
        let start = {
            let config = config.clone();
            let data = directory.path().to_owned();
            move || Node::start(&config, 1, &data)
        };
        match squall_hook::spawn(start).join().unwrap() {
            Ok(node) => {
                // Waits for the election.
                KvClient::new(&config).unwrap().get("key").unwrap();
                let address = config.node(1).unwrap().redis_address().to_string().parse().unwrap();
                let running = Running { node: Some(node), _directory: directory };
                return Connections::new(address, protocol, running);
            }
            Err(error) => errors.push(error),
        }
    }
    panic!("no node started: {errors:?}");
}

#[test]
fn connection_transcripts_match() {
    Folder::Connection.check(start);
}
