//! The backup process: copies a cluster's log and snapshots to an archive.
//!
//! It is three tasks, so that neither a slow bucket nor a long snapshot delays the reading of the
//! log, which a node may compact at any time:
//!
//! | file | task |
//! |---|---|
//! | `follower.rs` | Reads committed entries, and queues them as log objects. |
//! | `uploader.rs` | Stores the queued objects, in order. |
//! | `snapshots.rs`, `retention.rs` | Stores snapshots when they are due, and deletes old objects. |
//!
//! It has no state outside the archive, and takes no lock. So it may be killed at any time, and two
//! may run at once.

mod follower;
mod retention;
mod snapshots;
mod source;
mod uploader;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use retention::Retention;
pub use source::{LogPiece, LogRequest, Snapshot, Source};

use self::uploader::Queued;
use crate::log_object::Header;
use crate::name::LogName;
use crate::{Archive, ArchiveError, Catalog};

/// The pause before a task repeats what has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// When the archiver stores and deletes objects.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The longest time between two log objects.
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
    /// The latest time that can be restored, in milliseconds since the Unix epoch.
    pub newest_ms: Option<u64>,
    /// Why a task is repeating its work.
    pub failure: Option<String>,
}

/// The state of the backup process. The caller runs [`Archiver::follow_log`],
/// [`Archiver::upload_log`] and [`Archiver::keep_snapshots`], each in a thread or fiber.
pub struct Archiver {
    archive: Archive,
    schedule: Schedule,
    cluster_id: u128,
    /// The log object that this process continues.
    resumed: Option<Header>,
    /// std's lock: a wait in parking_lot's is not deterministic.
    state: Mutex<State>,
    changed: Condvar,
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
    /// A snapshot is due at once.
    wants_snapshot: bool,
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
    Retention,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Self::Upload => "the upload of the log",
            Self::Follow => "the reading of the log",
            Self::Snapshot => "the snapshot",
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
        let cluster_id = source.read_log(LogRequest::END)?.cluster_id;
        let catalog = archive.catalog_of(cluster_id)?;
        // After the listing, because another process may be adding to the archive.
        if source.read_log(LogRequest::END)?.last < catalog.last_index() {
            let (url, index) = (archive.to_string(), catalog.last_index());
            return Err(ArchiveError::OtherHistory { url, index });
        }
        let resumed = read_tip(&archive, &catalog)?;
        let state = State { catalog, wants_snapshot: resumed.is_none(), ..State::default() };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        Ok(Self { archive, schedule, cluster_id, resumed, state, changed })
    }

    /// Makes the tasks store the remaining entries, and end. Does not block.
    pub fn stop(&self) {
        self.update(|state| {
            if state.phase == Phase::Running {
                state.phase = Phase::Stopping;
            }
        });
    }

    /// Returns the current status. Does not block.
    pub fn status(&self) -> Status {
        let state = self.state();
        let failure = state.failures.values().next().cloned();
        Status { newest_ms: state.catalog.newest_ms(), failure }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panic ends the process.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state());
        self.changed.notify_all();
        result
    }

    fn wait_until(&self, is_ready: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_while(self.state(), |state| !is_ready(state));
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for `duration`, or until the archiver stops or `is_ready`.
    fn pause(&self, duration: Duration, is_ready: impl Fn(&State) -> bool) {
        let must_wait = |state: &mut State| state.phase == Phase::Running && !is_ready(state);
        drop(self.changed.wait_timeout_while(self.state(), duration, must_wait));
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
        match (result, earlier) {
            (Ok(_), Some(_)) => log::info!("{} works again", work.name()),
            (Err(error), None) => log::warn!("{} failed, and is repeated: {error}", work.name()),
            _ => {}
        }
    }
}

/// Reads the newest log object; `None` if there is none to continue. Fails for a wrong key.
fn read_tip(archive: &Archive, catalog: &Catalog) -> Result<Option<Header>, ArchiveError> {
    match catalog.tip.map(|tip| archive.read_header(tip)) {
        Some(Err(error)) if error.is_damage() => log::warn!("{error}; a new snapshot follows"),
        Some(header) => return header.map(Some),
        None => {}
    }
    match catalog.snapshots().last().map(|snapshot| archive.open(&snapshot.name)) {
        Some(Err(error)) if !error.is_damage() => Err(error),
        _ => Ok(None),
    }
}
