//! Snapshot files are atomic under power loss and failed calls.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use super::{SnapshotError, SnapshotOptions, SnapshotStore, SpillWriter};
use crate::core::Membership;
use crate::core::types::SnapshotMeta;
use crate::wal::Identity;
use crate::wal::crash_disk::{CrashDisk, EIO, ENOSPC, Rng};

const IDENTITY: Identity = Identity { cluster_id: [7; 16], node_id: 1 };
const OPTIONS: SnapshotOptions = SnapshotOptions { block_bytes: 700 };
const METAS: [SnapshotMeta; 3] = [
    SnapshotMeta { index: 10, term: 1 },
    SnapshotMeta { index: 20, term: 1 },
    SnapshotMeta { index: 30, term: 2 },
];

fn members() -> Membership {
    Membership::of_voters([1, 2])
}

fn body(meta: SnapshotMeta) -> Vec<u8> {
    vec![meta.index as u8; 2000 + meta.index as usize]
}

/// Writes one snapshot, receives it in another store as a later one, writes that again, and purges.
fn work(
    disk: &Arc<CrashDisk>,
    dir: &Path,
    finished: &mut Vec<SnapshotMeta>,
) -> Result<(), SnapshotError> {
    let store = SnapshotStore::open_on(disk.clone(), &dir.join("snapshots"), IDENTITY, OPTIONS)?;
    for meta in [METAS[0], METAS[1]] {
        let mut writer = store.create(meta, &members())?;
        match writer.write_all(&body(meta)) {
            Ok(()) => {}
            Err(error) => {
                assert!(matches!(writer.finish(), Err(SnapshotError::GivenUp { .. })));
                return Err(*error.into_inner().unwrap().downcast().unwrap());
            }
        }
        writer.finish()?;
        finished.push(meta);
    }
    let sender = dir.join("sender");
    let sender =
        SnapshotStore::open(&sender, Identity { node_id: 2, ..IDENTITY }, OPTIONS).unwrap();
    let mut writer = sender.create(METAS[2], &members()).unwrap();
    writer.write_all(&body(METAS[2])).unwrap();
    let bytes = fs::read(writer.finish().unwrap()).unwrap();
    let mut receiver = store.receive(METAS[2], bytes.len() as u64)?;
    for chunk in bytes.chunks(600) {
        receiver.chunk(receiver.next_offset(), chunk)?;
    }
    receiver.finish()?;
    finished.push(METAS[2]);
    store.purge_older(1).map(drop)
}

#[test]
fn a_failed_call_or_a_loss_of_power_leaves_whole_snapshots_only() {
    for code in [EIO, ENOSPC] {
        let mut failures = 0;
        for call in 1.. {
            let root = tempfile::tempdir().unwrap();
            let disk = Arc::new(CrashDisk::default());
            disk.fail_call(call, code);
            let mut finished = Vec::new();
            let result = work(&disk, root.path(), &mut finished);
            let dir = root.path().join("snapshots");
            if let Err(error) = &result {
                failures += 1;
                assert_eq!(
                    matches!(error, SnapshotError::NoSpace { .. }),
                    code == ENOSPC,
                    "{error}"
                );
                let leftovers = fs::read_dir(&dir).map_or(0, |files| {
                    files
                        .filter(|file| file.as_ref().unwrap().path().extension().unwrap() == "tmp")
                        .count()
                });
                assert_eq!(leftovers, 0, "call {call}: {error}");
            }

            let after = root.path().join("after");
            fs::create_dir(&after).unwrap();
            disk.lose_power(&mut Rng::new(call as u64), &after);
            let store = SnapshotStore::open(&after, IDENTITY, OPTIONS).unwrap();
            let left = store.list().unwrap();
            for meta in &left {
                store.verify(*meta).unwrap();
            }
            // The newest finished snapshot survives, or a later one.
            assert!(
                left.first().map(|meta| meta.index) >= finished.last().map(|meta| meta.index),
                "call {call}"
            );
            if result.is_ok() {
                assert_eq!(left, [METAS[2]]);
                break;
            }
        }
        assert!(failures > 20, "{failures}");
    }
}

