//! An archive follows the groups through splits, and restores all of them to one time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use squall_api::partitions::{Operation, key_slot};

use super::*;

/// The keys `c0`, `c1` and so on. Each quarter of the slots has some.
const COUNTERS: usize = 16;

/// Increments each counter once.
fn count(cluster: &Cluster) {
    let mut redis = cluster.redis(1);
    (0..COUNTERS).for_each(|number| _ = redis.call(&["INCR", &format!("c{number}")]).integer());
}

/// Returns how often it has incremented the counters meanwhile.
fn split_under_load(cluster: &Cluster, partitions: &str) -> u64 {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            let mut rounds = 0;
            while !is_done.load(Relaxed) {
                count(cluster);
                rounds += 1;
            }
            rounds
        });
        let splitter = scope.spawn(|| cluster.split("0", partitions)).join();
        is_done.store(true, Relaxed);
        splitter.and(load.join()).unwrap()
    })
}

/// Returns the counters in a snapshot's scope.
fn counters_in(file: &Path) -> Vec<u64> {
    let options = MachineOptions { hash_key: 0, sessions: SessionLimits::DEFAULT };
    let mut reader = SnapshotReader::open(file).unwrap();
    let mut machine = KvStateMachine::read_snapshot(options, &mut reader).unwrap();
    // A stop before a Commit has its locks, which a cluster drops when it loads the backup.
    machine.settle([]).unwrap();
    let scope = machine.store().placement().partition.scope;
    let keys = (0..COUNTERS).map(|number| format!("c{number}"));
    let get = |key: String| {
        let commands = vec![vec!["GET".into(), key.into()]];
        match &machine.apply(&Proposal { commands, ..Proposal::tick(0) }.encode()).unwrap()[0] {
            squall_kvserver::resp::Reply::Bulk(text) => {
                str::from_utf8(text).unwrap().parse().unwrap()
            }
            _ => 0,
        }
    };
    keys.filter(|key| scope.has(0, key_slot(key.as_bytes()))).map(get).collect()
}

impl Archive {
    /// Returns the number of files, and the counters. Each restore replaces the one before.
    #[track_caller]
    fn restore_counters(&self, point: &[&str]) -> (usize, Vec<u64>) {
        let out = self.restored();
        self.json(&[&["restore", "--out", out.to_str().unwrap()], point].concat());
        let files = match fs::read_dir(&out) {
            Ok(files) => files.map(|file| file.unwrap().path()).collect(),
            Err(_) => vec![out],
        };
        (files.len(), files.iter().flat_map(|file| counters_in(file)).collect())
    }

    fn restored(&self) -> PathBuf {
        self.scratch.path().join("restored")
    }

    #[track_caller]
    fn assert_state_at(&self, time_ms: u64, files: usize, counter: u64) {
        let restored = self.restore_counters(&["--at", &time(time_ms)]);
        assert_eq!(restored, (files, vec![counter; COUNTERS]));
    }

    fn group(&self, group: usize) -> Value {
        self.list()["groups"][group].take()
    }

    fn wait_for_snapshots(&self, groups: &[usize]) {
        let has_one = |group: &usize| self.group(*group)["periods"][0]["snapshots"][0].is_object();
        eventually("each has a snapshot", || groups.iter().all(has_one).then_some(()));
    }
}

#[test]
fn moments_before_across_and_after_splits_restore_and_undo_a_flush() {
    let (cluster, archive) = (Cluster::start_with_all_features(), Archive::encrypted());
    let archiver = archive.start(&cluster, OFTEN);
    count(&cluster);
    let whole_ms = archive.wait_for_present();
    let first = 1 + split_under_load(&cluster, "2");
    let halves_ms = archive.wait_for_present();
    let second = first + split_under_load(&cluster, "4");
    let quarters_ms = archive.wait_for_present();
    assert_eq!(cluster.redis(2).run("FLUSHALL"), "OK");
    let flushed_ms = archive.wait_for_present();
    archive.wait_for_snapshots(&[1, 4, 5, 6, 7]);
    archiver.stop();

    assert_eq!(archive.periods().len(), 1, "{:#}", archive.list());
    archive.assert_state_at(whole_ms, 1, 1);
    archive.assert_state_at(halves_ms, 4, first);
    archive.assert_state_at(quarters_ms, 6, second);
    archive.assert_state_at(flushed_ms, 6, 0);
    for (parent, files, range) in [(0, [1, 4], 1..=first), (2, [4, 5], first..=second)] {
        let seal_ms = number(&archive.group(parent)["split"]["unix_ms"]);
        let [before, after] =
            [seal_ms - 1, seal_ms].map(|ms| archive.restore_counters(&["--at", &time(ms)]));
        assert_eq!([before.0, after.0], files);
        assert!(before.1.iter().sum::<u64>() <= after.1.iter().sum());
        let counters = [before.1, after.1].concat();
        assert!(counters.len() == 2 * COUNTERS && counters.iter().all(|it| range.contains(it)));
    }
    // The replay from the parents has confirmed the first snapshot of each partition.
    assert!(number(&archive.verify()["compared_snapshots"]) >= 5);

    let flushes = archive.json(&["log", "--command", "flushall"]);
    assert_eq!(flushes.len(), 1);
    let before = ["--before", flushes[0]["entry"].as_str().unwrap()];
    assert_eq!(archive.restore_counters(&before), (6, vec![second; COUNTERS]));
    archive.refuses(&["--before", "9:1"], "no group 9");
    archive.refuses(&["--before", "4:99999999"], "no write 4:99999999");

    // The parents' logs yield the same states.
    (1..8).for_each(|group| _ = fs::remove_dir_all(archive.dir.join(format!("snapshots-{group}"))));
    archive.assert_state_at(quarters_ms, 6, second);
    fs::remove_dir_all(archive.dir.join("splits")).unwrap();
    assert_eq!(archive.refuses(&[], "group 0 has split"), Some(1));
    assert_fails(&archive.kvctl(&["verify"]), "group 0 has split");

    cluster.kvctl_ok(&["backup", "bring-back", archive.restored().to_str().unwrap()]);
    for key in (0..COUNTERS).map(|number| format!("c{number}")) {
        assert_eq!(cluster.redis(3).call(&["GET", &key]).text(), second.to_string());
    }
}

