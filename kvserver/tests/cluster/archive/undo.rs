//! `kvctl backup undo` and `kvctl restore`, with the archive that the configuration file names.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::*;
use crate::harness::Redis;
use crate::operator::json;

pub(super) fn start(archive: &Archive, nodes: usize, settings: &[&str]) -> (Cluster, Archiver) {
    start_at_pace(archive, nodes, settings, OFTEN)
}

/// `pace` has the archiver's options.
pub(super) fn start_at_pace(
    archive: &Archive,
    nodes: usize,
    settings: &[&str],
    pace: &[&str],
) -> (Cluster, Archiver) {
    let key_file = archive.key_file.as_ref().unwrap().display();
    let of_archive = format!("backup_url={}\nbackup_key_file={key_file}", archive.url());
    let mut cluster = Cluster::prepare_to_grow(nodes, nodes, &[settings, &[&of_archive]].concat());
    cluster.start_all();
    cluster.kvctl_ok(&["wait"]);
    let archiver = archive.start(&cluster, pace);
    archive.wait_for_present();
    (cluster, archiver)
}

/// Returns the last entry of a command.
pub(super) fn entry_of(cluster: &Cluster, archive: &Archive, command: &str) -> String {
    archive.wait_for_present();
    let lines = cluster.kvctl(&["backup", "log", "--command", command, "--json"]).stdout;
    let lines = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>();
    lines.last().unwrap().unwrap()["entry"].as_str().unwrap().into()
}

/// An application with counters, a log, a large hash and a queue. Returns the jobs that it took.
fn work(mut redis: Redis, name: &str, rounds: &AtomicU64, is_done: &AtomicBool) -> BTreeSet<u64> {
    let mut taken = BTreeSet::new();
    while !is_done.load(Relaxed) {
        let n = rounds.load(Relaxed);
        let replies = redis.run(&format!(
            "INCR total;SET {name}:{n} 1;RPUSH log:{name} {n};HINCRBY large {name} 1;\
             MULTI;RPUSH jobs:{name} {} {};EXEC;BLPOP jobs:{name} 1",
            2 * n,
            2 * n + 1
        ));
        assert!(!replies.contains("ERR"), "{replies}");
        let job = replies.strip_suffix(']').and_then(|it| it.rsplit(' ').next()?.parse().ok());
        assert!(job.is_none_or(|job| taken.insert(job)), "job {job:?} was taken twice");
        rounds.fetch_add(1, Relaxed);
    }
    taken
}

#[test]
fn undo_has_a_line_in_the_audit_log() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &[crate::audit::ON]);
    cluster.redis(1).run("SET a 1;FLUSHALL");
    cluster.kvctl_ok(&["backup", "undo", &entry_of(&cluster, &archive, "flushall")]);
    crate::audit::expect(&cluster, 1, serde_json::json!({ "event": "import", "outcome": "ok" }));
}

fn undo_under_load(partitions: &str, splits_meanwhile: bool) {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 3, &[partitions]);
    let mut redis = cluster.redis(3);
    (0..40).for_each(|field| {
        drop(redis.call(&["HSET", "large", &field.to_string(), &"x".repeat(9000)]))
    });
    redis.run("SELECT 5;SET timed 1 EX 9000;XADD events 1-1 a b;SELECT 0");
    let (rounds, is_done) = ([AtomicU64::new(0), AtomicU64::new(0)], AtomicBool::new(false));
    let await_rounds = || {
        for count in &rounds {
            let goal = count.load(Relaxed) + 30;
            eventually("the application works", || (count.load(Relaxed) >= goal).then_some(()));
        }
    };
    let (report, taken) = thread::scope(|scope| {
        let workers = [(0, "a"), (1, "b")].map(|(at, name)| {
            let (client, rounds, is_done) = (cluster.redis(at as u64 + 1), &rounds[at], &is_done);
            scope.spawn(move || work(client, name, rounds, is_done))
        });
        let operator = scope.spawn(|| {
            await_rounds();
            assert_eq!(cluster.redis(3).run("FLUSHALL"), "OK");
            await_rounds();
            let entry = entry_of(&cluster, &archive, "flushall");
            if splits_meanwhile {
                cluster.split("0", "2");
            }
            assert!(
                number(&json(&cluster, &["backup", "undo", &entry, "--dry-run"])["added"]) > 50
            );
            assert_eq!(cluster.redis(3).run("EXISTS a:0"), "0");
            let report = json(&cluster, &["backup", "undo", &entry]);
            await_rounds();
            cluster.kvctl_fails(&["backup", "undo", &entry], 1, "is FLUSHALL");
            report
        });
        let report = operator.join();
        is_done.store(true, Relaxed);
        (report.unwrap(), workers.map(|worker| worker.join().unwrap()))
    });
    assert!(number(&report["other_replies"]) > 0, "{report}");
    let rounds = rounds.map(AtomicU64::into_inner);
    assert_eq!(redis.run("GET total"), (rounds[0] + rounds[1]).to_string());
    assert_eq!(redis.run("HLEN large;HSTRLEN large 39"), "42, 9000");
    let numbers = |text: String| -> Vec<u64> {
        text.trim_matches(['[', ']']).split_whitespace().map(|it| it.parse().unwrap()).collect()
    };
    for ((name, rounds), taken) in ["a", "b"].into_iter().zip(rounds).zip(taken) {
        assert_eq!(redis.run(&format!("HGET large {name}")), rounds.to_string());
        assert_eq!(
            numbers(redis.run(&format!("LRANGE log:{name} 0 -1"))),
            Vec::from_iter(0..rounds)
        );
        assert!((0..rounds).all(|n| redis.run(&format!("EXISTS {name}:{n}")) == "1"));
        let left = Vec::from_iter((0..2 * rounds).filter(|job| !taken.contains(job)));
        assert_eq!(numbers(redis.run(&format!("LRANGE jobs:{name} 0 -1"))), left);
    }
    assert_eq!(redis.run("SELECT 5;XLEN events;PERSIST timed;KEYS squall:*"), "OK, 1, 1, []");
    cluster.kvctl_ok(&["check"]);
}

