//! Deletes the snapshots that are not kept, and the log before the oldest one that is.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::Index;

use super::{Archiver, Work};
use crate::name;
use crate::{ArchiveError, Catalog, StoredSnapshot};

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
}

impl Archiver {
    pub(super) fn apply_retention(&self) -> Result<(), ArchiveError> {
        let bucket = &self.archive.bucket;
        let catalog = self.reload_catalog()?;
        let snapshots = catalog.snapshots();
        // One wrong clock, the cluster's or this host's, deletes nothing early.
        let own_ms = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        let now_ms = catalog.newest_ms().unwrap_or(0).min(own_ms);
        let expired = self.schedule.retention.expired(snapshots, now_ms);
        let Some(oldest) = snapshots.get(expired) else { return Ok(()) };
        if expired > 0 {
            let verified =
                self.archive.download(oldest.name, &mut io::sink(), &mut |_| self.check_running());
            // The older snapshots may be the only ones that restore.
            verified?;
        }
        // Snapshots first, and then the log in order: a kill leaves no snapshot without its log.
        for snapshot in &snapshots[..expired] {
            bucket.delete(&snapshot.name.to_string())?;
        }
        if expired > 0 {
            log::info!("deleted {expired} snapshots before entry {}", oldest.name.index);
            self.reload_catalog()?;
        }
        // A snapshot may be ahead of the log, whose last object shows where and what to continue.
        let log_end = catalog.tip.map_or(0, |tip| tip.last);
        self.delete_log_before(oldest.name.index.min(log_end))?;
        for folder in [name::SNAPSHOTS, name::LOG] {
            bucket.remove_abandoned(folder, ABANDONED_AFTER)?;
        }
        Ok(())
    }

    /// Lists the archive again, which reveals objects that others have added or deleted.
    fn reload_catalog(&self) -> Result<Catalog, ArchiveError> {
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
    use super::*;
    use crate::name::SnapshotName;

    #[test]
    fn snapshot_stays_if_either_rule_needs_it() {
        let at = |time_ms| StoredSnapshot {
            name: SnapshotName { cluster_id: 1, index: time_ms, time_ms },
            bytes: 1,
        };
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
}
