//! A bucket in a directory: `file:///path`. Only the owner can read what it creates.

use std::ffi::OsString;
use std::fmt;
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::{percent_decode_str, percent_encode};
use tempfile::NamedTempFile;

use super::{
    Bucket, BucketError, ESCAPED_IN_PATH, Upload, check_folder, check_name, is_name_part, order,
};

/// No object's name starts like this.
const TEMPORARY_PREFIX: &str = ".upload_";

pub(super) struct Directory {
    buffer: order::Buffer,
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: &Path) -> Self {
        Self { buffer: order::Buffer::default(), root: root.components().collect() }
    }

    /// Parses what follows `file:`.
    pub(super) fn parse(rest: &str) -> Result<Self, BucketError> {
        let path = rest.strip_prefix("//").unwrap_or(rest);
        let path = path.strip_prefix("localhost").filter(|p| p.starts_with('/')).unwrap_or(path);
        if !path.starts_with('/') {
            return Err(BucketError::address(
                "a file URL has three slashes and an absolute path: file:///var/backups/squall",
            ));
        }
        if path.contains(['?', '#']) {
            return Err(BucketError::address(
                "a file URL has no options; in a path, write ? as %3F and # as %23",
            ));
        }
        Ok(Self::new(OsString::from_vec(percent_decode_str(path).collect()).as_ref()))
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file://{}", percent_encode(self.root.as_os_str().as_bytes(), ESCAPED_IN_PATH))
    }
}

impl Bucket for Directory {
    fn list(&self, folder: &str, visit: &mut dyn FnMut(&str, u64)) -> Result<(), BucketError> {
        check_folder(folder)?;
        let path = self.root.join(folder);
        list_files(&self.buffer, &path, |file, bytes| visit(&format!("{folder}/{file}"), bytes))
            .map_err(|error| failure("list", &path, error))
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read + '_>, BucketError> {
        check_name(name)?;
        let path = self.root.join(name);
        match if_present(File::open(&path)).map_err(|error| failure("read", &path, error))? {
            Some(file) => Ok(Box::new(Download { file, path })),
            None => Err(BucketError::Missing { object: path.display().to_string() }),
        }
    }

    fn create(&self, name: &str, _bytes_hint: u64) -> Result<Box<dyn Upload + '_>, BucketError> {
        let folder = self.root.join(check_name(name)?);
        let path = self.root.join(name);
        let file = create_folder(&folder)
            .and_then(|()| NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, &folder))
            .map_err(|error| failure("write", &path, error))?;
        Ok(Box::new(FileUpload { file: Some(file), folder, path }))
    }

    /// An upload syncs the content before the file has its name, and the folder after it.
    fn sync(&self, name: &str) -> Result<(), BucketError> {
        let folder = self.root.join(check_name(name)?);
        sync_folder(&folder).map_err(|error| failure("sync", &folder, error))
    }

    fn delete(&self, name: &str) -> Result<(), BucketError> {
        check_name(name)?;
        let path = self.root.join(name);
        if_present(fs::remove_file(&path)).map_err(|error| failure("delete", &path, error))?;
        Ok(())
    }

    fn remove_abandoned(&self, folder: &str, age_min: Duration) -> Result<(), BucketError> {
        check_folder(folder)?;
        let path = self.root.join(folder);
        let remove_if_old = |entry: DirEntry| {
            if entry.file_name().as_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
                && entry.metadata()?.modified()?.elapsed().unwrap_or_default() >= age_min
            {
                fs::remove_file(entry.path())?;
            }
            Ok(())
        };
        entries(&path)
            .and_then(|mut all| all.try_for_each(|e| if_present(remove_if_old(e?)).map(drop)))
            .map_err(|error| failure("clean", &path, error))
    }
}

/// A scan during writes may see a new file and miss the one before it, which would look like a gap.
/// So the listing ends at a file that existed before the scan.
fn list_files(
    buffer: &order::Buffer,
    folder: &Path,
    mut visit: impl FnMut(&str, u64),
) -> io::Result<()> {
    let mut listed = String::new();
    loop {
        let last = highest_name(folder)?;
        if last <= listed {
            return Ok(());
        }
        let scan = |found: &mut dyn FnMut(&str, u64)| {
            for_each_name(folder, |name| {
                if listed < name && name <= last {
                    found(&name, 0);
                }
            })
        };
        let mut result = Ok(());
        order::ascending(buffer, scan, |name, _| {
            match if_present(fs::metadata(folder.join(name))) {
                Ok(Some(metadata)) if metadata.is_file() => visit(name, metadata.len()),
                Ok(_) => {}
                Err(error) => result = Err(error),
            }
        })?;
        // Otherwise a newer file may have replaced the last one.
        if result.is_err() || folder.join(&last).exists() {
            return result;
        }
        listed = last;
    }
}

fn for_each_name(folder: &Path, mut visit: impl FnMut(String)) -> io::Result<()> {
    for entry in entries(folder)? {
        if let Some(name) = entry?.file_name().into_string().ok().filter(|name| is_name_part(name))
        {
            visit(name);
        }
    }
    Ok(())
}

fn highest_name(folder: &Path) -> io::Result<String> {
    let mut highest = String::new();
    for_each_name(folder, |name| highest = name.max(std::mem::take(&mut highest)))?;
    Ok(highest)
}

fn entries(folder: &Path) -> io::Result<impl Iterator<Item = io::Result<DirEntry>>> {
    Ok(if_present(fs::read_dir(folder))?.into_iter().flatten())
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Creates a folder and its ancestors, durably.
fn create_folder(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent() else { return Ok(()) };
    if folder.exists() {
        // A killed process may have created it without a sync. The parent may be another user's.
        let forbidden = [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem];
        return match sync_folder(parent) {
            Err(error) if forbidden.contains(&error.kind()) => Ok(()),
            synced => synced,
        };
    }
    create_folder(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    sync_folder(parent)
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    match File::open(folder)?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        result => result,
    }
}

fn failure(action: &'static str, path: &Path, source: io::Error) -> BucketError {
    let object = path.display().to_string();
    match source.kind() {
        ErrorKind::PermissionDenied
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::InvalidFilename
        | ErrorKind::FileTooLarge => {
            BucketError::Refused { action, object, reason: source.to_string() }
        }
        _ => BucketError::Unavailable { action, object, source },
    }
}

struct Download {
    file: File,
    path: PathBuf,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => failure("read", &self.path, error).into(),
        })
    }
}

struct FileUpload {
    /// `None` after a failed write, which frees the space of a full disk at once.
    file: Option<NamedTempFile>,
    folder: PathBuf,
    path: PathBuf,
}

impl FileUpload {
    fn take_file(&mut self) -> io::Result<NamedTempFile> {
        self.file.take().ok_or_else(|| io::Error::other("an earlier write failed"))
    }
}

impl Write for FileUpload {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let file = self.take_file().and_then(|file| file.as_file().write_all(data).map(|()| file));
        self.file = Some(file.map_err(|error| failure("write", &self.path, error))?);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for FileUpload {
    fn finish(mut self: Box<Self>) -> Result<(), BucketError> {
        let result = self.take_file().and_then(|file| {
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            sync_folder(&self.folder)
        });
        result.map_err(|error| failure("write", &self.path, error))
    }
}
