//! The calls that change a disk, for the log and for snapshots, behind one small seam.
//!
//! Owns: the seam ([`Disk`]), its real form ([`OsDisk`]), writes past the page cache ([`Blocks`]), the directory lock and the durable creation
//! of directories. Must not know any file format. Used by `wal` and `snapshot` only; tests put a faulty disk
//! behind the seam, because a failed `fdatasync` or a full disk cannot be had on demand otherwise.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::planted::{PlantedBug, planted};

/// Everything that changes what a crash leaves behind. Reading needs no seam: tests damage the files themselves.
pub(crate) trait Disk: Send + Sync {
    /// Opens `path` for reading and writing, as an empty file.
    fn create(&self, path: &Path) -> io::Result<File>;
    /// Writes all of `bytes` at `offset`; not durable before [`Disk::sync_data`].
    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the file's content durable, and its length.
    fn sync_data(&self, file: &File) -> io::Result<()>;
    /// Writes whole blocks to a file opened by [`open_for_blocks`]; durable when it returns.
    fn write_blocks(&self, file: &File, blocks: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(file, blocks, offset)?;
        self.sync_data(file)
    }
    /// Renames, replacing `to`; not durable before [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file; not durable before [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in `dir` durable: after a crash a renamed file is otherwise free to have its old name.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// The operating system's disk.
pub(crate) struct OsDisk;

impl Disk for OsDisk {
    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)
    }

    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn sync_data(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn write_blocks(&self, file: &File, blocks: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(blocks, offset) // Of such a file every write is synced.
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        crate::offload_if(true, || fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // Freeing the blocks of a large file takes a tenth of a second and more.
        crate::offload_if(true, || fs::remove_file(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

/// How offsets, lengths and memory must be aligned for a write past the page cache, on any disk.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// How a file is opened whose writes are durable when they return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Past the page cache: the disk fetches the blocks from the log's memory. Takes half the processor time of a write and a sync.
    Direct,
    /// Through the page cache, on file systems that know no other way.
    Cached,
}

/// Opens an existing file for [`Disk::write_blocks`], and for reading.
pub(crate) fn open_for_blocks(path: &Path, access: Access) -> io::Result<(File, Access)> {
    let synced = if planted(PlantedBug::NoSync) { 0 } else { libc::O_DSYNC };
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
    length: usize,
}

impl Blocks {
    /// Kept for the next time up to this size.
    const KEPT_BYTES: usize = 2 << 20;

    /// Puts `parts` one after the other, and behind them at least so many zeroes, up to the end of the block.
    pub(crate) fn fill(&mut self, parts: &[&[u8]], zeroes: usize) -> &[u8] {
        let used = parts.iter().map(|part| part.len()).sum::<usize>();
        self.length = (used + zeroes).next_multiple_of(BLOCK_BYTES);
        if self.memory.len() < self.length + BLOCK_BYTES || self.memory.len() > Self::KEPT_BYTES {
            self.memory = vec![0; self.length + BLOCK_BYTES];
            self.start = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        }
        let mut rest = &mut self.memory[self.start..self.start + self.length];
        for part in parts {
            let (place, behind) = rest.split_at_mut(part.len());
            place.copy_from_slice(part);
            rest = behind;
        }
        rest.fill(0);
        &self.memory[self.start..self.start + self.length]
    }
}

/// A call to the system that failed, with what was attempted on which file.
#[derive(Debug)]
pub(crate) struct DiskFault {
    pub(crate) action: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

impl DiskFault {
    /// For `map_err`: turns an I/O error into a fault that says what was attempted.
    pub(crate) fn of(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskFault {
        move |source| DiskFault { action, path: path.to_path_buf(), source }
    }

    /// Whether the disk, or the user's quota on it, is full.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

/// Holds a directory for one owner until dropped, against other processes and against a second owner in this one.
pub(crate) struct DirLock {
    _file: Flock<File>,
}

impl DirLock {
    /// Takes the lock, or returns `None` when another owner has it. The file stays when the lock is dropped:
    /// removing it would let a third party lock a new file of the same name beside a waiting second one.
    pub(crate) fn acquire(path: &Path) -> Result<Option<DirLock>, DiskFault> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(DiskFault::of("open the lock file", path))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => Ok(Some(DirLock { _file: file })),
            Err((_, Errno::EWOULDBLOCK)) => Ok(None),
            Err((_, errno)) => Err(DiskFault::of("lock", path)(errno.into())),
        }
    }
}

/// Creates `dir` and what is missing above it, each with its name synced in its parent.
pub(crate) fn create_dir_durably(disk: &dyn Disk, dir: &Path) -> Result<(), DiskFault> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_dir_durably(disk, parent)?;
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(DiskFault::of("create the directory", dir)(error));
        }
        _ => {}
    }
    disk.sync_dir(parent).map_err(DiskFault::of("sync the directory", parent))
}

/// The names in `dir`; empty when the directory does not exist. Names that are not UTF-8 are not ours.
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
