//! Rolling restarts and upgrades under load must fail no request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use squall_kvserver::client::KvClient;

use squall_kvserver::features::LEVEL;

use crate::harness::history::Clients;
use crate::harness::{Cluster, TIMEOUT, eventually};

/// The server's default. A restart that delays a request for longer must fail these tests.
const LEADER_WAIT: &str = "leader_wait_timeout_ms=5000";

fn restart(cluster: &mut Cluster, id: u64) {
    assert_eq!(cluster.stop_node(id).code(), Some(0));
    cluster.start_node(id);
    let status = cluster.kvctl(&["status", "--wait", "--timeout", "50"]);
    assert!(status.status.success(), "{status:?}");
}

/// Runs `operate` under load from `KvClient`s and from Redis clients that change nodes.
fn no_request_fails_while(cluster: &mut Cluster, operate: impl FnOnce(&mut Cluster, &Clients)) {
    let addresses: Vec<_> = cluster.ids().iter().map(|id| cluster.redis_address(*id)).collect();
    let clients = Clients::start(&addresses);
    let config = cluster.config();
    let stopping = AtomicBool::new(false);
    /// Stops the clients on a panic too, or the scope would hang.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let append = |number: usize| {
        let kv_client = KvClient::new(&config).unwrap().with_timeout(TIMEOUT);
        let (key, mut written) = (format!("client {number}"), String::new());
        while !stopping.load(Ordering::SeqCst) {
            let next = format!("{};", written.len());
            written += &next;
            assert_eq!(
                kv_client.append(&key, next).unwrap(),
                written.len() as u64,
                "each append counts once"
            );
        }
        assert_eq!(kv_client.get(&key).unwrap().unwrap(), written);
    };
    thread::scope(|scope| {
        let _stop = Stop(&stopping);
        for number in 0..2 {
            scope.spawn(move || append(number));
        }
        clients.wait_for_operations(50);
        operate(cluster, &clients);
        clients.wait_for_operations(50);
    });
    assert_eq!(clients.errors(), Vec::<String>::new());
    println!("{} operations", clients.check());
    cluster.wait_until_replicas_agree();
}

#[test]
fn a_rolling_restart_fails_no_request() {
    let mut cluster = Cluster::start(&[LEADER_WAIT]);
    no_request_fails_while(&mut cluster, |cluster, clients| {
        for id in cluster.ids() {
            restart(cluster, id);
            clients.wait_for_operations(50);
        }
    });
}

#[test]
fn a_rolling_upgrade_fails_no_request_and_new_features_wait_for_the_last_node() {
    const OLD: &str = "feature_level_max=1";
    let mut cluster = Cluster::start(&[OLD, LEADER_WAIT]);
    let level = |cluster: &Cluster, id: u64| cluster.number(id, "feature_level");
    no_request_fails_while(&mut cluster, |cluster, _| {
        cluster.write_config("127.0.0.1", &[LEADER_WAIT]);
        for id in cluster.ids() {
            assert_eq!(level(cluster, 3), Some(1), "one of them cannot do more yet");
            restart(cluster, id);
        }
        for id in cluster.ids() {
            eventually("the new features are used", || {
                level(cluster, id).filter(|level| *level == u64::from(LEVEL))
            });
        }
    });

    // There is no downgrade: the old release refuses to run.
    cluster.write_config("127.0.0.1", &[OLD]);
    assert_eq!(cluster.stop_node(2).code(), Some(0));
    let (code, message) = cluster.run_node_to_exit(2);
    assert_eq!(code, Some(2), "{message}");
    assert!(
        message.contains(&format!("features of level {LEVEL}, and this node has those up to 1")),
        "{message}"
    );
    cluster.write_config("127.0.0.1", &[]);
    cluster.start_node(2);
    cluster.wait_until_replicas_agree();
}

#[test]
fn new_commands_and_databases_are_refused_below_their_feature_level() {
    let cluster = Cluster::start(&["feature_level_max=3"]);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 3 + 1);
    for lines in ["LPUSH list a", "SELECT 1; SET key a"] {
        assert!(redis.run(lines).contains("ERR this request needs feature level 4"), "{lines}");
    }
    assert_eq!(
        redis.run("SELECT 0; DBSIZE; MULTI; SELECT 0; INCR n; EXEC"),
        "OK, 0, OK, QUEUED, QUEUED, [OK 1]"
    );
}

#[test]
fn new_cluster_serves_all_types_without_a_node_that_has_the_previous_release() {
    let mut cluster = Cluster::prepare(&[]);
    cluster.start_node(1);
    cluster.start_node(2);
    let mut redis = cluster.redis(cluster.wait_for_leader() % 2 + 1);
    assert_eq!(redis.run("HSET user name Ada; EVAL return(7) 0; ACL SETUSER ada"), "1, 7, OK");

    cluster.write_config("127.0.0.1", &[&format!("feature_level_max={}", LEVEL - 1)]);
    cluster.start_node(3);
    assert_eq!(cluster.redis(3).run("HLEN user"), "1");
    cluster.write_config("127.0.0.1", &[]);
    restart(&mut cluster, 3);
    cluster.wait_for_all_features();
}

#[test]
fn member_that_is_down_keeps_the_level_and_is_named() {
    let mut cluster = Cluster::start(&["feature_level_max=3"]);
    eventually("every member's disk is known", || {
        let members = cluster.status(cluster.leader()?)?["members"].to_string();
        (!members.contains("0000000000000000")).then_some(())
    });
    cluster.wait_until_replicas_agree();
    cluster.kill_all();
    cluster.write_config("127.0.0.1", &[]);
    cluster.start_node(1);
    cluster.start_node(2);
    let reply = cluster.redis(cluster.wait_for_leader()).run("HSET user name Ada");
    assert!(reply.contains("needs feature level 4") && reply.contains("for node 3 at"), "{reply}");
    // On a busy machine, an attempt may time out before the refusal.
    eventually("kvctl shows the refusal", || {
        let output = cluster.kvctl(&["exec", "HSET", "user", "name", "Ada"]);
        String::from_utf8_lossy(&output.stderr).contains("for node 3 at").then_some(())
    });
}
