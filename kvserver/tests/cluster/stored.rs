//! Data written by earlier releases must open without loss.
//!
//! Each `stored/level-N.tar.gz` was written by the first release with that feature level; level 2
//! by commit 3219032. It holds three data directories, each with a snapshot and a log after it, and
//! a backup of the snapshot's state. Never write one again. `level-6-redis-8.tar.gz` has only data
//! directories, with the types and settings that level 6 takes from Redis 8.
//! `level-6-bundles.tar.gz` has a log whose entries have the requests of several clients.
//! `level-6-partitions.tar.gz` has state format 8: the directory of one node after three splits,
//! and a backup's directory. `level-6-layout.tar.gz` has state format 9: two nodes with one replica
//! of each partition, after a move. `level-7.tar.gz` has state format 10, with
//! deliveries to a frozen node. `level-7-journal.tar.gz` has log format 3: one node that was killed
//! while its partitions used the journal. `level-7-transactions.tar.gz` has state format 11: one
//! node that was killed with locks and outboxes. `level-7-scripts.tar.gz` adds scripts and waits
//! across partitions. `level-7-modules.tar.gz` has three nodes with JSON documents and Bloom
//! filters. `release.rs` opens what a whole release has written.

mod release;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{Cluster, Redis, Reply, eventually};

const CLUSTER_ID: &str = "cluster_id=5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a";

/// Extracts one file or folder of `stored/STEM.tar.gz`, next to the cluster's data directory.
fn extract(cluster: &Cluster, stem: &str, name: &str) -> PathBuf {
    let archive = format!("{}/tests/stored/{stem}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = Command::new("tar");
    tar.args(["-xzf", &archive, name]).current_dir(cluster.data_dir().parent().unwrap());
    assert!(tar.status().unwrap().success());
    cluster.data_dir().with_file_name(name)
}

fn unpack(cluster: &Cluster, level: impl Display, name: &str) -> PathBuf {
    extract(cluster, &format!("level-{level}"), name)
}

/// Makes the data directories of all nodes from a backup.
fn restore(cluster: &Cluster, backup: &Path) {
    let (backup, data) = (backup.to_str().unwrap(), cluster.data_dir());
    cluster.kvctl_ok(&["snapshot", "restore", backup, "--data-dir", data.to_str().unwrap()]);
}

fn check(redis: &mut Redis, numbers: std::ops::Range<i64>, suffix: &str) {
    assert_eq!(redis.call(&["DBSIZE"]).integer(), numbers.end - numbers.start + 3);
    for number in numbers {
        assert_eq!(
            redis.call(&["GET", &format!("key:{number}")]),
            Reply::bulk(format!("value {number}"))
        );
    }
    assert_eq!(redis.call(&["PEXPIRETIME", "expiring"]).integer(), 4_102_444_800_000);
    assert_eq!(redis.call(&["GET", "empty"]), Reply::bulk(""));
    assert_eq!(redis.call(&["GET", "long"]), Reply::bulk("ab".repeat(5000) + suffix));
}

/// Checks a database of level 4: 1 is in the snapshot, and 2 is in the log.
fn check_types(redis: &mut Redis, database: &str) {
    assert_eq!(redis.call(&["SELECT", database]), Reply::ok());
    let mut ask = |line: &str| redis.call(&line.split(' ').collect::<Vec<_>>());
    for size in [3, 1000] {
        for count in ["LLEN list", "HLEN hash", "SCARD set", "ZCARD zset", "XLEN stream"] {
            assert_eq!(ask(&format!("{count}:{size}")).integer(), size, "{count}");
        }
        assert_eq!(ask(&format!("LINDEX list:{size} 1")), Reply::bulk("e2"));
        assert_eq!(ask(&format!("HGET hash:{size} e2")), Reply::bulk("2"));
        let deadline = ask(&format!("HPEXPIRETIME hash:{size} FIELDS 1 e2"));
        assert_eq!(deadline, Reply::Array(vec![Reply::Integer(4_102_444_800_000)]));
        assert_eq!(ask(&format!("SISMEMBER set:{size} e2")).integer(), 1);
        assert_eq!(ask(&format!("ZSCORE zset:{size} e2")), Reply::bulk("2.5"));
        let Reply::Array(pending) = ask(&format!("XPENDING stream:{size} group")) else {
            panic!("no group")
        };
        assert_eq!(pending[..3], [Reply::Integer(2), Reply::bulk("1-0"), Reply::bulk("2-0")]);
    }
    assert_eq!(ask("PFCOUNT visitors").integer(), 3);
    assert_eq!(ask("FCALL answer 0").integer(), 42);
    assert_eq!(ask("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0").integer(), 1);
}

/// Checks level 5: the user `app1` is in the snapshot, and `app2` is in the log.
fn check_users(mut redis: Redis, number: u8) {
    assert_eq!(redis.run("CONFIG GET maxmemory-policy"), "[maxmemory-policy allkeys-lfu]");
    let log_in = format!("AUTH app{number} secret;SELECT {number}");
    assert_eq!(redis.run(&format!("{log_in};LLEN app:restored;GET app:scripted")), "OK, OK, 3, 1");
    assert!(redis.run("GET other").starts_with("NOPERM"));
    assert!(redis.run(&format!("ACL GETUSER app{number}")).contains("memory=1048576"));
    assert!(redis.call(&["NEXTID"]).integer() > 0);
    assert_eq!(redis.run("AUTH default x;EXISTS other"), "OK, 0");
}

/// Checks level 6: what was put back, and a script with tables as keys. Databases as for level 4.
fn check_safeguards(mut redis: Redis, database: u8) {
    assert_eq!(redis.run(&format!("SELECT {database};GET order")), "OK, 12456789");
    assert_eq!(redis.run("LRANGE returned:list 0 -1;EXISTS moved"), "[a b c], 0");
    assert_eq!(redis.run("ZSCORE returned:zset a"), "1.5");
    assert!(redis.run("XINFO GROUPS returned:stream").contains("pending 0 last-delivered-id 0-0"));
}

#[test]
#[ignore = "long: `make test-long`"]
fn data_directories_open_and_migrate() {
    for level in 2..=6 {
        let mut cluster = Cluster::prepare(&[CLUSTER_ID]);
        unpack(&cluster, level, "data");
        // The second round reads the snapshots that the first has written.
        for _ in 0..2 {
            cluster.start_all();
            cluster.wait_for_all_features();
            cluster.ids().into_iter().for_each(|id| check(&mut cluster.redis(id), 1..150, "!"));
            if level >= 4 {
                check_types(&mut cluster.redis(1), "1");
                check_types(&mut cluster.redis(2), "2");
            }
            if level >= 5 {
                (1..=2).for_each(|number| check_users(cluster.redis(3), number));
            }
            if level >= 6 {
                (1..=2).for_each(|database| check_safeguards(cluster.redis(3), database));
            }
            cluster.kvctl_ok(&["check"]);
            cluster.kvctl_ok(&["compact"]);
            cluster.kill_all();
        }
    }
}

/// Database 1 is in the snapshot, and 2 is in the log.
#[test]
fn types_and_settings_of_redis_8_open() {
    let mut cluster = Cluster::prepare(&[CLUSTER_ID]);
    unpack(&cluster, "6-redis-8", "data");
    cluster.start_all();
    let mut redis = cluster.redis(1);
    for database in 1..=2 {
        assert_eq!(redis.run(&format!("SELECT {database};GET score")), "OK, 0.1");
        assert_eq!(redis.run("ARCOUNT array;ARGET array 4000000000"), "3, far");
        assert_eq!(redis.run("HPEXPIRETIME hash FIELDS 1 field"), "[4102444800000]");
        assert_eq!(redis.run("XPENDING stream group - + 1"), "[[1-0  -1 1]]");
        let stream = redis.run("XINFO STREAM stream");
        assert!(stream.contains("idmp-duration 86400") && stream.contains("iids-added 1"));
    }
    assert_eq!(redis.run("CONFIG GET maxmemory-policy"), "[maxmemory-policy allkeys-lrm]");
    assert_eq!(redis.run("CONFIG GET set-max-listpack-entries"), "[set-max-listpack-entries 7]");
    assert!(redis.run("SET key value").starts_with("READONLY"));
}

#[test]
fn bundles_replay() {
    let mut cluster = Cluster::prepare(&[CLUSTER_ID]);
    unpack(&cluster, "6-bundles", "data");
    cluster.start_all();
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("GET counter;DBSIZE"), "64, 2");
    // What the requests have drawn depends on their positions in their bundles.
    assert_eq!(redis.run("SORT set"), "[2 7 10 14 17 18 25 27 29 34 50 59 61 63 73 78]");
}

