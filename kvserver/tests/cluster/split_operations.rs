//! Status, probes, metrics and the operator's tools cover every group of a store with partitions.

use std::fs;

use serde_json::Value;

use crate::harness::{Cluster, eventually, http_get};

const SETTINGS: [&str; 2] = ["partitions=2", "election_timeout_ms=1000"];
const KEYS: u64 = 20;

fn start_one_node(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_to_grow(1, 1, settings);
    cluster.start_all();
    let mut client = cluster.redis(1);
    for key in 0..KEYS {
        assert_eq!(client.run(&format!("SET key{key} 1")), "OK");
    }
    cluster
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = cluster.kvctl(&[arguments, &["--json", "--timeout", "50"]].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Adds up the samples of a metric whose lines begin with `start`.
fn metric(cluster: &Cluster, start: &str) -> u64 {
    let (_, page) = http_get(cluster.admin_address(1), "/metrics").unwrap();
    let samples = page.lines().filter(|line| line.starts_with(start));
    samples.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap() as u64).sum()
}

#[test]
fn figures_are_sums_and_tools_reach_every_group() {
    let mut cluster = start_one_node(&SETTINGS);
    eventually("the split ends", || {
        (metric(&cluster, "squall_split_in_progress") == 0).then_some(())
    });
    let status = cluster.status(1).unwrap();
    let partitions = status["partitions"].as_array().unwrap();
    let sum = |field: &str| partitions.iter().map(|own| own[field].as_u64().unwrap()).sum::<u64>();
    assert_eq!((partitions.len(), sum("keys"), status["keys"].as_u64()), (3, KEYS, Some(KEYS)));
    assert!(status["snapshot_bytes"].as_u64() >= Some(sum("snapshot_bytes")), "{status}");
    assert!(cluster.kvctl_ok(&["status", "--wait"]).contains("groups that it leads"));
    assert_eq!(http_get(cluster.admin_address(1), "/readyz").unwrap().0, 200);
    assert_eq!(http_get(cluster.admin_address(1), "/livez").unwrap().0, 200);

    assert!(cluster.redis(1).run("MGET a b;MULTI;GET a;NEXTID;EXEC").contains("CROSSSLOT"));
    for (start, expected) in [
        ("squall_keys ", KEYS),
        ("squall_partition_keys{", KEYS),
        ("squall_partitions ", 3),
        ("squall_partition_is_leader{", 4),
        ("squall_cross_slot_total{", 1),
    ] {
        assert_eq!(metric(&cluster, start), expected, "{start}");
    }
    assert!(metric(&cluster, "squall_partition_writes_total{") >= KEYS);
    assert!(metric(&cluster, "squall_write_seconds_count{stage=\"total\"}") >= KEYS);
    let trace = cluster.kvctl(&["trace", "SET", "key0", "2"]);
    assert!(String::from_utf8_lossy(&trace.stdout).contains("has applied it"), "{trace:?}");

    let check = json(&cluster, &["check"]);
    assert!(check["agree"] == true && check["complete"] == true, "{check}");
    assert_eq!(check["partitions"].as_array().unwrap().len(), 3);
    assert_eq!(cluster.redis(1).run("CHECK 7"), "OK");
    eventually("each group has run the check", || {
        let status = cluster.status(1)?;
        let mut groups = status["partitions"].as_array()?.iter().chain([&status]);
        groups.all(|group| group["check"]["number"] == 7).then_some(())
    });

    let applied = cluster.status(1).unwrap()["partitions"].clone();
    cluster.kvctl_ok(&["compact"]);
    cluster.stop_node(1);
    let dir = cluster.node_dir(1);
    let verify = ["wal", "verify", dir.to_str().unwrap()];
    let logs = json(&cluster, &verify);
    for running in applied.as_array().unwrap() {
        let mut stored = logs["partitions"].as_array().unwrap().iter();
        let stored = stored.find(|stored| stored["group"] == running["group"]).unwrap();
        let snapshots = stored["snapshots"].as_array().unwrap().iter();
        let newest = snapshots.filter_map(|snapshot| snapshot["index"].as_u64()).max();
        assert!(newest >= running["applied"].as_u64(), "{stored}");
    }
    cluster.kvctl_ok(&verify);
    let snapshot = logs["partitions"][1]["snapshots"][0]["file"].as_str().unwrap();
    fs::write(snapshot, "damaged").unwrap();
    assert_eq!(cluster.kvctl(&verify).status.code(), Some(1));
}

#[test]
fn check_config_warns_of_partitions_without_effect() {
    let cluster = start_one_node(&[]);
    let warnings = || {
        let output = cluster.kvserver(&["check-config"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(!warnings().contains("has no effect"));
    assert_eq!(cluster.status(1).unwrap().get("partitions"), None);
    cluster.write_config_of(1, &SETTINGS);
    assert!(warnings().contains("kvctl database split 0 --into 2"), "{}", warnings());
}

#[test]
#[ignore = "long: `make test-long`"]
fn split_during_a_comparison_keeps_no_deleted_snapshot_open() {
    let settings = ["partitions=2", "hot_bytes_max=16mb", "compare_interval_ms=1000"];
    let cluster = Cluster::start(&settings);
    let write_and_save = |step: usize| {
        let set = |key| format!("SET {key} {}", "v".repeat(4000));
        cluster.redis(1).run(&Vec::from_iter((0..300).step_by(step).map(set)).join(";"));
        cluster.kvctl_ok(&["compact"]);
    };
    write_and_save(1);
    ["4", "8"].into_iter().for_each(|count| cluster.split("0", count));
    [7, 11].into_iter().for_each(write_and_save);
    eventually("the node closes the deleted snapshots", || {
        let descriptors = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1))).unwrap();
        let mut files = descriptors.filter_map(|link| std::fs::read_link(link.ok()?.path()).ok());
        files.all(|file| !file.to_string_lossy().ends_with(".snap (deleted)")).then_some(())
    });
}
