//! What `kvctl backup` needs of the server's crate: the state machine, and the form of an entry.

#![allow(missing_docs, reason = "only the `kvctl` executable uses these")]

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_archive::{Archive, ArchiveError, Catalog, Lineage, Point};

pub use super::undo::{Doubt, Doubts, EntryName, Fork, Key, Omission, Repair, Value, parse_repair};

/// Runs the log of an archive. Scripts in it need a stack of [`Replayer::stack_bytes`].
pub trait Replayer: Sync {
    /// Returns the size of the stack that the other methods need.
    fn stack_bytes(&self) -> usize;
    /// Writes the root's state at `point` as an ordinary backup, somewhere in `job.dir`.
    fn restore(&self, job: Job, point: Point) -> Result<Restored, ArchiveError>;
    /// As [`Self::restore`], for each of these groups. If the root is among them, a group stops
    /// earlier where a transaction would be torn, unless all points are [`Point::Latest`].
    fn restore_groups(
        &self,
        job: Job,
        lineage: &Lineage,
        stops: &[(GroupId, Point)],
    ) -> Result<Vec<Restored>, ArchiveError>;
    /// Replays each of the root's periods from the last snapshot before `since_ms` on, and
    /// compares the result with each later snapshot.
    fn verify(&self, job: Job, since_ms: u64) -> Result<Rehearsal, ArchiveError>;
    /// As [`Self::verify`], for all groups.
    fn verify_groups(
        &self,
        job: Job,
        lineage: &Lineage,
        since_ms: u64,
    ) -> Result<Rehearsal, ArchiveError>;
    /// Loads a group's state before an entry, from which its history forks.
    fn fork(
        &self,
        _: Job,
        _: &Lineage,
        _before: (GroupId, u64),
        _: &[Omission],
    ) -> Result<Box<dyn Fork>, ArchiveError> {
        Err(std::io::Error::other("this program cannot undo writes").into())
    }
    /// Returns the pieces of transactions across partitions in one entry.
    fn pieces(&self, _entry: &Bytes) -> Vec<LoggedPiece> {
        Vec::new()
    }

    /// Whether there is a command with this name, in the form of [`LoggedCommand::name`].
    fn has_command(&self, name: &str) -> bool;
    /// Passes the commands of one entry to `visit`, except those that only read. Fails with the
    /// reason if the entry is malformed.
    fn commands(&self, entry: &Bytes, visit: &mut dyn FnMut(LoggedCommand)) -> Result<(), String>;
}

/// What a replay works with.
pub struct Job<'a> {
    pub archive: &'a Archive,
    /// The root's.
    pub catalog: &'a Catalog,
    /// A directory for temporary files, which the caller removes.
    pub dir: &'a Path,
    pub progress: &'a dyn Fn(Step),
}

/// What a replay is doing.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Downloading { bytes: u64, total_bytes: u64 },
    Loading,
    Replaying { index: u64, time_ms: u64 },
    Writing,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    pub file: PathBuf,
    /// The last entry that it includes, and the Unix time of the last write.
    pub index: u64,
    pub time_ms: u64,
    pub keys: u64,
    /// The entries that were applied to the snapshot.
    pub replayed: u64,
    /// The group has passed its keys to its children.
    pub has_split: bool,
}

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Rehearsal {
    /// The snapshots that have loaded, and those of them that equal the replayed state.
    pub snapshots: u64,
    pub compared: u64,
    pub replayed: u64,
    /// The objects that are missing or damaged; after those, also why a group was not checked.
    pub problems: Vec<ArchiveError>,
}

/// A command in a log entry. Its other arguments may be secrets, so they are not here.
pub struct LoggedCommand<'a> {
    /// Its request's number from 1, if several share the entry.
    pub request: Option<NonZeroU32>,
    /// How many writes precede it in its request: a pipeline or a transaction.
    pub earlier_writes: u64,
    pub log_time_ms: u64,
    pub database: u64,
    /// Entries name the user only if the replicas must check or track its commands.
    pub user: Option<&'a [u8]>,
    /// In lower case, such as `set` or `config|set`.
    pub name: &'static str,
    pub keys: &'a [&'a Bytes],
}

/// A request with one partition's commands of a transaction.
pub struct LoggedPiece {
    /// Its position in its entry, from 0.
    pub position: u32,
    pub transaction: u128,
    /// At the transaction's commit: the entries after which the other partitions have their pieces.
    pub other_locks: Vec<(GroupId, u64)>,
}
