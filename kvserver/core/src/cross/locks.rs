//! The locks of a partition, with an index by key. Only the participant changes them.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;

use bytes::Bytes;
use squall_api::partitions::{DATABASES, DatabaseSet};

use super::claim::name_of;
use super::{AttemptId, Claim, KeySet, Mode};
use crate::host::paced;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    pub claim: Claim,
    /// The end of its lease, in log time.
    pub overdue_ms: u64,
}

/// How many locks of each mode cover something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Holders {
    readers: isize,
    writers: isize,
}

impl Holders {
    fn add(&mut self, mode: Mode, change: isize) {
        match mode {
            Mode::Read => self.readers += change,
            Mode::Write => self.writers += change,
        }
        debug_assert!(self.readers >= 0 && self.writers >= 0);
    }

    fn exclude(self, mode: Mode) -> bool {
        self.writers > 0 || (mode == Mode::Write && self.readers > 0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OfDatabase {
    whole: Holders,
    /// Invariant: each key has a holder.
    by_key: BTreeMap<Bytes, Holders>,
    /// Invariant: the sum of `whole` and `by_key`.
    any: Holders,
}

/// Invariant: no two of them conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    by_attempt: BTreeMap<AttemptId, Lock>,
    by_database: Box<[OfDatabase; DATABASES as usize]>,
}

impl Locks {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_attempt.is_empty()
    }

    pub fn len(&self) -> usize {
        self.by_attempt.len()
    }

    /// Whether a lock conflicts with `claim`.
    pub fn exclude(&self, Claim { mode, keys }: &Claim) -> bool {
        keys.whole.iter().any(|database| self.of(database).any.exclude(*mode))
            || keys.keys.iter().any(|(database, key)| self.exclude_key(*database, key, *mode))
    }

    /// As [`Self::exclude`], for one key.
    pub fn exclude_key(&self, database: u8, key: &[u8], mode: Mode) -> bool {
        let OfDatabase { whole, by_key, .. } = self.of(database);
        whole.exclude(mode) || by_key.get(key).is_some_and(|holders| holders.exclude(mode))
    }

    /// Whether one lock has all keys of a database.
    pub fn cover(&self, database: u8) -> bool {
        self.of(database).whole != Holders::default()
    }

    /// Whether a piece of a transaction may be missing.
    pub fn has_writers(&self) -> bool {
        self.by_database.iter().any(|database| database.any.writers > 0)
    }

    /// Returns the databases of which a transaction, such as a flush, has all keys.
    #[inline]
    pub fn wholly_written(&self) -> impl Iterator<Item = u8> {
        let candidates = 0..if self.is_empty() { 0 } else { DATABASES };
        candidates.filter(|database| self.of(*database).whole.writers > 0)
    }

    pub fn writers(&self) -> impl Iterator<Item = (AttemptId, &KeySet)> {
        let writers = self.by_attempt.iter().filter(|(_, lock)| lock.claim.mode == Mode::Write);
        writers.map(|(attempt, lock)| (*attempt, &lock.claim.keys))
    }

    /// Describes what `claim` waits for, for an operator.
    pub fn name_conflict(&self, Claim { mode, keys }: &Claim) -> Option<String> {
        match keys.keys.iter().find(|(database, key)| self.exclude_key(*database, key, *mode)) {
            Some((database, _)) if self.cover(*database) => {
                KeySet { whole: DatabaseSet::of(*database), ..KeySet::default() }.names().next()
            }
            Some((database, key)) => Some(name_of(*database, key)),
            // It waits behind other requests, or for all keys.
            None => keys.names().next(),
        }
    }

    pub fn has(&self, attempt: &AttemptId) -> bool {
        self.by_attempt.contains_key(attempt)
    }

    fn of(&self, database: u8) -> &OfDatabase {
        &self.by_database[usize::from(database)]
    }

    pub(super) fn by_attempt(&self) -> &BTreeMap<AttemptId, Lock> {
        &self.by_attempt
    }

    /// Adds `lock` to what the attempt has. Returns false, without effect, if another conflicts.
    pub(super) fn grant(&mut self, attempt: AttemptId, mut lock: Lock) -> bool {
        let earlier = self.extract(&attempt);
        let is_free = !self.exclude(&lock.claim);
        match earlier {
            Some(earlier) if is_free => lock.claim.keys.add(earlier.claim.keys),
            Some(earlier) => lock = earlier,
            None if is_free => {}
            None => return false,
        }
        self.insert(attempt, lock);
        is_free
    }

    pub(super) fn insert(&mut self, attempt: AttemptId, lock: Lock) {
        self.remove(&attempt);
        self.count(&lock.claim, 1);
        self.by_attempt.insert(attempt, lock);
    }

    /// Returns whether the attempt had a lock.
    pub(super) fn remove(&mut self, attempt: &AttemptId) -> bool {
        self.extract(attempt).is_some()
    }

    fn extract(&mut self, attempt: &AttemptId) -> Option<Lock> {
        let removed = self.by_attempt.remove(attempt);
        removed.inspect(|lock| self.count(&lock.claim, -1))
    }

    fn count(&mut self, Claim { mode, keys }: &Claim, change: isize) {
        for database in keys.whole.iter() {
            let OfDatabase { whole, any, .. } = &mut self.by_database[usize::from(database)];
            whole.add(*mode, change);
            any.add(*mode, change);
        }
        for (database, key) in paced(&keys.keys) {
            let OfDatabase { by_key, any, .. } = &mut self.by_database[usize::from(*database)];
            any.add(*mode, change);
            let holders = by_key.entry(key.clone()).or_default();
            holders.add(*mode, change);
            if *holders == Holders::default() {
                by_key.remove(key);
            }
        }
    }
}
