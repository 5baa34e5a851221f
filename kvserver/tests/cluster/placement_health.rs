//! What the doctor and the metrics show of a cluster with more nodes than replicas.

use serde_json::Value;
use squall_api::partitions::Operation;

use crate::harness::{Cluster, eventually};

const SETTINGS: [&str; 3] =
    ["partitions=2", "election_timeout_ms=1000", "cluster_id=7b1d3c0e-52a4-4f6b-8d17-0c9e5a2f4b68"];
/// A busy host causes findings of other kinds, such as slow requests.
const KINDS: [&str; 8] = [
    "no_leader",
    "unreachable",
    "isolated",
    "lag",
    "missing_replicas",
    "partitions",
    "balance",
    "placement",
];

/// Adds up a sample over the running nodes; `None` if none has it.
fn metric(cluster: &Cluster, sample: &str) -> Option<u64> {
    let of_node = |id| cluster.metric(id, sample);
    cluster.running().into_iter().filter_map(of_node).reduce(|a, b| a + b).map(|n| n as u64)
}

#[track_caller]
fn wait_for_metric(cluster: &Cluster, sample: &str, expected: u64) {
    let what = format!("{sample} is {expected}");
    eventually(&what, || (metric(cluster, sample)? == expected).then_some(()));
}

/// Waits until each part is in one finding, and there is no other.
#[track_caller]
fn wait_for_findings(cluster: &Cluster, parts: &[&str]) {
    eventually(&format!("the doctor finds {parts:?}"), || {
        let output = cluster.kvctl(&["doctor", "--json", "--since", "1s", "--timeout", "2"]);
        let report: Value = serde_json::from_slice(&output.stdout).ok()?;
        let findings = report["findings"].as_array()?.iter();
        let found = findings.filter(|finding| KINDS.iter().any(|kind| finding["kind"] == *kind));
        // The advice on cores depends on the host.
        let found =
            Vec::from_iter(found.map(Value::to_string).filter(|it| !it.contains("workers")));
        println!("{found:#?}");
        let matches = found.iter().zip(parts).all(|(text, part)| text.contains(part));
        (matches && found.len() == parts.len()).then_some(())
    });
}

#[test]
#[ignore = "long: `make test-long`"]
fn doctor_and_metrics_follow_growth_a_loss_and_its_repair() {
    let mut cluster = Cluster::prepare_to_grow(4, 3, &SETTINGS);
    cluster.start_all();
    for key in 0..20 {
        assert_eq!(cluster.redis(1).run(&format!("SET key{key} 1")), "OK");
    }
    cluster.write_config_of(4, &SETTINGS);
    cluster.start_node_to_join(4);
    cluster.kvctl_ok(&["member", "add", "4"]);
    let overview = cluster.wait_for_overview("the new node has its share", |view| {
        view.is_balanced() && view.node(4).is_some_and(|node| node.replicas > 1)
    });

    // Node 4 is a learner of the root, and some nodes lack a partition.
    wait_for_findings(&cluster, &[]);
    let bytes: u64 = overview.partitions.iter().map(|view| view.bytes).sum();
    for (sample, expected) in [
        ("squall_partitions", 4 * 3),
        ("squall_raft_has_leader", 4),
        ("squall_replicas", 3 * 3),
        ("squall_cluster_bytes", bytes),
        ("squall_replica_bytes", 3 * bytes),
        ("squall_replicas_missing", 0),
        ("squall_moves_in_progress", 0),
        ("squall_balance_steps", 0),
        ("squall_balance_stalled_seconds", 0),
        (r#"squall_nodes{state="up"}"#, 4),
    ] {
        wait_for_metric(&cluster, sample, expected);
    }

    cluster.admin().operate(Operation::Pause).unwrap();
    cluster.kill_node(4);
    wait_for_metric(&cluster, "squall_replicas_missing", overview.node(4).unwrap().replicas as u64);
    wait_for_metric(&cluster, "squall_balance_paused", 1);
    wait_for_findings(&cluster, &["Node 4 sends no report", "lack replicas", "balance resume"]);

    cluster.admin().operate(Operation::Forget { node: 4 }).unwrap();
    wait_for_findings(&cluster, &["lack replicas", "balance resume", "Node 4 is lost, and not"]);
    wait_for_metric(&cluster, r#"squall_nodes{state="lost"}"#, 1);
    assert!(metric(&cluster, "squall_balance_steps") > Some(0));

    cluster.admin().operate(Operation::Resume).unwrap();
    wait_for_findings(&cluster, &["kvctl node remove 4"]);
    cluster.kvctl_ok(&["node", "forget", "4"]);
    wait_for_findings(&cluster, &[]);

    for (node, rack) in [(1, "a"), (2, "a"), (3, "b")] {
        let rack = Some(rack.to_owned());
        cluster.admin().operate(Operation::SetNode { node, rack, weight: None }).unwrap();
    }
    wait_for_findings(&cluster, &["Replicas share a rack"]);
    wait_for_metric(&cluster, "squall_rack_dependent_partitions", 3);
}
