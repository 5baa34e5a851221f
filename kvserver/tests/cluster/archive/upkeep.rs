//! The backup process notices what others do to its bucket, and spares it while nothing is written.

use super::*;

#[test]
fn deleted_splits_and_snapshots_are_stored_again() {
    let (cluster, archive) = (Cluster::single_node(&["partitions=2"]), Archive::encrypted());
    let _archiver = archive.start(&cluster, &["--log-every", "20ms"]);
    cluster.kvctl_ok(&["wait"]);
    let mut redis = cluster.redis(1);
    redis.run("SET a 1;SET b 1");
    archive.wait_for_present();
    let snapshot = eventually("partition 2 has a snapshot", || {
        archive.dir.join("snapshots-2").exists().then(|| archive.objects("snapshots-2").pop())?
    });
    fs::write(&snapshot, "overwritten").unwrap();
    archive.objects("splits").iter().for_each(|object| fs::remove_file(object).unwrap());
    eventually("the archive is mended", || {
        redis.run("INCR a");
        let is_replaced = archive.objects("snapshots-2").last() != Some(&snapshot);
        (is_replaced && !archive.objects("splits").is_empty()).then_some(())
    });
    archive.wait_for_present();
    let out = archive.scratch.path().join("restored");
    assert_eq!(archive.json(&["restore", "--out", out.to_str().unwrap()])[0]["keys"], 2);
}

#[test]
fn forged_mark_proves_no_time() {
    let (cluster, archive) = (Cluster::single_node(&[]), Archive::encrypted());
    let archiver = archive.start(&cluster, OFTEN);
    let later_ms = archive.wait_for_present() + 3_600_000;
    archiver.stop();
    let last = archive.objects("log").pop().unwrap();
    let (id, end) = (name_of(&last).split('-').next().unwrap(), entries_of(&last).1);
    fs::copy(&last, last.with_file_name(format!("{id}-{end:020}-{end:020}-{later_ms:020}")))
        .unwrap();
    assert_eq!(archive.refuses(&["--at", &time(later_ms - 1)], "log/"), Some(1));
    assert_fails(&archive.kvctl(&["verify"]), "log/");
}

#[test]
fn idle_archive_stays_current_with_few_uploads_and_takes_the_next_write() {
    let (cluster, archive) = (Cluster::single_node(&["compare_interval_ms=100"]), Archive::plain());
    let _archiver = archive.start(&cluster, &["--log-every", "10ms"]);
    archive.wait_for_present();
    eventually("the nodes know a later time than the objects have", || {
        let reported_ms = cluster.status(1)?["archives"][0]["newest_unix_ms"].as_u64()?;
        let stored_ms = archive.periods().last()?["until_unix_ms"].as_u64()?;
        (reported_ms > stored_ms + 200).then_some(())
    });
    cluster.redis(1).run("INCR counter");
    archive.wait_for_present();
    assert_eq!(archive.restore(&[]).counter(), 1);
}
