//! `CLIENT TRACKING` at a follower, through a failover and without a quorum.

use nix::sys::signal::Signal;

use crate::harness::{Cluster, Redis, eventually};

const EVERYTHING: &str = "[message __redis__:invalidate nil]";

/// Returns a tracking connection, and the one that receives its invalidations.
pub fn track(cluster: &Cluster, node: u64, options: &str) -> (Redis, Redis) {
    let (mut reader, mut receiver) = (cluster.redis(node), cluster.redis(node));
    let id = receiver.run("CLIENT ID");
    receiver.run("SUBSCRIBE __redis__:invalidate");
    assert_eq!(reader.run(&format!("CLIENT TRACKING ON REDIRECT {id} {options}")), "OK");
    (reader, receiver)
}

/// A slow election may invalidate everything first.
#[track_caller]
pub fn assert_invalidated(receiver: &mut Redis, keys: &str) {
    let message = std::iter::repeat_with(|| receiver.next()).find(|message| message != EVERYTHING);
    assert_eq!(message.unwrap(), format!("[message __redis__:invalidate [{keys}]]"));
}

#[test]
fn writes_at_other_nodes_invalidate_through_a_failover() {
    let mut cluster = Cluster::start_with_all_features();
    cluster.make_leader(1);
    let (mut reader, mut receiver) = track(&cluster, 2, "");
    let (mut broadcaster, mut prefixes) = track(&cluster, 3, "BCAST PREFIX p: NOLOOP");
    reader.run("GET plain");
    reader.run(r#"SET piped 1;GET piped;EVAL "redis.call('GET', 'scripted')" 0"#);
    broadcaster.run("SET p:own 1");
    cluster.kill_node(1);
    cluster.wait_for_other_leader(1);
    cluster.redis(3).run("MSET unread 1 plain 1 piped 2 scripted 1 p:1 1 p:2 2");
    ["plain", "piped", "scripted"]
        .into_iter()
        .for_each(|key| assert_invalidated(&mut receiver, key));
    assert_invalidated(&mut prefixes, "p:1 p:2");
}

#[test]
fn node_without_a_quorum_invalidates_everything() {
    let cluster = Cluster::start_with_all_features();
    let (mut reader, mut receiver) = track(&cluster, 3, "");
    reader.run("GET key");
    [1, 2].into_iter().for_each(|node| cluster.signal(node, Signal::SIGSTOP));
    assert_eq!(receiver.next(), EVERYTHING);
}

#[test]
fn flush_of_a_divided_database_sends_one_message() {
    let cluster = Cluster::single_node(&["partitions=4"]);
    let (mut reader, mut receiver) = track(&cluster, 1, "");
    // A slow node also invalidates everything.
    eventually("three flushes send three messages", || {
        reader.run("MGET a b;FLUSHDB;FLUSHDB;GET c;FLUSHALL;GET d;SET d 1");
        let messages = std::iter::repeat_with(|| receiver.next());
        (messages.take_while(|message| message == EVERYTHING).count() == 3).then_some(())
    });
}

#[test]
fn blocking_move_across_partitions_tracks_no_key() {
    let cluster = Cluster::single_node(&["partitions=4"]);
    let (mut reader, mut receiver) = track(&cluster, 1, "");
    assert_eq!(reader.run("RPUSH a x;BLMOVE a b LEFT LEFT 0;GET c;SET c 1"), "1, x, nil, OK");
    assert_invalidated(&mut receiver, "c");
}

#[test]
fn id_from_another_node_is_no_target() {
    let cluster = Cluster::start_with_all_features();
    let _others: Vec<_> = (0..20).map(|_| cluster.redis(2)).collect();
    let id = cluster.redis(1).run("CLIENT ID");
    let reply = cluster.redis(2).run(&format!("CLIENT TRACKING ON REDIRECT {id}"));
    assert!(reply.contains("does not exist"), "{reply}");
}
