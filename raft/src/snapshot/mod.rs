//! Snapshot files: writing, verifying, sending and receiving.
//!
//! Owns the directory's files. It does not interpret snapshots or schedule them. Tasks share a
//! [`SnapshotStore`]: one writes while others send or receive. Fallible calls wait for the disk,
//! and may return [`SnapshotError::Io`] or, if they write, [`SnapshotError::NoSpace`].
//!
//! # Files
//!
//! | name | what it is |
//! |---|---|
//! | `snapshot.lock` | held with `flock` while the store is open; never removed |
//! | `snapshot-INDEX-TERM.snap` | a snapshot: whole, and durable before it had this name |
//! | `snapshot-*.tmp` | being written or received; removed when given up, or at the next open |
//! | `spill-N.tmp` | values that have left memory (`spill.rs`); removed at the next open |
//!
//! # Format, version 2
//!
//! Numbers are little-endian; every byte is covered by a checksum that is verified when it is read.
//!
//! | bytes | field |
//! |---|---|
//! | 8, 4 | magic `SQUALSNP`, version |
//! | 4 | no block has more bytes than this |
//! | 16, 8 | cluster id, id of the node that wrote it |
//! | 8, 8 | index, term |
//! | 4, 4 | zeroes, CRC-32C of all before |
//! | | **blocks**, each: |
//! | 4, 4 | length, not 0; CRC-32C of block number (8, from 0) and data; seed: the header's CRC |
//! | length | data; concatenated: length of the configuration (4), configuration, state |
//! | | **footer**: |
//! | 4, 8 | 0, length of all data |
//! | 4 | CRC-32C of the whole file before |
//!
//! All blocks but the last have the largest size. Files are sent to peers unchanged, so only the
//! cluster id is checked.
//!
//! # What a crash leaves
//!
//! A `.tmp` file, which the next open removes, a complete snapshot, or obsolete snapshots.
//!
//! A snapshot that fails verification was therefore damaged later. This module reports it as
//! [`SnapshotError::Corrupt`] and never falls back to an older one: only the caller knows whether
//! the log reaches back that far.

mod error;
mod format;
mod spill;
mod state_file;

#[cfg(test)]
mod crash_tests;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::bugs::{Bug, planted};
use crate::core::Membership;
use crate::core::types::SnapshotMeta;
use crate::wal::Identity;
use crate::wal::disk::{Access, DirLock, Disk, DiskFault, OsDisk, create_dir_durably, file_names};
use crate::wal::reader::{Reader, is_unreadable};
pub use error::SnapshotError;
#[doc(hidden)]
pub use format::FileChecksum;
use format::{BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, Bad, Decoder, Encoder, Header};
#[doc(hidden)]
pub use spill::SpillWriter;
#[doc(hidden)]
pub use state_file::StateFile;

type Result<T, E = SnapshotError> = std::result::Result<T, E>;

const LOCK_NAME: &str = "snapshot.lock";
const MEMBERS_BYTES_MAX: u32 = 1 << 20;
/// A single sync at the end of a large file would stall the log's syncs.
const SYNC_EVERY_BYTES: u64 = 8 << 20;
/// Background writes sync this often, then pause for `BACKGROUND_PAUSE` times the sync's duration.
/// On a 1 GB/s disk this gives 130 MB/s, and lowers the p99.9 of log syncs from 11 ms to 1.4 ms.
const BACKGROUND_SYNC_EVERY_BYTES: u64 = 512 << 10;
const BACKGROUND_PAUSE: u32 = 4;
/// Keeps a stalled sync from causing a much longer pause.
const BACKGROUND_PAUSE_MAX: Duration = Duration::from_millis(100);
/// See [`SnapshotReceiver::sync_often`]. Its sync takes about as long as one of the log.
const PIECE_BYTES: usize = 256 << 10;

/// Sizes of snapshot files.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotOptions {
    /// Unit of checksums and buffering for writes, clamped to between 1 byte and 16 MiB. The
    /// default of 256 KiB takes under 1 ms to write.
    pub block_bytes: u32,
}

