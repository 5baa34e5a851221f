//! Backups, exports, imports and recoveries of a cluster in which no node has every partition.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use serde_json::Value;
use squall_api::partitions::{GroupId, Operation, Overview, PartitionView};

use crate::harness::{Cluster, eventually};
use crate::recover::{recover, set_aside};
use crate::split_backup::{KEYS, NEW_ID, assert_filled, beside, fill, restore, save, text};

const OLD_ID: &str = "cluster_id=bb0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";

/// The nodes of each partition.
type Holders = BTreeMap<GroupId, Vec<u64>>;

fn holders(overview: &Overview) -> Holders {
    let nodes = |view: &PartitionView| view.seats.iter().map(|seat| seat.node).collect();
    overview.partitions.iter().map(|view| (view.partition.group, nodes(view))).collect()
}

fn holders_on_disk(cluster: &Cluster) -> Holders {
    let of_group = |group: GroupId| {
        let has_files = |id: &u64| cluster.node_dir(*id).join(format!("group-{group}")).exists();
        (group, Vec::from_iter(cluster.ids().into_iter().filter(has_files)))
    };
    (1..).map_while(GroupId::new).map(of_group).filter(|(_, nodes)| !nodes.is_empty()).collect()
}

/// Starts five nodes, each with three of the five partitions. The balancer is then paused.
fn start(settings: &[&str]) -> (Cluster, Holders) {
    let mut cluster =
        Cluster::prepare_to_grow(5, 5, &[&[OLD_ID, "partitions=4"], settings].concat());
    cluster.start_all();
    let holders = holders(&cluster.wait_for_balance());
    cluster.admin().operate(Operation::Pause).unwrap();
    eventually("the surplus is deleted", || (holders_on_disk(&cluster) == holders).then_some(()));
    (cluster, holders)
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    cluster.kvctl_ok(&[arguments, &["--json"]].concat()).parse().unwrap()
}

/// Unpacks the console's backup into `dir`.
fn download(address: SocketAddr, dir: &Path) {
    let body = r#"{"user":"default","password":"","action":"backup"}"#;
    let head = "POST /console HTTP/1.1\r\nContent-Type: application/json";
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "{head}\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    let mut input = BufReader::new(stream);
    let mut lines = input.by_ref().lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "HTTP/1.1 200 OK");
    lines.find(String::is_empty).unwrap();
    let mut packed = Vec::new();
    loop {
        let size = input.by_ref().lines().map(Result::unwrap).find(|line| !line.is_empty());
        match u64::from_str_radix(&size.unwrap(), 16).unwrap() {
            0 => break,
            bytes => _ = input.by_ref().take(bytes).read_to_end(&mut packed).unwrap(),
        }
    }
    tar::Archive::new(&packed[..]).unpack(dir).unwrap();
}

