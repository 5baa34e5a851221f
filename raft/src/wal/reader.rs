//! Reads files for `wal` and `snapshot`. Retries distinguish bad sectors from transient errors.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use super::disk::{Access, BLOCK_BYTES};

/// A place is unreadable after this many failed reads in a row.
const ATTEMPTS: u32 = 8;
/// A longer range is read in pieces, between which other requests reach the disk.
const READ_BYTES_MAX: usize = 1 << 20;

/// Whether the disk cannot deliver the bytes. File systems with checksums report EBADMSG.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG))
}

/// A file that is read through the page cache, or past it.
///
/// Only [`Access::Direct`] shows what the disk holds: the cache repeats a wrong read, and hides
/// damage that came after the first read.
pub(crate) struct Reader {
    file: Arc<File>,
    path: Arc<Path>,
    access: Access,
    position: u64,
    memory: Vec<u8>,
}

impl Reader {
    pub(crate) fn open(path: &Path, access: Access) -> io::Result<Reader> {
        let flags = if access == Access::Direct { libc::O_DIRECT } else { 0 };
        match OpenOptions::new().read(true).custom_flags(flags).open(path) {
            Err(error) if is_refused(access, &error) => Reader::open(path, Access::Cached),
            file => Ok(Reader {
                file: Arc::new(file?),
                path: path.into(),
                access,
                position: 0,
                memory: Vec::new(),
            }),
        }
    }

    /// Returns another reader of the open file, at its start.
    pub(crate) fn share(&self) -> Reader {
        let (file, path) = (Arc::clone(&self.file), Arc::clone(&self.path));
        Reader { file, path, access: self.access, position: 0, memory: Vec::new() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns `length` bytes at `offset`, fewer at the file's end, in the memory of `bytes`.
    pub(crate) fn read_range(
        &mut self,
        offset: u64,
        length: usize,
        mut bytes: Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let skipped = (offset % BLOCK_BYTES as u64) as usize;
        let blocks_bytes = (skipped + length).next_multiple_of(BLOCK_BYTES);
        let needed = blocks_bytes + BLOCK_BYTES;
        if bytes.capacity() < needed {
            bytes = vec![0; needed];
        }
        bytes.resize(needed, 0);
        let start = bytes.as_ptr().align_offset(BLOCK_BYTES);
        let (first, mut end) = (start + skipped, start);
        self.position = offset - skipped as u64;
        while end < first + length {
            match self.read(&mut bytes[end..(start + blocks_bytes).min(end + READ_BYTES_MAX)]) {
                Ok(0) => break,
                Ok(count) => end += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        bytes.truncate(end.clamp(first, first + length));
        bytes.drain(..first);
        Ok(bytes)
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    pub(crate) fn read_exact_at(&mut self, out: &mut [u8], offset: u64) -> io::Result<()> {
        self.position = offset;
        self.read_exact(out)
    }

    fn read_once(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bounds = [self.position as usize, out.len(), out.as_ptr().addr()];
        if self.access == Access::Cached || bounds.iter().all(|it| it.is_multiple_of(BLOCK_BYTES)) {
            return self.file.read_at(out, self.position);
        }
        let skipped = (self.position % BLOCK_BYTES as u64) as usize;
        let length = (skipped + out.len()).next_multiple_of(BLOCK_BYTES);
        if self.memory.len() < length + BLOCK_BYTES {
            self.memory = vec![0; length + BLOCK_BYTES];
        }
        let start = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        let blocks = &mut self.memory[start..start + length];
        let count = self.file.read_at(blocks, self.position - skipped as u64)?;
        blocks.get(skipped..count).unwrap_or_default().read(out)
    }
}

/// Some file systems refuse O_DIRECT when a file is opened, others when it is read.
fn is_refused(access: Access, error: &io::Error) -> bool {
    access == Access::Direct && error.kind() == ErrorKind::InvalidInput
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut attempts = 1;
        loop {
            match self.read_once(out) {
                Err(error) if is_unreadable(&error) && attempts < ATTEMPTS => attempts += 1,
                Err(error) if is_refused(self.access, &error) => {
                    (self.file, self.access) = (File::open(&self.path)?.into(), Access::Cached);
                }
                result => return result.inspect(|count| self.position += *count as u64),
            }
        }
    }
}
