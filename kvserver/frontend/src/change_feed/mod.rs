//! The change feed: the latest changes of the store, for watchers.
//!
//! All replicas assign the same revisions, so a watcher can resume at any node without loss,
//! repetition or reordering. A node that lacks the next changes (evicted, or covered by a snapshot)
//! returns [`Compacted`], and the watcher reads the keys again.
//!
//! The applier writes the feed and connections read it. It is not replicated state. A write wakes
//! only the watchers whose filter matches.

mod buffer;

use std::ops::RangeInclusive;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use squall_api::partitions::SLOTS;
use squall_kvserver_core::store::hash::key_slot;
use squall_kvserver_core::store::{Change, ChangeRef};

use self::buffer::ChangeBuffer;
use crate::sync::StdMutex;

/// A page ends once it exceeds this size.
const PAGE_BYTES: usize = 1024 * 1024;

/// Selects the changes that a watcher receives. Changes of all keys always match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Every key.
    Everything,
    /// Exactly this key.
    Key(Vec<u8>),
    /// The keys with this prefix.
    Prefix(Vec<u8>),
}

impl Filter {
    /// Whether a change of `key` matches; `None` means all keys.
    pub fn matches(&self, key: Option<&[u8]>) -> bool {
        key.is_none_or(|key| match self {
            Filter::Everything => true,
            Filter::Key(wanted) => key == wanted,
            Filter::Prefix(prefix) => key.starts_with(prefix),
        })
    }
}

/// Consecutive slots of a database.
pub type SlotRange = RangeInclusive<u16>;

pub const ALL_SLOTS: SlotRange = 0..=SLOTS - 1;

/// What one page has.
pub struct Selection<'a> {
    pub database: u8,
    pub slots: SlotRange,
    pub filter: &'a Filter,
    pub count_max: usize,
}

impl Selection<'_> {
    /// As [`Filter::matches`], and within the slots.
    pub fn matches(&self, key: Option<&[u8]>) -> bool {
        let has_slot = |key| self.slots.contains(&(key_slot(key) as u16));
        self.filter.matches(key) && (self.slots == ALL_SLOTS || key.is_none_or(has_slot))
    }
}

/// Consecutive changes that match a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The revision to resume from.
    pub seen: u64,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

/// The feed no longer has the changes that a watcher needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "changes up to revision {first_after} are no longer kept, and {seen} was the last seen; read \
     the keys again and watch from the revision of that"
)]
pub struct Compacted {
    /// The watcher's last revision.
    pub seen: u64,
    /// The first kept change follows this revision.
    pub first_after: u64,
}

/// The latest changes, up to a number of bytes.
#[derive(Debug)]
pub struct ChangeFeed {
    /// Held while a long entry is recorded on another thread, and while watchers are woken.
    state: StdMutex<State>,
}

#[derive(Debug, Default)]
struct State {
    changes: ChangeBuffer,
    /// The calls that wait. A watcher is removed when it is woken, so it is woken once.
    watchers: Vec<Watcher>,
    next_watcher_id: u64,
    /// Invariant: once it is set, there is no watcher.
    closed_at: Option<Instant>,
}

#[derive(Debug)]
struct Watcher {
    id: u64,
    filter: Filter,
    thread: Thread,
}

impl State {
    /// Returns the matching changes after `seen`.
    fn read(&self, selection: &Selection, seen: u64) -> Result<Page, Compacted> {
        let first_after = self.changes.first_after();
        if seen < first_after {
            return Err(Compacted { seen, first_after });
        }
        let mut page = Page { seen, changes: Vec::new() };
        let mut bytes = 0;
        for (revision, recorded) in self.changes.after(seen) {
            if page.changes.len() >= selection.count_max || bytes > PAGE_BYTES {
                break;
            }
            page.seen = revision;
            if recorded.database == selection.database && selection.matches(recorded.key()) {
                let change = Change { revision, kind: recorded.to_kind() };
                bytes += change.bytes();
                page.changes.push(change);
            }
        }
        Ok(page)
    }

    /// Registers the current thread as a watcher, and returns its id.
    fn add_watcher(&mut self, filter: &Filter) -> u64 {
        debug_assert!(self.closed_at.is_none());
        let id = self.next_watcher_id;
        self.next_watcher_id += 1;
        self.watchers.push(Watcher { id, filter: filter.clone(), thread: thread::current() });
        id
    }

    /// Wakes the watchers that a change of `key` matches; `None` means all keys.
    #[inline]
    fn wake_watchers(&mut self, key: Option<&[u8]>) {
        for watcher in self.watchers.extract_if(.., |watcher| watcher.filter.matches(key)) {
            watcher.thread.unpark();
        }
    }

    fn wake_all_watchers(&mut self) {
        self.wake_watchers(None);
    }
}

