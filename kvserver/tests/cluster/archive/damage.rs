//! A damaged archive, a wrong key, a wrong time and a wrong cluster each give a clear error.

use super::*;
use crate::harness::files_below;

const FIRST_ID: &str = "cluster_id=11111111111111111111111111111111";
const SECOND_ID: &str = "cluster_id=22222222222222222222222222222222";

/// Stores one snapshot, and then three increments in three log objects. Returns a time after each.
fn fill(archive: &Archive, cluster: &Cluster) -> [u64; 3] {
    let archiver = archive.start(cluster, OFTEN);
    archive.wait_for_present();
    let times_ms = [(); 3].map(|()| {
        cluster.redis(1).run("INCR counter");
        archive.wait_for_present()
    });
    archiver.stop();
    times_ms
}

/// Returns the log object with the entry that the state at `time_ms` ends with.
fn log_object_at(archive: &Archive, time_ms: u64) -> PathBuf {
    let index = archive.restore(&["--at", &time(time_ms)]).index;
    archive.objects("log").into_iter().find(|object| entries_of(object).1 >= index).unwrap()
}

/// Returns damaged forms of an object.
fn damaged(intact: &[u8], other_object: &Path) -> Vec<Vec<u8>> {
    let (middle, last) = (intact.len() / 2, intact.len() - 1);
    let cut = [0, middle, last].map(|length| intact[..length].to_vec());
    let flipped = [0, middle, last].map(|position| {
        let mut bytes = intact.to_vec();
        bytes[position] ^= 0x10;
        bytes
    });
    [&cut[..], &flipped, &[[intact, b"\0"].concat(), fs::read(other_object).unwrap()]].concat()
}

#[test]
fn missing_cut_or_damaged_object_is_named_and_restores_nothing() {
    for archive in [Archive::plain(), Archive::encrypted()] {
        let [first_ms, second_ms, third_ms] = fill(&archive, &Cluster::single_node(&[]));
        let [first, second] = [first_ms, second_ms].map(|ms| log_object_at(&archive, ms));
        let snapshot = archive.objects("snapshots").remove(0);
        for (object, if_missing) in [(&second, "missing"), (&snapshot, "has no snapshot")] {
            let intact = fs::read(object).unwrap();
            for bytes in damaged(&intact, &first) {
                fs::write(object, bytes).unwrap();
                assert_eq!(archive.refuses(&[], name_of(object)), Some(1));
                assert_fails(&archive.kvctl(&["verify"]), name_of(object));
            }
            fs::remove_file(object).unwrap();
            for point in [&[][..], &["--at", &time(second_ms)], &["--at", &time(third_ms)]] {
                let code = archive.refuses(point, if_missing);
                assert!(code == Some(1) || object == &snapshot);
            }
            assert_fails(&archive.kvctl(&["verify"]), if_missing);
            if object == &second {
                assert_eq!(archive.list()["gaps"][0]["objects_missing"], true);
                let next = (entries_of(&first).1 + 1).to_string();
                assert_eq!(archive.restore(&["--before", &next]).counter(), 1);
            }
            fs::write(object, intact).unwrap();
        }
        archive.verify();
        assert_eq!(archive.restore(&[]).counter(), 3);

        // Nothing shows that the last objects are lost, but their times cannot be restored.
        let is_later = |object: &PathBuf| *object > second;
        archive.objects("log").into_iter().filter(is_later).try_for_each(fs::remove_file).unwrap();
        archive.refuses(&["--at", &time(third_ms)], "cannot restore");
    }
}

#[test]
fn wrong_or_absent_key_neither_reads_nor_writes() {
    let (cluster, plain, encrypted) =
        (Cluster::single_node(&[]), Archive::plain(), Archive::encrypted());
    fill(&plain, &cluster);
    fill(&encrypted, &cluster);
    let other_key = plain.scratch.path().join("other-key");
    fs::write(&other_key, KEY.replace('0', "1")).unwrap();
    for (archive, message) in [
        (Archive::at(&encrypted.dir, Some(&other_key)), "encrypted with another key"),
        (Archive::at(&encrypted.dir, None), "no key was given"),
        (Archive::at(&plain.dir, Some(&other_key)), "not encrypted"),
    ] {
        let before = files_below(&archive.dir);
        assert_eq!(archive.refuses(&[], message), Some(2));
        assert_fails(&archive.kvctl(&["verify"]), message);
        assert_fails(&archive.kvctl(&["log"]), message);
        let list = archive.kvctl(&["list"]);
        assert!(String::from_utf8_lossy(&list.stderr).contains(message), "{list:?}");
        assert_eq!(list.status.success(), archive.key_file.is_none());
        archive.start(&cluster, OFTEN).fails(message);
        assert!(files_below(&archive.dir) == before);
    }

    let mut verify = Archive::at(&encrypted.dir, None).command(&["verify"]);
    verify.args(["--from", &encrypted.url()]).env("SQUALL_BACKUP_KEY", KEY);
    assert!(verify.output().unwrap().status.success());
    assert!(!fs::read_to_string(encrypted.scratch.path().join("run.log")).unwrap().contains(KEY));
}

