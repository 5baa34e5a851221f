//! The backup process over time: retention, compaction, an idle cluster, and a stop.

use std::collections::BTreeSet;

use super::*;
use crate::harness::Reply;

/// Writes and lists the archive, until `count` snapshots have been deleted. Passes each listed
/// period to `check`, with the number of snapshots that have been seen so far.
fn watch_retention(options: &[&str], count: usize, check: impl Fn(&Value, usize)) {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    let archiver =
        archive.start(&cluster, &[OFTEN, &["--snapshot-every", "300ms"], options].concat());
    let first_ms = archive.wait_for_present();
    let (mut redis, mut seen) = (cluster.redis(1), BTreeSet::new());
    eventually("old snapshots and their log are deleted", || {
        redis.run("INCR counter");
        // A listing during deletions may show the oldest snapshot without its log.
        let [period] = <[Value; 1]>::try_from(archive.periods()).ok()?;
        let snapshots = period["snapshots"].as_array().unwrap();
        seen.extend(snapshots.iter().map(|snapshot| number(&snapshot["unix_ms"])));
        check(&period, seen.len());
        let (_, oldest_entry) = entries_of(&archive.objects("log")[0]);
        let is_trimmed = oldest_entry >= number(&period["first_index"]);
        let has_moved = number(&period["from_unix_ms"]) > first_ms;
        (seen.len() >= snapshots.len() + count && is_trimmed && has_moved).then_some(())
    });
    archiver.stop();
    archive.verify();
    archive.refuses(&["--at", &time(first_ms)], "it begins with");
    archive.restore(&["--at", archive.periods()[0]["from"].as_str().unwrap()]);
    assert_eq!(archive.restore(&[]).counter().to_string(), redis.run("GET counter"));
}

#[test]
fn retention_keeps_the_count_of_snapshots() {
    watch_retention(&["--keep-snapshots", "3"], 2, |period, seen| {
        assert!(period["snapshots"].as_array().unwrap().len() >= seen.min(3), "{period}");
    });
}

#[test]
fn retention_keeps_every_moment_of_its_age() {
    watch_retention(&["--keep", "1500ms", "--keep-snapshots", "1"], 2, |period, seen| {
        let span_ms = number(&period["until_unix_ms"]) - number(&period["from_unix_ms"]);
        let is_complete = period["snapshots"].as_array().unwrap().len() == seen;
        assert!(is_complete || span_ms >= 1500, "{period}");
    });
}

#[test]
fn verify_takes_no_deletion_by_the_retention_for_damage() {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    let mut redis = cluster.redis(1);
    // Each snapshot then takes long enough to catch the command before the last one.
    redis.run("SETRANGE large 4000000 x");
    let archiver = archive.start(&cluster, &[OFTEN, &["--snapshot-every", "200ms"]].concat());
    archive.wait_for_present();
    eventually("there are several snapshots", || {
        redis.run("INCR counter");
        (archive.objects("snapshots").len() >= 5).then_some(())
    });
    archiver.stop();

    let downloads = tempfile::tempdir().unwrap();
    let mut command = archive.command(&["verify", "--from", &archive.url()]);
    command.env("TMPDIR", downloads.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut verify = command.spawn().unwrap();
    let has_files = |dir: fs::DirEntry| fs::read_dir(dir.path()).is_ok_and(|it| it.count() > 0);
    while !fs::read_dir(downloads.path()).unwrap().flatten().any(has_files) {
        if verify.try_wait().unwrap().is_some() {
            break;
        }
    }
    let process = Pid::from_raw(verify.id() as i32);
    let _ = kill(process, Signal::SIGSTOP);
    let archiver = archive.start(&cluster, &[OFTEN, &["--keep-snapshots", "2"]].concat());
    eventually("old snapshots are deleted", || {
        (archive.objects("snapshots").len() <= 2).then_some(())
    });
    archiver.stop();
    let _ = kill(process, Signal::SIGCONT);
    let output = verify.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("is intact"), "{output:?}");
}

#[test]
fn frozen_process_delays_no_compaction_and_leaves_a_listed_gap() {
    let (cluster, archive) =
        (Cluster::single_node(&["snapshot_log_bytes=1048576"]), Archive::plain());
    let (mut redis, archiver) = (cluster.redis(1), archive.start(&cluster, OFTEN));
    redis.run("INCR counter");
    let before_ms = archive.wait_for_present();

    archiver.signal(Signal::SIGSTOP);
    let value = "x".repeat(1 << 19);
    let mut write_much = || {
        (0..6).for_each(|_| assert_eq!(redis.call(&["SET", "large", &value]), Reply::ok()));
        cluster.number(1, "applied").unwrap()
    };
    // The response to a last request may have the first entries.
    let lost = write_much();
    write_much();
    cluster.kvctl_ok(&["compact"]);
    assert!(cluster.number(1, "snapshot_index").unwrap() > lost);
    redis.run("INCR counter");
    archiver.signal(Signal::SIGCONT);
    eventually("a new period begins", || archive.periods().into_iter().nth(1));
    let after_ms = archive.wait_for_present();
    redis.run("INCR counter");
    archiver.stop();

    let list = archive.list();
    assert_eq!(archive.verify()["periods"], 2, "{list}");
    let gap = &list["gaps"][0];
    assert_eq!(gap["objects_missing"], false);
    assert!((number(&gap["first_index"])..number(&gap["last_index"])).contains(&lost), "{list}");
    archive.refuses(&["--before", &(lost + 1).to_string()], "it has a gap between");
    archive.refuses(&["--at", &time(number(&gap["from_unix_ms"]) + 1)], "it has a gap between");
    assert_eq!(archive.restore(&["--at", &time(before_ms)]).counter(), 1);
    assert_eq!(archive.restore(&["--at", &time(after_ms)]).counter(), 2);
    assert_eq!(archive.restore(&[]).counter(), 3);
}

#[test]
fn archive_of_an_idle_cluster_advances_without_growing() {
    let (cluster, archive) = (Cluster::single_node(&["compare_interval_ms=0"]), Archive::plain());
    let archiver = archive.start(&cluster, OFTEN);
    let (first_ms, applied) = (archive.wait_for_present(), cluster.number(1, "applied"));
    (0..12).for_each(|_| _ = archive.wait_for_present());
    archiver.stop();
    assert_eq!(cluster.number(1, "applied"), applied, "the backup process writes no entry");
    let objects = [archive.objects("snapshots"), archive.objects("log")].concat();
    assert!(objects.len() <= 4, "{objects:?}");
    assert_eq!(Some(archive.restore(&["--at", &time(first_ms)]).index), applied);
}

#[test]
fn sigterm_stores_the_last_writes() {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::plain());
    let archiver = archive.start(&cluster, &["--log-every", "1h"]);
    eventually("there is a snapshot", || archive.periods().pop());
    assert_eq!(cluster.redis(1).run("INCR counter;INCR counter"), "1, 2");
    archiver.stop();
    assert_eq!(archive.restore(&[]).counter(), 2);
}