#[test]
fn unsettled_deliveries_return_and_outgrown_requests_stay_without_effect() {
    let mut cluster = Cluster::prepare(&[CLUSTER_ID]);
    unpack(&cluster, 7, "data");
    cluster.start_all();
    // Only this node has the snapshot.
    let mut redis = cluster.redis(1);
    eventually("the elements return", || {
        (redis.run("LRANGE in-snapshot 0 -1;LRANGE in-log 0 -1") == "[a b], [a b]").then_some(())
    });
    assert_eq!(redis.run("LRANGE settled 0 -1;DBSIZE"), "[b], 35");
    assert_eq!(redis.run("CONFIG GET blocking-delivery"), "[blocking-delivery at-least-once]");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn backup_restores() {
    for level in 2..=6 {
        let mut cluster = Cluster::prepare(&[]);
        restore(&cluster, &unpack(&cluster, level, "backup"));
        cluster.start_all();
        check(&mut cluster.redis(1), 0..100, "");
        if level >= 4 {
            check_types(&mut cluster.redis(1), "1");
        }
        if level >= 5 {
            check_users(cluster.redis(1), 1);
        }
        if level >= 6 {
            check_safeguards(cluster.redis(1), 1);
        }
    }
}

/// The numbers below 100 are in the snapshots, and the others in the partitions' logs.
fn check_partitions(cluster: &Cluster, keys: usize) {
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("AUTH app secret;DBSIZE"), format!("OK, {keys}"));
    for number in 0..keys {
        assert_eq!(redis.run(&format!("GET key:{number}")), format!("value {number}"));
    }
    assert!(redis.run("SWAPDB 0 1").starts_with("CROSSSLOT"));
    assert_eq!(redis.run("FCALL answer 0;SELECT 3;LRANGE list 0 -1"), "42, OK, [a b]");
    assert_eq!(redis.run("CONFIG GET maxmemory-policy"), "[maxmemory-policy allkeys-lfu]");
    let list = cluster.kvctl_ok(&["partition", "list"]);
    assert!(list.contains("slots 4096-8191") && list.contains("databases 1-15"), "{list}");
}

