//! How a node shows that it cannot serve: `/livez`, `/readyz`, `PING`, its role, and closed
//! connections.

use nix::sys::signal::Signal;

use crate::blocking::block;
use crate::harness::{Cluster, PASSWORD, Redis, eventually, http_get};

const SHORT_LEADER_WAIT: &str = "leader_wait_timeout_ms=300";

fn probe(cluster: &Cluster, id: u64, path: &str) -> (u16, String) {
    eventually("it responds", || http_get(cluster.admin_address(id), path).ok())
}

fn wait_for_probe(cluster: &Cluster, id: u64, path: &str, code: u16) -> String {
    eventually(path, || Some(probe(cluster, id, path)).filter(|(found, _)| *found == code)).1
}

fn wait_for_refused_ping(cluster: &Cluster, id: u64) {
    let is_refused = || cluster.redis(id).run("PING") == "CLUSTERDOWN no leader";
    eventually("PING fails", || is_refused().then_some(()));
}

/// Reads what is left, and fails unless the node closes the connection.
#[track_caller]
fn assert_closed(mut redis: Redis) {
    let end = std::iter::repeat_with(|| redis.receive()).find_map(Result::err);
    assert_eq!(end.unwrap().kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn probes_have_the_form_of_etcd() {
    let mut cluster = Cluster::prepare(&[]);
    cluster.start_node(1);
    assert_eq!(wait_for_probe(&cluster, 1, "/livez", 200), "ok\n");
    let (code, page) = probe(&cluster, 1, "/readyz");
    assert_eq!(code, 503);
    assert!(page.contains("[-]linearizable_read failed: the node has no leader\n"), "{page}");
    for (path, code) in [
        ("/readyz?exclude=shutdown&exclude=linearizable_read", 200),
        ("/readyz?exclude=other,linearizable_read", 200),
        ("/readyz/shutdown", 200),
        ("/readyz/linearizable_read", 503),
        ("/livez/linearizable_read", 404),
        ("/readyzz", 404),
        ("/status", 200),
    ] {
        assert_eq!(probe(&cluster, 1, path).0, code, "{path}");
    }
    cluster.start_node(2);
    for id in [1, 2] {
        assert_eq!(
            wait_for_probe(&cluster, id, "/readyz?verbose&exclude=shutdown", 200),
            "[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n\
             [+]shutdown excluded: ok\nok\n"
        );
    }
}

#[test]
fn leader_that_is_cut_off_tells_other_hosts_without_a_password() {
    let Some(cluster) = Cluster::start_in_network(3, &[]) else { return };
    let leader = cluster.wait_for_leader();
    wait_for_probe(&cluster, leader, "/readyz", 200);
    assert_eq!(probe(&cluster, leader, "/status").0, 401);
    for other in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.network().unlink(leader, other);
    }
    // No request ends the quiescence.
    eventually("PING fails", || {
        let mut redis = Redis::connect_as(cluster.redis_address(leader), Some(PASSWORD)).ok()?;
        redis.run("PING").starts_with("CLUSTERDOWN").then_some(())
    });
    assert_eq!(["/livez", "/readyz"].map(|path| probe(&cluster, leader, path).0), [200, 503]);
    wait_for_probe(&cluster, leader % 3 + 1, "/readyz", 200);
}

#[test]
fn node_without_a_leader_sends_its_clients_away_and_loses_no_element() {
    let cluster = Cluster::start(&[SHORT_LEADER_WAIT]);
    cluster.wait_for_all_features();
    cluster.make_leader(1);
    let worker = block(&cluster, 3, "BLPOP jobs 0");
    let timed_worker = block(&cluster, 3, "BLPOP jobs 1");
    let [mut subscriber, mut cache, mut reader, mut operator] = [3; 4].map(|id| cluster.redis(id));
    subscriber.run("SUBSCRIBE news");
    assert_eq!(cache.run("CLIENT TRACKING ON"), "OK");
    [1, 2].into_iter().for_each(|id| cluster.signal(id, Signal::SIGSTOP));

    // The frozen leader would hold this request for 30 s.
    assert_eq!(reader.run("GET key").split(' ').next(), Some("CLUSTERDOWN"));
    [reader, worker, timed_worker, subscriber, cache].into_iter().for_each(assert_closed);
    for command in ["PING", "SUBSCRIBE news"] {
        let mut redis = cluster.redis(3);
        assert_eq!(redis.run(command), "CLUSTERDOWN no leader");
        assert_closed(redis);
    }
    let info = operator.run("INFO replication");
    assert!(info.contains("master_link_status:down") && !info.contains("role:master"), "{info}");
    assert!(operator.run("ROLE").starts_with("[slave "));

    [1, 2].into_iter().for_each(|id| cluster.signal(id, Signal::SIGCONT));
    wait_for_probe(&cluster, 3, "/readyz", 200);
    assert!(operator.run("PING; ROLE").starts_with("PONG, [master "));
    eventually("it is pushed", || (cluster.redis(3).run("RPUSH jobs a") == "1").then_some(()));
    eventually("it is kept", || (cluster.redis(3).run("LRANGE jobs 0 -1") == "[a]").then_some(()));
}

#[test]
fn ordinary_election_fails_no_ping_and_closes_no_connection() {
    // Only an election of 4 s would count as a loss.
    let mut cluster = Cluster::start(&["leader_wait_timeout_ms=0", "election_timeout_ms=1000"]);
    let leader = cluster.wait_for_leader();
    let mut subscriber = cluster.redis(leader % 3 + 1);
    subscriber.run("SUBSCRIBE news");
    cluster.kill_node(leader);
    eventually("another node leads", || {
        assert_eq!(subscriber.run("PING"), "[pong ]");
        cluster.leader()
    });
}

#[test]
fn learner_notices_that_its_leader_is_gone() {
    let settings = &["cluster_id=000102030405060708090a0b0c0d0e0f", "election_timeout_ms=300"];
    let mut cluster = Cluster::prepare_to_grow(2, 1, settings);
    cluster.start_all();
    cluster.write_config_of(2, settings);
    cluster.start_node_to_join(2);
    cluster.kvctl_ok(&["member", "add", "2"]);
    wait_for_probe(&cluster, 2, "/readyz?exclude=non_learner", 200);
    assert_eq!(probe(&cluster, 2, "/readyz").0, 503);
    assert_eq!(cluster.redis(2).run("PING"), "PONG");
    cluster.kill_node(1);
    wait_for_refused_ping(&cluster, 2);
}
