//! The backup process: copies a cluster's log and snapshots to an archive.
//!
//! It is three tasks, so that neither a slow bucket nor a long snapshot delays the reading of the
//! log, which a node may compact at any time:
//!
//! | file | task |
//! |---|---|
//! | `follower.rs` | Reads committed entries, and queues them as log objects. |
//! | `uploader.rs` | Stores the queued objects, in order. |
//! | `snapshots.rs`, `retention.rs` | Stores snapshots that are due, and deletes old objects. |
//!
//! The third also runs `check.rs`. `idle.rs` spaces the uploads of an idle cluster.
//!
//! Each group has an archiver. The root's archiver runs the partitions' archivers, in
//! `partitions.rs`.
//!
//! It has no state outside the archive, and takes no lock. So it may be killed at any time, and two
//! may run at once.

mod check;
mod follower;
mod idle;
mod partitions;
mod retention;
mod snapshots;
mod source;
mod splits;
mod uploader;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use squall_api::partitions::{GroupId, SealPoint};

pub use retention::Retention;
pub use source::{LogPiece, LogRequest, Snapshot, Source, Stored};

use self::idle::{Idleness, WriteTest};
use self::partitions::Child;
use self::splits::Splits;
use self::uploader::Queued;
use crate::log_object::Header;
use crate::name::{LogName, SnapshotName};
use crate::{Archive, ArchiveError, Catalog};

/// The pause before a task repeats what has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// When the archiver stores and deletes objects.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The longest time between two log objects; see also [`Archiver::with_idle_pauses`].
    pub log_every: Duration,
    /// The longest time between two snapshots.
    pub snapshot_every: Duration,
    /// What stays.
    pub retention: Retention,
}

/// How far the archiver is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The latest time whose state can be restored, in milliseconds since the Unix epoch.
    pub newest_ms: Option<u64>,
    /// Why a task is repeating its work.
    pub failure: Option<String>,
}

/// The state of the backup process. The caller runs [`Archiver::follow_log`],
/// [`Archiver::upload_log`], [`Archiver::keep_snapshots`] and [`Archiver::follow_partitions`], each
/// in a thread or fiber.
pub struct Archiver {
    archive: Archive,
    schedule: Schedule,
    cluster_id: u128,
    /// The log object that this process continues.
    resumed: Option<Header>,
    /// std's lock: a wait in parking_lot's is not deterministic.
    state: Mutex<State>,
    changed: Condvar,
    splits: Arc<Splits>,
    idleness: Arc<Idleness>,
    /// Held for a snapshot of any group. A node serves only a few at once, and each takes memory.
    snapshot_turn: Arc<Mutex<()>>,
    /// Empty except in the root's archiver.
    children: Mutex<BTreeMap<GroupId, Child>>,
}

#[derive(Default)]
struct State {
    phase: Phase,
    catalog: Catalog,
    queue: VecDeque<Queued>,
    /// The size of the objects that were queued, and are not stored yet.
    queued_bytes: usize,
    /// `Some` while the archive is listed: the log objects that the listing may lack.
    stored_meanwhile: Option<Vec<(LogName, u64)>>,
    /// A log object is due at once.
    wants_log: bool,
    /// The object that is due, but waits because it has no write.
    postponed: Option<LogName>,
    /// From then on, a catalog without one has lost it.
    has_had_snapshot: bool,
    /// A snapshot that cannot be read, so that the next one is due.
    unusable_snapshot: Option<SnapshotName>,
    failures: BTreeMap<Work, String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    /// The follower queues the last entries.
    Stopping,
    /// The follower has ended.
    Draining,
}

/// What can fail, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Upload,
    Follow,
    Snapshot,
    Check,
    Retention,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Self::Upload => "the upload of the log",
            Self::Follow => "the reading of the log",
            Self::Snapshot => "the snapshot",
            Self::Check => "the check that the archive can be restored",
            Self::Retention => "the removal of old objects",
        }
    }
}

impl Archiver {
    /// Finds where the archive ends, and checks that it is this cluster's and has this key.
    ///
    /// # Errors
    /// [`ArchiveError`]; try again if it is transient.
    ///
    /// # Blocking
    /// For the cluster, and to list the bucket.
    pub fn open(
        archive: Archive,
        schedule: Schedule,
        source: &mut dyn Source,
    ) -> Result<Self, ArchiveError> {
        let LogPiece { cluster_id, seals, .. } = source.read_log(LogRequest::END)?;
        let catalog = archive.catalog_of(cluster_id)?;
        let resumed = read_tip(&archive, &catalog)?;
        check_history(&archive, &catalog, resumed, source)?;
        let mut archiver = Self::new(archive, schedule, cluster_id, catalog, resumed);
        if !seals.is_empty() {
            archiver.splits = Arc::new(Splits::new(&archiver.archive.seals(cluster_id)?));
            archiver.splits.learn(&seals);
        }
        Ok(archiver)
    }

