//! Keeps locked keys from being purged. The holder of a lock runs its commands at one time in all
//! partitions, and this partition's log time may have passed that.

use squall_raft_core::bugs::{Bug, planted};

use super::Store;
use super::database::Due;
use super::deadlines::Deadlines;
use crate::cross::{Locks, Mode};

impl Store {
    #[inline]
    pub(crate) fn locks(&self) -> &Locks {
        self.participant.locks()
    }

    /// Returns what to purge next in the selected database.
    #[inline]
    pub(super) fn next_due(&self, now_ms: u64) -> Option<Due> {
        let first = self.selected().next_due(now_ms)?;
        if self.locks().is_empty() || planted(Bug::LockedKeyExpires) {
            Some(first)
        } else {
            self.next_due_unlocked(now_ms)
        }
    }

    #[cold]
    fn next_due_unlocked(&self, now_ms: u64) -> Option<Due> {
        let due = |deadlines| {
            let (at_ms, key) = self.first_unlocked(self.selected, deadlines)?;
            (at_ms <= now_ms).then(|| key.into())
        };
        let database = self.selected();
        let key = due(&database.expiries).map(Due::Key);
        key.or_else(|| due(&database.field_expiries).map(Due::Fields))
    }

    /// Returns the log time from which an entry would purge a key or end a read lock.
    #[inline]
    pub(crate) fn next_purge_ms(&self) -> Option<u64> {
        if self.locks().is_empty() {
            return self.next_expiry_ms();
        }
        let firsts = self.used_databases().iter().enumerate().flat_map(|(index, database)| {
            [&database.expiries, &database.field_expiries].map(|it| self.first_unlocked(index, it))
        });
        firsts.flatten().map(|(at_ms, _)| at_ms).chain(self.participant.next_expiry_ms()).min()
    }

    fn first_unlocked<'a>(&self, database: usize, all: &'a Deadlines) -> Option<(u64, &'a [u8])> {
        let (locks, database) = (self.locks(), database as u8);
        if locks.cover(database) {
            return None;
        }
        all.iter().find(|(_, key)| !locks.exclude_key(database, key, Mode::Write))
    }
}
