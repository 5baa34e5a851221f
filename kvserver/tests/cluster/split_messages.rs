//! Subscriptions while a partition has no leader, or a silent one.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::harness::{Cluster, eventually};

/// Celery sends its job without waiting for the confirmation, and then continues with the next job.
#[test]
#[ignore = "long: `make test-long`"]
fn partition_without_a_leader_costs_no_message_of_another() {
    // Each confirmation waits this long for the partition without a leader.
    let settings = ["partitions=2", "replicas=1", "leader_wait_timeout_ms=2000"];
    let mut cluster = Cluster::prepare_to_grow(3, 3, &settings);
    cluster.start_all();
    let mut admin = cluster.admin();
    let (of_database_0, of_database_1) = eventually("each node has one partition", || {
        let overview = admin.overview().ok()?;
        let leader = |database| {
            overview.partitions.iter().find(|view| view.partition.scope.has(database, 0))?.leader
        };
        let is_spread = overview.nodes.iter().all(|node| node.replicas == 1);
        leader(0).zip(leader(1)).filter(|_| is_spread && overview.is_balanced())
    });
    cluster.kill_node(of_database_0);

    for node in cluster.running() {
        let [mut subscriber, mut publisher] = [node, of_database_1].map(|id| cluster.redis(id));
        assert_eq!(publisher.run("SELECT 1"), "OK");
        subscriber.send(b"SUBSCRIBE earlier\r\n").unwrap();
        std::thread::sleep(Duration::from_millis(20));
        subscriber.send(format!("UNSUBSCRIBE\r\nSUBSCRIBE {node}\r\n").as_bytes()).unwrap();
        let mut unconfirmed = 0;
        loop {
            let script =
                format!("redis.call('SET', 'k', 1) redis.call('PUBLISH', {node}, ARGV[1])");
            publisher.run(&format!("EVAL \"{script}\" 0 {}", unconfirmed + 1));
            if publisher.run(&format!("PUBSUB NUMSUB {node}")) != format!("[{node} 0]") {
                break;
            }
            unconfirmed += 1;
        }
        assert_eq!(subscriber.next(), "[subscribe earlier 1]");
        assert_eq!(subscriber.next(), "[unsubscribe earlier 0]");
        assert_eq!(subscriber.next(), format!("[subscribe {node} 1]"));
        let first = subscriber.next();
        let number = first.trim_end_matches(']').rsplit(' ').next().unwrap();
        assert!(number.parse::<u32>().unwrap() <= unconfirmed, "{first} of {unconfirmed}");
    }
}

#[test]
fn confirmation_follows_the_start_whatever_the_next_request() {
    let cluster = Cluster::start_with_all_features();
    let leader = eventually("a leader", || cluster.leader());
    let node = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    let mut publisher = cluster.redis(leader);
    for (round, next) in ["SUBSCRIBE other", "PUNSUBSCRIBE", "SUBSCRIBE"].into_iter().enumerate() {
        let mut subscriber = cluster.redis(node);
        cluster.signal(leader, Signal::SIGSTOP);
        subscriber.send(format!("SUBSCRIBE {round}\r\n{next}\r\n").as_bytes()).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        cluster.signal(leader, Signal::SIGCONT);
        assert_eq!(subscriber.next(), format!("[subscribe {round} 1]"));
        assert_eq!(publisher.run(&format!("PUBSUB NUMSUB {round}")), format!("[{round} 1]"));
        publisher.run(&format!("MULTI; SET key 1; PUBLISH {round} first; EXEC"));
        subscriber.next();
        assert_eq!(subscriber.next(), format!("[message {round} first]"));
    }
}
