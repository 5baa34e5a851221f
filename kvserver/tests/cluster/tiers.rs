//! Nodes with `hot_bytes_max`: cold values through restarts, splits and backups, under fast writes,
//! and on a disk that damages them.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use nix::sys::signal::Signal;

use crate::harness::history::Clients;
use crate::harness::load::Load;
use crate::harness::{Cluster, Redis, Reply, eventually};

const ALL_COLD: &str = "hot_bytes_max=1";
const KEYS: usize = 200;

fn value(key: usize) -> String {
    format!("value of {key}. ").repeat(100)
}

/// Returns a field `tier_<name>` of `INFO`; `None` while the node is down.
pub fn figure(cluster: &Cluster, id: u64, name: &str) -> Option<u64> {
    let info = Redis::connect(cluster.redis_address(id)).ok()?.try_call(&["INFO"]).ok()?.text();
    info.lines().find_map(|line| line.strip_prefix(&format!("tier_{name}:"))?.parse().ok())
}

pub fn wait_until_cold(cluster: &Cluster, id: u64) {
    eventually("all values are cold", || {
        (figure(cluster, id, "hot_bytes")? == 0 && figure(cluster, id, "cold_bytes")? > 0)
            .then_some(())
    });
}

fn commands(command: impl Fn(usize) -> String) -> Vec<Vec<String>> {
    (0..KEYS).map(|key| command(key).split('|').map(String::from).collect()).collect()
}

fn fill(cluster: &Cluster) {
    let mut redis = cluster.redis(1);
    redis.pipeline(&commands(|key| format!("SET|string-{key}|{}", value(key)))).unwrap();
    redis.pipeline(&commands(|key| format!("HSET|hash-{key}|field|{}", value(key)))).unwrap();
}

#[track_caller]
fn check(cluster: &Cluster, id: u64) {
    let expected = Vec::from_iter((0..KEYS).map(|key| Reply::bulk(value(key))));
    for read in [
        commands(|key| format!("GET|string-{key}")),
        commands(|key| format!("HGET|hash-{key}|field")),
    ] {
        assert!(cluster.redis(id).pipeline(&read).unwrap() == expected, "node {id}");
    }
}

/// Takes a snapshot at a node, and damages these keys' strings in it.
fn rot(cluster: &Cluster, id: u64, keys: Range<usize>) {
    cluster.kvctl_ok(&["compact", &id.to_string()]);
    let newest = eventually("only that snapshot has values", || {
        let files = fs::read_dir(cluster.node_dir(id).join("snapshots")).unwrap();
        let names = files.map(|file| file.unwrap().path());
        let mut names = Vec::from_iter(names.filter(|name| !name.ends_with("snapshot.lock")));
        names.pop().filter(|_| names.is_empty() && !has_deleted_snapshot(cluster, id))
    });
    wait_until_cold(cluster, id);
    let (bytes, file) =
        (fs::read(&newest).unwrap(), fs::File::options().write(true).open(newest).unwrap());
    for name in keys.map(|key| format!("string-{key}")) {
        let has_key = |part: &[u8]| part.starts_with(name.as_bytes()) && part[name.len()] >= 0x80;
        // The header of a block may divide a name.
        if let Some(at) = bytes.windows(name.len() + 1).position(has_key) {
            file.write_all_at(b"##########", at as u64 + 100).unwrap();
        }
    }
    file.sync_all().unwrap();
}

fn has_deleted_snapshot(cluster: &Cluster, id: u64) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", cluster.pid(id))).unwrap();
    let mut names = open.filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
    names.any(|name| name.to_string_lossy().ends_with(".snap (deleted)"))
}

fn start_cold(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(&[&[ALL_COLD], settings].concat());
    cluster.wait_for_all_features();
    cluster.make_leader(1);
    fill(&cluster);
    cluster.wait_until_replicas_agree();
    cluster
}