impl Default for SnapshotOptions {
    fn default() -> SnapshotOptions {
        SnapshotOptions { block_bytes: 256 << 10 }
    }
}

/// A directory of snapshots.
pub struct SnapshotStore {
    directory: Arc<Directory>,
    identity: Identity,
    options: SnapshotOptions,
    /// Makes the names of unfinished files distinct.
    unfinished: AtomicU64,
}

struct Directory {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    /// A snapshot is listed from its rename on, but a power loss undoes that while it is here.
    unsynced_names: Mutex<Vec<SnapshotMeta>>,
    _lock: DirLock,
}

impl SnapshotStore {
    /// Opens or creates `dir` and removes unfinished files. Reads only the snapshots' headers.
    ///
    /// # Errors
    /// [`SnapshotError::WrongIdentity`] and [`SnapshotError::Locked`] change nothing.
    pub fn open(dir: &Path, identity: Identity, options: SnapshotOptions) -> Result<SnapshotStore> {
        SnapshotStore::open_on(Arc::new(OsDisk), dir, identity, options)
    }

    pub(crate) fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: SnapshotOptions,
    ) -> Result<SnapshotStore> {
        for meta in list(dir)? {
            let file = dir.join(file_name(meta));
            // Other errors are reported when the snapshot is used.
            if let Err(error @ SnapshotError::WrongIdentity { .. }) =
                open_file(&file, &identity, meta, Access::Cached)
            {
                return Err(error);
            }
        }
        create_dir_durably(&*disk, dir)?;
        let lock_path = dir.join(LOCK_NAME);
        let lock =
            DirLock::acquire(&lock_path)?.ok_or(SnapshotError::Locked { path: lock_path })?;
        for name in file_names(dir)? {
            let is_own = name.starts_with("snapshot-") || name.starts_with(spill::PREFIX);
            if is_own && name.ends_with(".tmp") {
                let path = dir.join(name);
                disk.remove(&path).map_err(DiskFault::of("remove", &path))?;
            }
        }
        // A killed process may have left a name unsynced that the log will rely on.
        if !list(dir)?.is_empty() {
            disk.sync_dir(dir).map_err(DiskFault::of("sync the directory", dir))?;
        }
        let block_bytes = options.block_bytes.clamp(1, BLOCK_BYTES_MAX);
        let (path, unsynced_names) = (dir.to_path_buf(), Mutex::default());
        Ok(SnapshotStore {
            directory: Arc::new(Directory { path, disk, unsynced_names, _lock: lock }),
            identity,
            options: SnapshotOptions { block_bytes },
            unfinished: AtomicU64::new(0),
        })
    }

    /// Returns the directory.
    #[doc(hidden)]
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.directory.path
    }

    /// Starts a snapshot file. It becomes visible with [`SnapshotFileWriter::finish`].
    pub fn create(&self, meta: SnapshotMeta, members: &Membership) -> Result<SnapshotFileWriter> {
        let block_bytes = self.options.block_bytes;
        let (header, encoder) = Encoder::new(&Header { writer: self.identity, meta, block_bytes });
        let mut draft = self.draft(meta)?;
        draft.write(&header)?;
        let block_bytes = block_bytes as usize;
        let block = vec![0; BLOCK_HEADER_BYTES];
        let mut writer = SnapshotFileWriter { draft, encoder, block, block_bytes };
        let members = members.encode();
        writer.put(&(members.len() as u32).to_le_bytes())?;
        writer.put(&members)?;
        Ok(writer)
    }

    /// Starts to receive a peer's snapshot file of `total_bytes`.
    pub fn receive(&self, meta: SnapshotMeta, total_bytes: u64) -> Result<SnapshotReceiver> {
        let draft = self.draft(meta)?;
        Ok(SnapshotReceiver { draft, total_bytes, identity: self.identity, syncs_often: false })
    }

    /// Lists the snapshots, newest first, without verifying them.
    pub fn list(&self) -> Result<Vec<SnapshotMeta>> {
        Ok(list(&self.directory.path)?)
    }

    /// Whether any snapshot survives a power loss; false if the directory cannot be read.
    pub(crate) fn has_durable(&self) -> bool {
        // Listed first: a name counts as unsynced from before its rename.
        let listed = self.list().unwrap_or_default();
        let unsynced = self.directory.unsynced_names();
        listed.iter().any(|meta| !unsynced.contains(meta))
    }

    /// [Verifies](Self::verify) and returns the newest snapshot. Never falls back to an older one.
    pub fn latest(&self) -> Result<Option<(SnapshotMeta, PathBuf)>> {
        let Some(meta) = self.list()?.first().copied() else { return Ok(None) };
        self.verify(meta)?;
        Ok(Some((meta, self.path(meta))))
    }

    /// Reads and verifies a whole snapshot.
    ///
    /// # Errors
    /// The file is missing, corrupt, of a newer release or of another cluster.
    pub fn verify(&self, meta: SnapshotMeta) -> Result<()> {
        self.open_reader(meta)?.finish()
    }

    /// Verifies a snapshot past the page cache. `pace` gets each block's bytes, and ends the pass
    /// with false.
    pub(crate) fn scrub(
        &self,
        meta: SnapshotMeta,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<()> {
        let path = self.path(meta);
        let mut decoder = open_decoder(&path, Access::Direct)?;
        let mut block = Vec::new();
        while decoder.next_block(&mut block).map_err(|bad| bad_file(bad, &path))?
            && pace(block.len() as u64)
        {
            block.clear();
        }
        Ok(())
    }

    pub(crate) fn remove_before(&self, index: u64) -> Result<()> {
        self.list()?
            .into_iter()
            .filter(|meta| meta.index < index)
            .try_for_each(|meta| self.remove(meta))
    }

    /// Opens a snapshot's content, verified block by block as it is read.
    ///
    /// # Errors
    /// As [`SnapshotStore::verify`], for the start of the file.
    pub fn open_reader(&self, meta: SnapshotMeta) -> Result<SnapshotReader> {
        let path = self.path(meta);
        let decoder = open_file(&path, &self.identity, meta, Access::Cached)?;
        SnapshotReader::begin(path, decoder)
    }

    /// As [`Self::open_reader`], past the page cache.
    pub(crate) fn open_uncached(&self, meta: SnapshotMeta) -> Result<SnapshotReader> {
        let path = self.path(meta);
        let decoder = open_file(&path, &self.identity, meta, Access::Direct)?;
        SnapshotReader::begin(path, decoder)
    }

    /// Opens a snapshot's file for sending, and returns it with its length. It stays readable after
    /// a purge. The receiver verifies it.
    pub fn raw_reader(&self, meta: SnapshotMeta) -> Result<(File, u64)> {
        let path = self.path(meta);
        let file = File::open(&path).map_err(DiskFault::of("open", &path))?;
        let bytes = file.metadata().map_err(DiskFault::of("look at", &path))?.len();
        Ok((file, bytes))
    }

    /// Returns the total size of all snapshots.
    pub fn size_bytes(&self) -> Result<u64> {
        Ok(self.list()?.into_iter().map(|meta| self.size_of(meta)).sum())
    }

    /// Returns the size of one snapshot; 0 if it is missing.
    pub(crate) fn size_of(&self, meta: SnapshotMeta) -> u64 {
        self.path(meta).metadata().map_or(0, |file| file.len())
    }

    /// Removes a snapshot durably. Another one must have replaced it.
    pub fn remove(&self, meta: SnapshotMeta) -> Result<()> {
        let path = self.path(meta);
        self.directory.disk.remove(&path).map_err(DiskFault::of("remove", &path))?;
        Ok(self.directory.sync()?)
    }

    /// Removes all but the newest `keep` snapshots (at least one), and returns how many it removed.
    /// The caller must know that the newest is valid.
    pub fn purge_older(&self, keep: usize) -> Result<usize> {
        let metas = self.list()?;
        let surplus = metas.get(keep.max(1)..).unwrap_or_default();
        for meta in surplus {
            let path = self.path(*meta);
            self.directory.disk.remove(&path).map_err(DiskFault::of("remove", &path))?;
        }
        if !surplus.is_empty() {
            self.directory.sync()?;
        }
        Ok(surplus.len())
    }

    fn path(&self, meta: SnapshotMeta) -> PathBuf {
        self.directory.path.join(file_name(meta))
    }

    fn draft(&self, meta: SnapshotMeta) -> Result<Draft> {
        let number = self.unfinished.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.path.join(format!("{}.{number}.tmp", file_name(meta)));
        let file = self.directory.disk.create(&path).map_err(DiskFault::of("create", &path))?;
        let directory = Arc::clone(&self.directory);
        let (bytes, synced_bytes, in_background, state) = (0, 0, false, DraftState::Open);
        Ok(Draft { directory, meta, path, file, bytes, synced_bytes, in_background, state })
    }
}