impl ChangeFeed {
    /// Creates an empty feed that retains about `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        let changes = ChangeBuffer::new(bytes_max);
        Self { state: StdMutex::new(State { changes, ..State::default() }) }
    }

    /// Appends the next changes, and wakes the watchers that they match.
    #[doc(hidden)]
    pub fn record_borrowed<'a>(&self, changes: impl Iterator<Item = ChangeRef<'a>>) {
        let mut state = self.state.lock();
        for change in changes {
            if !state.watchers.is_empty() {
                state.wake_watchers(change.key());
            }
            state.changes.push(change);
        }
    }

    /// Drops all changes after the state was replaced, and continues after `revision`.
    pub fn restart(&self, revision: u64) {
        let mut state = self.state.lock();
        state.changes.restart(revision);
        state.wake_all_watchers();
    }

    /// Ends all current and future waits, for shutdown.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed_at.get_or_insert_with(Instant::now);
        state.wake_all_watchers();
    }

    /// Drops all changes, if the feed has been closed for `age`.
    #[doc(hidden)]
    pub fn drop_if_closed_for(&self, age: Duration) {
        let mut state = self.state.lock();
        if state.closed_at.is_some_and(|at| at.elapsed() >= age) {
            let last = state.changes.last();
            state.changes.restart(last);
        }
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> u64 {
        self.state.lock().changes.last()
    }

    /// Counts the calls that wait for a change.
    pub fn watchers(&self) -> usize {
        self.state.lock().watchers.len()
    }

    /// Returns the matching changes of `database` after `seen`: at most `count_max`, and about
    /// 1 MiB. Waits if there is none, up to `wait` and not after [`Self::close`]. After a timeout
    /// the page is empty, but [`Page::seen`] is current.
    #[doc(hidden)]
    pub fn read_in(
        &self,
        database: u8,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.read_selected(&Selection { database, slots: ALL_SLOTS, filter, count_max }, seen, wait)
    }

    /// As [`Self::read_in`], for some slots.
    #[doc(hidden)]
    pub fn read_selected(
        &self,
        selection: &Selection,
        mut seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        let started = Instant::now();
        loop {
            let mut state = self.state.lock();
            let page = state.read(selection, seen)?;
            if !page.changes.is_empty() || state.closed_at.is_some() || started.elapsed() >= wait {
                return Ok(page);
            }
            // The next round skips the changes that did not match.
            seen = page.seen;
            let id = state.add_watcher(selection.filter);
            drop(state);
            thread::park_timeout(wait.saturating_sub(started.elapsed()));
            // After a timeout or a spurious wakeup it is still registered.
            self.state.lock().watchers.retain(|other| other.id != id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use squall_kvserver_core::store::ChangeKind;

    use super::*;

    fn removed(revision: u64, key: &str) -> Change {
        Change { revision, kind: ChangeKind::Removed { key: key.as_bytes().into() } }
    }

    fn record(change_feed: &ChangeFeed, changes: impl IntoIterator<Item = Change>) {
        let changes: Vec<Change> = changes.into_iter().collect();
        change_feed.record_borrowed(changes.iter().map(|change| ChangeRef::from(&change.kind)));
    }

    fn revisions(page: &Page) -> Vec<u64> {
        page.changes.iter().map(|change| change.revision).collect()
    }

    #[test]
    fn page_has_matching_changes_and_the_resume_revision() {
        let change_feed = ChangeFeed::new(usize::MAX);
        record(
            &change_feed,
            (1..=6).map(|revision| removed(revision, ["a", "ab", "b"][revision as usize % 3])),
        );
        let read = |seen, filter: &Filter, count| {
            change_feed.read_in(0, seen, filter, count, Duration::ZERO).unwrap()
        };
        let page = read(0, &Filter::Everything, 4);
        assert_eq!((revisions(&page), page.seen), (vec![1, 2, 3, 4], 4));
        let page = read(4, &Filter::Key(b"a".to_vec()), 4);
        assert_eq!((revisions(&page), page.seen), (vec![6], 6));
        let page = read(0, &Filter::Prefix(b"a".to_vec()), 100);
        assert_eq!((revisions(&page), page.seen), (vec![1, 3, 4, 6], 6));
        let page = read(0, &Filter::Key(b"none".to_vec()), 1);
        assert_eq!((revisions(&page), page.seen), (vec![], 6));
        let page = read(9, &Filter::Everything, 1);
        assert_eq!(
            (revisions(&page), page.seen),
            (vec![], 9),
            "another node was ahead of this one"
        );
        record(&change_feed, [Change { revision: 7, kind: ChangeKind::Cleared }]);
        assert_eq!(revisions(&read(6, &Filter::Key(b"none".to_vec()), 9)), [7]);
    }

    #[test]
    fn evicted_changes_are_an_error() {
        // Three times a kind, the key with its length, no expiry and no value.
        let change_feed = ChangeFeed::new(3 * 5);
        record(&change_feed, (1..=10).map(|revision| removed(revision, "k")));
        let read = |seen| change_feed.read_in(0, seen, &Filter::Everything, 100, Duration::ZERO);
        assert_eq!(read(6), Err(Compacted { seen: 6, first_after: 7 }));
        assert_eq!(revisions(&read(7).unwrap()), [8, 9, 10]);
        change_feed.restart(20);
        assert_eq!(read(10), Err(Compacted { seen: 10, first_after: 20 }));
        assert_eq!(change_feed.revision(), 20);
        record(&change_feed, [removed(21, "k")]);
        assert_eq!(revisions(&read(20).unwrap()), [21]);
    }

    #[test]
    fn watcher_wakes_on_a_match_and_on_close() {
        let change_feed = Arc::new(ChangeFeed::new(usize::MAX));
        let watch = |key: &str, seen| {
            let change_feed = Arc::clone(&change_feed);
            let filter = Filter::Key(key.as_bytes().to_vec());
            thread::spawn(move || {
                change_feed.read_in(0, seen, &filter, 10, Duration::from_secs(60)).unwrap()
            })
        };
        let a = watch("a", 0);
        let b = watch("b", 0);
        while change_feed.watchers() != 2 {
            thread::yield_now();
        }
        record(&change_feed, [removed(1, "c"), removed(2, "a")]);
        let page = a.join().unwrap();
        assert_eq!((revisions(&page), page.seen), (vec![2], 2));
        assert_eq!(change_feed.watchers(), 1);
        change_feed.close();
        assert_eq!(b.join().unwrap(), Page { seen: 2, changes: vec![] });
        assert_eq!(watch("b", 2).join().unwrap(), Page { seen: 2, changes: vec![] });
    }
}
