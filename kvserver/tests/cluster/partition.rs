//! Full, one-way and partial partitions. Clients reach all nodes throughout, and their history must
//! be linearizable.

use std::thread;
use std::time::Duration;

use crate::harness::history::Clients;
use crate::harness::{Cluster, Network, PASSWORD, eventually};

/// Clients of a node that finds no leader should soon try another one.
const SHORT_LEADER_WAIT: &str = "leader_wait_timeout_ms=1000";
const QUORUM: &str = "read_mode=quorum";
const SEVERAL_ELECTIONS: Duration = Duration::from_secs(5);

fn start(nodes: usize, reads: &str) -> Option<(Cluster, Clients)> {
    let cluster = Cluster::start_in_network(nodes, &[SHORT_LEADER_WAIT, reads])?;
    let clients = Clients::of(&cluster, Some(PASSWORD));
    Some((cluster, clients))
}

/// Heals the network and checks the cluster and the history.
#[track_caller]
fn end(cluster: &Cluster, clients: Clients) {
    cluster.network().heal();
    cluster.wait_for_leader();
    clients.wait_for_operations(100);
    println!("{} operations", clients.check());
    cluster.wait_until_replicas_agree();
}

fn leave_only_links_of(cluster: &Cluster, hub: u64) {
    for one in cluster.others(hub) {
        cluster
            .others(hub)
            .into_iter()
            .filter(|other| *other > one)
            .for_each(|other| cluster.network().unlink(one, other));
    }
}

/// Cuts some of the leader's links and expects a failover. With leases the old leader serves reads
/// until its lease expires.
fn replaces_a_leader_that(loses: impl Fn(&Network, u64, u64)) {
    for reads in [QUORUM, "read_mode=lease"] {
        let Some((cluster, clients)) = start(3, reads) else { return };
        let leader = cluster.wait_for_leader();
        cluster
            .others(leader)
            .into_iter()
            .for_each(|other| loses(cluster.network(), leader, other));
        cluster.wait_for_other_leader(leader);
        clients.wait_for_operations(200);
        end(&cluster, clients);
    }
}

#[test]
fn a_leader_that_is_cut_off_is_replaced() {
    replaces_a_leader_that(Network::unlink);
}

#[test]
#[ignore = "long: `make test-long`"]
fn leader_that_cannot_send_is_replaced() {
    replaces_a_leader_that(Network::cut);
}

#[test]
#[ignore = "long: `make test-long`"]
fn leader_that_cannot_receive_is_replaced() {
    replaces_a_leader_that(|network, leader, other| network.cut(other, leader));
}

/// OmniPaxos's "chained" scenario: one link of three is cut. Leadership must not alternate between
/// the two nodes.
#[test]
#[ignore = "long: `make test-long`"]
fn leadership_is_stable_with_one_link_cut() {
    let Some((cluster, clients)) = start(3, QUORUM) else { return };
    let leader = cluster.wait_for_leader();
    cluster.network().unlink(leader, 1 + leader % 3);
    clients.wait_for_operations(50);
    let term =
        || eventually("a leader tells its term", || cluster.number(cluster.leader()?, "term"));
    let before = term();
    thread::sleep(SEVERAL_ELECTIONS);
    clients.wait_for_operations(100);
    let elections = term() - before;
    assert!(elections < 3, "{elections} elections");
    end(&cluster, clients);
}

/// "Quorum loss": all nodes reach only one hub, which must become leader.
#[test]
fn the_only_node_that_sees_a_majority_comes_to_lead() {
    let Some((cluster, clients)) = start(5, QUORUM) else { return };
    let hub = cluster.others(cluster.wait_for_leader())[0];
    leave_only_links_of(&cluster, hub);
    eventually("the hub leads", || (cluster.leader() == Some(hub)).then_some(()));
    clients.wait_for_operations(200);
    end(&cluster, clients);
}

/// "Constrained election": the hub lacks entries and the old leader is gone, so Raft elects no
/// leader. The cluster must lose nothing, and recover when the network heals.
#[test]
#[ignore = "long: `make test-long`"]
fn a_node_that_lacks_entries_does_not_lead_though_only_it_sees_a_majority() {
    let Some((cluster, clients)) = start(5, QUORUM) else { return };
    let old = cluster.wait_for_leader();
    let hub = cluster.others(old)[0];
    cluster.others(hub).into_iter().for_each(|other| cluster.network().unlink(hub, other));
    clients.wait_for_operations(100);
    leave_only_links_of(&cluster, hub);
    cluster.others(hub).into_iter().filter(|other| *other != old).for_each(|other| {
        cluster.network().restore(hub, other);
        cluster.network().restore(other, hub);
    });
    thread::sleep(SEVERAL_ELECTIONS);
    assert_eq!(cluster.leader(), None);
    end(&cluster, clients);
}
