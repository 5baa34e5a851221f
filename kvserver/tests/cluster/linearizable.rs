//! Whatever happens to the nodes' processes, what all clients are told has one order: reads and writes through every node, while leaders are killed
//! and frozen, with both ways to read. The network's failures are in partition.rs.

use std::thread;
use std::time::Duration;

use crate::harness::Cluster;
use crate::harness::history::Clients;
use crate::pause::Frozen;

const ROUNDS: usize = 3;
/// Above an election timeout and a lease, so that another leader has taken over when the old one goes on.
const PAUSE: Duration = Duration::from_secs(2);

fn while_leaders_are_killed(reads: &str) {
    let mut cluster = Cluster::start_supervised(&[reads]);
    let clients = Clients::of(&cluster, None);
    for _ in 0..ROUNDS {
        let leader = cluster.wait_for_leader();
        // It starts again at once, and may be elected again.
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
        // Its clients have asked it meanwhile, and it believes to lead.
        drop(frozen);
        clients.wait_for_operations(100);
    }
    println!("{} operations", clients.check());
}

#[test]
fn while_leaders_are_killed_and_reads_ask_a_majority() {
    while_leaders_are_killed("reads=quorum");
}

#[test]
fn while_leaders_are_killed_and_reads_use_leases() {
    while_leaders_are_killed("reads=lease");
}

#[test]
fn while_leaders_are_frozen_and_reads_ask_a_majority() {
    while_leaders_are_frozen("reads=quorum");
}

#[test]
fn while_leaders_are_frozen_and_reads_use_leases() {
    while_leaders_are_frozen("reads=lease");
}
