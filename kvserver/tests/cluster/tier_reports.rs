//! `INFO`, `/status`, `/metrics` and the doctor show the hot and cold values of a node with
//! `hot_bytes_max`, and nothing of them for other nodes.

use serde_json::{Value, json};

use crate::harness::{Cluster, Reply, eventually, http_get};

const KEYS: u64 = 20;
const VALUE_BYTES: u64 = 4096;

/// Returns the number after `name` and one separator, in the text of `INFO` or `/metrics`.
fn number(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix([':', ' '])?.parse().ok())
}

#[test]
fn only_a_node_with_a_limit_reports_its_tiers() {
    let cluster = Cluster::start(&["hot_bytes_max=1", "node1hotbytesmax=0", "node2hotbytesmax=0"]);
    cluster.make_leader(1);
    let info = |id| cluster.redis(id).call(&["INFO"]).text();
    let metrics = |id| http_get(cluster.admin_address(id), "/metrics").unwrap().1;
    let mut redis = cluster.redis(1);
    let value = "v".repeat(VALUE_BYTES as usize);
    let keys = Vec::from_iter((0..KEYS).map(|key| key.to_string()));
    for key in &keys {
        assert_eq!(redis.call(&["SET", key, &value]), Reply::ok());
    }
    let data_bytes = (KEYS * VALUE_BYTES) as f64;
    eventually("all values are cold", || {
        (number(&info(1), "tier_cold_bytes")? >= data_bytes).then_some(())
    });
    cluster.kvctl_ok(&["compact", "1"]);
    for key in &keys {
        assert_eq!(redis.call(&["GET", key]), Reply::bulk(&value));
    }

    let (text, page) = (info(1), metrics(1));
    let status = &cluster.status(1).unwrap()["tiers"];
    for (field, metric, min) in [
        ("hot_bytes_max", "hot_limit_bytes", 1.0),
        ("hot_bytes", "hot_bytes", 0.0),
        ("misses", "misses_total", KEYS as f64),
        ("changed_bytes", "changed_bytes_total", data_bytes),
        ("spilled_bytes", "spilled_bytes_total", data_bytes),
        ("snapshot_bytes", "snapshot_bytes_total", data_bytes),
    ] {
        assert!(number(&text, &format!("tier_{field}")) >= Some(min), "{field}: {text}");
        assert!(number(&page, &format!("squall_tier_{metric}")) >= Some(min), "{metric}: {page}");
        assert!(status[field].as_f64() >= Some(min), "{field}: {status}");
    }
    assert!(number(&text, "tier_hit_rate").is_some_and(|rate| rate < 1.0), "{text}");
    assert!(number(&text, "tier_write_amplification") > Some(1.0), "{text}");
    assert!(number(&text, "tier_read_p99_usec") > Some(0.0), "{text}");
    assert!(number(&page, "squall_tier_read_seconds_count") > Some(0.0), "{page}");
    assert_eq!(status["failed_reads"], 0);

    assert!(!info(2).contains("tier_") && !metrics(2).contains("squall_tier_"));
    assert_eq!(cluster.status(2).unwrap().get("tiers"), None);

    // The exit code depends on this machine's disk.
    let doctor = String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
    for part in ["Node 1 has 0.", "a hit rate of", "cold reads of", "for each byte changed"] {
        assert!(doctor.contains(part), "{part}: {doctor}");
    }
    assert_eq!(doctor.matches("MiB cold.").count(), 1, "{doctor}");
    let doctor = cluster.kvctl(&["doctor", "--json"]).stdout;
    let doctor: Value = serde_json::from_slice(&doctor).unwrap();
    assert_eq!(doctor["tiers"]["1"]["hot_bytes_max"], json!(1), "{doctor}");
}
