//! Nodes on small file systems that fill up. The clients' history must stay linearizable.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::history::{Clients, REGISTERS};
use crate::harness::{Cluster, Redis, Reply, eventually};
use crate::tier_costs;

/// A small log, so that snapshots come often and a small disk is enough.
const SETTINGS: &[&str] = &["snapshot_log_bytes=2097152"];
const DISK_MIB: u64 = 24;
const VALUE_BYTES: usize = 50_000;

/// File systems of a few MiB, unmounted on drop.
pub struct SmallDisks(Vec<PathBuf>);

impl SmallDisks {
    /// Mounts one on each directory. Prints the reason and returns `None` if that is not permitted.
    pub fn mount(dirs: &[PathBuf]) -> Option<SmallDisks> {
        let mut disks = SmallDisks(Vec::new());
        for dir in dirs {
            fs::create_dir_all(dir).unwrap();
            let mut mount = Command::new("mount");
            let mount = mount
                .args(["-t", "tmpfs", "-o", &format!("size={DISK_MIB}m"), "tmpfs"])
                .arg(dir)
                .output();
            match mount {
                Ok(output) if output.status.success() => disks.0.push(dir.clone()),
                other => {
                    squall_test_support::skip!("a small file system cannot be mounted: {other:?}");
                    return None;
                }
            }
        }
        Some(disks)
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for dir in &self.0 {
            // A lazy unmount, because a dying node may still have open files.
            let _ = Command::new("umount").arg("-l").arg(dir).status();
        }
    }
}

pub fn fill(path: &Path) {
    let mut file = File::create(path).unwrap();
    while file.write_all(&[1; 4096]).is_ok() {}
}

fn value(key: usize) -> String {
    format!("{key} {}", "x".repeat(VALUE_BYTES))
}

#[test]
fn full_disks_allow_reads_and_deletes_that_free_space() {
    let mut cluster = Cluster::prepare(SETTINGS);
    let dirs: Vec<PathBuf> = cluster.ids().into_iter().map(|id| cluster.node_dir(id)).collect();
    let Some(_disks) = SmallDisks::mount(&dirs) else { return };
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    let leader = cluster.wait_for_leader();
    let clients = Clients::of(&cluster, None);
    let mut redis = cluster.redis(leader);
    let mut written = 0;
    let refusal = loop {
        match redis.call(&["SET", &written.to_string(), &value(written)]) {
            Reply::Status(_) => written += 1,
            Reply::Error(text) => break text,
            other => panic!("{other:?}"),
        }
        assert!(written * VALUE_BYTES < 4 << 30, "the disks never get full");
    };
    println!("{written} values, then: {refusal}");
    assert!(refusal.starts_with("DISKFULL") && refusal.contains("delete keys"), "{refusal}");
    assert!(cluster.ids().into_iter().any(|id| cluster.status(id).unwrap()["disk_full"] == true));
    // Reads still succeed.
    clients.wait_for_operations(50);

    let check = |redis: &mut Redis, keys: std::ops::Range<usize>| {
        for key in keys {
            assert_eq!(
                redis.call(&["GET", &key.to_string()]),
                Reply::bulk(value(key)),
                "key {key}"
            );
        }
    };
    check(&mut redis, 0..written);
    for id in cluster.ids() {
        let replies = cluster.redis(id).run("SET 0 x;STRLEN 0;DEL absent");
        let length = value(0).len();
        assert!(
            replies.starts_with("DISKFULL") && replies.ends_with(&format!(", {length}, 0")),
            "{replies}"
        );
    }
    let kept = written / 5;
    for key in kept..written {
        assert_eq!(redis.call(&["DEL", &key.to_string()]), Reply::Integer(1), "key {key}");
    }
    // A smaller snapshot and the compaction after it free space without an operator.
    eventually("there is room again", || {
        (redis.call(&["SET", "after", "that"]) == Reply::ok()).then_some(())
    });
    clients.wait_for_operations(100);
    println!("{} operations", clients.check());
    for register in 0..REGISTERS {
        redis.call(&["DEL", &format!("history:{register}")]);
    }
    check(&mut redis, 0..kept);
    for id in cluster.ids() {
        assert!(
            !cluster.log(&format!("node-{id}")).contains("the raft group stops"),
            "node {id} has stopped"
        );
    }
    cluster.wait_until_replicas_agree();
    for id in cluster.ids() {
        cluster.kill_node(id);
    }
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    check(&mut redis, 0..kept);
    assert_eq!(redis.call(&["DBSIZE"]), Reply::Integer(kept as i64 + 1));
}

