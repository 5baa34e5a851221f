//! The files of a node's audit log: `PATH`, and the older `PATH.1`, `PATH.2` and so on. Each has
//! only whole lines.
//!
//! No file stays open between two writes, so an operator may move or delete any of them.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A directory that the operator has made can admit a group, such as that of a log collector.
const FILE_MODE: u32 = 0o640;
const DIR_MODE: u32 = 0o700;

pub(super) struct Files {
    path: PathBuf,
    file_bytes_max: u64,
    /// Including the current one. Invariant: at least 2.
    files_max: u64,
}

impl Files {
    pub fn new(path: PathBuf, file_bytes_max: u64, files_max: u64) -> Self {
        Self { path, file_bytes_max, files_max: files_max.max(2) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    /// Opens or creates the current file. Returns it with its size.
    pub fn open(&self) -> io::Result<(File, u64)> {
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(self.dir())?;
        let mut options = File::options();
        let file = options.read(true).append(true).create(true).mode(FILE_MODE).open(&self.path)?;
        let size = file.metadata()?.len();
        let whole_bytes = end_of_last_line(&file, size)?;
        if whole_bytes < size {
            // A parser would stop at the torn line, and miss all later ones.
            file.set_len(whole_bytes)?;
            let (path, bytes) = (self.path.display(), size - whole_bytes);
            log::warn!("removed a torn line of {bytes} bytes from the audit log {path}");
        }
        Ok((file, whole_bytes))
    }

    /// Appends and syncs the first lines that fit into the current file, or else begins a new one.
    /// Returns how many bytes it has written. After an error it has written none.
    pub fn append(&self, lines: &[u8]) -> io::Result<usize> {
        let (mut file, size) = self.open()?;
        let room = self.file_bytes_max.saturating_sub(size).min(lines.len() as u64) as usize;
        let last_end = memchr::memrchr(b'\n', &lines[..room]);
        // A line that exceeds the limit gets a file of its own.
        let last_end = last_end.or_else(|| memchr::memchr(b'\n', lines).filter(|_| size == 0));
        let Some(last_end) = last_end else { return self.rotate().map(|()| 0) };
        let written = file.write_all(&lines[..=last_end]).and_then(|()| file.sync_data());
        let written = written.and_then(|()| match size {
            0 => File::open(self.dir())?.sync_all(),
            _ => Ok(()),
        });
        // The next attempt repeats these lines.
        written.map(|()| last_end + 1).inspect_err(|_| _ = file.set_len(size))
    }

    /// Moves files only up to the first free number, so that attempts which fail delete nothing.
    fn rotate(&self) -> io::Result<()> {
        let oldest = self.files_max - 1;
        let free = (1..oldest).find(|age| !self.path_of(*age).exists()).unwrap_or(oldest);
        (0..free).rev().try_for_each(|age| fs::rename(self.path_of(age), self.path_of(age + 1)))
    }

    fn path_of(&self, age: u64) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        if age > 0 {
            path.push(format!(".{age}"));
        }
        path.into()
    }
}

/// Returns the position after the last line end before `end`; 0 without one.
fn end_of_last_line(file: &File, mut end: u64) -> io::Result<u64> {
    let mut buffer = [0; 512];
    while end > 0 {
        let start = end.saturating_sub(buffer.len() as u64);
        let piece = &mut buffer[..(end - start) as usize];
        file.read_exact_at(piece, start)?;
        if let Some(at) = memchr::memrchr(b'\n', piece) {
            return Ok(start + at as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append_all(files: &Files, mut lines: &[u8]) -> [String; 4] {
        while !lines.is_empty() {
            lines = &lines[files.append(lines).unwrap()..];
        }
        [0, 1, 2, 3].map(|age| fs::read_to_string(files.path_of(age)).unwrap_or_default())
    }

    #[test]
    fn rotation_keeps_whole_lines_and_the_newest_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("new/log"), 6, 3);
        assert_eq!(append_all(&files, b"a\nbb\ncc\n"), ["cc\n", "a\nbb\n", "", ""]);
        assert_eq!(append_all(&files, b"too long\nd\n"), ["d\n", "too long\n", "cc\n", ""]);
        assert_eq!(append_all(&files, b"eeee\n"), ["eeee\n", "d\n", "too long\n", ""]);
    }

    #[test]
    fn torn_line_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("log"), 100, 3);
        fs::write(files.path(), "a\nto").unwrap();
        assert_eq!(append_all(&files, b"b\n")[0], "a\nb\n");
        fs::write(files.path(), "torn").unwrap();
        assert_eq!(append_all(&files, b"b\n")[0], "b\n");
    }
}
