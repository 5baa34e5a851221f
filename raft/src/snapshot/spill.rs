//! A file for the values that a state machine moves out of memory between two snapshots.
//!
//! Snapshot and log have everything that it has. So it is never synced, has no format, and the next
//! start removes it. Its reader must have checksums of its own.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::StateFile;
use crate::wal::disk::{Access, Blocks, Disk, OsDisk};
use crate::wal::reader::Reader;

pub(super) const PREFIX: &str = "spill-";
/// The size of one write: short enough that the log's writes do not wait long behind it.
const WRITE_BYTES: usize = 512 << 10;

/// Removes a spill file when it is dropped.
pub(super) struct SpillName {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for SpillName {
    fn drop(&mut self) {
        // Best effort: the next start removes it, too.
        let _ = self.disk.remove(&self.path);
    }
}

/// Appends to a spill file, past the page cache if the file system allows that.
pub struct SpillWriter {
    disk: Arc<dyn Disk>,
    direct: Option<File>,
    cached: File,
    /// Invariant: whole blocks. So no write touches a block of an earlier batch.
    written_bytes: u64,
    buffer: Blocks,
}

impl SpillWriter {
    /// Creates a file in the directory of a group's snapshots. It exists until its reader, the
    /// second result, is dropped. A process must not use a `number` twice.
    ///
    /// # Errors
    /// The errors of the file system.
    pub fn create(dir: &Path, number: u64) -> io::Result<(SpillWriter, StateFile)> {
        SpillWriter::create_on(Arc::new(OsDisk), dir, number)
    }

    pub(super) fn create_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        number: u64,
    ) -> io::Result<(SpillWriter, StateFile)> {
        let path = dir.join(format!("{PREFIX}{number}.tmp"));
        let cached = disk.create(&path)?;
        let name = SpillName { disk: Arc::clone(&disk), path };
        let direct =
            OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(&name.path).ok();
        let reader = StateFile::of_spill(Reader::open(&name.path, Access::Direct)?, name);
        let buffer = Blocks::default();
        Ok((SpillWriter { disk, direct, cached, written_bytes: 0, buffer }, reader))
    }

    /// Returns the size of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Appends what `write` writes, which gets the offset of its first byte.
    ///
    /// # Errors
    /// Those of `write` and of the disk. The earlier batches stay, and another may follow.
    ///
    /// # Blocking
    /// Until the batch can be read.
    pub fn append<R>(
        &mut self,
        write: impl FnOnce(&mut dyn Write, u64) -> io::Result<R>,
    ) -> io::Result<R> {
        let start = self.written_bytes;
        let result =
            write(&mut Batch(self), start).and_then(|result| self.write_buffer().map(|()| result));
        self.buffer = Blocks::default();
        if result.is_err() {
            self.written_bytes = start;
            // Best effort: a snapshot may need the space.
            let _ = self.cached.set_len(start);
        }
        result
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let blocks = self.buffer.pad(0);
        let write = |file| self.disk.write_at(file, blocks, self.written_bytes);
        match write(self.direct.as_ref().unwrap_or(&self.cached)) {
            // Some file systems accept O_DIRECT in `open` and reject the write.
            Err(error) if error.kind() == ErrorKind::InvalidInput => write(&self.cached)?,
            result => result?,
        }
        self.written_bytes += blocks.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

struct Batch<'a>(&'a mut SpillWriter);

impl Write for Batch<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.buffer.bytes().len() == WRITE_BYTES {
            self.0.write_buffer()?;
        }
        let room = WRITE_BYTES - self.0.buffer.bytes().len();
        let taken = &bytes[..bytes.len().min(room)];
        self.0.buffer.append(room, |out| out.extend_from_slice(taken));
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