/// Otherwise a `PERSIST` in flight could bring back a key that a read has found expired.
#[test]
fn full_disks_show_an_expiry_only_once_it_is_in_the_log() {
    const TIME_TO_LIVE: &str = "return redis.call('PTTL', KEYS[1])";
    let mut cluster = Cluster::prepare(SETTINGS);
    let dirs: Vec<PathBuf> = cluster.ids().into_iter().map(|id| cluster.node_dir(id)).collect();
    let Some(_disks) = SmallDisks::mount(&dirs) else { return };
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    redis.call(&["SCRIPT", "LOAD", TIME_TO_LIVE]);
    let is_refused =
        |key: &usize| redis.call(&["SET", &key.to_string(), &value(*key)]) != Reply::ok();
    (0..10_000).find(is_refused).expect("the disks get full");

    let committed = || cluster.status(leader).unwrap()["commit"].as_u64().unwrap();
    for key in ["0", "1", "2", "3", "4"] {
        let before = committed();
        assert_eq!(redis.call(&["PEXPIRE", key, "20"]), Reply::Integer(1));
        eventually("the key expires", || {
            (redis.call(&["EXISTS", key]) == Reply::Integer(0)).then_some(())
        });
        assert!(committed() >= before + 2, "no entry has followed the PEXPIRE of key {key}");
    }

    // Until then the time to live must not rise, although the last entry is older than the reads.
    for (id, key) in cluster.ids().into_iter().zip(["5", "6", "7"]) {
        let mut redis = cluster.redis(id);
        assert_eq!(redis.call(&["PEXPIRE", key, "2000"]), Reply::Integer(1));
        let mut lowest_ms = i64::MAX;
        eventually("the key expires", || {
            for read in [&["PTTL", key][..], &["EVAL_RO", TIME_TO_LIVE, "1", key]] {
                let Reply::Integer(left_ms) = redis.call(read) else { panic!("{read:?} fails") };
                lowest_ms = lowest_ms.min(left_ms);
                // The log clocks of the nodes differ a little.
                assert!(left_ms < lowest_ms + 1000, "{read:?}: {left_ms} after {lowest_ms}");
            }
            (lowest_ms < 0).then_some(())
        });
    }
}

#[test]
fn a_follower_with_a_full_disk_waits_and_catches_up() {
    ["read_mode=quorum", "read_mode=lease"].into_iter().for_each(follower_waits_and_catches_up);
}

fn follower_waits_and_catches_up(reads: &str) {
    let mut cluster = Cluster::prepare(&[SETTINGS, &[reads]].concat());
    let id = 2;
    let Some(_disks) = SmallDisks::mount(&[cluster.node_dir(id)]) else { return };
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    if cluster.wait_for_leader() == id {
        assert!(cluster.kvctl(&["transfer", "1"]).status.success());
    }
    let leader = cluster.wait_for_other_leader(id);
    let clients = Clients::of(&cluster, None);
    let foreign = cluster.node_dir(id).join("foreign");
    fill(&foreign);
    let mut redis = cluster.redis(leader);
    let mut written = 0;
    // More than the log's reserve takes.
    while cluster.status(id).unwrap()["disk_full"] != true || written < 100 {
        assert_eq!(redis.call(&["SET", &(written % 10).to_string(), &value(written)]), Reply::ok());
        written += 1;
        assert!(written < 10_000, "{:?}", cluster.status(id));
    }
    let status = cluster.kvctl(&["status"]);
    assert!(
        String::from_utf8_lossy(&status.stderr).contains("node 2: its disk is full"),
        "{status:?}"
    );
    clients.wait_for_operations(100);
    fs::remove_file(foreign).unwrap();
    println!("{} operations", clients.check());
    cluster.wait_until_replicas_agree();
    eventually("it says that it has room", || {
        (cluster.status(id)?["disk_full"] == false).then_some(())
    });
    assert!(!cluster.log("node-2").contains("the raft group stops"));
}

/// Overfills the disk of node 3, perhaps restarts it without a free byte, and deletes everything.
fn follower_recovers_when_the_data_shrink(settings: &[&str], values: usize, restarts: bool) {
    let mut cluster = Cluster::prepare(settings);
    let Some(_disks) = SmallDisks::mount(&[cluster.node_dir(3)]) else { return };
    cluster.start_all();
    cluster.make_leader(1);
    let mut redis = cluster.redis(1);
    for key in 0..values {
        assert_eq!(redis.call(&["SET", &key.to_string(), &value(key)]), Reply::ok());
    }
    let is_full = |cluster: &Cluster, is_full: bool| {
        (cluster.status(3)?["disk_full"] == is_full).then_some(())
    };
    eventually("the disk is full", || is_full(&cluster, true));
    if restarts {
        cluster.kill_node(3);
        let foreign = cluster.node_dir(3).join("foreign");
        fill(&foreign);
        cluster.start_node(3);
        eventually("the node starts", || cluster.status(3));
        // Give back space that the node had just freed for a snapshot.
        if fs::metadata(&foreign).unwrap().len() > 4 << 20 {
            fs::remove_file(foreign).unwrap();
        }
    }
    assert_eq!(redis.call(&["FLUSHALL"]), Reply::ok());
    cluster.wait_until_replicas_agree();
    eventually("the disk has free space", || is_full(&cluster, false));
}

#[test]
#[ignore = "long: `make test-long`"]
fn follower_full_of_snapshots_recovers_when_the_data_shrink() {
    follower_recovers_when_the_data_shrink(SETTINGS, 700, true);
}

#[test]
fn follower_full_of_log_recovers_when_the_data_shrink() {
    follower_recovers_when_the_data_shrink(&[], 700, true);
}

#[test]
fn follower_with_the_rest_of_the_log_in_memory_recovers_when_the_data_shrink() {
    follower_recovers_when_the_data_shrink(&[], 520, false);
}

#[test]
#[ignore = "long: `make test-long`"]
fn follower_on_its_reserve_recovers_when_the_data_shrink() {
    follower_recovers_when_the_data_shrink(&[], 370, false);
}

#[test]
fn short_disk_takes_endless_overwrites() {
    for tier in ["hot_bytes_max=0", "hot_bytes_max=1mb"] {
        let settings = ["snapshot_log_bytes=1mb", "snapshot_log_percent=1000", tier];
        let mut cluster = Cluster::prepare_to_grow(1, 1, &settings);
        let Some(_disk) = SmallDisks::mount(&[cluster.node_dir(1)]) else { return };
        cluster.start_all();
        (0..8).for_each(|round| tier_costs::write(&cluster, 4, round));
        tier_costs::check(&cluster, 1, 4, 7);
    }
}
