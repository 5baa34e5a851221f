//! Linearizability in both read modes while leaders are killed or frozen. partition.rs has the
//! network faults.

use std::thread;
use std::time::Duration;

use crate::harness::Cluster;
use crate::harness::history::Clients;
use crate::pause::Frozen;

const ROUNDS: usize = 3;
/// Longer than an election timeout plus a lease, so the old leader is replaced before it resumes.
const PAUSE: Duration = Duration::from_secs(2);

fn while_leaders_are_killed(reads: &str) {
    let mut cluster = Cluster::start_supervised(&[reads]);
    let clients = Clients::of(&cluster, None);
    for _ in 0..ROUNDS {
        let leader = cluster.wait_for_leader();
        // It restarts immediately and may be reelected.
        cluster.kill_node(leader);
        clients.wait_for_operations(100);
    }
    println!("{} operations", clients.check());
}

fn while_leaders_are_frozen(reads: &str) {
    let cluster = Cluster::start(&[reads]);
    let clients = Clients::of(&cluster, None);
    for _ in 0..ROUNDS {
        let leader = cluster.wait_for_leader();
        let frozen = Frozen::new(&cluster, leader);
        thread::sleep(PAUSE);
        clients.wait_for_operations(20);
        // It resumes as a stale leader with queued requests.
        drop(frozen);
        clients.wait_for_operations(100);
    }
    println!("{} operations", clients.check());
}

#[test]
fn while_leaders_are_killed_and_reads_ask_a_majority() {
    while_leaders_are_killed("read_mode=quorum");
}

#[test]
fn while_leaders_are_killed_and_reads_use_leases() {
    while_leaders_are_killed("read_mode=lease");
}

#[test]
#[ignore = "long: `make test-long`"]
fn while_leaders_are_frozen_and_reads_ask_a_majority() {
    while_leaders_are_frozen("read_mode=quorum");
}

#[test]
#[ignore = "long: `make test-long`"]
fn while_leaders_are_frozen_and_reads_use_leases() {
    while_leaders_are_frozen("read_mode=lease");
}