#[test]
fn split_while_the_process_is_down_leaves_a_gap_only_if_the_log_is_gone() {
    let (mut cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    cluster.split("0", "2");
    let is_deleted = |cluster: &Cluster, group| {
        (!cluster.node_dir(1).join(format!("group-{group}")).exists()).then_some(())
    };
    let archiver = archive.start(&cluster, OFTEN);
    archive.wait_for_present();
    drop(archiver);
    count(&cluster);
    cluster.split("0", "4");
    eventually("the parents are deleted", || is_deleted(&cluster, 3));
    count(&cluster);

    let archiver = archive.start(&cluster, OFTEN);
    let quarters_ms = archive.wait_for_present();
    assert_eq!(archive.periods().len(), 1, "{:#}", archive.list());
    archive.assert_state_at(number(&archive.group(2)["split"]["unix_ms"]), 5, 1);
    archive.assert_state_at(quarters_ms, 6, 2);
    archiver.stop();

    count(&cluster);
    cluster.split("0", "8");
    eventually("the parents are deleted", || is_deleted(&cluster, 7));
    // The last entries of the parents were only in memory.
    cluster.kill_all();
    cluster.start_all();
    let archiver = archive.start(&cluster, OFTEN);
    let eighths_ms = archive.wait_for_present();
    let reported_ms = || cluster.status(1)?["archives"][0]["newest_unix_ms"].as_u64();
    eventually("the node knows the time", || reported_ms().filter(|ms| *ms >= eighths_ms));
    archiver.stop();
    assert_eq!(archive.periods().len(), 2, "{:#}", archive.list());
    let gap_ms = number(&archive.list()["gaps"][0]["until_unix_ms"]) - 1;
    archive.refuses(&["--at", &time(gap_ms)], "cannot restore");
    archive.assert_state_at(quarters_ms, 6, 2);
    assert_eq!(archive.restore_counters(&[]), (10, vec![3; COUNTERS]));
    archive.verify();
}

#[test]
fn cluster_that_is_restored_with_other_group_numbers_gets_its_own_archive() {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    cluster.split("0", "2");
    cluster.split("0", "4");
    count(&cluster);
    let archiver = archive.start(&cluster, OFTEN);
    archive.wait_for_present();
    archiver.stop();
    assert_eq!(archive.restore_counters(&[]), (6, vec![1; COUNTERS]));
    drop(cluster);

    let new_id = format!("cluster_id={}", "3".repeat(32));
    let mut cluster = Cluster::prepare_to_grow(1, 1, &[&new_id]);
    let paths = [archive.restored(), cluster.data_dir()];
    let [backup, data] = paths.each_ref().map(|path| path.to_str().unwrap());
    cluster.kvctl_ok(&["snapshot", "restore", backup, "--data-dir", data]);
    cluster.start_all();
    let archive = Archive::plain();
    let archiver = archive.start(&cluster, OFTEN);
    count(&cluster);
    let quarters_ms = archive.wait_for_present();
    cluster.split("0", "8");
    count(&cluster);
    archive.wait_for_present();
    archiver.stop();
    archive.assert_state_at(quarters_ms, 6, 2);
    assert_eq!(archive.restore_counters(&[]), (10, vec![3; COUNTERS]));
    archive.verify();
}

#[test]
fn retired_groups_age_out_and_the_slowest_group_ends_the_archive() {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    let options = [OFTEN, &["--snapshot-every", "500ms", "--keep-snapshots", "2"]].concat();
    let archiver = archive.start(&cluster, &options);
    count(&cluster);
    let whole_ms = archive.wait_for_present();
    cluster.split("0", "2");
    archive.wait_for_present();
    cluster.split("0", "4");
    eventually("the parents' objects are deleted", || {
        let is_gone = ["log-2", "log-3"].iter().all(|folder| archive.objects(folder).is_empty());
        (is_gone && archive.periods().first()?["from_unix_ms"].as_u64()? > whole_ms).then_some(())
    });
    archiver.stop();
    archive.refuses(&["--at", &time(whole_ms)], "cannot restore");
    archive.verify();

    let archiver = archive.start(&cluster, OFTEN);
    count(&cluster);
    archive.wait_for_present();
    count(&cluster);
    archive.wait_for_present();
    archiver.stop();
    assert_eq!(archive.restore_counters(&[]), (6, vec![3; COUNTERS]));

    // Group 1, which has no counter, stays behind.
    let early_log = crate::harness::files_below(&archive.dir.join("log-1"));
    let archiver = archive.start(&cluster, OFTEN);
    archive.wait_for_present();
    count(&cluster);
    archiver.stop();
    archive.objects("log-1").into_iter().try_for_each(fs::remove_file).unwrap();
    early_log.into_iter().try_for_each(|(file, bytes)| fs::write(file, bytes)).unwrap();
    let until_ms = number(&archive.periods().last().unwrap()["until_unix_ms"]);
    archive.refuses(&["--at", &time(until_ms + 1)], "cannot restore");
    assert_eq!(archive.restore_counters(&[]), (6, vec![3; COUNTERS]));
    assert_eq!(archive.restore_counters(&["--uneven"]), (6, vec![4; COUNTERS]));
}

#[test]
fn retention_keeps_the_last_time_of_a_partition_that_is_lost() {
    let settings = ["partitions=2", "replicas=1"];
    let (mut cluster, archive) = (Cluster::prepare(&settings), Archive::plain());
    cluster.start_all();
    cluster.wait_for_balance();
    let options = [OFTEN, &["--snapshot-every", "200ms", "--keep-snapshots", "1"]].concat();
    let _archiver = archive.start(&cluster, &options);
    count(&cluster);
    archive.wait_for_present();

    let partitions = cluster.admin().overview().unwrap().partitions;
    let lost = partitions[0].seats[0].node;
    let other = partitions.iter().find(|view| view.seats[0].node != lost).unwrap().partition.group;
    cluster.kill_node(lost);
    let mut snapshots = BTreeSet::new();
    eventually("another partition has stored several more snapshots", || {
        snapshots.extend(archive.objects(&format!("snapshots-{other}")));
        (snapshots.len() > 8).then_some(())
    });
    assert_eq!(archive.restore_counters(&[]), (4, vec![1; COUNTERS]));
}

#[test]
fn partitions_are_found_and_followed_at_whichever_node_has_them() {
    let settings = ["partitions=2", "replicas=1"];
    let (mut cluster, archive) = (Cluster::prepare(&settings), Archive::plain());
    cluster.start_all();
    cluster.wait_for_balance();
    cluster.admin().operate(Operation::Pause).unwrap();
    // No node has the children of both halves, so none knows all splits.
    cluster.split("0", "4");
    let archiver = archive.start(&cluster, OFTEN);
    count(&cluster);
    let before_ms = archive.wait_for_present();

    // The only replica moves, so the new one has another disk, and its log begins with a snapshot.
    let view = cluster.admin().overview().unwrap().partitions.remove(0);
    let (group, from) = (view.partition.group, view.seats[0].node);
    cluster.admin().operate(Operation::Move { group, from, to: from % 3 + 1 }).unwrap();
    let mut rounds = 1;
    eventually("the old replica is deleted", || {
        count(&cluster);
        rounds += 1;
        (!cluster.node_dir(from).join(format!("group-{group}")).exists()).then_some(())
    });
    let after_ms = archive.wait_for_present();
    archiver.stop();
    assert_eq!(archive.periods().len(), 1, "{:#}", archive.list());
    archive.assert_state_at(before_ms, 6, 1);
    archive.assert_state_at(after_ms, 6, rounds);

    // While the process is down, a move leaves a gap at most.
    count(&cluster);
    cluster.admin().operate(Operation::Move { group, from: from % 3 + 1, to: from }).unwrap();
    let left = cluster.node_dir(from % 3 + 1).join(format!("group-{group}"));
    eventually("the old replica is deleted", || (!left.exists()).then_some(()));
    let archiver = archive.start(&cluster, OFTEN);
    let returned_ms = archive.wait_for_present();
    archiver.stop();
    archive.assert_state_at(returned_ms, 6, rounds + 1);
    archive.verify();
}
