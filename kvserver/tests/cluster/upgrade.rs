//! A large cluster that a release has written is upgraded and split while it serves: one after the
//! other, and both at once.

use std::env;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;

use squall_api::partitions::SplitRequest;

use crate::harness::history::Clients;
use crate::harness::load::Load;
use crate::harness::{Cluster, Reply};

const KEYS: usize = 1_000_000;
/// A split of this many keys outlasts the stop of a node.
const KEYS_IN_SPLITS: usize = 200_000;
const KEYS_PER_PIPELINE: usize = 1_000;

/// For each type of key: the commands that write it, and those that read all of it. `#` stands for
/// the key.
const TYPES: [(&str, &str); 8] = [
    ("SET # value-of-#", "GET #"),
    ("SETBIT # 77 1;PEXPIRE # 86400000", "GET #"),
    ("PFADD # a #", "PFCOUNT #"),
    ("RPUSH # a #", "LRANGE # 0 -1"),
    ("SADD # a #", "SCARD #;SMISMEMBER # a #"),
    ("ZADD # 1 a 2 #;PEXPIRE # 86400000", "ZRANGE # 0 -1 WITHSCORES"),
    ("HSET # a 1 b #;HEXPIRE # 86400 FIELDS 1 a", "HMGET # a b;HPEXPIRETIME # FIELDS 2 a b"),
    (
        "XADD # * field #;XGROUP CREATE # readers 0;XREADGROUP GROUP readers one STREAMS # >",
        "XRANGE # - +;XPENDING # readers",
    ),
];

fn program(variable: &str) -> PathBuf {
    env::var_os(variable).unwrap_or_else(|| panic!("`make test-upgrade` sets {variable}")).into()
}

/// Runs commands for each key at a node, and returns a checksum of each pipeline's replies.
fn for_all_keys(
    cluster: &Cluster,
    node: u64,
    keys: usize,
    lines: impl Fn(usize) -> String,
) -> Vec<u64> {
    let mut redis = cluster.redis(node);
    let run = |first: usize| {
        let mut commands = Vec::new();
        for number in first..first + KEYS_PER_PIPELINE {
            let lines = lines(number % TYPES.len()).replace('#', &format!("stored:{number}"));
            commands.extend(lines.split(';').map(|line| line.split(' ').map(Into::into).collect()));
        }
        let mut checksum = DefaultHasher::new();
        for reply in redis.pipeline(&commands).unwrap() {
            assert!(!matches!(reply, Reply::Error(_) | Reply::Nil), "after key {first}: {reply:?}");
            reply.hash(&mut checksum);
        }
        checksum.finish()
    };
    (0..keys).step_by(KEYS_PER_PIPELINE).map(run).collect()
}

fn checksums(cluster: &Cluster, node: u64, keys: usize) -> Vec<u64> {
    for_all_keys(cluster, node, keys, |kind| format!("{};PEXPIRETIME #;VERSION #", TYPES[kind].1))
}

#[test]
#[ignore = "needs the server of a release: `make test-upgrade`"]
fn million_keys_of_a_release_are_upgraded_and_split_under_load() {
    let mut cluster = Cluster::prepare(&[]);
    cluster.program = program("SQUALL_RELEASED");
    let leader = cluster.start_all();
    cluster.kvctl_ok(&["status", "--wait"]);
    for_all_keys(&cluster, leader, KEYS, |kind| TYPES[kind].0.to_owned());
    assert_eq!(cluster.redis(leader).call(&["DBSIZE"]).integer(), KEYS as i64);
    let written = checksums(&cluster, leader, KEYS);

    let addresses = Vec::from_iter(cluster.ids().iter().map(|id| cluster.redis_address(*id)));
    let (clients, load) = (Clients::start(&addresses), Load::start(&cluster));
    cluster.program = program("SQUALL_CURRENT");
    cluster.node_options = vec!["--workers", "2"];
    for id in cluster.ids() {
        assert_eq!(cluster.stop_node(id).code(), Some(0));
        cluster.start_node(id);
        cluster.kvctl_ok(&["status", "--wait"]);
        load.wait_for_rounds(&cluster.ids(), 10);
    }
    cluster.wait_for_all_features();

    let errors_of_restarts = clients.errors();
    println!("{}", cluster.kvctl_ok(&["database", "split", "0", "--into", "8"]));
    clients.wait_for_operations(500);
    load.wait_for_rounds(&cluster.ids(), 100);
    assert_eq!(clients.errors(), errors_of_restarts);
    println!("{} operations are linearizable", clients.check());
    let record = load.stop();
    record.check(&cluster, &[1]);
    assert!(checksums(&cluster, 2, KEYS) == written, "the split has changed keys");

    cluster.kill_all();
    cluster.start_all();
    record.check(&cluster, &[2]);
    assert!(checksums(&cluster, 3, KEYS) == written, "the restart has changed keys");
    cluster.kvctl_ok(&["check"]);
}

#[test]
#[ignore = "needs the server of a release: `make test-upgrade`"]
fn each_node_is_upgraded_during_a_split_under_load() {
    let mut cluster = Cluster::prepare(&[]);
    cluster.program = program("SQUALL_RELEASED");
    let leader = cluster.start_all();
    cluster.kvctl_ok(&["status", "--wait"]);
    for_all_keys(&cluster, leader, KEYS_IN_SPLITS, |kind| TYPES[kind].0.to_owned());
    let written = checksums(&cluster, leader, KEYS_IN_SPLITS);

    let addresses = Vec::from_iter(cluster.ids().iter().map(|id| cluster.redis_address(*id)));
    let (clients, load) = (Clients::start(&addresses), Load::start(&cluster));
    cluster.program = program("SQUALL_CURRENT");
    let mut count = 1;
    for id in cluster.ids() {
        count *= 2;
        cluster.admin().split(SplitRequest { database: 0, count, force: false }).unwrap();
        assert_eq!(cluster.stop_node(id).code(), Some(0));
        let map = cluster.admin().partition_report(cluster.others(id)[0]).unwrap().map;
        println!("node {id} has stopped in the stage {:?}", map.current().map(|it| it.stage));
        cluster.start_node(id);
        cluster.split("0", &count.to_string());
        cluster.kvctl_ok(&["status", "--wait"]);
        load.wait_for_rounds(&cluster.ids(), 10);
        if id == 1 {
            // Nodes of both releases take part in this split, and none restarts.
            let errors_of_restarts = clients.errors();
            count *= 2;
            cluster.split("0", &count.to_string());
            load.wait_for_rounds(&cluster.ids(), 10);
            assert_eq!(clients.errors(), errors_of_restarts);
        }
    }
    cluster.wait_for_all_features();

    println!("{} operations are linearizable", clients.check());
    load.stop().check(&cluster, &[1]);
    assert!(checksums(&cluster, 2, KEYS_IN_SPLITS) == written, "the splits have changed keys");
    cluster.kvctl_ok(&["check"]);
}
