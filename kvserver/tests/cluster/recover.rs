//! The procedures of `kvserver recover`: a lost majority, and an entry that stops every node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::bundles::together;
use crate::harness::{Cluster, KVSERVER, eventually, files_below, is_alive};

const NEW_ID: &str = "cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33";

/// Moves the data of a stopped cluster aside, and returns the directory of node `id` there.
pub fn set_aside(cluster: &Cluster, id: u64) -> PathBuf {
    let old = cluster.data_dir().with_file_name("old");
    fs::rename(cluster.data_dir(), &old).unwrap();
    old.join(format!("node-{id}"))
}

/// Runs `kvserver recover`, checks its exit code, and returns both of its outputs.
#[track_caller]
pub fn recover(cluster: &Cluster, code: i32, dir: &Path, options: &[&str]) -> String {
    let Output { status, stdout, stderr } =
        cluster.kvserver(&["recover"]).arg(dir).args(options).output().unwrap();
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(code), "{text}");
    text
}

/// Returns the index in the first line `entry INDEX: COMMANDS` with these commands.
#[track_caller]
pub fn index_of<'a>(commands: &str, list: &'a str) -> &'a str {
    let index = |line: &'a str| line.strip_prefix("entry ")?.strip_suffix(commands);
    let found = list.lines().find_map(index);
    found.unwrap_or_else(|| panic!("no {commands} in {list}")).trim_end_matches(": ")
}

#[test]
fn survivor_becomes_a_new_cluster_that_rejects_the_old_nodes() {
    let mut cluster = Cluster::start_with_all_features();
    let survivor = cluster.wait_for_leader() % 3 + 1;
    let mut redis = cluster.redis(survivor);
    assert_eq!(redis.run("RPUSH jobs in-snapshot"), "1");
    cluster.kvctl_ok(&["compact"]);
    let script = "return redis.call('RPUSH', KEYS[1], 'in-log')";
    assert_eq!(redis.call(&["EVAL", script, "1", "jobs"]).integer(), 2);
    cluster.wait_until_replicas_agree();
    let running = recover(&cluster, 2, &cluster.node_dir(survivor), &["--dry-run"]);
    assert!(running.contains("is running"), "{running}");
    cluster.kill_all();

    let same_id = recover(&cluster, 2, &cluster.node_dir(survivor), &[]);
    assert!(same_id.contains("put cluster_id="), "{same_id}");
    let old_config = cluster.config_file().with_file_name("old.conf");
    fs::copy(cluster.config_file(), &old_config).unwrap();
    cluster.write_config("127.0.0.1", &[NEW_ID]);
    let in_place = recover(&cluster, 2, &cluster.node_dir(survivor), &[]);
    assert!(in_place.contains("is never overwritten"), "{in_place}");

    let old = set_aside(&cluster, survivor);
    let before = files_below(&old);
    let report = recover(&cluster, 0, &old, &["--id", "1"]);
    assert!(report.contains("Recovered 1 keys") && report.contains("May be lost"), "{report}");
    assert!(files_below(&old) == before, "the old directory has changed");
    let data = cluster.data_dir();
    let backup = data.join("recovered.snap");
    let (backup, data) = (backup.to_str().unwrap(), data.to_str().unwrap());
    cluster.kvctl_ok(&["snapshot", "restore", backup, "--data-dir", data, "--id", "2"]);
    cluster.start_node(1);
    cluster.start_node(2);
    assert_eq!(cluster.redis(2).run("RPUSH jobs new"), "3");

    // The old node 3 returns at the address of the new one, with its own file and data.
    fs::rename(old.with_file_name("node-3"), cluster.node_dir(3)).unwrap();
    let (new_config, mut redis) = (fs::read(cluster.config_file()).unwrap(), cluster.redis(1));
    fs::copy(&old_config, cluster.config_file()).unwrap();
    cluster.start_node(3);
    eventually("the old node finds no peer", || {
        cluster.log("node-3").contains("site takeover").then_some(())
    });
    assert_eq!(redis.run("LRANGE jobs 0 -1"), "[in-snapshot in-log new]");
    cluster.kill_node(3);
    fs::write(cluster.config_file(), new_config).unwrap();
    assert_eq!(cluster.run_node_to_exit(3).0, Some(2), "old data under the new id");
}

