//! Loads the snapshots of an archive's groups, also those that partitions have inherited.
//!
//! An inherited state is the result of its parent's seal. One replay yields those of all children,
//! which wait here until their turn. Together they take the memory that the parent had.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use squall_api::partitions::GroupId;
use squall_archive::{ArchiveError, Catalog, Lineage, LogName, Period, Point, StoredSnapshot};
use squall_client::kvctl::replayer::Job;
use squall_raft::core::types::Index;

use super::state::{Downloaded, State};

pub(super) struct Groups<'a> {
    pub job: &'a Job<'a>,
    /// `None` for the root alone.
    pub lineage: Option<&'a Lineage>,
    /// The entries that all replays have applied.
    pub replayed: u64,
    inherited: BTreeMap<GroupId, State>,
    /// The snapshot that is needed next, if another thread has fetched it.
    pub prefetched: Option<Downloaded>,
}

impl<'a> Groups<'a> {
    pub fn new(job: &'a Job<'a>, lineage: Option<&'a Lineage>) -> Self {
        Self { job, lineage, replayed: 0, inherited: BTreeMap::new(), prefetched: None }
    }

    /// Returns all groups, each parent before its children.
    pub fn catalogs(&self) -> Vec<(GroupId, &'a Catalog)> {
        let root = || vec![(GroupId::ROOT, self.job.catalog)];
        self.lineage.map_or_else(root, |lineage| lineage.catalogs().collect())
    }

    /// See [`Catalog::locate`].
    pub fn locate(&self, group: GroupId, point: Point) -> Result<Period, ArchiveError> {
        match self.catalogs().into_iter().find(|(known, _)| *known == group) {
            Some((_, catalog)) => catalog.locate(point),
            None => Catalog::default().locate(point),
        }
    }

    /// Lists the log that follows the period's oldest snapshot.
    pub fn log_of(&self, period: &Period) -> Result<Vec<LogName>, ArchiveError> {
        let oldest = period.snapshots[0].name;
        self.job.archive.of_group(oldest.group).log_names(oldest.cluster_id, oldest.index)
    }

    /// An older snapshot of the period gives the same result, after a longer replay.
    pub fn load_newest(&mut self, period: &Period) -> Result<State, ArchiveError> {
        let (oldest, later) = period.snapshots.split_first().expect("a period has a snapshot");
        for snapshot in later.iter().rev() {
            match self.load(snapshot) {
                Err(error) if error.is_damage() => log::warn!("{error}; an older snapshot is used"),
                loaded => return loaded,
            }
        }
        self.load(oldest)
    }

    pub fn load(&mut self, snapshot: &StoredSnapshot) -> Result<State, ArchiveError> {
        let group = snapshot.name.group;
        if !snapshot.is_inherited {
            self.inherited.remove(&group);
            let file = self.prefetched.take_if(|file| file.name == snapshot.name);
            let file = file.map_or_else(|| Downloaded::fetch(self.job, snapshot), Ok)?;
            return State::load(self.job, &file);
        }
        let origin = self.lineage.and_then(|lineage| lineage.origin_of(group));
        let seal = origin.expect("only a lineage has inherited snapshots");
        if !self.inherited.contains_key(&group) {
            let result = self.replay_seal(seal.parent, seal.index);
            result.map_err(|error| error.in_group(seal.parent))?;
        }
        let state = self.inherited.remove(&group).filter(|state| state.last.index == seal.index);
        state.ok_or_else(|| {
            let reason = format!("entry {} of group {} is not its split", seal.index, seal.parent);
            ArchiveError::damaged("the folder splits/", reason)
        })
    }

    fn replay_seal(&mut self, parent: GroupId, index: Index) -> Result<(), ArchiveError> {
        let period =
            self.locate(parent, Point::Before { index, request: Some(NonZeroU32::MIN) })?;
        let log = self.log_of(&period)?;
        let mut state = self.load_newest(&period)?;
        self.replay(&mut state, &log, Point::Latest, index)
    }

    /// As [`State::replay`]. It keeps the children of a seal.
    pub fn replay(
        &mut self,
        state: &mut State,
        log: &[LogName],
        point: Point,
        last: Index,
    ) -> Result<(), ArchiveError> {
        let first = state.last.index;
        let result = state.replay(self.job, log, point, last);
        self.replayed += state.last.index - first;
        self.inherited.extend(state.take_children());
        result
    }
}
