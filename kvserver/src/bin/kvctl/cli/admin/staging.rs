//! A private directory in which one job prepares a file that then replaces another atomically.
//!
//! Backups and exports use it. Jobs for the same file share nothing, and none leaves data behind.

use std::fs::{self, DirEntry, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::fcntl::{AT_FDCWD, Flock, FlockArg, RenameFlags, renameat2};
use squall_client::kvctl::INCOMPLETE_NAME;
use squall_client::signals;
use tempfile::TempDir;

const PREFIX: &str = ".kvctl-";
/// A job locks this file while it runs, and then writes its process id to it. So an empty file is
/// not locked yet, or is on a file system without locks.
const LOCK_NAME: &str = "lock";

/// The directory. Dropping it removes it with its files.
pub struct StagingDir {
    // Closed first: NFS cannot remove a directory that has an open file.
    _lock: Option<Flock<File>>,
    dir: TempDir,
    /// The directory of both `dir` and `target`, since a rename cannot leave a file system.
    parent: PathBuf,
    target: PathBuf,
}

impl StagingDir {
    /// Creates the directory next to `target`. From now on a stop signal removes it and ends the
    /// process.
    pub fn beside(target: &Path) -> Result<Self> {
        let is_replaceable = fs::metadata(target).ok().is_none_or(|old| old.is_file());
        anyhow::ensure!(is_replaceable, "it is not a regular file");
        Self::create(target, signals::NOTHING_LEFT)
    }

    /// As [`Self::beside`], but `target` may also be the directory of an earlier backup.
    pub fn beside_backup(target: &Path) -> Result<Self> {
        if is_backup_dir(target) {
            Self::create(target, signals::NOTHING_LEFT)
        } else {
            Self::beside(target)
        }
    }

    /// Creates a directory in `TMPDIR`, for files that replace none.
    pub fn temporary() -> Result<Self> {
        Self::temporary_for(signals::NOTHING_LEFT)
    }

    /// As [`Self::temporary`], for a job that changes the cluster. A stop signal prints `outcome`.
    pub fn temporary_for(outcome: &'static str) -> Result<Self> {
        Self::create(&std::env::temp_dir().join("kvctl"), outcome)
            .context("cannot create a temporary directory; set TMPDIR")
    }

    fn create(target: &Path, outcome: &'static str) -> Result<Self> {
        let parent = target.parent().filter(|dir| !dir.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new(".")).to_owned();
        remove_abandoned(&parent);

        let stop = signals::to_stop()?;
        let dir = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .with_context(|| format!("cannot write in {}", parent.display()))?;
        signals::remove_on(stop, vec![dir.path().to_owned()], outcome)?;
        let lock_file = File::create(dir.path().join(LOCK_NAME))?;
        let mut lock = Flock::lock(lock_file, FlockArg::LockExclusive).ok();
        if let Some(lock_file) = &mut lock {
            writeln!(lock_file, "{}", std::process::id())?;
        }
        Ok(Self { _lock: lock, dir, parent, target: target.to_owned() })
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Durably replaces the target by `file`, which must be synced. Either may be a backup's
    /// directory.
    pub fn publish(self, file: &Path) -> Result<()> {
        // A rename would refuse these. After the exchange, the old one is removed with `dir`.
        if is_backup_dir(&self.target) || (file.is_dir() && self.target.is_file()) {
            renameat2(AT_FDCWD, file, AT_FDCWD, &self.target, RenameFlags::RENAME_EXCHANGE)
                .context("cannot exchange it atomically with the new backup; use a new name")?;
        } else {
            fs::rename(file, &self.target)?;
        }
        Ok(File::open(&self.parent)?.sync_all()?)
    }
}

/// Returns whether a directory has the files of a store's groups, and nothing else.
pub fn is_backup_dir(dir: &Path) -> bool {
    let is_part = |entry: io::Result<DirEntry>| {
        let name = entry.ok().and_then(|entry| entry.file_name().into_string().ok());
        let group = name.as_deref().and_then(|name| name.strip_prefix("group-"));
        group.and_then(|rest| rest.strip_suffix(".snap")?.parse::<u8>().ok()).is_some()
            || name.as_deref() == Some(INCOMPLETE_NAME)
    };
    fs::read_dir(dir).is_ok_and(|entries| {
        let mut entries = entries.peekable();
        entries.peek().is_some() && entries.all(is_part)
    })
}

/// Removes the directories of jobs that SIGKILL or a power failure has ended.
fn remove_abandoned(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let is_staging = entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes());
        if is_staging && is_abandoned(&entry.path()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Returns whether a job has locked the directory, and no longer does.
fn is_abandoned(dir: &Path) -> bool {
    let Ok(lock_file) = File::options().read(true).write(true).open(dir.join(LOCK_NAME)) else {
        return false;
    };
    let was_locked = lock_file.metadata().is_ok_and(|metadata| metadata.len() > 0);
    was_locked && Flock::lock(lock_file, FlockArg::LockExclusiveNonblock).is_ok()
}
