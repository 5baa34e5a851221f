//! Snapshot files through the public interface: written, damaged, sent and received.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use squall_raft::core::Membership;
use squall_raft::core::types::SnapshotMeta;
use squall_raft::snapshot::{SnapshotError, SnapshotOptions, SnapshotStore};
use squall_raft::wal::Identity;

const IDENTITY: Identity = Identity { cluster_id: *b"cluster of tests", node_id: 1 };
const OPTIONS: SnapshotOptions = SnapshotOptions { block_bytes: 512 };
const META: SnapshotMeta = SnapshotMeta { index: 42, term: 3 };

fn open(dir: &Path) -> SnapshotStore {
    SnapshotStore::open(dir, IDENTITY, OPTIONS).unwrap()
}

fn body(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 7 + at / 256) as u8).collect()
}

fn members() -> Membership {
    Membership::of_voters([1, 2, 3])
}

fn write(store: &SnapshotStore, meta: SnapshotMeta, body: &[u8]) -> PathBuf {
    let mut writer = store.create(meta, &members()).unwrap();
    writer.write_all(body).unwrap();
    writer.finish().unwrap()
}

fn read(store: &SnapshotStore, meta: SnapshotMeta) -> std::io::Result<Vec<u8>> {
    let mut body = Vec::new();
    let mut reader = store.open_reader(meta)?;
    assert_eq!(*reader.members(), members());
    reader.read_to_end(&mut body)?;
    Ok(body)
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn a_store_is_shared_and_its_files_are_send() {
    fn is_send_and_sync<T: Send + Sync>() {}
    fn is_send<T: Send>() {}
    is_send_and_sync::<SnapshotStore>();
    is_send::<squall_raft::snapshot::SnapshotFileWriter>();
    is_send::<squall_raft::snapshot::SnapshotReader>();
    is_send::<squall_raft::snapshot::SnapshotReceiver>();
}

#[test]
fn bodies_of_any_length_come_back_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let lengths = [0, 1, 511, 512, 513, 1024, 100_000];
    let store = open(dir.path());
    assert_eq!(store.latest().unwrap(), None);
    for (length, index) in lengths.into_iter().zip(1..) {
        let meta = SnapshotMeta { index, term: 1 };
        let path = write(&store, meta, &body(length));
        assert_eq!(store.latest().unwrap(), Some((meta, path)));
    }
    drop(store);
    let store = open(dir.path());
    for (length, index) in lengths.into_iter().zip(1..) {
        assert_eq!(read(&store, SnapshotMeta { index, term: 1 }).unwrap(), body(length));
    }
    let newest_first: Vec<u64> = store.list().unwrap().iter().map(|meta| meta.index).collect();
    assert_eq!(newest_first, [7, 6, 5, 4, 3, 2, 1]);

    assert_eq!(store.purge_older(2).unwrap(), 5);
    assert_eq!(store.purge_older(0).unwrap(), 1);
    assert_eq!(store.list().unwrap(), [SnapshotMeta { index: 7, term: 1 }]);
}

#[test]
fn a_snapshot_that_is_not_finished_is_never_seen() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut writer = store.create(META, &members()).unwrap();
    writer.write_all(&body(5000)).unwrap();
    let receiver = store.receive(META, 10).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    assert_eq!(store.list().unwrap(), []);
    drop((writer, receiver));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    drop(store);

    fs::write(dir.path().join("snapshot-1-1.snap.0.tmp"), "left by a crash").unwrap();
    let store = open(dir.path());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    assert_eq!(store.latest().unwrap(), None);
}

#[test]
fn every_cut_and_every_flipped_byte_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let older = SnapshotMeta { index: 41, term: 3 };
    write(&store, older, &body(100));
    let path = write(&store, META, &body(1500));
    let whole = fs::read(&path).unwrap();
    let refused = |bytes: &[u8], what: &str| {
        fs::write(&path, bytes).unwrap();
        // Reported as it is: the older one is not passed off as the newest.
        let error = store.latest().unwrap_err();
        assert!(
            matches!(&error, SnapshotError::Corrupt { file, .. } if *file == path),
            "{what}: {error}"
        );
        let error = read(&store, META).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "{what}");
        assert_eq!(fs::read(&path).unwrap(), bytes);
    };
    for length in 0..whole.len() {
        refused(&whole[..length], &format!("cut at {length}"));
    }
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1 << (at % 8);
        refused(&flipped, &format!("byte {at}"));
    }
    refused(&[&whole[..], b"more"].concat(), "longer");
    store.verify(older).unwrap();
    assert_eq!(store.list().unwrap(), [META, older]);
    fs::write(&path, whole).unwrap();
    assert_eq!(store.latest().unwrap(), Some((META, path)));
}

#[test]
fn a_snapshot_under_the_name_of_another_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let path = write(&store, META, b"state");
    let other = SnapshotMeta { index: 43, ..META };
    fs::rename(&path, dir.path().join(format!("snapshot-{:020}-{:020}.snap", 43, 3))).unwrap();
    assert!(matches!(store.verify(other), Err(SnapshotError::Corrupt { .. })));
    assert!(matches!(store.verify(META), Err(SnapshotError::Io { .. })), "there is none");
}