impl Directory {
    fn unsynced_names(&self) -> MutexGuard<'_, Vec<SnapshotMeta>> {
        self.unsynced_names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sync(&self) -> Result<(), DiskFault> {
        self.disk.sync_dir(&self.path).map_err(DiskFault::of("sync the directory", &self.path))
    }
}

fn file_name(meta: SnapshotMeta) -> String {
    format!("snapshot-{:020}-{:020}.snap", meta.index, meta.term)
}

fn parse_file_name(name: &str) -> Option<SnapshotMeta> {
    let (index, term) = name.strip_prefix("snapshot-")?.strip_suffix(".snap")?.split_once('-')?;
    let meta = SnapshotMeta { index: index.parse().ok()?, term: term.parse().ok()? };
    (file_name(meta) == name).then_some(meta)
}

/// Newest first.
fn list(dir: &Path) -> Result<Vec<SnapshotMeta>, DiskFault> {
    let mut metas: Vec<SnapshotMeta> =
        file_names(dir)?.iter().filter_map(|name| parse_file_name(name)).collect();
    metas.sort_unstable_by_key(|meta| std::cmp::Reverse((meta.index, meta.term)));
    Ok(metas)
}

/// Lists the snapshots with their paths, newest first, without the lock.
pub(crate) fn files(dir: &Path) -> Result<Vec<(SnapshotMeta, PathBuf)>, DiskFault> {
    Ok(list(dir)?.into_iter().map(|meta| (meta, dir.join(file_name(meta)))).collect())
}

