//! The log on a disk that is full for a while.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::crash_disk::ENOSPC;
use super::disk::{Disk, OsDisk};
use super::open::Repairs;
use super::{Identity, Wal, WalError, WalOptions};
use crate::core::types::{Entry, EntryKind, HardState, Index, SnapshotMeta};

const IDENTITY: Identity = Identity { cluster_id: [7; 16], node_id: 1 };
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 64 << 10,
    zeroed_slice_bytes: 4 << 10,
    spare_segments_max: 1,
    reserve_bytes: 16 << 10,
};

/// While it is full, no file gets longer, except by a part of an allocation.
#[derive(Default)]
struct SmallDisk {
    is_full: AtomicBool,
    /// What the next allocation on the full disk gets before it fails, as on ext4.
    partial_bytes: AtomicU64,
    /// Calls, whether they succeed or not.
    allocations: AtomicU64,
}

impl SmallDisk {
    fn fill(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }
}

impl Disk for SmallDisk {
    fn create(&self, path: &Path) -> io::Result<File> {
        OsDisk.create(path)
    }

    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let grows = offset + bytes.len() as u64 > file.metadata()?.len();
        match grows && self.is_full.load(Ordering::Relaxed) {
            true => Err(io::Error::from_raw_os_error(ENOSPC)),
            false => OsDisk.write_at(file, bytes, offset),
        }
    }

    fn allocate(&self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        self.allocations.fetch_add(1, Ordering::Relaxed);
        if !self.is_full.load(Ordering::Relaxed) {
            return OsDisk.allocate(file, offset, bytes);
        }
        let length = offset + self.partial_bytes.swap(0, Ordering::Relaxed);
        file.set_len(length.max(file.metadata()?.len()))?;
        Err(io::Error::from_raw_os_error(ENOSPC))
    }

    fn sync_data(&self, file: &File) -> io::Result<()> {
        OsDisk.sync_data(file)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }
}

fn entry(index: Index, bytes: usize) -> Entry {
    Entry { index, term: 1, kind: EntryKind::Command, data: vec![index as u8; bytes].into() }
}

/// After an entry that does not fit, the reserve must not also count as a segment.
#[test]
fn an_entry_that_is_larger_than_the_reserve_leaves_it_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(SmallDisk::default());
    let (mut wal, _) =
        Wal::open_on(disk.clone(), dir.path(), IDENTITY, OPTIONS, Repairs::None).unwrap();
    disk.fill(true);
    for _ in 0..3 {
        let refused = wal.append(None, &[entry(1, 30_000)]);
        assert!(matches!(refused, Err(WalError::NoSpace { .. })), "{refused:?}");
        assert!(wal.make_reserve().unwrap() && wal.has_reserve());
    }
    let mut next = 1;
    let full = loop {
        match wal.append(None, &[entry(next, 1000)]) {
            Ok(()) => next += 1,
            Err(error) => break error,
        }
        wal.sync().unwrap();
    };
    assert!(matches!(full, WalError::NoSpace { .. }), "{full:?}");
    assert!(!wal.has_reserve() && next > 10, "{next}");
    // With free space the log continues through several segments.
    disk.fill(false);
    for index in next..next + 100 {
        wal.append(None, &[entry(index, 1000)]).unwrap();
        wal.sync().unwrap();
    }
}

#[test]
fn a_large_entry_is_refused_without_effect_or_has_all_its_blocks() {
    let options = WalOptions { segment_bytes: 1 << 20, ..OPTIONS };
    for partial_bytes in [0, 40 << 10] {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(SmallDisk::default());
        let open =
            || Wal::open_on(disk.clone(), dir.path(), IDENTITY, options, Repairs::None).unwrap();
        let entries = [entry(1, 100_000), entry(2, 100), entry(3, 100_000)];
        let (mut wal, _) = open();
        wal.append(None, &entries[..1]).unwrap();
        // The disk fills between the allocation and the write.
        disk.fill(true);
        wal.sync().unwrap();
        assert_eq!(disk.allocations.load(Ordering::Relaxed), 1);

        disk.partial_bytes.store(partial_bytes, Ordering::Relaxed);
        for _ in 0..3 {
            let refused = wal.append(None, &[entry(2, 200_000)]);
            assert!(matches!(refused, Err(WalError::NoSpace { .. })), "{refused:?}");
        }
        assert_eq!(disk.allocations.load(Ordering::Relaxed), 4);
        assert!(wal.has_reserve());
        wal.append(None, &entries[1..2]).unwrap();
        wal.sync().unwrap();
        drop(wal);

        let (mut wal, recovered) = open();
        assert!(recovered.entries == entries[..2] && recovered.torn_tail.is_none());
        disk.fill(false);
        wal.append(None, &entries[2..]).unwrap();
        wal.sync().unwrap();
        drop(wal);
        assert!(open().1.entries == entries);
    }
}

#[test]
fn the_reserve_allows_compaction_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(SmallDisk::default());
    let open = || Wal::open_on(disk.clone(), dir.path(), IDENTITY, OPTIONS, Repairs::None).unwrap();
    let (mut wal, _) = open();
    let mut next = 1;
    // Several segments, so that a compaction frees some.
    while wal.segments() < 3 {
        wal.append(None, &[entry(next, 1000)]).unwrap();
        next += 1;
    }
    disk.fill(true);
    while wal.has_reserve() {
        wal.append(None, &[entry(next, 1000)]).unwrap();
        next += 1;
    }
    // On the reserve: a large entry does not fit, and has no effect, however often it is tried;
    // small ones do.
    for _ in 0..3 {
        let refused = wal.append(None, &[entry(next, 30_000)]);
        assert!(matches!(refused, Err(WalError::NoSpace { .. })), "{refused:?}");
    }
    assert!(!wal.make_reserve().unwrap());
    let vote = HardState { term: 2, vote: Some(3), commit: next - 1 };
    wal.append(Some(&vote), &[entry(next, 100)]).unwrap();
    wal.sync().unwrap();
    drop(wal);

    // It starts on a full disk, too.
    let (mut wal, recovered) = open();
    assert_eq!((recovered.hard_state, recovered.entries.len() as u64), (vote, next));
    assert!(!wal.has_reserve());
    let snapshot = SnapshotMeta { index: next, term: 1 };
    wal.compact(snapshot, next + 1).unwrap();
    assert!(wal.segments() < 3, "{}", wal.segments());
    // The log reuses the compacted segments.
    let mut more = 0;
    while wal.append(None, &[entry(next + 1 + more, 1000)]).is_ok() {
        more += 1;
        wal.sync().unwrap();
    }
    assert!(more >= 10, "{more}");
    disk.fill(false);
    assert!(wal.make_reserve().unwrap() && wal.has_reserve());
    wal.append(None, &[entry(next + 1 + more, 1000)]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, recovered) = open();
    assert_eq!((recovered.snapshot, recovered.entries.len() as u64), (snapshot, more + 1));
}
