//! Deletes the snapshots that are not kept, and the log that only those would need.
//!
//! The present is the newest time that all groups can restore. So a group that falls behind holds
//! the others back, and that time stays restorable.
//!
//! The state that a partition has inherited counts as its first snapshot. As long as that is kept,
//! so is what the parent needs to reach its seal. The root's archiver deletes the retired groups.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use squall_api::partitions::GroupId;
use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::Index;

use super::{Archiver, Work};
use crate::{ArchiveError, Catalog, Lineage, SnapshotName, StoredSnapshot};

/// An unfinished upload of this age belongs to no running process.
const ABANDONED_AFTER: Duration = Duration::from_secs(12 * 3600);
/// Bounds the memory for the names of log objects that are to be deleted.
const NAMES_MAX: usize = 50_000;

/// What an archive keeps: all that either rule requires, and always the newest snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Every time within this age stays restorable.
    pub age: Duration,
    /// This many snapshots stay, with the log after them.
    pub snapshots: usize,
}

impl Retention {
    /// Returns how many of the oldest snapshots are not kept.
    fn expired(&self, snapshots: &[StoredSnapshot], now_ms: u64) -> usize {
        let oldest_ms = now_ms.saturating_sub(self.age.as_millis().try_into().unwrap_or(u64::MAX));
        // The last snapshot before that time is the start for restores to it.
        let older = snapshots.iter().take_while(|snapshot| snapshot.name.time_ms <= oldest_ms);
        let by_age = if self.age.is_zero() {
            // Until the log has reached a snapshot, that one restores no time.
            snapshots.iter().rposition(|snapshot| snapshot.name.time_ms <= now_ms).unwrap_or(0)
        } else {
            older.count().saturating_sub(1)
        };
        by_age.min(snapshots.len().saturating_sub(self.snapshots.max(1)))
    }

    /// Returns whether one more snapshot would be kept, just before the oldest of `kept`.
    fn keeps_earlier(&self, kept: &[StoredSnapshot], now_ms: u64) -> bool {
        let with_earlier = Vec::from_iter(kept.first().into_iter().chain(kept).copied());
        self.expired(&with_earlier, now_ms) == 0
    }

    /// Returns the oldest snapshots that the descendants of `parent` keep, once none of them needs
    /// it any more.
    fn successors(
        &self,
        lineage: &Lineage,
        parent: GroupId,
        now_ms: u64,
    ) -> Option<Vec<SnapshotName>> {
        let seal = lineage.seal_of(parent)?;
        let of_child = |child| {
            self.successors(lineage, child, now_ms).or_else(|| {
                let stored = lineage.catalog(child)?.snapshots().iter();
                let mut snapshots = Vec::from_iter(stored.filter(|it| !it.is_inherited).copied());
                // Also after a gap: the parent's times stay for as long as they would without it.
                let first = *snapshots.first()?;
                let name = SnapshotName { index: seal.index, time_ms: seal.unix_ms, ..first.name };
                snapshots.insert(0, StoredSnapshot { name, ..first });
                let expired = self.expired(&snapshots, now_ms);
                (expired > 0).then(|| vec![snapshots[expired].name])
            })
        };
        Some(seal.children().map(of_child).collect::<Option<Vec<_>>>()?.concat())
    }
}

/// How a pass of the retention has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Complete,
    /// A snapshot stays only until the other groups have reached the next one.
    HeldBack,
}

/// One wrong clock, the cluster's or this host's, deletes nothing early.
fn now_ms(newest_ms: Option<u64>) -> u64 {
    let own_ms = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
    newest_ms.unwrap_or(0).min(own_ms)
}

