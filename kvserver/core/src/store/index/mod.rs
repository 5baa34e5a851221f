//! The ordered index of a database, which exists only while ranges are read. Owned by a database.
//!
//! The index is no replicated state: each node decides alone whether it has one, and no result
//! depends on that. A thread builds a large index from a view, and then catches up with the keys
//! that were added and removed meanwhile. Until it is done, a range scans the records.

mod leaves;
mod sort;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::sync::atomic::AtomicUsize;
use core::sync::atomic::Ordering::Relaxed;

pub(super) use self::leaves::KeyIndex;
use super::bucket::Bucket;
use crate::codec;
use crate::host::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use crate::host::{offload_if, thread};

/// Sorting fewer keys takes at most about 1 ms.
const OFFLOADED_KEYS_MIN: usize = 4096;
/// The owner waits for the index of fewer keys, up to 40 ms. Simulations have no threads, and stay
/// below this.
const BACKGROUND_KEYS_MIN: usize = 100_000;
/// An unused index is dropped after as many changes as it had keys, which have then cost more than
/// a new one. A small index is kept for this many.
const UNUSED_CHANGES_MIN: usize = 1 << 20;
/// Each round leaves a shorter backlog, and the owner applies the last one.
const CATCH_UP_ROUNDS: usize = 8;

/// What has happened to a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyChange {
    Added,
    Removed,
}

/// Only the owner of the store calls it. Ranges are reads, so they change it through `&self`.
#[derive(Debug, Default)]
pub(super) struct LazyIndex {
    /// Invariant: the keys of all records.
    complete: OnceLock<KeyIndex>,
    /// Ignored once `complete` is set.
    build: OnceLock<Arc<Build>>,
    /// Until the index counts as unused. Invariant: 0 only if there is neither index nor build.
    changes_left: AtomicUsize,
}

impl LazyIndex {
    /// Returns the index of the `len` records in `buckets`; `None` while a thread builds it.
    pub fn poll(&self, buckets: &[Bucket], len: usize) -> Option<&KeyIndex> {
        if self.complete.get().is_some() || len < BACKGROUND_KEYS_MIN {
            return Some(self.wait(buckets, len));
        }
        self.mark_used(len);
        match self.build.get() {
            Some(build) => build.finish().map(|index| self.complete.get_or_init(|| index)),
            None => match Build::start(buckets.to_vec()) {
                Some(build) => {
                    self.build.get_or_init(|| build);
                    None
                }
                None => Some(self.wait(buckets, len)),
            },
        }
    }

    /// As [`LazyIndex::poll`], but builds a missing index at once.
    pub fn wait(&self, buckets: &[Bucket], len: usize) -> &KeyIndex {
        self.mark_used(len);
        self.complete.get().unwrap_or_else(|| {
            let index = offload_if(len >= OFFLOADED_KEYS_MIN, || sort::index_of(buckets));
            self.complete.get_or_init(|| index)
        })
    }

    fn mark_used(&self, len: usize) {
        self.changes_left.store(len.max(UNUSED_CHANGES_MIN), Relaxed);
    }

    /// Must follow each addition and removal of a record.
    #[inline]
    pub fn update(&mut self, key: &[u8], change: KeyChange) {
        if *self.changes_left.get_mut() > 0 {
            self.update_used(key, change);
        }
    }

    fn update_used(&mut self, key: &[u8], change: KeyChange) {
        *self.changes_left.get_mut() -= 1;
        if *self.changes_left.get_mut() == 0 {
            let unused = mem::take(self);
            offload_if(true, || drop(unused));
        } else if let Some(index) = self.complete.get_mut() {
            apply(index, key, change);
        } else if let Some(build) = self.build.get() {
            build.progress().backlog.push(key, change);
            if let Some(index) = build.finish() {
                (self.complete, self.build) = (index.into(), OnceLock::new());
            }
        }
    }