#[test]
fn partitions_open_and_restore() {
    let prepare = |id| Cluster::prepare_to_grow(1, 1, &[id]);
    let mut cluster = prepare(CLUSTER_ID);
    unpack(&cluster, "6-partitions", "data");
    cluster.start_all();
    check_partitions(&cluster, 150);

    let mut cluster = prepare("cluster_id=6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b");
    restore(&cluster, &unpack(&cluster, "6-partitions", "backup"));
    cluster.start_all();
    check_partitions(&cluster, 100);
}

/// The rack and the pause are in the root's snapshot, and the move is in its log.
#[test]
fn layout_opens_with_each_replica_at_its_node() {
    let mut cluster = Cluster::prepare_to_grow(2, 2, &[CLUSTER_ID]);
    unpack(&cluster, "6-layout", "data");
    cluster.start_all();
    let mut redis = cluster.redis(1);
    for number in 1..=100 {
        assert_eq!(redis.run(&format!("GET key:{number}")), format!("value{number}"));
    }
    assert_eq!([1, 2].map(|id| cluster.node_dir(id).join("group-2").exists()), [false, true]);
    assert!(cluster.kvctl_ok(&["node", "list"]).contains("east"));
    assert!(cluster.kvctl_ok(&["balance", "plan"]).contains("paused"));
}

#[test]
fn journal_completes_the_logs_of_the_partitions() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[CLUSTER_ID]);
    unpack(&cluster, "7-journal", "data");
    assert!(crate::journal::needs_journal(&cluster, 1));
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("GET a;GET b;GET c"), "50, 50, 50");
}

/// Each client has incremented two counters, and copied one to a third partition.
#[test]
fn transactions_in_progress_end_whole_and_repeat_their_random_choices() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[CLUSTER_ID]);
    unpack(&cluster, "7-transactions", "data");
    cluster.start_all();
    let mut redis = cluster.redis(1);
    for tag in ["a", "b", "c"] {
        let keys = String::from_iter((0..16).map(|client| format!(" {{{tag}}}{client}")));
        assert_eq!(redis.run(&format!("MGET{keys}")), "[6 5 6 6 5 5 6 6 5 6 6 5 5 5 5 5]");
    }
    assert_eq!(redis.run("SORT a;SORT b;EXPIRETIME b"), "[2 5 7 8], [2 5 7 8], 4102444800");
}

/// The snapshots have listeners. The logs have the pushes that woke them, and a script that left
/// its partition after its first write.
#[test]
fn scripts_and_waits_across_partitions_replay_with_the_same_result() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[CLUSTER_ID]);
    unpack(&cluster, "7-scripts", "data");
    cluster.start_all();
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("MGET {b}n {c}n;LRANGE a 0 -1;LRANGE b 0 -1"), "[2 2], [z], [y]");
    assert_eq!(redis.run("EVALSHA e63b4b15d229826942f173b90e168fa1be1d4db3 1 {b}n"), "3");
    // A listener of the dead node is still at that key.
    let mut waiter = crate::blocking::block(&cluster, 1, "BLPOP c d 0");
    redis.run("RPUSH d w");
    assert_eq!(waiter.next(), "[d w]");
}

/// Database 1 is in the snapshot, and 2 is in the log. An x86_64 node has computed the digests, so
/// on ARM64 this also shows that paths, powers and a filter's bits come out the same.
#[test]
fn documents_and_filters_replay_with_the_same_result() {
    let mut cluster = Cluster::prepare(&[CLUSTER_ID]);
    unpack(&cluster, "7-modules", "data");
    cluster.start_all();
    let digests = ["522c76ac", "7539f812", "704d9aaf", "f2be8d72"].map(|end| format!("{end:0>40}"));
    for database in [1, 2] {
        let mut redis = cluster.redis(database);
        redis.run(&format!("SELECT {database}"));
        assert_eq!(
            redis.run("JSON.GET small;JSON.GET large $.m1;JSON.OBJLEN large"),
            r#"{"z":1.0,"a":[null,true,-7,18446744073709551615,"é"]}, "#.to_owned()
                + "[[59,0.8122523963562356]], 59"
        );
        assert_eq!(redis.run("BF.CARD filter;BF.MEXISTS filter 0 399 absent"), "400, [1 1 0]");
        assert_eq!(
            redis.run("DEBUG DIGEST-VALUE small large filter tiny"),
            format!("[{}]", digests.join(" "))
        );
    }
}