impl Archiver {
    /// Works on the catalog, which must just have been listed.
    pub(super) fn apply_retention(&self, root: &Archiver) -> Result<Pass, ArchiveError> {
        let bucket = &self.archive.bucket;
        let mut catalog = self.state().catalog.clone();
        if self.end().is_some() {
            return Ok(Pass::Complete);
        }
        if let Some(origin) = self.splits.origin_of(self.archive.group) {
            catalog.inherit(origin);
        }
        let snapshots = catalog.snapshots();
        let expired_at = |newest_ms| self.schedule.retention.expired(snapshots, now_ms(newest_ms));
        let expired_alone = expired_at(catalog.newest_ms());
        let mut expired = expired_alone.min(expired_at(root.stored_newest_ms()));
        let pass = if expired < expired_alone { Pass::HeldBack } else { Pass::Complete };
        if let Some(seal) = self.splits.seal_of(self.archive.group)
            && !snapshots.is_empty()
        {
            let lineage = self.archive.lineage(Some(self.cluster_id))?;
            self.delete_retired(&lineage)?;
            // The last snapshot that has the keys.
            if let Some(last) = snapshots.iter().rposition(|it| it.name.index < seal.index)
                && expired > last
                && !self.is_replaced(&lineage, seal.parent)?
            {
                expired = last;
            }
        }
        let Some(oldest) = snapshots.get(expired) else { return Ok(pass) };
        if expired > 0 {
            self.read_back(oldest.name)?;
        }
        // Snapshots first, and then the log in order: a kill leaves no snapshot without its log.
        for snapshot in snapshots[..expired].iter().filter(|it| !it.is_inherited) {
            bucket.delete(&snapshot.name.to_string())?;
        }
        if expired > 0 {
            let (prefix, index) = (self.prefix(), oldest.name.index);
            log::info!("{prefix}deleted {expired} snapshots before entry {index}");
            self.reload_catalog()?;
        }
        // The upload of an earlier snapshot may end later, and that snapshot needs its log.
        let present_ms = now_ms(catalog.newest_ms().min(root.stored_newest_ms()));
        if !self.schedule.retention.keeps_earlier(&snapshots[expired..], present_ms) {
            // A snapshot may be ahead of the log, whose last object shows what to continue.
            let log_end = catalog.tip.map_or(0, |tip| tip.last);
            self.delete_log_before(oldest.name.index.min(log_end))?;
        }
        for folder in self.archive.folders() {
            bucket.remove_abandoned(&folder, ABANDONED_AFTER)?;
        }
        Ok(pass)
    }

    /// Precedes the deletion of older snapshots, which may be the only ones that restore.
    fn read_back(&self, snapshot: SnapshotName) -> Result<(), ArchiveError> {
        self.archive.bucket.sync(&snapshot.to_string())?;
        match self.archive.download(snapshot, &mut io::sink(), &mut |_| self.check_running()) {
            // It exists, and no later attempt could read it either.
            Err(error) if error.is_cold() => Ok(()),
            result => result,
        }
    }

    /// Returns whether intact snapshots of its descendants make the keys of `parent` needless.
    fn is_replaced(&self, lineage: &Lineage, parent: GroupId) -> Result<bool, ArchiveError> {
        let now_ms = now_ms(lineage.newest_ms());
        let Some(successors) = self.schedule.retention.successors(lineage, parent, now_ms) else {
            return Ok(false);
        };
        successors.into_iter().try_for_each(|snapshot| self.read_back(snapshot)).map(|()| true)
    }

    /// Deletes all objects of the partitions that have split, and are replaced.
    fn delete_retired(&self, lineage: &Lineage) -> Result<(), ArchiveError> {
        for (group, catalog) in lineage.catalogs() {
            if group.is_root() || !catalog.has_log() || !self.is_replaced(lineage, group)? {
                continue;
            }
            let archive = self.archive.of_group(group);
            let stored = archive.catalog_of(self.cluster_id)?;
            let mut names = Vec::from_iter(stored.snapshots().iter().map(|it| it.name.to_string()));
            archive.list_log(|name, _| names.push(name.to_string()))?;
            for name in names {
                self.check_running()?;
                archive.bucket.delete(&name)?;
            }
            for folder in archive.folders() {
                archive.bucket.remove_abandoned(&folder, ABANDONED_AFTER)?;
            }
            log::info!("deleted the objects of group {group}, which has split");
        }
        Ok(())
    }

