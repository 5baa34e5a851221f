//! Strict serializability of transactions over keys without hash tags, at nodes with two workers.

use std::fs;

use squall_test_support::list_append::Operation::{Append, Read};
use squall_test_support::list_append::{Command, Connection, Form, Generator, Reply};

use crate::harness::list_load::ListLoad;
use crate::harness::{Cluster, Redis};

/// Of each form, in each phase of a test.
const SUCCESSES: usize = 10;

fn start(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(settings);
    // With `--workers`, a node would use only one under so light a load.
    cluster.environment.push(("SQUALL_STEADY_WORKERS", "2"));
    cluster.start_all();
    cluster.wait_for_all_features();
    cluster
}

/// Each node is killed, and so each leader.
fn check_through_kills(mut cluster: Cluster) {
    let mut load = ListLoad::start(&cluster, Form::ALL);
    load.wait_for_successes(Form::ALL, SUCCESSES);
    for id in cluster.ids() {
        cluster.kill_node(id);
        load.wait_for_successes(Form::ALL, SUCCESSES);
        cluster.start_node(id);
    }
    load.wait_for_successes(Form::ALL, SUCCESSES);
    load.check(&cluster);
}

#[test]
fn whole_database_is_serializable_through_kills() {
    check_through_kills(start(&[]));
}

#[test]
fn divided_database_is_serializable_through_kills() {
    let cluster = start(&[]);
    cluster.split("0", "4");
    check_through_kills(cluster);
}

#[test]
fn backup_of_a_whole_database_has_one_moment() {
    let mut cluster = start(&[]);
    let (data, file) = (cluster.data_dir(), cluster.data_dir().with_file_name("backup.snap"));
    let (data, file) = (data.to_str().unwrap(), file.to_str().unwrap());
    let mut load = ListLoad::start(&cluster, Form::ALL);
    load.wait_for_successes(Form::ALL, SUCCESSES);
    let before = load.generator.now();
    cluster.kvctl_ok(&["snapshot", "save", file]);
    let after = load.generator.now();
    load.wait_for_successes(Form::ALL, SUCCESSES);
    let history = load.check(&cluster);

    cluster.kill_all();
    fs::remove_dir_all(data).unwrap();
    cluster.write_config_of(3, &["cluster_id=aa0c9a52-35b0-4b2c-9c2e-8a4f6d1b7c33"]);
    cluster.kvctl_ok(&["snapshot", "restore", file, "--data-dir", data]);
    cluster.start_all();
    let cut = load.read_cut(&cluster);
    history.check_cut_within(&cut, before..after).unwrap_or_else(|violation| panic!("{violation}"));
    assert!(history.check_cut_within(&cut, load.generator.now()..load.generator.now()).is_err());
}

/// Divides an `MSET` as a sharding proxy does, and calls `after_part` after each part.
struct Proxy<F> {
    redis: Redis,
    keys_per_part: usize,
    after_part: F,
}

impl<F: FnMut()> Connection for Proxy<F> {
    fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let (multi, mset, exec) = match commands {
            [multi, mset, exec] if mset[0] == "MSET" => (multi, mset, exec),
            _ => return self.redis.exchange(commands),
        };
        let mut replies = None;
        for pairs in mset[1..].chunks(2 * self.keys_per_part) {
            let part = [&mset[..1], pairs].concat();
            replies = self.redis.exchange(&[multi.clone(), part, exec.clone()]);
            (self.after_part)();
        }
        replies
    }
}

#[test]
fn mset_that_is_sent_in_parts_is_rejected() {
    let cluster = start(&[]);
    let check = |keys_per_part| {
        let (generator, mut reader) = (Generator::new(Form::ALL, 0), cluster.redis(2));
        let [a, b] = ["a", "b"].map(|name| format!("text-{name}{keys_per_part}"));
        let reads = vec![Read(a.clone(), Vec::new()), Read(b.clone(), Vec::new())];
        let operations = [reads.clone(), vec![Append(a, 1), Append(b, 2)]].concat();
        let after_part = || _ = generator.run(&mut reader, Form::Mget, reads.clone()).unwrap();
        let mut proxy = Proxy { redis: cluster.redis(1), keys_per_part, after_part };
        generator.run(&mut proxy, Form::WatchedMset, operations).unwrap();
        assert_eq!(generator.successes(Form::WatchedMset), 1);
        generator.finish(&mut proxy).unwrap().unwrap().check()
    };
    assert_eq!(check(2), Ok(()));
    let expected = "cycle of 2 transactions:
  Mget(read text-a1 [1]; read text-b1 []) Done at 2..3
    read-write: reads text-b1 without the append of
  WatchedMset(read text-a1 []; read text-b1 []; append text-a1 1; append text-b1 2) Done at 1..6
    write-read: its append to text-a1 is seen by the first";
    assert_eq!(check(1).unwrap_err(), expected);
}