fn open_decoder(path: &Path, access: Access) -> Result<Decoder<Reader>> {
    let file = Reader::open(path, access).map_err(DiskFault::of("open", path))?;
    Decoder::new(file).map_err(|bad| bad_file(bad, path))
}

/// Opens a file and checks that its header is that of the snapshot at `meta`.
fn open_file(
    path: &Path,
    identity: &Identity,
    meta: SnapshotMeta,
    access: Access,
) -> Result<Decoder<Reader>> {
    let decoder = open_decoder(path, access)?;
    let header = decoder.header();
    if header.writer.cluster_id != identity.cluster_id {
        let (file, expected, found) = (path.to_path_buf(), *identity, header.writer);
        return Err(SnapshotError::WrongIdentity { file, expected, found });
    }
    if header.meta != meta {
        return Err(bad_file(Bad::Damaged(0, "it is another snapshot under this name"), path));
    }
    Ok(decoder)
}

fn bad_file(bad: Bad, path: &Path) -> SnapshotError {
    let file = path.to_path_buf();
    match bad {
        Bad::Version(version) => SnapshotError::Unsupported { file, version },
        Bad::Damaged(offset, reason) => SnapshotError::Corrupt { file, offset, reason },
        Bad::Io(error) if is_unreadable(&error) => {
            SnapshotError::Corrupt { file, offset: 0, reason: "the disk cannot read a part of it" }
        }
        Bad::Io(error) => DiskFault::of("read", path)(error).into(),
    }
}