#[test]
fn only_points_within_the_archive_restore() {
    let archive = Archive::plain();
    archive.refuses(&[], "has no snapshot");
    for (count, time_ms) in (1..).zip(fill(&archive, &Cluster::single_node(&[]))) {
        assert_eq!(archive.restore(&["--at", &time(time_ms)]).counter(), count);
    }
    let period = archive.periods().remove(0);
    let [from_ms, until_ms, first, last] =
        ["from_unix_ms", "until_unix_ms", "first_index", "last_index"]
            .map(|it| number(&period[it]));
    assert_eq!(archive.restore(&["--at", &time(from_ms)]).counter(), 0);
    assert_eq!(archive.restore(&["--at", &time(until_ms)]).counter(), 3);
    assert_eq!(archive.restore(&["--before", &(first + 1).to_string()]).counter(), 0);
    assert_eq!(archive.restore(&["--before", &(last + 1).to_string()]).counter(), 3);
    archive.refuses(&["--at", &time(from_ms - 1)], period["from"].as_str().unwrap());
    archive.refuses(&["--at", &time(until_ms + 1)], period["until"].as_str().unwrap());
    for entry in [0.to_string(), first.to_string(), (last + 2).to_string(), format!("{last}.2")] {
        archive.refuses(&["--before", &entry], "cannot restore");
    }
}

#[test]
fn second_cluster_under_one_prefix_is_refused() {
    let (archive, other) = (Archive::plain(), Archive::plain());
    fill(&archive, &Cluster::single_node(&[FIRST_ID]));
    let (second, before) = (Cluster::single_node(&[SECOND_ID]), files_below(&archive.dir));
    archive.start(&second, OFTEN).fails("a prefix of its own");
    let reported = second.status(1).unwrap()["archives"][0]["failure"].to_string();
    assert!(reported.contains("a prefix of its own"), "{reported}");
    assert!(files_below(&archive.dir) == before);

    // As if both had started at the same moment.
    second.redis(1).run("SET counter 100");
    fill(&other, &second);
    for (file, bytes) in files_below(&other.dir) {
        fs::write(archive.dir.join(file.strip_prefix(&other.dir).unwrap()), bytes).unwrap();
    }
    archive.refuses(&[], "several clusters");
    for (setting, counter) in [(FIRST_ID, 3), (SECOND_ID, 103)] {
        let id = setting.strip_prefix("cluster_id=").unwrap();
        assert_eq!(archive.restore(&["--cluster", id]).counter(), counter);
    }
}

#[test]
fn process_ends_once_another_cluster_has_the_addresses() {
    let (mut cluster, archive) = (Cluster::single_node(&[FIRST_ID]), Archive::plain());
    let mut run = archive.command(&["run", "--to", &archive.url(), "--timeout", "1"]);
    run.args(OFTEN).arg("-f").arg(cluster.config_file());
    let archiver = Archiver::spawn(&mut run, archive.scratch.path());
    archive.wait_for_present();
    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir()).unwrap();
    cluster.write_config("127.0.0.1", &[SECOND_ID]);
    cluster.start_all();
    archiver.fails("wrong cluster id");
}

#[test]
fn cluster_that_was_wiped_does_not_continue_its_archive() {
    const MESSAGE: &str = "an earlier cluster with the same id";
    let (mut cluster, archive) = (Cluster::single_node(&[FIRST_ID]), Archive::plain());
    fill(&archive, &cluster);
    let archiver = archive.start(&cluster, OFTEN);
    archive.wait_for_present();
    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir()).unwrap();
    cluster.start_all();
    archiver.fails(MESSAGE);

    // Its log is shorter than the archive's, and then longer.
    let before = files_below(&archive.dir);
    for _ in 0..2 {
        archive.start(&cluster, OFTEN).fails(MESSAGE);
        assert!(files_below(&archive.dir) == before);
        let mut redis = cluster.redis(1);
        (0..20).for_each(|_| drop(redis.run("INCR counter")));
    }
    assert_eq!(archive.restore(&[]).counter(), 3);
}
