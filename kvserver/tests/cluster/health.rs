//! `kvctl doctor` and `kvctl status --since`. `tests/console/` has the same in a browser.

use serde_json::Value;
use squall_health::Span;

use crate::harness::{Cluster, eventually};
use crate::refused_client::{WRONG_PASSWORD, assert_refused};

/// Returns the exit code, and the problem and remedy of one kind.
fn finding(cluster: &Cluster, kind: &str) -> Option<(i32, String)> {
    let output = cluster.kvctl(&["doctor", "--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let found = report["findings"].as_array()?.iter().find(|finding| finding["kind"] == kind)?;
    Some((output.status.code()?, format!("{} {}", found["problem"], found["remedy"])))
}

fn availability(cluster: &Cluster) -> Value {
    serde_json::from_slice(&cluster.kvctl(&["status", "--since", "30d", "--json"]).stdout)
        .unwrap_or_default()
}

#[test]
fn doctor_names_the_request_the_client_and_the_remedy() {
    let cluster = Cluster::start(&["slowlog_threshold_us=0"]);
    let mut redis = cluster.redis(2);
    redis.run("CLIENT SETNAME shop");
    for _ in 0..3 {
        redis.run("KEYS cart:*");
        redis.call(&["SET", "photo", &"x".repeat(600_000)]);
    }
    redis.pipeline(&vec![vec!["GET".into(), "热门".into()]; 12_000]).unwrap();
    for (kind, parts) in [
        ("keys", ["KEYS cart:* from shop (default@127.0.0.1)", "Use SCAN"]),
        ("large_value", ["(3 ×)", "SET photo"]),
        ("hot_key", ["The key 热门 gets", "CLIENT TRACKING"]),
    ] {
        let (_, text) = finding(&cluster, kind).expect(kind);
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
fn exit_code_of_the_doctor_follows_the_loss_of_nodes() {
    let mut cluster = Cluster::start(&[]);
    eventually("it is healthy", || {
        cluster.kvctl(&["doctor", "--since", "1s"]).status.success().then_some(())
    });
    cluster.kill_node(3);
    let (_, text) =
        eventually("it warns", || finding(&cluster, "unreachable").filter(|(code, _)| *code == 1));
    assert!(text.contains("Node 3"), "{text}");
    cluster.kill_node(2);
    assert_eq!(eventually("it is critical", || finding(&cluster, "no_leader")).0, 2);
}

#[test]
fn doctor_reaches_members_that_its_file_lacks() {
    let cluster = Cluster::start(&["cluster_id=0123456789abcdef0123456789abcdef"]);
    cluster.make_leader(1);
    cluster.write_config_of(1, &["cluster_id=0123456789abcdef0123456789abcdef"]);
    assert_eq!(finding(&cluster, "unreachable"), None);
}

#[test]
fn read_only_cluster_is_not_healthy() {
    let mut cluster = Cluster::start_with_all_features();
    assert_eq!(cluster.redis(1).run("CONFIG SET read-only yes"), "OK");
    cluster.kill_all();
    cluster.start_all();
    let (code, text) = eventually("it warns", || finding(&cluster, "read_only"));
    assert!(code == 1 && text.contains("CONFIG SET read-only no"), "{text}");
    assert_eq!(cluster.redis(1).run("CONFIG SET read-only no"), "OK");
    eventually("it ends", || finding(&cluster, "read_only").is_none().then_some(()));
}

#[test]
fn wrong_password_is_named_though_another_node_is_down() {
    let mut cluster = Cluster::start(&["password=new"]);
    cluster.kill_node(1);
    cluster.write_config("127.0.0.1", &["password=old"]);
    for line in ["get a", "member list", "transfer", "status"] {
        assert_refused(&cluster, line, WRONG_PASSWORD);
    }
    let (code, text) = eventually("the doctor names it", || finding(&cluster, "refused"));
    assert!(code == 2 && text.contains("`password`"), "{text}");
    assert_eq!([finding(&cluster, "no_leader"), finding(&cluster, "unreachable")], [None, None]);
}

#[test]
fn crash_of_a_new_cluster_is_an_outage() {
    let mut cluster = Cluster::start(&[]);
    for id in 1..=3 {
        let file = cluster.node_dir(id).join("availability.jsonl");
        let saved = eventually("the record is saved", || std::fs::read_to_string(&file).ok());
        let length_ms = |line| serde_json::from_str::<Span>(line).unwrap().length_ms();
        let saved_ms: u64 = saved.lines().map(length_ms).sum();
        assert!(saved_ms < 55_000, "only the save of each minute has come: {saved}");
    }
    cluster.kill_all();
    cluster.start_all();

    eventually("the outage is on record", || {
        availability(&cluster)["down_ms"].as_u64().filter(|ms| *ms > 0)
    });
}

#[test]
fn outage_stays_on_record_through_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(&["leader_wait_timeout_ms=1500"]);
    eventually("node 1 has a record", || {
        availability(&cluster)["nodes"]["1"]["running_ms"].as_u64().filter(|ms| *ms > 1000)
    });
    cluster.stop_node(2);
    cluster.stop_node(3);
    let reply = cluster.redis(1).run("GET a");
    assert!(reply.starts_with("CLUSTERDOWN"), "{reply}");
    eventually("it is counted", || {
        (availability(&cluster)["nodes"]["1"]["unanswered"] == 1).then_some(())
    });
    cluster.stop_node(1);
    cluster.start_all();

    let report = eventually("all nodes report", || {
        Some(availability(&cluster)).filter(|report| {
            report["down_ms"].as_u64() >= Some(1000) && report["nodes"]["1"].is_object()
        })
    });
    assert_eq!(report["nodes"]["1"]["unanswered"], 1, "{report:#}");
    assert!((0.001..1.0).contains(&report["availability"].as_f64().unwrap()), "{report:#}");
    assert!(cluster.kvctl_ok(&["status", "--since", "1h"]).contains("the longest first"));
    let (_, text) = eventually("the doctor names it", || finding(&cluster, "outage"));
    assert!(text.contains("was unavailable for"), "{text}");
}
