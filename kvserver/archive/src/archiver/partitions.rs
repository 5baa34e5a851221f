//! The task of the root's archiver that runs one more archiver for each partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use squall_api::partitions::GroupId;

use super::{
    Archiver, Phase, RETRY_PAUSE, Source, State, Status, Work, check_history, lock, read_tip,
};
use crate::{ArchiveError, Catalog, Lineage, LogName};

/// How often the task looks for new partitions, and passes a stop on.
const TICK: Duration = Duration::from_millis(50);

/// How far the root's archiver has come with a partition.
#[derive(Clone)]
pub(super) enum Child {
    /// The last attempt to open it has failed with this message.
    Failing(String),
    /// The archiver stays after its group has retired, for its catalog.
    Open(Arc<Archiver>),
}

impl Archiver {
    /// Archives the partitions, also those of later splits, each with three threads.
    ///
    /// # Errors
    /// A partition cannot be archived, or its last entries were not stored. All tasks then end.
    ///
    /// # Blocking
    /// Until the tasks of all groups have ended; see also [`Archiver::has_stored_partitions`].
    pub fn follow_partitions<S: Source>(
        &self,
        source_of: &(impl Fn(GroupId) -> S + Sync),
    ) -> Result<(), ArchiveError> {
        thread::scope(|scope| {
            let mut tasks = BTreeMap::new();
            loop {
                // Before the splits are read, because a task's last request may reveal one.
                let mut is_done = self.state().phase == Phase::Draining
                    && tasks.values().all(ScopedJoinHandle::is_finished);
                for group in self.splits.partitions() {
                    tasks.entry(group).or_insert_with(|| {
                        is_done = false;
                        scope.spawn(move || self.run_partition(group, source_of))
                    });
                }
                if is_done {
                    break;
                }
                if !self.is_running() {
                    self.open_children().iter().for_each(|child| child.stop());
                }
                thread::sleep(TICK);
            }
            let join = |task: ScopedJoinHandle<_>| {
                task.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            tasks.into_values().try_for_each(join)
        })
    }

    fn run_partition<S: Source>(
        &self,
        group: GroupId,
        source_of: &(impl Fn(GroupId) -> S + Sync),
    ) -> Result<(), ArchiveError> {
        let mut source = source_of(group);
        let result = self.stopping_on_panic(|| {
            let child = self.open_child(group, &mut source)?;
            let snapshots = || child.keep_snapshots_under(self, &mut source_of(group));
            thread::scope(|scope| {
                scope.spawn(|| self.stopping_on_panic(|| child.upload_log()));
                scope.spawn(|| self.stopping_on_panic(snapshots));
                self.stopping_on_panic(|| child.follow_log(&mut source))
            })
        });
        result.map_err(|error| {
            self.stop();
            error.in_group(group)
        })
    }

    /// The process must not continue without one of its tasks.
    fn stopping_on_panic<T>(&self, task: impl FnOnce() -> T) -> T {
        struct Guard<'a>(&'a Archiver);
        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                if thread::panicking() {
                    self.0.stop();
                }
            }
        }
        let _guard = Guard(self);
        task()
    }

    /// Repeats a failure that can pass, until the archiver stops.
    fn open_child(
        &self,
        group: GroupId,
        source: &mut dyn Source,
    ) -> Result<Arc<Archiver>, ArchiveError> {
        loop {
            let is_last = !self.is_running();
            let error = match self.try_open_child(group, source) {
                Ok(child) => {
                    lock(&self.children).insert(group, Child::Open(Arc::clone(&child)));
                    return Ok(child);
                }
                Err(error) => error.in_group(group),
            };
            let earlier = lock(&self.children).insert(group, Child::Failing(error.to_string()));
            if is_last || !error.is_transient() {
                return Err(error);
            }
            if earlier.is_none() {
                log::warn!("{error}; retrying until it succeeds");
            }
            self.pause(RETRY_PAUSE, |_| false);
        }
    }

    fn try_open_child(
        &self,
        group: GroupId,
        source: &mut dyn Source,
    ) -> Result<Arc<Archiver>, ArchiveError> {
        let archive = self.archive.of_group(group);
        let catalog = archive.catalog_of(self.cluster_id)?;
        // Its objects may be old enough for cold storage.
        let is_complete = self.splits.seal_of(group).zip(catalog.tip);
        let is_complete = is_complete
            .is_some_and(|(seal, tip)| tip.last >= seal.index && tip.until_ms >= seal.unix_ms);
        let resumed = if is_complete { None } else { read_tip(&archive, &catalog)? };
        // The nodes may have deleted a group that has split. Its follower compares what they have.
        if catalog.cluster_id().is_some() && self.splits.seal_of(group).is_none() {
            check_history(&archive, &catalog, resumed, source)?;
        }
        let mut child = Self::new(archive, self.schedule, self.cluster_id, catalog, resumed);
        child.splits = Arc::clone(&self.splits);
        child.idleness = Arc::clone(&self.idleness);
        child.snapshot_turn = Arc::clone(&self.snapshot_turn);
        Ok(Arc::new(child))
    }

    fn open_children(&self) -> Vec<Arc<Archiver>> {
        let open = |child: &Child| match child {
            Child::Open(child) => Some(Arc::clone(child)),
            Child::Failing(_) => None,
        };
        lock(&self.children).values().filter_map(open).collect()
    }

    /// Returns whether each partition's archiver has stored its last log object. After a stop, its
    /// tasks may then still wait for a node that takes a snapshot. Does not block.
    pub fn has_stored_partitions(&self) -> bool {
        let children = self.open_children();
        let is_stored = |child: &Arc<Archiver>| {
            let state = child.state();
            let has_read_all = !state.failures.contains_key(&Work::Follow);
            state.phase == Phase::Draining && state.queued_bytes == 0 && has_read_all
        };
        children.iter().all(is_stored) && children.len() == self.splits.partitions().len()
    }

    /// Returns the current status of the worst group. Does not block.
    pub fn status(&self) -> Status {
        let of_child = |child: &Child| match child {
            Child::Open(child) => child.failure(),
            Child::Failing(failure) => Some(failure.clone()),
        };
        let failure = self.failure().or_else(|| lock(&self.children).values().find_map(of_child));
        let with_postponed = |state: &State| {
            let mut catalog = state.catalog.clone();
            let continues = |name: &LogName| catalog.tip.is_some_and(|tip| tip.last == name.after);
            if let Some(name) = state.postponed.filter(continues) {
                catalog.add_log(name, 0);
            }
            catalog
        };
        Status { newest_ms: self.newest_ms_of(with_postponed), failure }
    }

    /// Returns the latest time that the stored objects of all groups reach.
    pub(super) fn stored_newest_ms(&self) -> Option<u64> {
        self.newest_ms_of(|state| state.catalog.clone())
    }

    fn newest_ms_of(&self, catalog_of: impl Fn(&State) -> Catalog) -> Option<u64> {
        let children = self.open_children();
        let all = children.iter().map(Arc::as_ref).chain([self]);
        let catalogs = all.map(|own| (own.archive.group, catalog_of(&own.state())));
        let catalogs = BTreeMap::from_iter(catalogs);
        let seals = self.splits.all();
        let mut partitions = seals.iter().flat_map(|seal| seal.children());
        let is_known = partitions.all(|group| catalogs.contains_key(&group));
        Lineage::new(catalogs, &seals).newest_ms().filter(|_| is_known)
    }

    fn failure(&self) -> Option<String> {
        // A partition that has split only finishes its log, and repeats no other work.
        let has_split = self.end().is_some();
        let state = self.state();
        let (_, failure) =
            state.failures.iter().find(|(work, _)| !has_split || **work <= Work::Follow)?;
        Some(format!("{}{failure}", self.prefix()))
    }
}