/// An unfinished file; removed when dropped before it was finished.
struct Draft {
    directory: Arc<Directory>,
    meta: SnapshotMeta,
    path: PathBuf,
    file: File,
    bytes: u64,
    synced_bytes: u64,
    in_background: bool,
    state: DraftState,
}

#[derive(PartialEq, Eq)]
enum DraftState {
    Open,
    /// A call failed: what the file holds is unknown.
    GivenUp,
    Finished,
}

impl Draft {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.attempt(|draft| {
            let disk = &draft.directory.disk;
            disk.write_at(&draft.file, bytes, draft.bytes)
                .map_err(DiskFault::of("write", &draft.path))?;
            draft.bytes += bytes.len() as u64;
            let unsynced_bytes = draft.bytes - draft.synced_bytes;
            if draft.in_background && unsynced_bytes >= BACKGROUND_SYNC_EVERY_BYTES {
                let started = Instant::now();
                draft.sync()?;
                thread::sleep((started.elapsed() * BACKGROUND_PAUSE).min(BACKGROUND_PAUSE_MAX));
            } else if unsynced_bytes >= SYNC_EVERY_BYTES {
                draft.sync()?;
            }
            Ok(())
        })
    }

    /// Syncs before the rename, so that a crash cannot leave a partial file under the final name.
    fn finish(&mut self) -> Result<PathBuf> {
        let path = self.directory.path.join(file_name(self.meta));
        self.attempt(|draft| {
            if !planted(Bug::SnapshotNotSynced) {
                draft.sync()?;
            }
            draft.directory.unsynced_names().push(draft.meta);
            let disk = &draft.directory.disk;
            disk.rename(&draft.path, &path).map_err(DiskFault::of("rename", &draft.path))?;
            draft.state = DraftState::Finished;
            if planted(Bug::SnapshotNameNotSynced) { Ok(()) } else { draft.directory.sync() }
        })?;
        self.directory.unsynced_names().retain(|meta| *meta != self.meta);
        Ok(path)
    }

    fn sync(&mut self) -> Result<(), DiskFault> {
        let synced = self.directory.disk.sync_data(&self.file);
        self.synced_bytes = self.bytes;
        synced.map_err(DiskFault::of("sync", &self.path))
    }

    /// Refuses calls after a failure: a second sync may succeed although the data were dropped.
    fn attempt(&mut self, action: impl FnOnce(&mut Draft) -> Result<(), DiskFault>) -> Result<()> {
        if self.state != DraftState::Open {
            return Err(SnapshotError::GivenUp { path: self.path.clone() });
        }
        action(self).map_err(|fault| {
            if self.state == DraftState::Open {
                self.state = DraftState::GivenUp;
            }
            fault.into()
        })
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if self.state != DraftState::Finished {
            // Best effort: the next open removes it, too.
            let _ = self.directory.disk.remove(&self.path);
        }
    }
}

/// Writes a snapshot. Dropping it before [`finish`](Self::finish) removes the file.
pub struct SnapshotFileWriter {
    draft: Draft,
    encoder: Encoder,
    /// Space for the block header, then the data so far.
    block: Vec<u8>,
    block_bytes: usize,
}

impl SnapshotFileWriter {
    /// Throttles the writes, to leave most of the disk's time to the log.
    #[must_use]
    pub fn in_background(mut self) -> SnapshotFileWriter {
        self.draft.in_background = true;
        self
    }

    /// Starts or ends what [`Self::in_background`] does.
    pub(crate) fn set_throttled(&mut self, is_throttled: bool) {
        self.draft.in_background = is_throttled;
    }

