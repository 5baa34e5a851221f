//! `KvClient` applies each append once and in order, while leaders are killed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use squall_kvserver::client::KvClient;
use squall_kvserver::session::SessionLimits;
use squall_rpc::proto::kv::ExecuteRequest;
use squall_rpc::{Client, ClientConfig, LocalIdentity, Method, proto};

use crate::harness::{Cluster, TIMEOUT, eventually};

const KV_CLIENTS: usize = 4;
const KEY: &str = "log of all clients";

#[test]
fn every_append_is_applied_exactly_once() {
    let mut cluster = Cluster::start_supervised(&[]);
    let config = cluster.config();
    let stopping = AtomicBool::new(false);
    let acknowledged: Vec<AtomicU64> = (0..KV_CLIENTS).map(|_| AtomicU64::new(0)).collect();
    let append = |number: usize| {
        let kv_client = KvClient::new(&config).unwrap().with_timeout(TIMEOUT);
        let mut count = 0;
        while !stopping.load(Ordering::SeqCst) {
            let length = kv_client.append(KEY, format!("{number}.{count};")).unwrap();
            assert!(length > 0);
            count += 1;
            acknowledged[number].store(count, Ordering::SeqCst);
        }
    };
    let wait_for_progress = || {
        let goals: Vec<u64> =
            acknowledged.iter().map(|count| count.load(Ordering::SeqCst) + 20).collect();
        eventually("every client continues", || {
            let counts = acknowledged.iter().map(|count| count.load(Ordering::SeqCst));
            counts.zip(&goals).all(|(count, goal)| count >= *goal).then_some(())
        });
    };
    /// Stops the clients on a panic too, or the scope would hang.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    thread::scope(|scope| {
        let _stop = Stop(&stopping);
        for number in 0..KV_CLIENTS {
            scope.spawn(move || append(number));
        }
        wait_for_progress();
        for _ in 0..3 {
            let leader = cluster.wait_for_leader();
            cluster.kill_node(leader);
            wait_for_progress();
        }
        for pid in cluster.supervised_pids() {
            // A node that is still starting cannot be found by its id.
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
        }
        wait_for_progress();
    });

    let kv_client = KvClient::new(&config).unwrap().with_timeout(Duration::from_secs(30));
    let value = String::from_utf8(kv_client.get(KEY).unwrap().unwrap().to_vec()).unwrap();
    let mut next = [0_u64; KV_CLIENTS];
    for token in value.split_terminator(';') {
        let (number, count) = token.split_once('.').unwrap();
        let number: usize = number.parse().unwrap();
        assert_eq!(count.parse(), Ok(next[number]), "append {} of client {number}", next[number]);
        next[number] += 1;
    }
    let acknowledged: Vec<u64> =
        acknowledged.iter().map(|count| count.load(Ordering::SeqCst)).collect();
    assert_eq!(next.to_vec(), acknowledged);
    println!("{acknowledged:?} appends");
}

#[test]
fn shared_client_applies_each_write_once() {
    let mut cluster = Cluster::start(&[]);
    let config = cluster.config();
    let kv_client = KvClient::new(&config).unwrap().with_timeout(TIMEOUT);
    let leader = cluster.wait_for_leader();
    thread::scope(|scope| {
        for hand in 0..4 {
            let kv_client = &kv_client;
            scope.spawn(move || {
                for count in 0..50 {
                    kv_client.append(format!("hand {hand}"), format!("{count};")).unwrap();
                }
            });
        }
        cluster.kill_node(leader);
    });
    let expected: String = (0..50).map(|count| format!("{count};")).collect();
    for hand in 0..4 {
        assert_eq!(kv_client.get(format!("hand {hand}")).unwrap().unwrap(), expected);
    }
}

#[test]
fn client_replaces_an_evicted_session() {
    const CLIENTS: u128 = 64;
    let cluster = Cluster::start(&[]);
    let leader = cluster.wait_for_leader();
    let config = cluster.config();
    let kv_client = KvClient::new(&config).unwrap().with_timeout(TIMEOUT);
    kv_client.append("a", "1").unwrap();
    // Enough other sessions to evict this one.
    let local = LocalIdentity {
        cluster_id: config.settings.cluster_id.to_be_bytes(),
        node_id: 0,
        feature_level: 0,
    };
    let others = Client::new(cluster.rpc_address(leader), ClientConfig::default(), local).unwrap();
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let others = &others;
            scope.spawn(move || {
                for number in 0..=SessionLimits::DEFAULT.sessions_max as u128 / CLIENTS {
                    let id = 1 + client + number * CLIENTS;
                    let client_id = Bytes::copy_from_slice(&id.to_be_bytes());
                    let open = ExecuteRequest { client_id, seq: 1, ..ExecuteRequest::default() };
                    others.call(Method::KV_EXECUTE, proto::encode(&open), TIMEOUT, 0).unwrap();
                }
            });
        }
    });
    others.close();
    assert_eq!(kv_client.append("a", "2").unwrap(), 2);
}
