//! Disk writes, directory locks and aligned buffers for `wal` and `snapshot`.
//!
//! Knows no file format. Tests implement [`Disk`] to inject failed syncs and full disks.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, Flock, FlockArg, fallocate};

use crate::bugs::{Bug, planted};

/// Only the owner has access to the data, whatever the umask.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// The calls that affect what a crash leaves. Tests inject read faults by damaging files.
pub(crate) trait Disk: Send + Sync {
    /// Opens `path` for reading and writing, as an empty file.
    fn create(&self, path: &Path) -> io::Result<File>;
    /// Writes all of `bytes` at `offset`; not durable before [`Disk::sync_data`].
    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the file's content durable, and its length.
    fn sync_data(&self, file: &File) -> io::Result<()>;
    /// Writes whole blocks to a file opened by [`open_for_blocks`]; durable when it returns.
    /// `OsDisk` overrides this and relies on O_DSYNC.
    fn write_blocks(&self, file: &File, blocks: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(file, blocks, offset)?;
        self.sync_data(file)
    }
    /// Extends a file by `bytes` at its end, `offset`, with blocks that read as zeroes. Durable
    /// with the next write to them. After an error the caller writes zeroes instead.
    fn allocate(&self, _file: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Renames, replacing `to`; not durable before [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file; not durable before [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

pub(crate) struct OsDisk;

impl Disk for OsDisk {
    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(FILE_MODE)
            .open(path)
    }

    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn sync_data(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn write_blocks(&self, file: &File, blocks: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(blocks, offset) // O_DSYNC syncs it.
    }

    fn allocate(&self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        let (Ok(offset), Ok(bytes)) = (offset.try_into(), bytes.try_into()) else {
            return Err(io::ErrorKind::FileTooLarge.into());
        };
        // A simulated system lacks the call.
        if squall_hook::in_world_or(|_, _| true, || false) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(fallocate(file, FallocateFlags::empty(), offset, bytes)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        squall_fiber::offload_if(true, || fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // Freeing the blocks of a large file takes a tenth of a second and more.
        squall_fiber::offload_if(true, || fs::remove_file(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

/// Alignment of offsets, lengths and memory for direct I/O on any disk.
pub(crate) const BLOCK_BYTES: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// O_DIRECT. Takes half the CPU time of a buffered write and a sync.
    Direct,
    /// Through the page cache.
    Cached,
}

/// Opens an existing file for [`Disk::write_blocks`], and for reading.
pub(crate) fn open_for_blocks(path: &Path, access: Access) -> io::Result<(File, Access)> {
    let synced = if planted(Bug::NoSync) { 0 } else { libc::O_DSYNC };
    let open = |flags| OpenOptions::new().read(true).write(true).custom_flags(flags).open(path);
    if access == Access::Direct {
        match open(synced | libc::O_DIRECT) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            opened => return Ok((opened?, Access::Direct)),
        }
    }
    Ok((open(synced)?, Access::Cached))
}

/// Bytes in memory that is aligned for [`Disk::write_blocks`].
#[derive(Default)]
pub(crate) struct Blocks {
    /// Invariant: the content is `memory[start..]`, at an aligned address.
    memory: Vec<u8>,
    start: usize,
    /// How many writes in a row have filled only a small part of `memory`.
    small_writes: usize,
}

impl Blocks {
    /// A buffer of this size is always reused. Each replica has one.
    const KEPT_BYTES: usize = 256 << 10;
    /// A larger one is reused up to this size, while writes fill a good part of it.
    const BUSY_KEPT_BYTES: usize = 32 << 20;
    /// It outlasts this many small writes, which often come between two large ones.
    const SMALL_WRITES_MAX: usize = 16;

    pub(crate) fn of(bytes: &[u8]) -> Blocks {
        let mut blocks = Blocks::default();
        blocks.append(bytes.len(), |out| out.extend_from_slice(bytes));
        blocks
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..]
    }

    /// Lets `write` push at most `bytes_max` bytes, and returns those.
    pub(crate) fn append(
        &mut self,
        bytes_max: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> &mut [u8] {
        if self.memory.capacity() - self.memory.len() < bytes_max {
            self.grow(bytes_max);
        }
        let end = self.memory.len();
        write(&mut self.memory);
        debug_assert!(self.memory.len() - end <= bytes_max);
        &mut self.memory[end..]
    }

    /// Unlike the vector's own growth, this keeps the alignment.
    fn grow(&mut self, bytes: usize) {
        // The further blocks are for the alignment and the padding.
        let needed = self.bytes().len() + bytes + 3 * BLOCK_BYTES;
        let mut memory = Vec::<u8>::with_capacity(needed.max(2 * self.memory.capacity()));
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        memory.resize(start, 0);
        memory.extend_from_slice(self.bytes());
        *self = Blocks { memory, start, small_writes: 0 };
    }

    /// Pads to whole blocks, with at least `zeroes` zeroes.
    pub(crate) fn pad(&mut self, zeroes: usize) -> &[u8] {
        let used = self.bytes().len();
        let padding = (used + zeroes).next_multiple_of(BLOCK_BYTES) - used;
        self.append(padding, |out| out.resize(out.len() + padding, 0));
        self.bytes()
    }

    pub(crate) fn clear(&mut self) {
        let is_small = self.memory.len() < self.memory.capacity() / 16;
        self.small_writes = if is_small { self.small_writes + 1 } else { 0 };
        let is_busy = self.small_writes <= Self::SMALL_WRITES_MAX;
        let kept_bytes = if is_busy { Self::BUSY_KEPT_BYTES } else { Self::KEPT_BYTES };
        if self.memory.capacity() <= kept_bytes {
            self.memory.truncate(self.start);
        } else {
            *self = Blocks::default();
        }
    }
}

/// A failed system call with its context.
#[derive(Debug)]
pub(crate) struct DiskFault {
    pub(crate) action: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

impl DiskFault {
    /// Returns a closure for `map_err`.
    pub(crate) fn of(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskFault {
        move |source| DiskFault { action, path: path.to_path_buf(), source }
    }

    /// Whether the disk, or the user's quota on it, is full.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

/// An exclusive lock on a directory, also within one process.
pub(crate) struct DirLock {
    _file: Flock<File>,
}

impl DirLock {
    /// Returns `None` if the lock is held. The file is never removed, because two processes could
    /// then lock different files of the same name.
    pub(crate) fn acquire(path: &Path) -> Result<Option<DirLock>, DiskFault> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)
            .map_err(DiskFault::of("open the lock file", path))?;
        DirLock::of(file, path)
    }

    /// Like [`DirLock::acquire`] for an existing file, and works on a read-only file system.
    pub(crate) fn acquire_existing(path: &Path) -> Result<Option<DirLock>, DiskFault> {
        DirLock::of(File::open(path).map_err(DiskFault::of("open the lock file", path))?, path)
    }

    fn of(file: File, path: &Path) -> Result<Option<DirLock>, DiskFault> {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => Ok(Some(DirLock { _file: file })),
            Err((_, Errno::EWOULDBLOCK)) => Ok(None),
            Err((_, errno)) => Err(DiskFault::of("lock", path)(errno.into())),
        }
    }
}

/// Like `create_dir_all`, but syncs each new name. It also syncs the last one that exists, which a
/// killed process may have created without a sync.
pub(crate) fn create_dir_durably(disk: &dyn Disk, dir: &Path) -> Result<(), DiskFault> {
    let parent = match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    if dir.is_dir() {
        return match disk.sync_dir(parent) {
            // Then another user has created `dir`, or it is a mount point.
            Err(error) if forbids_sync(&error) => Ok(()),
            synced => synced.map_err(DiskFault::of("sync the directory", parent)),
        };
    }
    create_dir_durably(disk, parent)?;
    match DirBuilder::new().mode(DIR_MODE).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(DiskFault::of("create the directory", dir)(error));
        }
        _ => {}
    }
    disk.sync_dir(parent).map_err(DiskFault::of("sync the directory", parent))
}

fn forbids_sync(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported)
}

/// The sorted UTF-8 names in `dir`; empty if it does not exist.
pub(crate) fn file_names(dir: &Path) -> Result<Vec<String>, DiskFault> {
    let fault = || DiskFault::of("list the directory", dir);
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(fault()(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        if let Ok(name) = entry.map_err(fault())?.file_name().into_string() {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Records the directories that it syncs, and returns `result` for each.
    struct DirSyncs {
        dirs: Mutex<Vec<PathBuf>>,
        result: Result<(), io::ErrorKind>,
    }

    impl Disk for DirSyncs {
        fn create(&self, _: &Path) -> io::Result<File> {
            unreachable!()
        }
        fn write_at(&self, _: &File, _: &[u8], _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn sync_data(&self, _: &File) -> io::Result<()> {
            unreachable!()
        }
        fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
            unreachable!()
        }
        fn remove(&self, _: &Path) -> io::Result<()> {
            unreachable!()
        }
        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            self.dirs.lock().unwrap().push(dir.into());
            Ok(self.result?)
        }
    }

    #[test]
    fn directory_that_a_killed_process_has_left_becomes_durable() {
        let top = tempfile::tempdir().unwrap();
        let left = top.path().join("left");
        fs::create_dir(&left).unwrap();
        let synced_for = |dir: &Path, result| {
            let disk = DirSyncs { dirs: Mutex::default(), result };
            create_dir_durably(&disk, dir).ok().map(|()| disk.dirs.into_inner().unwrap())
        };
        assert_eq!(synced_for(&left, Ok(())).unwrap(), [top.path()]);
        assert_eq!(synced_for(&left.join("new"), Ok(())).unwrap(), [top.path(), &left]);
        assert!(synced_for(&left, Err(io::ErrorKind::PermissionDenied)).is_some());
        assert!(synced_for(&left, Err(io::ErrorKind::Other)).is_none());
    }

    #[test]
    fn blocks_stay_aligned_while_they_grow_and_are_reused() {
        let mut blocks = Blocks::default();
        for lengths in [[1, 5000, 70_000], [4064, 0, 1], [5 << 20, 8, 8], [9, 9, 9], [1, 2, 3]] {
            let mut expected = Vec::new();
            for length in lengths {
                let piece = vec![length as u8 | 1; length];
                assert!(blocks.append(length, |out| out.extend(&piece)) == piece);
                expected.extend(piece);
            }
            expected.resize((expected.len() + 32).next_multiple_of(BLOCK_BYTES), 0);
            let padded = blocks.pad(32);
            assert!(padded == expected && padded.as_ptr().addr() % BLOCK_BYTES == 0);
            blocks.clear();
        }
    }

    #[test]
    fn large_buffer_is_freed_after_a_row_of_small_writes() {
        let mut blocks = Blocks::default();
        let mut capacity_after = |length: usize| {
            blocks.append(length, |out| out.resize(out.len() + length, 1));
            blocks.clear();
            blocks.memory.capacity()
        };
        let large = capacity_after(1 << 20);
        assert!(large > 1 << 20);
        (0..Blocks::SMALL_WRITES_MAX).for_each(|_| assert_eq!(capacity_after(9), large));
        assert_eq!(capacity_after(9), 0);
    }
}
