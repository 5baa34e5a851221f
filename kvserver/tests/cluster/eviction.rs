//! Eviction: the leader chooses by the use on all nodes, and all replicas delete the same keys.

use std::time::Duration;

use crate::harness::{Cluster, Redis, Reply, eventually};

/// Writes keys of 4 KB each. The limit holds about 200.
fn write(redis: &mut Redis, prefix: &str, count: usize, options: &str) -> String {
    let set = |number| format!("SET {prefix}:{number} {} {options}", "x".repeat(4000));
    redis.run(&Vec::from_iter((0..count).map(set)).join(";"))
}

fn count(redis: &mut Redis, prefix: &str) -> usize {
    redis.run(&format!("KEYS {prefix}*")).matches(prefix).count()
}

fn reset(redis: &mut Redis, policy: &str) {
    let commands = format!("FLUSHALL;CONFIG SET maxmemory 1100k maxmemory-policy {policy}");
    assert_eq!(redis.run(&commands), "OK, OK");
}

#[test]
#[ignore = "long: `make test-long`"]
fn keys_that_a_follower_reads_survive() {
    let cluster = Cluster::start_with_all_features();
    cluster.make_leader(1);
    let (writer, reader) = (&mut cluster.redis(2), &mut cluster.redis(3));
    let touch = String::from_iter((0..20).map(|number| format!(" hot:{number}"))).repeat(30);
    for policy in ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"] {
        reset(writer, policy);
        write(writer, "hot", 20, "EX 1000");
        for round in 0..15 {
            reader.run(&format!("TOUCH{touch}"));
            assert!(!write(writer, &format!("{policy}{round}"), 40, "EX 1000").contains("OOM"));
            // Times of use have a resolution of 125 ms.
            std::thread::sleep(Duration::from_millis(130));
        }
        // A random choice would leave about 3.
        assert!(count(reader, "hot") >= 17, "{policy}: {}", count(reader, "hot"));
        assert!((100..260).contains(&count(reader, policy)), "{policy}");
    }
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn lrm_spares_the_keys_that_were_written_last() {
    let cluster = Cluster::start_with_all_features();
    let redis = &mut cluster.redis(1);
    reset(redis, "allkeys-lrm");
    for round in 0..12 {
        write(redis, "fresh", 20, "");
        write(redis, &format!("old{round}"), 40, "");
    }
    // A random choice would take about 4 in the last round.
    assert!(count(redis, "fresh") >= 19 && count(redis, "old0") < 10);
}

#[test]
fn lrm_waits_for_the_upgrade() {
    let cluster = Cluster::start(&["feature_level_max=5"]);
    let mut redis = cluster.redis(1);
    let change = "CONFIG SET maxmemory-policy ALLKEYS-LRM";
    assert!(redis.run(change).starts_with("ERR"));
    assert!(redis.run(&format!("MULTI;{change};EXEC")).starts_with("OK, QUEUED, ERR"));
    assert_eq!(redis.run("CONFIG GET maxmemory-policy"), "[maxmemory-policy noeviction]");
}

#[test]
fn volatile_policies_spare_keys_without_an_expiry() {
    let cluster = Cluster::start_with_all_features();
    let redis = &mut cluster.redis(1);
    for policy in ["volatile-ttl", "volatile-random", "volatile-lru", "volatile-lfu"] {
        reset(redis, policy);
        write(redis, "late", 50, "EX 9000");
        write(redis, "soon", 100, "EX 1000");
        write(redis, "kept", 100, "");
        assert_eq!(redis.run("MULTI;SET a 1;EXEC"), "OK, QUEUED, [OK]");
        assert!(count(redis, "soon") < 100);
        assert!(policy != "volatile-ttl" || count(redis, "late") == 50);
        write(redis, "more", 150, "");
        eventually("the store is full", || redis.run("SET a 1").starts_with("OOM").then_some(()));
        assert_eq!(["kept", "soon", "late"].map(|prefix| count(redis, prefix)), [100, 0, 0]);
    }
}