    /// Frees up to `count` leaves of an index whose database is no longer used. Returns whether
    /// none is left.
    pub fn free_some(&mut self, count: usize) -> bool {
        self.complete.get_mut().is_none_or(|index| {
            index.free_leaves(count);
            index.is_empty()
        })
    }

    #[cfg(test)]
    pub fn complete(&self) -> Option<&KeyIndex> {
        self.complete.get()
    }
}

fn apply(index: &mut KeyIndex, key: &[u8], change: KeyChange) {
    match change {
        KeyChange::Added => index.insert(key),
        KeyChange::Removed => index.remove(key),
    }
}

/// What the owner shares with the thread that builds an index.
#[derive(Debug, Default)]
struct Build(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// The changes that the thread's index lacks.
    backlog: Backlog,
    /// Set when the thread ends.
    index: Option<KeyIndex>,
}

impl Build {
    /// Returns `None` if the system has no thread to spare.
    fn start(view: Vec<Bucket>) -> Option<Arc<Build>> {
        let build = Arc::new(Build::default());
        let shared = Arc::clone(&build);
        let thread = thread::Builder::new().name("key-index".into());
        thread.spawn(move || shared.run(view)).ok().map(|_detached| build)
    }

    fn run(&self, view: Vec<Bucket>) {
        let mut index = sort::index_of(view);
        for _ in 0..CATCH_UP_ROUNDS {
            let backlog = mem::take(&mut self.progress().backlog);
            backlog.apply_to(&mut index);
        }
        self.progress().index = Some(index);
    }

    /// Takes the index, with all changes, if the thread has ended.
    fn finish(&self) -> Option<KeyIndex> {
        let (mut index, backlog) = {
            let mut progress = self.progress();
            (progress.index.take()?, mem::take(&mut progress.backlog))
        };
        offload_if(backlog.changes.len() >= OFFLOADED_KEYS_MIN, || backlog.apply_to(&mut index));
        Some(index)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Changes in the order in which they happened.
#[derive(Debug, Default)]
struct Backlog {
    changes: Vec<KeyChange>,
    /// One for each change, after its length.
    keys: Vec<u8>,
}

impl Backlog {
    fn push(&mut self, key: &[u8], change: KeyChange) {
        self.changes.push(change);
        codec::put_bytes(&mut self.keys, key);
    }

    fn apply_to(self, index: &mut KeyIndex) {
        for (key, change) in unpack(&self.keys).zip(self.changes) {
            apply(index, key, change);
        }
    }
}

/// Returns keys that are stored each after its length.
fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || codec::take_slice(&mut packed))
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::Unbounded;

    use super::*;

    fn keys(index: &KeyIndex) -> Vec<&[u8]> {
        index.range(Unbounded, Unbounded).collect()
    }

    #[test]
    fn changes_during_and_after_a_build_reach_the_index() {
        let build = Arc::new(Build::default());
        let mut lazy = LazyIndex { build: Arc::clone(&build).into(), ..LazyIndex::default() };
        lazy.mark_used(0);
        for key in [b"c", b"a", b"b"] {
            lazy.update(key, KeyChange::Added);
        }
        lazy.update(b"a", KeyChange::Removed);
        assert!(lazy.poll(&[], BACKGROUND_KEYS_MIN).is_none());
        build.run(Vec::new());
        lazy.update(b"b", KeyChange::Removed);
        lazy.update(b"a", KeyChange::Added);
        assert_eq!(keys(lazy.complete().unwrap()), [b"a", b"c"]);
    }

    #[test]
    fn index_exists_only_while_ranges_use_it() {
        let mut lazy = LazyIndex::default();
        lazy.update(b"a", KeyChange::Added);
        lazy.update(b"a", KeyChange::Removed);
        assert!(lazy.complete().is_none());
        assert!(lazy.poll(&[], 0).is_some());
        lazy.changes_left = 2.into();
        lazy.update(b"a", KeyChange::Added);
        assert_eq!(keys(lazy.complete().unwrap()), [b"a"]);
        lazy.update(b"b", KeyChange::Added);
        assert!(lazy.complete().is_none());
    }
}
