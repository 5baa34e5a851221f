//! Empty files in a node's directory, whose names record facts that must survive a restart.
//!
//! A name appears atomically, needs no data block on a full disk, and has no content to damage. If
//! a killed process has left one unsynced, the opening of the root's snapshots syncs the directory.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Returns the names in `dir` that start with `prefix`.
pub(super) fn list(dir: &Path, prefix: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        if let Ok(name) = entry?.file_name().into_string()
            && name.starts_with(prefix)
        {
            names.push(name);
        }
    }
    Ok(names)
}

/// Creates a marker durably.
pub(super) fn create(dir: &Path, name: &str) -> io::Result<()> {
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Removes a marker durably.
pub(super) fn remove(dir: &Path, name: &str) -> io::Result<()> {
    fs::remove_file(dir.join(name))?;
    File::open(dir)?.sync_all()
}