    fn new(
        archive: Archive,
        schedule: Schedule,
        cluster_id: u128,
        catalog: Catalog,
        resumed: Option<Header>,
    ) -> Self {
        let has_had_snapshot = !catalog.snapshots().is_empty();
        Self {
            archive,
            schedule,
            cluster_id,
            resumed,
            state: Mutex::new(State { catalog, has_had_snapshot, ..State::default() }),
            changed: Condvar::new(),
            splits: Arc::default(),
            idleness: Arc::new(Idleness::new(None)),
            snapshot_turn: Arc::default(),
            children: Mutex::default(),
        }
    }

    /// Makes log objects rare while the cluster takes no writes: up to 60 times `log_every` apart.
    /// `is_write` receives the data of an entry. Does not block.
    #[must_use]
    #[doc(hidden)]
    pub fn with_idle_pauses(self, is_write: WriteTest) -> Self {
        Self { idleness: Arc::new(Idleness::new(Some(is_write))), ..self }
    }

    /// Makes the tasks store the remaining entries, and end. Does not block.
    pub fn stop(&self) {
        self.update(|state| {
            if state.phase == Phase::Running {
                state.phase = Phase::Stopping;
            }
        });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns the last entry that matters, of a partition that has split. The root continues.
    fn end(&self) -> Option<SealPoint> {
        self.splits.seal_of(self.archive.group).filter(|seal| !seal.parent.is_root())
    }

    /// Names a partition in a message.
    fn prefix(&self) -> String {
        let group = self.archive.group;
        if group.is_root() { String::new() } else { format!("group {group}: ") }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.changed.notify_all();
        result
    }

    /// Returns whether `is_ready` holds within `timeout`.
    fn wait_for(&self, timeout: Duration, is_ready: impl Fn(&State) -> bool) -> bool {
        let waited =
            self.changed.wait_timeout_while(self.state(), timeout, |state| !is_ready(state));
        is_ready(&waited.unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Waits for `duration`, or until the archiver stops or `is_ready`.
    fn pause(&self, duration: Duration, is_ready: impl Fn(&State) -> bool) {
        self.wait_for(duration, |state| state.phase != Phase::Running || is_ready(state));
    }

    fn is_running(&self) -> bool {
        self.state().phase == Phase::Running
    }

    /// Records the outcome of some work, and logs when it begins and ceases to fail.
    fn record<T>(&self, work: Work, result: &Result<T, ArchiveError>) {
        let earlier = match result {
            Ok(_) => self.state().failures.remove(&work),
            Err(ArchiveError::Stopped) => return,
            Err(error) => self.state().failures.insert(work, error.to_string()),
        };
        let name = || format!("{}{}", self.prefix(), work.name());
        match (result, earlier) {
            (Ok(_), Some(_)) => log::info!("{} works again", name()),
            (Err(error), None) => log::warn!("{} failed; retrying: {error}", name()),
            _ => {}
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic ends the process.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fails unless the group's log continues the archive. It follows the listing, because another
/// process may be adding to the archive.
fn check_history(
    archive: &Archive,
    catalog: &Catalog,
    resumed: Option<Header>,
    source: &mut dyn Source,
) -> Result<(), ArchiveError> {
    let after = resumed.map(|header| header.name.last);
    let piece = source.read_log(LogRequest { after, ..LogRequest::END })?;
    if piece.committed < catalog.last_index() || resumed.is_some_and(|tip| !continues(&tip, &piece))
    {
        return Err(ArchiveError::OtherHistory(archive.to_string()));
    }
    Ok(())
}

/// Whether `piece`, which was requested after the last entry of `header`, is of the same log. A
/// cluster that is created again from the same file has the same id, and reuses the indexes.
fn continues(header: &Header, piece: &LogPiece) -> bool {
    let last = header.name.last;
    if piece.committed < last {
        // Only a confirmed leader cannot be behind.
        return piece.confirmed.is_none();
    }
    match (header.fingerprint, piece.previous) {
        (Some(stored), Some(found)) => stored == found,
        // All replicas of a partition may have moved. The root's archiver notices another cluster.
        _ if !header.name.group.is_root() => true,
        _ => !header.disks.are_all_gone(&piece.incarnations),
    }
}

/// Reads the newest log object; `None` if there is none to continue. Fails for a wrong key.
fn read_tip(archive: &Archive, catalog: &Catalog) -> Result<Option<Header>, ArchiveError> {
    let is_lost = |error: &ArchiveError| error.is_damage() || error.is_cold();
    match catalog.tip.map(|tip| archive.read_header(tip)) {
        Some(Err(error)) if is_lost(&error) => log::warn!("{error}; taking a new snapshot"),
        Some(header) => return header.map(Some),
        None => {}
    }
    match catalog.snapshots().last().map(|snapshot| archive.open(&snapshot.name)) {
        Some(Err(error)) if !is_lost(&error) => Err(error),
        _ => Ok(None),
    }
}