#[test]
fn a_listed_snapshot_counts_as_synced_only_once_its_name_is() {
    let mut unsynced_names = 0;
    for call in 1.. {
        let (root, disk) = (tempfile::tempdir().unwrap(), Arc::new(CrashDisk::default()));
        let open = || SnapshotStore::open_on(disk.clone(), root.path(), IDENTITY, OPTIONS).unwrap();
        let write = |store: &SnapshotStore| store.create(METAS[0], &members())?.finish();
        // A repair discards the snapshot, and the replica then writes the same one again.
        let store = open();
        write(&store).unwrap();
        store.remove(METAS[0]).unwrap();

        disk.fail_call(disk.calls() + call, EIO);
        let is_finished = write(&store).is_ok();
        assert_eq!(store.has_durable(), is_finished, "call {call}");
        let is_listed = !store.list().unwrap().is_empty();
        unsynced_names += usize::from(is_listed && !is_finished);

        // A start syncs the names that it finds.
        drop(store);
        disk.fail_no_call();
        assert_eq!(open().has_durable(), is_listed, "call {call}");
        if is_finished {
            break;
        }
    }
    assert_eq!(unsynced_names, 1);
}

#[test]
fn a_snapshot_stays_durable_while_the_next_one_fails() {
    for call in 1.. {
        let (root, disk) = (tempfile::tempdir().unwrap(), Arc::new(CrashDisk::default()));
        let store = SnapshotStore::open_on(disk.clone(), root.path(), IDENTITY, OPTIONS).unwrap();
        let write = |meta| store.create(meta, &members())?.finish();
        write(METAS[0]).unwrap();

        disk.fail_call(disk.calls() + call, EIO);
        let is_finished = write(METAS[1]).is_ok();
        assert!(store.has_durable(), "call {call}");
        if is_finished {
            break;
        }
    }
}

#[test]
fn a_failed_call_spares_the_other_batches_of_a_spill_and_a_start_removes_it() {
    for code in [EIO, ENOSPC] {
        for call in 1.. {
            let (root, disk) = (tempfile::tempdir().unwrap(), Arc::new(CrashDisk::default()));
            let dir = root.path().join("snapshots");
            let store = SnapshotStore::open_on(disk.clone(), &dir, IDENTITY, OPTIONS).unwrap();
            store.create(METAS[0], &members()).unwrap().finish().unwrap();
            let mut crashes = 0;
            let mut lose_power = || {
                crashes += 1;
                let after = root.path().join(crashes.to_string());
                fs::create_dir(&after).unwrap();
                disk.lose_power(&mut Rng::new(call as u64 * 10 + crashes), &after);
                let store = SnapshotStore::open(&after, IDENTITY, OPTIONS).unwrap();
                store.verify(METAS[0]).unwrap();
                assert_eq!(fs::read_dir(&after).unwrap().count(), 2, "the snapshot and the lock");
            };
            let failing = disk.calls() + call;
            disk.fail_call(failing, code);
            if let Ok((mut writer, file)) = SpillWriter::create_on(disk.clone(), &dir, 1) {
                let mut written = Vec::new();
                for batch in [vec![1; 100], vec![2; 600_000], vec![3; 5000]] {
                    let offset = writer.append(|out, at| out.write_all(&batch).map(|()| at));
                    written.extend(offset.map(|offset| (offset, batch)));
                    lose_power();
                }
                assert!(written.len() >= 2);
                for (offset, batch) in written {
                    assert!(file.read_at(offset + 7, batch.len() - 7).unwrap() == batch[7..]);
                }
            }
            lose_power();
            if disk.calls() < failing {
                assert!(call > 6 && !dir.join("spill-1.tmp").exists());
                break;
            }
        }
    }
}