    /// Makes the snapshot durable and returns its path. Replaces one at the same position.
    ///
    /// # Errors
    /// Also [`SnapshotError::GivenUp`] after a failed write. After an error the complete file may
    /// exist, but is not known to be durable.
    pub fn finish(mut self) -> Result<PathBuf> {
        self.write_block()?;
        self.draft.write(&self.encoder.footer())?;
        self.draft.finish()
    }

    fn put(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let room = BLOCK_HEADER_BYTES + self.block_bytes - self.block.len();
            let (taken, rest) = bytes.split_at(bytes.len().min(room));
            self.block.extend_from_slice(taken);
            if taken.len() == room {
                self.write_block()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    fn write_block(&mut self) -> Result<()> {
        if self.block.len() > BLOCK_HEADER_BYTES {
            self.encoder.block(&mut self.block);
            self.draft.write(&self.block)?;
            self.block.truncate(BLOCK_HEADER_BYTES);
        }
        Ok(())
    }
}

impl Write for SnapshotFileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.put(bytes)?;
        Ok(bytes.len())
    }

    /// Does nothing: only [`SnapshotFileWriter::finish`] makes anything durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a snapshot's content, verifying each block first. The footer is verified when a read
/// returns 0, or by [`finish`](Self::finish). Corruption is an `InvalidData` error that wraps a
/// [`SnapshotError`].
pub struct SnapshotReader {
    path: PathBuf,
    members: Membership,
    /// The bytes of the blocks' data that precede the state.
    state_offset: u64,
    decoder: Decoder<Reader>,
    block: Vec<u8>,
    /// Bytes of `block` already returned.
    taken: usize,
    ended: bool,
}

impl SnapshotReader {
    /// Opens a snapshot file of any cluster outside a store, such as a backup.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`], [`SnapshotError::Unsupported`], [`SnapshotError::Io`].
    pub fn open(path: &Path) -> Result<SnapshotReader> {
        SnapshotReader::begin(path.to_path_buf(), open_decoder(path, Access::Cached)?)
    }

    /// Returns the node that took the snapshot.
    #[must_use]
    pub fn writer(&self) -> Identity {
        self.decoder.header().writer
    }

    /// Returns the snapshot's log position.
    #[must_use]
    pub fn meta(&self) -> SnapshotMeta {
        self.decoder.header().meta
    }

    /// Reads up to where the state begins.
    fn begin(path: PathBuf, decoder: Decoder<Reader>) -> Result<SnapshotReader> {
        let members = Membership::default();
        let (state_offset, block, taken, ended) = (0, Vec::new(), 0, false);
        let mut reader =
            SnapshotReader { path, members, state_offset, decoder, block, taken, ended };
        let mut length = [0; 4];
        reader.fill(&mut length)?;
        let length = u32::from_le_bytes(length);
        if length > MEMBERS_BYTES_MAX {
            return Err(reader.without_members());
        }
        let mut encoded = vec![0; length as usize];
        reader.fill(&mut encoded)?;
        let state_offset = (size_of_val(&length) + encoded.len()) as u64;
        match Membership::decode(&encoded) {
            Some(members) => Ok(SnapshotReader { members, state_offset, ..reader }),
            None => Err(reader.without_members()),
        }
    }

    /// Returns the configuration at the snapshot.
    #[must_use]
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// Returns the same file for reads at any offset of the state.
    #[doc(hidden)]
    #[must_use]
    pub fn state_file(&self) -> StateFile {
        let block_bytes = self.decoder.header().block_bytes.into();
        StateFile::new(self.decoder.source().share(), block_bytes, self.state_offset)
    }

    fn fill(&mut self, mut out: &mut [u8]) -> Result<()> {
        while !out.is_empty() {
            if self.taken == self.block.len() {
                self.next_block()?;
                if self.ended {
                    return Err(self.without_members());
                }
            }
            let count = (&self.block[self.taken..]).read(out).expect("memory can be read");
            self.taken += count;
            out = &mut out[count..];
        }
        Ok(())
    }