#[test]
fn flush_is_undone_under_load_also_across_a_split() {
    undo_under_load("partitions=1", true);
}

#[test]
fn flush_of_all_partitions_is_undone_from_any_of_its_entries() {
    undo_under_load("partitions=3", false);
}

#[test]
fn undo_omits_only_the_flush_of_a_pipeline_and_names_a_later_one() {
    let archive = Archive::encrypted();
    let (cluster, archiver) = start(&archive, 1, &[]);
    let mut redis = cluster.redis(1);
    redis.run("SET a 1;MULTI;SET b 1;FLUSHDB;SET c 1;EXEC");
    let first = entry_of(&cluster, &archive, "flushdb");
    redis.run("FLUSHALL");
    let second = entry_of(&cluster, &archive, "flushall");
    // The rest comes from the node's log.
    archiver.stop();
    redis.run("SET d 1");
    cluster.kvctl_fails(&["backup", "undo", &first], 1, &format!("entry {second} is a flush too"));
    cluster.kvctl_fails(&["backup", "undo", "999999"], 2, "has no write");
    cluster.kvctl_ok(&["backup", "undo", &second]);
    cluster.kvctl_ok(&["backup", "undo", &first, &second, "--match", "a"]);
    assert_eq!(redis.run("MGET a b c d"), "[1 nil 1 1]");
    cluster.kvctl_ok(&["backup", "undo", &first, &second]);
    assert_eq!(redis.run("MGET a b c d"), "[1 1 1 1]");
}

#[test]
fn one_verb_restores_and_never_stops_inside_a_flush() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &["partitions=4"]);
    let mut redis = cluster.redis(1);
    (0..50).for_each(|n| drop(redis.run(&format!("SET key:{n} 1"))));
    let before_ms = archive.wait_for_present();
    redis.run("FLUSHALL");
    let (entry, file) =
        (entry_of(&cluster, &archive, "flushall"), archive.scratch.path().join("f"));
    let file = file.to_str().unwrap();
    assert_eq!(json(&cluster, &["restore", "--before", &entry, "--out", file])["keys"], 50);
    cluster.kvctl_ok(&["restore", file, "--into-cluster", "--match", "key:1?"]);
    assert_eq!(redis.run("DBSIZE"), "10");
    cluster.kvctl_ok(&["restore", "--at", &time(before_ms), "--into-cluster"]);
    assert_eq!(redis.run("DBSIZE"), "50");

    let new = Cluster::prepare_to_grow(1, 1, &[]);
    let (url, key, dir) = (archive.url(), archive.key_file.as_ref().unwrap(), new.data_dir());
    let (key, dir, mut new) = (key.to_str().unwrap(), dir.to_str().unwrap(), new);
    new.kvctl_ok(&["restore", &url, "--key-file", key, "--before", &entry, "--data-dir", dir]);
    new.start_all();
    assert_eq!(new.redis(1).run("DBSIZE"), "50");
    // Without its key the archive does not open, so this refusal precedes the replay.
    new.kvctl_fails(&["restore", &url, "--data-dir", dir], 2, "is not empty");
}

