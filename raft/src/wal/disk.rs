//! Disk writes, directory locks and aligned buffers for `wal` and `snapshot`.
//!
//! Knows no file format. Tests implement [`Disk`] to inject failed syncs and full disks.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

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

/// Whole blocks, in memory that is aligned for [`Disk::write_blocks`].
#[derive(Default)]
pub(crate) struct Blocks {
    memory: Vec<u8>,
    start: usize,
}

impl Blocks {
    /// A larger buffer is not reused.
    const KEPT_BYTES: usize = 2 << 20;

    /// Concatenates `parts` and pads to whole blocks, with at least `zeroes` zeroes.
    pub(crate) fn fill(&mut self, parts: &[&[u8]], zeroes: usize) -> &[u8] {
        let used = parts.iter().map(|part| part.len()).sum::<usize>();
        let length = (used + zeroes).next_multiple_of(BLOCK_BYTES);
        if self.memory.len() < length + BLOCK_BYTES || self.memory.len() > Self::KEPT_BYTES {
            self.memory = vec![0; length + BLOCK_BYTES];
            self.start = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        }
        let mut rest = &mut self.memory[self.start..self.start + length];
        for part in parts {
            let (place, behind) = rest.split_at_mut(part.len());
            place.copy_from_slice(part);
            rest = behind;
        }
        rest.fill(0);
        &self.memory[self.start..self.start + length]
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

/// Like `create_dir_all`, but syncs each new name.
pub(crate) fn create_dir_durably(disk: &dyn Disk, dir: &Path) -> Result<(), DiskFault> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_dir_durably(disk, parent)?;
    match DirBuilder::new().mode(DIR_MODE).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(DiskFault::of("create the directory", dir)(error));
        }
        _ => {}
    }
    disk.sync_dir(parent).map_err(DiskFault::of("sync the directory", parent))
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
