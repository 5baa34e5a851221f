//! Groups whose applied entries are only on disk.

use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;

use crate::cluster::{Cluster, wait_for};

fn commands() -> Vec<String> {
    (0..60).map(|number| format!("{number:5000}")).collect()
}

/// Returns a cluster whose logs have several segments, and a stopped member that lacks them.
fn with_lagging_member() -> (Cluster, u64) {
    let mut cluster = Cluster::tuned(3, |config| {
        (config.log_keep_bytes, config.log_keep_lagging_bytes) = (0, 0);
        config.raft.election_ticks = 100;
    });
    cluster.leader();
    cluster.converge();
    let lagging = cluster.leader() % 3 + 1;
    cluster.stop(lagging);
    commands().iter().for_each(|command| cluster.propose(command));
    for id in cluster.ids() {
        wait_for("free memory", || cluster.node(id).status().filter(|it| it.raft.log_bytes == 0));
    }
    (cluster, lagging)
}

fn state_of(cluster: &Cluster, id: u64) -> Vec<String> {
    cluster.converge();
    let (sender, state) = std::sync::mpsc::channel();
    cluster.node(id).read_at(0, (), move |list| sender.send(list).unwrap());
    state.recv().unwrap().unwrap()
}

#[test]
fn member_catches_up_from_the_leaders_disk_and_replays_its_own() {
    let (mut cluster, lagging) = with_lagging_member();
    for _ in 0..2 {
        cluster.start(lagging);
        assert!(state_of(&cluster, lagging) == commands());
        cluster.kill(lagging);
    }
    assert_eq!(cluster.links.snapshots_delivered.load(Ordering::SeqCst), 0);
    assert!(cluster.storage(lagging).unwrap().recovered.entries.len() < 30);
}

#[test]
fn compaction_keeps_the_entries_of_a_member_until_it_has_them() {
    let (mut cluster, lagging) = with_lagging_member();
    let leader = cluster.node(cluster.leader());
    let snapshot = leader.take_snapshot().unwrap();
    cluster.start(lagging);
    assert!(state_of(&cluster, lagging) == commands());
    assert_eq!(cluster.links.snapshots_delivered.load(Ordering::SeqCst), 0);
    wait_for("free space", || {
        leader
            .status()
            .filter(|it| it.raft.first_index > snapshot.index && it.log_disk_bytes < 70_000)
    });
}

#[test]
fn member_gets_a_new_snapshot_in_the_place_of_damaged_entries() {
    let (mut cluster, lagging) = with_lagging_member();
    let leader = cluster.leader();
    let segment = cluster.dir(leader).join("wal/00000000000000000002.wal");
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(b"damage", 10_000).and_then(|()| file.sync_all()).unwrap();
    cluster.start(lagging);
    assert!(state_of(&cluster, lagging) == commands());
    assert!(cluster.node(lagging).status().unwrap().raft.snapshot.index > 60);
    assert!(cluster.node(leader).damaged_files() > 0);
}

#[test]
fn reader_gets_old_entries_within_its_limit() {
    let (cluster, _) = with_lagging_member();
    let found = cluster.node(cluster.leader()).committed_entries(Some(10), 100_000).unwrap();
    let entries = found.previous.into_iter().chain(found.entries.unwrap());
    assert!(entries.map(|entry| entry.index).eq(10..=30));
}

#[test]
fn reader_gets_its_previous_entry_also_among_empty_ones() {
    let (cluster, _) = with_lagging_member();
    let leader = cluster.node(cluster.leader());
    let after = leader.status().unwrap().raft.committed + 1;
    ["", "", "last"].iter().for_each(|command| cluster.propose(command));
    wait_for("free memory", || leader.status().filter(|it| it.raft.log_bytes == 0));
    let found = leader.committed_entries(Some(after), 0).unwrap();
    assert_eq!(found.previous.map(|entry| entry.index), Some(after));
}
