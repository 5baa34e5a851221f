//! A node detects and reports flipped bits, and repairs its data from the other members.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::harness::history::Clients;
use crate::harness::{Cluster, eventually};

/// Runs `kvctl wal … --json` on a node's files; returns its exit code and what it prints.
fn wal(cluster: &Cluster, id: u64, command: &str, options: &[&str]) -> (Option<i32>, Value) {
    let dir = cluster.node_dir(id);
    let output =
        cluster.kvctl(&[&["wal", command, dir.to_str().unwrap(), "--json"], options].concat());
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// Flips a bit in a record with entries that is not the last one.
fn damage(cluster: &Cluster, id: u64) -> u64 {
    let (code, report) = wal(cluster, id, "inspect", &["--records"]);
    assert_eq!((code, &report["verdict"]), (Some(0), &Value::from("whole")), "{report}");
    let records = report["records"].as_array().unwrap();
    let entries: Vec<&Value> =
        records.iter().filter(|record| record["kind"] == "entries").collect();
    let victim = entries[entries.len() / 2];
    let file = PathBuf::from(victim["file"].as_str().unwrap());
    let at = victim["offset"].as_u64().unwrap() as usize + 50;
    let mut bytes = fs::read(&file).unwrap();
    bytes[at] ^= 8;
    fs::write(file, bytes).unwrap();
    report["state"]["last_index"].as_u64().unwrap()
}

#[test]
fn damaged_log_is_repaired_from_other_members() {
    let mut cluster = Cluster::start(&[]);
    let addresses: Vec<_> = cluster.ids().iter().map(|id| cluster.redis_address(*id)).collect();
    let clients = Clients::start(&addresses);
    clients.wait_for_operations(300);
    let victim = 1 + cluster.wait_for_leader() % 3;
    assert_eq!(wal(&cluster, victim, "verify", &[]).0, Some(2), "a node runs there");
    assert_eq!(wal(&cluster, victim, "inspect", &["--running"]).1["node_id"], victim);
    cluster.kill_node(victim);
    let last_index = damage(&cluster, victim);

    let (code, report) = wal(&cluster, victim, "verify", &[]);
    assert_eq!((code, &report["verdict"]), (Some(1), &Value::from("mendable")), "{report}");
    assert!(report["state"]["last_index"].as_u64().unwrap() < last_index, "{report}");
    assert_eq!(report["vote_floor_index"], last_index);
    assert_eq!(report["promised_index"], last_index, "the released name");
    clients.wait_for_operations(100);
    cluster.start_node(victim);
    eventually("it has everything again", || {
        (cluster.number(victim, "applied")? >= last_index).then_some(())
    });
    let log = cluster.log(&format!("node-{victim}"));
    assert!(
        log.contains("is corrupt at byte") && log.contains("to be fetched from the other members"),
        "{log}"
    );
    clients.wait_for_operations(100);
    // The repaired node can lead, and counts for the quorum.
    let name = victim.to_string();
    eventually("it leads", || cluster.kvctl(&["transfer", &name]).status.success().then_some(()));
    let other = cluster.ids().into_iter().find(|id| *id != victim).unwrap();
    cluster.kill_node(other);
    clients.wait_for_operations(100);
    println!("{} operations", clients.check());
    cluster.start_node(other);
    cluster.wait_until_replicas_agree();
    cluster.stop_node(victim);
    assert_eq!(wal(&cluster, victim, "verify", &[]).0, Some(0));
}

#[test]
#[ignore = "long: `make test-long`"]
fn damaged_snapshot_is_repaired_from_other_members() {
    let mut cluster = Cluster::start(&[]);
    let leader = cluster.wait_for_leader();
    let victim = 1 + leader % 3;
    let mut redis = cluster.redis(leader);
    for key in 0..100 {
        redis.call(&["SET", &key.to_string(), &"x".repeat(200_000)]);
    }
    cluster.wait_until_replicas_agree();
    assert!(cluster.kvctl(&["compact"]).status.success());
    assert!(
        cluster.number(victim, "first_index").unwrap() > 1,
        "the log does not reach back to the beginning"
    );
    cluster.stop_node(victim);
    let snapshots = fs::read_dir(cluster.node_dir(victim).join("snapshots")).unwrap();
    let is_snapshot =
        |path: &PathBuf| path.extension().is_some_and(|extension| extension == "snap");
    let snapshot = snapshots.map(|file| file.unwrap().path()).find(is_snapshot).unwrap();
    let mut bytes = fs::read(&snapshot).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&snapshot, bytes).unwrap();
    let (code, report) = wal(&cluster, victim, "verify", &[]);
    assert_eq!(code, Some(1), "{report}");
    cluster.start_node(victim);
    cluster.wait_until_replicas_agree();
    let log = cluster.log(&format!("node-{victim}"));
    assert!(log.contains("begins from nothing"), "{log}");
    assert!(cluster.kvctl(&["check"]).status.success());
}