#[test]
fn entry_that_exhausts_memory_is_found_and_left_out() {
    const CAP: [&str; 3] = ["prlimit", "--data=500000000", "--core=0"];
    const LARGE_VALUES: &str = "value_bytes_max=536870912";
    let start_capped = |cluster: &mut Cluster| {
        cluster.ids().into_iter().for_each(|id| cluster.start_node_under(id, &CAP));
    };
    let mut cluster = Cluster::prepare(&[LARGE_VALUES]);
    start_capped(&mut cluster);
    cluster.wait_for_all_features();
    let leader = cluster.wait_for_leader();
    let mut redis = cluster.redis(leader);
    assert_eq!(redis.run("HSET before a 1"), "1");
    redis.send(b"SETRANGE large 536000000 x\r\n").unwrap();
    assert_eq!(cluster.wait_for_node(leader).code(), None, "it aborts");
    // A restart does not help: the entry is committed, so no node serves without applying it.
    cluster.start_node_under(leader, &CAP);
    eventually("a majority has aborted", || {
        let is_dead = |id: &u64| !is_alive(cluster.pid(*id));
        (cluster.ids().into_iter().filter(is_dead).count() >= 2).then_some(())
    });
    cluster.kill_all();

    let old = set_aside(&cluster, leader);
    let mut find = Command::new(CAP[0]);
    find.args(&CAP[1..]).args([KVSERVER, "recover", "--dry-run", "--list"]).arg(&old);
    let found = find.output().unwrap();
    assert_eq!(found.status.code(), None, "{found:?}");
    let list = String::from_utf8(found.stdout).unwrap();
    let index = index_of("SETRANGE large", list.lines().last().unwrap());

    cluster.write_config("127.0.0.1", &[LARGE_VALUES, NEW_ID]);
    let report = recover(&cluster, 0, &old, &["--skip", index]);
    assert!(report.contains(&format!("Left out: entry {index}: SETRANGE large")), "{report}");
    start_capped(&mut cluster);
    assert_eq!(cluster.redis(2).run("HSET before b 2; HLEN before; EXISTS large"), "1, 2, 0");
}

#[test]
fn entries_are_left_out_one_by_one_or_from_an_index_on() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    cluster.start_all();
    let mut redis = cluster.redis(1);
    redis.run("SET a 1");
    cluster.kvctl_ok(&["compact"]);
    for line in ["SET b 1", "FLUSHALL", "SET c 1"] {
        assert_eq!(redis.run(line), "OK");
    }
    cluster.kill_all();
    let old = set_aside(&cluster, 1);
    let list = recover(&cluster, 0, &old, &["--dry-run", "--list"]);
    let flush = index_of("FLUSHALL", &list);
    for (options, code, expected) in [
        (["--skip", flush], 0, "Recovered 3 keys"),
        (["--stop-before", flush], 0, "Recovered 2 keys"),
        (["--stop-before", "7.2"], 2, "use --stop-before 7 to leave out its whole entry"),
        (["--stop-before", "1"], 2, "give an entry from 2 on"),
        (["--skip", "1000000"], 2, "there is no entry 1000000"),
    ] {
        let report = recover(&cluster, code, &old, &[&options[..], &["--dry-run"]].concat());
        assert!(report.contains(expected), "{report}");
    }
    assert!(!cluster.data_dir().exists());
}

#[test]
fn one_request_of_a_shared_entry_is_left_out() {
    let mut cluster = Cluster::single_node(&[]);
    let mut clients = Vec::from_iter((0..16).map(|_| cluster.redis(1)));
    for round in 0..5 {
        together(&cluster, 1, &mut clients, |client| format!("SET {round}:{client} 1"));
    }
    cluster.kill_all();
    let old = set_aside(&cluster, 1);
    let list = recover(&cluster, 0, &old, &["--dry-run", "--list"]);
    let is_second_write = |line: &&str| line.contains(".2: SET");
    let line = list.lines().find(is_second_write).unwrap_or_else(|| panic!("{list}"));
    let (place, _) = line.trim_start_matches("entry ").split_once(':').unwrap();
    let report = recover(&cluster, 0, &old, &["--dry-run", "--skip", place]);
    assert!(report.contains("Recovered 79 keys") && report.contains(line), "{report}");
    let openers = list.lines().filter_map(|line| line.strip_suffix(": no command"));
    let openers = Vec::from_iter(openers.map(|line| line.trim_start_matches("entry "))).join(",");
    let report = recover(&cluster, 0, &old, &["--dry-run", "--skip", &openers]);
    assert!(report.contains("Recovered 80 keys"), "{report}");
    let absent = recover(&cluster, 2, &old, &["--dry-run", "--skip", &format!("{place}00")]);
    assert!(absent.contains("the requests of that entry end with"), "{absent}");
}

#[test]
fn damaged_log_is_recovered_up_to_the_damage_and_says_so() {
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[]);
    cluster.start_all();
    let mut redis = cluster.redis(1);
    redis.run("SET a 1");
    cluster.kvctl_ok(&["compact"]);
    for line in ["SET b this-value-rots", "SET c 1"] {
        assert_eq!(redis.run(line), "OK");
    }
    cluster.stop_node(1);
    let old = set_aside(&cluster, 1);
    for (path, mut bytes) in files_below(&old.join("wal")) {
        if let Some(at) = memchr::memmem::find(&bytes, b"this-value-rots") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    let before = files_below(&old);
    let report = recover(&cluster, 0, &old, &["--dry-run"]);
    assert!(report.contains("Recovered 1 keys") && report.contains("is damaged at"), "{report}");
    assert!(files_below(&old) == before, "the log was repaired in place");
}