#[test]
fn a_directory_of_another_cluster_is_refused_and_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    write(&open(dir.path()), META, b"state");
    fs::remove_file(dir.path().join("snapshot.lock")).unwrap();
    fs::write(dir.path().join("snapshot-1-1.snap.0.tmp"), "unfinished").unwrap();
    let before = files(dir.path());
    let other = Identity { cluster_id: [1; 16], ..IDENTITY };
    let error = SnapshotStore::open(dir.path(), other, OPTIONS).map(drop).unwrap_err();
    assert!(matches!(error, SnapshotError::WrongIdentity { .. }), "{error}");
    assert_eq!(files(dir.path()), before);
}

#[test]
fn a_second_opener_is_refused_by_the_path_of_the_lock() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path());
    let error = SnapshotStore::open(dir.path(), IDENTITY, OPTIONS).map(drop).unwrap_err();
    assert!(
        matches!(&error, SnapshotError::Locked { path } if path.ends_with("snapshot.lock")),
        "{error}"
    );
    drop(first);
    open(dir.path());
}

#[test]
fn a_file_sent_in_chunks_with_losses_and_repeats_arrives_as_it_was() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let sender = open(dirs[0].path());
    write(&sender, META, &body(10_000));
    let other_node = Identity { node_id: 2, ..IDENTITY };
    let store =
        SnapshotStore::open(dirs[1].path(), other_node, SnapshotOptions::default()).unwrap();

    let (mut file, total_bytes) = sender.raw_reader(META).unwrap();
    sender.purge_older(1).unwrap();
    let mut raw = Vec::new();
    file.read_to_end(&mut raw).unwrap();
    assert_eq!(raw.len() as u64, total_bytes);

    let mut receiver = store.receive(META, total_bytes).unwrap();
    assert_eq!((receiver.meta(), receiver.next_offset()), (META, 0));
    assert_eq!(receiver.chunk(0, &raw[..1000]).unwrap(), 1000);
    assert_eq!(receiver.chunk(2000, &raw[2000..3000]).unwrap(), 1000, "a gap");
    assert_eq!(receiver.chunk(0, &raw[..1000]).unwrap(), 1000, "a repeat");
    assert_eq!(receiver.chunk(u64::MAX, &raw).unwrap(), 1000);
    while receiver.next_offset() < total_bytes {
        let next = receiver.next_offset() as usize;
        receiver.chunk(next as u64, &raw[next..raw.len().min(next + 777)]).unwrap();
    }
    let (meta, received, path) = receiver.finish().unwrap();
    assert_eq!((meta, received, &fs::read(&path).unwrap()), (META, members(), &raw));
    assert_eq!(store.latest().unwrap(), Some((META, path)));
    assert_eq!(read(&store, META).unwrap(), body(10_000));
}

#[test]
fn invalid_transfers_are_discarded() {
    let dirs =
        [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let whole = fs::read(write(&open(dirs[0].path()), META, &body(3000))).unwrap();
    let foreign =
        SnapshotStore::open(dirs[1].path(), Identity { cluster_id: [1; 16], ..IDENTITY }, OPTIONS);
    let foreign = fs::read(write(&foreign.unwrap(), META, &body(3000))).unwrap();
    let mut flipped = whole.clone();
    flipped[1000] ^= 1;
    let store = open(dirs[2].path());
    let attempt = |meta: SnapshotMeta, announced: usize, bytes: &[u8]| {
        let mut receiver = store.receive(meta, announced as u64).unwrap();
        receiver.chunk(0, bytes)?;
        receiver.finish()
    };
    for (what, result) in [
        ("incomplete", attempt(META, whole.len(), &whole[..2000])),
        ("announced too short", attempt(META, 2000, &whole)),
        ("cut", attempt(META, 2000, &whole[..2000])),
        ("empty", attempt(META, 0, b"")),
        ("no snapshot", attempt(META, 5, b"hello")),
        ("damaged on the way", attempt(META, whole.len(), &flipped)),
        ("of another cluster", attempt(META, whole.len(), &foreign)),
        (
            "another than announced",
            attempt(SnapshotMeta { index: 43, term: 3 }, whole.len(), &whole),
        ),
    ] {
        assert!(matches!(result, Err(SnapshotError::BadTransfer { .. })), "{what}: {result:?}");
    }
    assert_eq!(fs::read_dir(dirs[2].path()).unwrap().count(), 1, "the lock file is all there is");
    attempt(META, whole.len(), &whole).unwrap();
}

#[test]
fn a_reader_left_half_way_can_still_verify_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let path = write(&store, META, &body(5000));
    let mut some = [0; 700];
    let mut reader = store.open_reader(META).unwrap();
    reader.read_exact(&mut some).unwrap();
    assert_eq!(some[..], body(700));
    reader.finish().unwrap();

    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 16]).unwrap();
    let mut reader = store.open_reader(META).unwrap();
    reader.read_exact(&mut some).unwrap();
    assert!(matches!(reader.finish(), Err(SnapshotError::Corrupt { .. })));
}