#[test]
fn nodes_with_different_limits_stay_equal_through_restarts_and_a_lost_snapshot() {
    let mut cluster = start_cold(&["node1hotbytesmax=0", "node2hotbytesmax=200kb"]);
    wait_until_cold(&cluster, 1);
    let cold_bytes = figure(&cluster, 1, "cold_bytes").unwrap();
    let clients = Clients::of(&cluster, None);
    for id in cluster.ids() {
        clients.wait_for_operations(100);
        cluster.kill_node(id);
        if id == 3 {
            // Either of them may become the leader.
            cluster.kvctl_ok(&["compact", "1"]);
            cluster.kvctl_ok(&["compact", "2"]);
            fs::write(cluster.node_dir(id).join("diverged"), "").unwrap();
        }
        cluster.start_node(id);
        eventually("the node serves", || cluster.status(id));
        cluster.wait_for_leader();
        if id == 3 {
            eventually("values are cold", || figure(&cluster, id, "cold_bytes").filter(|&n| n > 0));
        }
        if id == 1 {
            eventually("the replayed values are cold", || {
                figure(&cluster, id, "cold_bytes").filter(|&n| n >= cold_bytes)
            });
        }
        check(&cluster, id);
    }
    clients.check();
    cluster.wait_until_replicas_agree();
    assert!(figure(&cluster, 1, "misses").unwrap() >= 2 * KEYS as u64);
    assert!(figure(&cluster, 3, "misses").unwrap() > 0);
}

#[test]
fn transactions_scripts_and_ranges_see_cold_values_at_any_node() {
    let cluster = start_cold(&[]);
    for id in cluster.ids() {
        let (mut redis, key) = (cluster.redis(id), id as usize);
        let name = format!("string-{key}");
        wait_until_cold(&cluster, id);
        let undeclared = format!("return redis.call('get', '{name}')");
        assert_eq!(redis.call(&["EVAL", &undeclared, "0"]), Reply::bulk(value(key)));
        let Reply::Array(page) = redis.call(&["PREFIX", "string-199"]) else { panic!() };
        assert_eq!(page[1], Reply::Array(vec![Reply::bulk("string-199"), Reply::bulk(value(199))]));
        redis.call(&["MULTI"]);
        redis.call(&["APPEND", &name, "!"]);
        redis.call(&["HSTRLEN", &format!("hash-{key}"), "field"]);
        let length = value(key).len() as i64;
        let lengths = [length + 1, length].map(Reply::Integer).to_vec();
        assert_eq!(redis.call(&["EXEC"]), Reply::Array(lengths));
    }
    cluster.wait_until_replicas_agree();
}

#[test]
fn split_under_load_and_its_backup_keep_cold_values() {
    let cluster = start_cold(&[]);
    let load = Load::start(&cluster);
    load.wait_for_rounds(&cluster.ids(), 3);
    cluster.split("0", "4");
    load.wait_for_rounds(&cluster.ids(), 3);
    load.stop().check(&cluster, &cluster.ids());
    for id in cluster.ids() {
        wait_until_cold(&cluster, id);
        check(&cluster, id);
        // The files of the parent and of earlier snapshots are closed.
        eventually("no deleted snapshot is open", || {
            (!has_deleted_snapshot(&cluster, id)).then_some(())
        });
    }
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup").display().to_string();
    cluster.kvctl_ok(&["snapshot", "save", &backup]);
    let new_id = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";
    let mut new = Cluster::prepare(&[ALL_COLD, new_id]);
    let data = new.data_dir().display().to_string();
    new.kvctl_ok(&["snapshot", "restore", &backup, "--data-dir", &data]);
    new.start_all();
    check(&new, 2);
}