#[test]
fn new_leader_evicts_without_a_write_when_the_limit_falls() {
    let mut cluster = Cluster::start_with_all_features();
    cluster.make_leader(1);
    let redis = &mut cluster.redis(2);
    reset(redis, "allkeys-random");
    redis.run("SELECT 5");
    write(redis, "key", 150, "");
    cluster.kill_node(1);
    cluster.wait_for_other_leader(1);
    assert_eq!(redis.run("CONFIG SET maxmemory 470k"), "OK");
    eventually("keys are evicted", || {
        let left = count(redis, "key");
        let is_counted =
            redis.run("INFO stats").contains(&format!("evicted_keys:{}\r", 150 - left));
        ((45..=50).contains(&left) && is_counted).then_some(())
    });
}

/// Each policy has a reason to keep the keys of database 1, except that by chance.
#[test]
#[ignore = "long: `make test-long`"]
fn small_partition_keeps_what_one_group_would_keep() {
    let cluster = Cluster::start(&["partitions=4"]);
    let (pages, sessions) = (&mut cluster.redis(1), &mut cluster.redis(2));
    sessions.run("SELECT 1");
    let touch = String::from_iter((0..20).map(|number| format!(" hot:{number}"))).repeat(30);
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-lrm", "volatile-ttl", "allkeys-random"] {
        reset(pages, policy);
        write(pages, "old", 200, "EX 1000");
        std::thread::sleep(Duration::from_millis(600));
        write(sessions, "hot", 20, "EX 2000");
        for round in 0..10 {
            sessions.run(&format!("TOUCH{touch}"));
            assert!(!write(pages, &format!("new{round}"), 6, "EX 1000").contains("OOM"));
            std::thread::sleep(Duration::from_millis(130));
        }
        let (old, hot) = (count(pages, "old"), count(sessions, "hot"));
        let hot_min = if policy == "allkeys-random" { 6 } else { 19 };
        assert!(old < 170 && hot >= hot_min, "{policy}: {old} old keys, {hot} hot ones");
    }
}

#[test]
fn writers_that_come_together_stay_near_the_limit() {
    const LIMIT: usize = 2_000_000;
    const SIZE: usize = 100_000;
    let whole = format!("SET KEY {}", "x".repeat(50_000));
    let short = format!("SETRANGE KEY {SIZE} x");
    for (partitions, command, size) in
        [(1, &whole, 50_000), (4, &whole, 50_000), (1, &short, SIZE), (4, &short, SIZE)]
    {
        let cluster = Cluster::start(&[&format!("partitions={partitions}")]);
        cluster.wait_for_all_features();
        assert_eq!(cluster.redis(1).run(&format!("CONFIG SET maxmemory {LIMIT}")), "OK");
        let mut clients = Vec::from_iter((0..120).map(|number| cluster.redis(number % 3 + 1)));
        // A sixteenth, and one command for each partition.
        let bytes_max = LIMIT + LIMIT / 16 + partitions * size;
        for round in 0..5 {
            assert_eq!(clients[0].run("FLUSHALL"), "OK");
            for (number, client) in clients.iter_mut().enumerate() {
                client.send(command.replace("KEY", &number.to_string()).as_bytes()).unwrap();
            }
            clients.iter_mut().for_each(|client| client.send(b"\r\n").unwrap());
            let stored =
                clients.iter_mut().map(Redis::next).filter(|it| !it.starts_with("OOM")).count();
            // A leader may see the flush of another partition late.
            let bytes_min = if round == 0 { LIMIT / 2 } else { 0 };
            assert!((bytes_min..=bytes_max).contains(&(stored * size)), "{partitions}: {stored}");
        }

        let redis = &mut clients[0];
        assert_eq!(redis.run("FLUSHALL;CONFIG SET maxmemory-policy allkeys-random"), "OK, OK");
        let line = |number| command.replace("KEY", &format!("{{tag}}{number}"));
        let pipeline = (0..120).map(|it| line(it).split(' ').map(Into::into).collect());
        let replies = redis.pipeline(&Vec::from_iter(pipeline)).unwrap();
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
        let stored = count(redis, "{tag}");
        assert!(stored * size < LIMIT * 3 / 2, "{partitions}: {stored} after a pipeline");
    }
}