    /// Lists the archive again, which reveals objects that others have added or deleted.
    pub(super) fn reload_catalog(&self) -> Result<Catalog, ArchiveError> {
        self.state().stored_meanwhile = Some(Vec::new());
        let listed = self.archive.catalog_of(self.cluster_id);
        let mut state = self.state();
        let stored = state.stored_meanwhile.take().unwrap_or_default();
        let mut catalog = listed?;
        for (name, bytes) in stored {
            catalog.add_log(name, bytes);
        }
        state.catalog = catalog.clone();
        Ok(catalog)
    }

    /// Yields to a snapshot that is due and has not failed. The retention runs again after that.
    fn delete_log_before(&self, index: Index) -> Result<(), ArchiveError> {
        loop {
            let mut names = Vec::new();
            self.archive.list_log(|name, _| {
                let is_own = name.cluster_id == self.cluster_id;
                let end = if planted(Bug::NeededLogDeleted) { name.after } else { name.last };
                if is_own && end < index && names.len() < NAMES_MAX {
                    names.push(name);
                }
            })?;
            for name in &names {
                self.check_running()?;
                self.archive.bucket.delete(&name.to_string())?;
                let state = self.state();
                if self.snapshot_due(&state).is_some()
                    && !state.failures.contains_key(&Work::Snapshot)
                {
                    return Ok(());
                }
            }
            if names.len() < NAMES_MAX {
                return Ok(());
            }
        }
    }

    pub(super) fn check_running(&self) -> io::Result<()> {
        if self.is_running() { Ok(()) } else { Err(io::Error::other(ArchiveError::Stopped)) }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::bucket::{self, Bucket, BucketError, Upload};
    use crate::lineage::tests::{catalog, lineage};
    use crate::{Archive, Schedule};

    /// A bucket whose syncs fail until `can_sync` is set.
    struct FailingSyncs {
        bucket: Box<dyn Bucket>,
        can_sync: Arc<AtomicBool>,
    }

    impl fmt::Display for FailingSyncs {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.bucket.fmt(f)
        }
    }

    impl Bucket for FailingSyncs {
        fn list(&self, folder: &str, visit: &mut dyn FnMut(&str, u64)) -> Result<(), BucketError> {
            self.bucket.list(folder, visit)
        }

        fn open(&self, name: &str) -> Result<Box<dyn io::Read + '_>, BucketError> {
            self.bucket.open(name)
        }