#[test]
fn damaged_values_come_from_a_peer_without_a_restart() {
    let cluster = start_cold(&["scrub_interval_ms=0"]);
    for id in [2, 1] {
        let mut redis = cluster.redis(id);
        rot(&cluster, id, 0..103);
        // A comparison would meet the damage if it read the values.
        cluster.kvctl_ok(&["check"]);
        assert_eq!(figure(&cluster, id, "failed_reads"), Some(0));
        let before = cluster.number(id, "snapshot_index");
        check(&cluster, id);
        eventually("a snapshot replaces the file", || {
            (cluster.number(id, "snapshot_index") > before).then_some(())
        });
        assert!(figure(&cluster, id, "recovered_values").unwrap() >= 100);
        assert_eq!(redis.call(&["EXISTS", "string-1"]), Reply::Integer(1), "the same process");
    }
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn follower_restarts_for_a_write_whose_old_value_no_peer_has() {
    let cluster = start_cold(&["snapshot_log_bytes=1mb"]);
    // The log must not reach back to the start, or a node would replay that.
    for _ in 0..5 {
        fill(&cluster);
    }
    cluster.wait_until_replicas_agree();
    rot(&cluster, 3, 10..12);
    cluster.signal(3, Signal::SIGSTOP);
    for name in ["string-10", "string-11"] {
        cluster.redis(1).call(&["SETRANGE", name, "0", "value"]);
    }
    check(&cluster, 2);
    cluster.signal(3, Signal::SIGCONT);
    eventually("the node has the leader's snapshot", || {
        let log = cluster.log("node-3");
        log.split_once("cannot read the value")?.1.contains("installs the snapshot").then_some(())
    });
    cluster.wait_until_replicas_agree();
    check(&cluster, 3);
}

#[test]
fn only_node_refuses_a_damaged_value_until_it_is_overwritten() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[ALL_COLD]);
    cluster.start_all();
    fill(&cluster);
    wait_until_cold(&cluster, 1);
    rot(&cluster, 1, 10..11);
    let mut redis = cluster.redis(1);
    for command in [&["GET", "string-10"][..], &["APPEND", "string-10", "x"]] {
        let Reply::Error(text) = redis.call(command) else { panic!("{command:?} has run") };
        assert!(text.contains("no other node has it"), "{text}");
    }
    assert_eq!(redis.call(&["GET", "string-11"]), Reply::bulk(value(11)));
    assert_eq!(redis.call(&["SET", "string-10", &value(10)]), Reply::ok());
    eventually("a snapshot", || cluster.kvctl(&["compact"]).status.success().then_some(()));
    cluster.kill_node(1);
    cluster.start_all();
    check(&cluster, 1);
}

#[test]
fn fast_writes_are_slowed_and_a_follower_stays_within_a_lower_limit() {
    const MIB: u64 = 1 << 20;
    let cluster = Cluster::start(&[
        "hot_bytes_max=8mb",
        "snapshot_log_bytes=4mb",
        "snapshot_log_percent=0",
        "node1hotbytesmax=6mb",
    ]);
    cluster.make_leader(2);
    let value = "v".repeat(64 << 10);
    let mut highest = 0;
    std::thread::scope(|scope| {
        let writers = [2, 2, 3].into_iter().enumerate().map(|(writer, id)| {
            let (mut redis, value) = (cluster.redis(id), &value);
            scope.spawn(move || {
                for key in 0..200 {
                    assert_eq!(
                        redis.call(&["SET", &format!("{writer}-{key}"), value]),
                        Reply::ok()
                    );
                }
            })
        });
        let writers = Vec::from_iter(writers);
        while !writers.iter().all(|writer| writer.is_finished()) {
            let unsaved = cluster.ids().into_iter().map(|id| figure(&cluster, id, "unsaved_bytes"));
            highest = highest.max(unsaved.max().flatten().unwrap());
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    });
    // The writes make 75 MiB. A follower may take one window of entries beyond its limit.
    assert!(highest < 24 * MIB, "{highest}");
    assert!(figure(&cluster, 2, "delayed_writes").unwrap() > 0);
    cluster.wait_until_replicas_agree();
}