#[test]
fn lost_partition_comes_from_the_archive_which_then_continues() {
    let archive = Archive::encrypted();
    let (mut cluster, _archiver) = start(&archive, 3, &["partitions=2", "replicas=1"]);
    cluster.redis(1).run("SET page 1");
    archive.wait_for_present();
    let place = json(&cluster, &["partition", "where", "page"]);
    let lost = number(&place["leader"]);
    let overview = cluster.admin().overview().unwrap();
    let groups = overview.partitions.iter().filter(|view| view.leader == Some(lost));
    let groups = Vec::from_iter(groups.map(|view| view.partition.group.to_string()));
    cluster.kill_node(lost);
    cluster
        .wait_for_overview("the root has a leader", |it| it.balancer.is_some_and(|id| id != lost));
    let groups = Vec::from_iter(groups.iter().map(String::as_str));
    let said = cluster.kvctl_ok(&[&["partition", "recover"], &groups[..]].concat());
    assert!(said.contains("1 keys from the archive"), "{said}");
    let said = cluster.kvctl_ok(&["node", "remove", &lost.to_string()]);
    assert!(said.contains("too few voters to lose one"), "{said}");
    assert_eq!(json(&cluster, &["wait"])["can_lose_a_voter"], false);
    let mut redis = cluster.redis(cluster.others(lost)[0]);
    assert_eq!(redis.run("INCR page"), "2");
    archive.wait_for_present();
    redis.run("DEL page");
    let entry = entry_of(&cluster, &archive, "del");
    cluster.kvctl_ok(&["backup", "undo", &entry]);
    assert_eq!(redis.run("GET page"), "2");
    archive.verify();
}

#[test]
fn quota_does_not_cost_the_writes_after_a_flush() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &[]);
    let (mut redis, mut shop) = (cluster.redis(1), cluster.redis(1));
    redis.run("ACL SETUSER shop on >secret ~* +@all memory=1mb");
    shop.run("AUTH shop secret");
    let mut fill = |prefix: &str| {
        (0..9).all(|n| shop.run(&format!("SETRANGE {prefix}{n} 99999 x")) == "100000")
    };
    assert!(fill("old"));
    redis.run("FLUSHALL");
    assert!(fill("new"));
    cluster.kvctl_ok(&["backup", "undo", &entry_of(&cluster, &archive, "flushall")]);
    assert_eq!(redis.run("DBSIZE"), "18");
}

/// Returns once the log has a client's wait for a job.
fn block(cluster: &Cluster, consumer: &mut Redis) {
    consumer.send(b"BLPOP jobs 0\r\n").unwrap();
    let find = || cluster.kvctl(&["backup", "log", "--command", "blpop"]).status.success();
    eventually("the log has the wait", || find().then_some(()));
}

#[test]
fn job_that_one_undo_has_delivered_does_not_return_with_the_next() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &[]);
    let (mut redis, mut consumer) = (cluster.redis(1), cluster.redis(1));
    let [first, second] = ["RPUSH jobs a b c", "RPUSH jobs x y"].map(|push| {
        redis.run(push);
        redis.run("FLUSHDB");
        entry_of(&cluster, &archive, "flushdb")
    });
    block(&cluster, &mut consumer);
    cluster.kvctl_ok(&["backup", "undo", &second]);
    assert_eq!(consumer.next(), "[jobs x]");
    cluster.kvctl_ok(&["backup", "undo", &first, &second]);
    assert_eq!(redis.run("LRANGE jobs 0 -1"), "[a b c y]");
}

#[test]
fn undos_in_different_databases_do_not_concern_each_other() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &[]);
    let mut redis = cluster.redis(1);
    let flushes = [2, 3].map(|database| {
        redis.run(&format!("SELECT {database};SET key {database}"));
        redis.run("FLUSHDB");
        entry_of(&cluster, &archive, "flushdb")
    });
    for flush in flushes.iter().rev() {
        assert!(!cluster.kvctl_ok(&["backup", "undo", flush]).contains("a flush too"));
    }
    assert_eq!(redis.run("GET key;SELECT 2;GET key"), "3, OK, 2");
}

#[test]
fn undone_push_to_a_blocked_consumer_costs_no_later_job() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &[]);
    let (mut redis, mut consumer) = (cluster.redis(1), cluster.redis(1));
    block(&cluster, &mut consumer);
    redis.run("LPUSH jobs bad");
    redis.run("RPUSH jobs good");
    assert_eq!(consumer.next(), "[jobs bad]");
    cluster.kvctl_fails(&["backup", "undo", &entry_of(&cluster, &archive, "lpush")], 1, "");
    assert_eq!(redis.run("LRANGE jobs 0 -1"), "[good]");
}

#[test]
fn undo_asks_for_an_entry_that_was_undone_meanwhile() {
    let archive = Archive::encrypted();
    let (cluster, _archiver) = start(&archive, 1, &[]);
    let mut redis = cluster.redis(1);
    for line in ["MSET key old other 1", "FLUSHALL", "SET key bad"] {
        redis.run(line);
    }
    let [flush, set] = ["flushall", "set"].map(|name| entry_of(&cluster, &archive, name));
    cluster.kvctl_ok(&["backup", "undo", &flush]);
    cluster.kvctl_fails(&["backup", "undo", &set], 2, &format!("entry {flush} was undone since"));
    cluster.kvctl_ok(&["backup", "undo", &flush, &set]);
    assert_eq!(redis.run("MGET key other"), "[old 1]");
}