    fn without_members(&self) -> SnapshotError {
        bad_file(Bad::Damaged(0, "it does not begin with the group's members"), &self.path)
    }

    /// Verifies the rest of the file. This detects truncation at a block boundary.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`], [`SnapshotError::Io`].
    pub fn finish(mut self) -> Result<()> {
        while !self.ended {
            self.next_block()?;
            // A cached file never suspends the fiber. A thread's yield would go to other processes.
            if squall_fiber::in_fiber() {
                thread::yield_now();
            }
        }
        Ok(())
    }

    fn next_block(&mut self) -> Result<()> {
        self.taken = 0;
        // The buffer must be empty at the end and after an error.
        self.block.clear();
        match self.decoder.next_block(&mut self.block) {
            Ok(more) => self.ended = !more,
            Err(bad) => {
                self.block.clear();
                return Err(bad_file(bad, &self.path));
            }
        }
        Ok(())
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.block.len() && !self.ended && !out.is_empty() {
            self.next_block()?;
        }
        let count = (&self.block[self.taken..]).read(out)?;
        self.taken += count;
        Ok(count)
    }
}

/// Receives a snapshot file in chunks. Dropping it before [`finish`](Self::finish) removes it.
pub struct SnapshotReceiver {
    draft: Draft,
    total_bytes: u64,
    identity: Identity,
    syncs_often: bool,
}

impl SnapshotReceiver {
    /// Returns the snapshot's log position.
    #[must_use]
    pub fn meta(&self) -> SnapshotMeta {
        self.draft.meta
    }

    /// Returns the number of bytes received.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.draft.bytes
    }

    /// Writes a chunk, or ignores it unless it is the next one. Returns the next expected offset.
    ///
    /// # Errors
    /// [`SnapshotError::BadTransfer`] for more bytes than announced. After a disk error the
    /// transfer must start again.
    pub fn chunk(&mut self, offset: u64, bytes: &[u8]) -> Result<u64> {
        if offset == self.draft.bytes {
            if bytes.len() as u64 > self.total_bytes - offset {
                let reason = format!("it exceeds the announced {} bytes", self.total_bytes);
                return Err(self.bad_transfer(reason));
            }
            if self.syncs_often {
                for piece in bytes.chunks(PIECE_BYTES) {
                    self.draft.write(piece)?;
                    self.draft.attempt(Draft::sync)?;
                }
            } else {
                self.draft.write(bytes)?;
            }
        }
        Ok(self.draft.bytes)
    }

    /// Syncs the later chunks in small pieces, which is slower and delays other files' syncs less.
    pub(crate) fn sync_often(&mut self) {
        self.syncs_often = true;
    }

    /// Reads and verifies the file, makes it durable, and returns position, members and path.
    ///
    /// # Errors
    /// [`SnapshotError::BadTransfer`] if the file is incomplete, corrupt, another snapshot or of
    /// another cluster; it is removed. Otherwise as [`SnapshotFileWriter::finish`].
    pub fn finish(mut self) -> Result<(SnapshotMeta, Membership, PathBuf)> {
        if self.draft.bytes != self.total_bytes {
            let reason = format!("{} of {} bytes arrived", self.draft.bytes, self.total_bytes);
            return Err(self.bad_transfer(reason));
        }
        let path = self.draft.path.clone();
        let opened = open_file(&path, &self.identity, self.draft.meta, Access::Cached);
        let verified = opened.and_then(|decoder| {
            let reader = SnapshotReader::begin(path, decoder)?;
            let members = reader.members().clone();
            reader.finish().map(|()| members)
        });
        match verified {
            Ok(members) => Ok((self.draft.meta, members, self.draft.finish()?)),
            Err(error @ SnapshotError::Io { .. }) => Err(error),
            Err(error) => Err(self.bad_transfer(error.to_string())),
        }
    }

    fn bad_transfer(&self, reason: String) -> SnapshotError {
        SnapshotError::BadTransfer { index: self.draft.meta.index, reason }
    }
}