#[test]
fn data_beyond_one_node_are_saved_exported_imported_and_restored() {
    const MEMORY: &str = "memory_bytes_max=4194304";
    let (mut cluster, _) = start(&[MEMORY]);
    let value = &"x".repeat(22_000);
    fill(&cluster, value);
    let (backup, rdb) = (&beside(&cluster, "backup"), &beside(&cluster, "dump.rdb"));

    // The file of kvctl names only node 1.
    cluster.write_config_of(1, &[OLD_ID, MEMORY]);
    assert_eq!(json(&cluster, &["snapshot", "save", text(backup), "--node", "5"])["keys"], KEYS);
    assert_eq!(json(&cluster, &["export", text(rdb)])["keys"], KEYS);
    assert_eq!(cluster.redis(1).run("FLUSHALL"), "OK");
    cluster.kvctl_ok(&["import", text(rdb)]);
    assert_eq!(save(&cluster, backup)["keys"], KEYS);
    cluster.write_config_of(1, &[OLD_ID, "memory_bytes_max=2097152"]);
    cluster.kvctl_fails(&["import", "--flush", text(rdb)], 1, "there is space for 3495253");

    download(cluster.admin_address(1), &beside(&cluster, "console"));
    let downloaded = beside(&cluster, "console/squall-backup");
    assert_eq!(json(&cluster, &["snapshot", "status", text(&downloaded)])["keys"], KEYS);

    // The backup's three replicas override the key, and node 5 has a rack to itself.
    cluster.kill_all();
    set_aside(&cluster, 1);
    let racks = "node0rack=a\nnode1rack=a\nnode2rack=b\nnode3rack=b\nnode4rack=c";
    cluster.write_config_of(5, &[NEW_ID, "replicas=5", racks]);
    cluster.ids().iter().for_each(|id| restore(&cluster, backup, &["--id", &id.to_string()]));
    let restored = holders_on_disk(&cluster);
    let is_in_three_racks = |nodes: &Vec<u64>| matches!(nodes[..], [1 | 2, 3 | 4, 5]);
    assert!(restored.len() == 5 && restored.values().all(is_in_three_racks), "{restored:?}");
    cluster.start_all();
    cluster.ids().into_iter().for_each(|id| assert_filled(cluster.redis(id), value));
    let overview = cluster.wait_for_balance();
    assert!(!overview.is_paused && holders(&overview) == restored, "{overview:?}");
}

#[test]
fn empty_replica_is_neither_saved_nor_recovered() {
    let (mut cluster, holders) = start(&["move_bytes_per_second=1024"]);
    let old_value = &"x".repeat(50_000);
    fill(&cluster, old_value);
    cluster.kvctl_ok(&["compact"]);
    let group = GroupId::new(2).unwrap();
    let nodes = &holders[&group];
    let others = Vec::from_iter(cluster.ids().into_iter().filter(|id| !nodes.contains(id)));
    let joining = others[0];
    cluster.admin().operate(Operation::Move { group, from: nodes[0], to: joining }).unwrap();
    let is_joining = |cluster: &Cluster| {
        Some(cluster.admin().partition_reports().ok()?.get(&joining)?.replica(group)?.is_joining)
    };
    eventually("the replica waits for its data", || is_joining(&cluster)?.then_some(()));
    let backup = &beside(&cluster, "backup");
    let saved = json(&cluster, &["snapshot", "save", text(backup), "--node", &joining.to_string()]);
    assert_eq!(saved["keys"], KEYS);

    // The first survivor misses the last writes.
    let stale = nodes[1];
    cluster.kill_node(stale);
    let mut redis = cluster.redis(joining);
    (0..KEYS).for_each(|number| assert_eq!(redis.run(&format!("SET key:{number} new")), "OK"));
    assert_eq!(is_joining(&cluster), Some(true));
    cluster.kill_all();
    let old = set_aside(&cluster, 1);
    let dir = |id: u64| old.with_file_name(format!("node-{id}"));
    let refusal = recover(&cluster, 2, &dir(joining), &[text(&dir(others[1])), "--dry-run"]);
    assert!(
        refusal.contains("  partition 2 (database 0, slots 0-4095), last at node"),
        "{refusal}"
    );

    // Each write is at two of the four nodes that ran, so one of those may be lost.
    cluster.write_config_of(5, &[NEW_ID]);
    let survivors = [dir(joining), dir(others[1]), dir(nodes[2])];
    let report = recover(&cluster, 0, &dir(stale), &survivors.each_ref().map(|dir| text(dir)));
    assert!(
        report.contains(&format!("slots 0-4095.\nIt comes from node {}", nodes[2])),
        "{report}"
    );
    assert!(holders_on_disk(&cluster).values().all(|nodes| nodes.len() == 3));
    assert_eq!(fs::read_dir(cluster.data_dir()).unwrap().count(), 6, "the nodes and the backup");
    cluster.start_all();
    assert_filled(cluster.redis(1), "new");
}