        fn create(&self, name: &str, bytes_hint: u64) -> Result<Box<dyn Upload + '_>, BucketError> {
            self.bucket.create(name, bytes_hint)
        }

        fn sync(&self, name: &str) -> Result<(), BucketError> {
            if self.can_sync.load(Ordering::Relaxed) {
                return self.bucket.sync(name);
            }
            let source = io::ErrorKind::TimedOut.into();
            Err(BucketError::Unavailable { action: "sync", object: name.into(), source })
        }

        fn delete(&self, name: &str) -> Result<(), BucketError> {
            self.bucket.delete(name)
        }

        fn remove_abandoned(&self, folder: &str, age_min: Duration) -> Result<(), BucketError> {
            self.bucket.remove_abandoned(folder, age_min)
        }
    }

    fn at(time_ms: u64) -> StoredSnapshot {
        StoredSnapshot {
            name: SnapshotName { cluster_id: 1, group: GroupId::ROOT, index: time_ms, time_ms },
            bytes: 1,
            is_inherited: false,
        }
    }

    #[test]
    fn snapshot_stays_until_its_successor_is_synced() {
        let (root, can_sync) = (tempfile::tempdir().unwrap(), Arc::new(AtomicBool::new(false)));
        let bucket = bucket::open(root.path().to_str().unwrap(), None).unwrap();
        let bucket = FailingSyncs { bucket, can_sync: Arc::clone(&can_sync) };
        let archive = Archive::new(Box::new(bucket), None);
        let catalog = catalog(&[(5, 100), (10, 200)], &[(5, 15, 900, true)]);
        let names = Vec::from_iter(catalog.snapshots().iter().map(|snapshot| snapshot.name));
        for name in &names {
            archive.upload(name, 0, &mut io::empty()).unwrap();
        }
        let retention = Retention { age: Duration::ZERO, snapshots: 1 };
        let (log_every, snapshot_every) = (Duration::MAX, Duration::MAX);
        let schedule = Schedule { log_every, snapshot_every, retention };
        let archiver = Archiver::new(archive, schedule, names[0].cluster_id, catalog, None);
        let is_stored = |name: SnapshotName| root.path().join(name.to_string()).exists();

        assert!(archiver.apply_retention(&archiver).is_err());
        assert!(is_stored(names[0]));

        can_sync.store(true, Ordering::Relaxed);
        archiver.apply_retention(&archiver).unwrap();
        assert!(!is_stored(names[0]) && is_stored(names[1]));
    }

    #[test]
    fn log_before_the_oldest_snapshot_stays_while_a_late_upload_would() {
        let keeps_earlier = |age_ms, snapshots| {
            let retention = Retention { age: Duration::from_millis(age_ms), snapshots };
            retention.keeps_earlier(&[300, 400].map(at), 450)
        };
        assert_eq!([150, 151].map(|age_ms| keeps_earlier(age_ms, 1)), [false, true]);
        assert_eq!([2, 3].map(|count| keeps_earlier(0, count)), [false, true]);
    }

    #[test]
    fn snapshot_stays_if_either_rule_needs_it() {
        let snapshots = [100, 200, 300, 400].map(at);
        let expired = |age_ms, count| {
            let retention = Retention { age: Duration::from_millis(age_ms), snapshots: count };
            retention.expired(&snapshots, 450)
        };
        let only_newest = Retention { age: Duration::ZERO, snapshots: 1 };
        assert_eq!(only_newest.expired(&snapshots, 399), 2);
        assert_eq!([0, 1, 3, 4, 9].map(|count| expired(0, count)), [3, 3, 1, 0, 0]);
        assert_eq!([50, 51, 250, 251, 999].map(|age_ms| expired(age_ms, 1)), [3, 2, 1, 0, 0]);
        assert_eq!(expired(50, 2), 2);
    }

    #[test]
    fn parent_stays_while_any_descendant_keeps_what_it_has_inherited() {
        let lineage = lineage([
            catalog(&[(5, 100)], &[(5, 15, 900, true)]),
            catalog(&[(12, 250), (25, 600)], &[(10, 30, 900, true)]),
            catalog(&[], &[(10, 20, 400, true)]),
            catalog(&[(22, 450), (28, 700)], &[(20, 30, 900, true)]),
            catalog(&[(23, 500)], &[(20, 30, 900, true)]),
        ]);
        let successors = |parent, age_ms, snapshots| {
            let retention = Retention { age: Duration::from_millis(age_ms), snapshots };
            let names = retention.successors(&lineage, GroupId::new(parent)?, 900)?;
            Some(Vec::from_iter(names.iter().map(|name| name.index)))
        };
        assert_eq!(successors(2, 400, 1), Some(vec![22, 23]));
        assert_eq!(successors(0, 400, 1), Some(vec![12, 22, 23]));
        assert_eq!(successors(0, 0, 1), Some(vec![25, 28, 23]));
        // Group 4 needs group 2, which has no snapshot.
        assert_eq!([successors(2, 401, 1), successors(0, 401, 1)], [None, None]);
        assert_eq!([successors(2, 0, 2), successors(1, 0, 1)], [None, None]);
    }
}
