//! The methods with which a [`Backend`](crate::Backend) writes and reads a change feed.

use std::time::Duration;

use squall_kvserver_core::store::{Change, ChangeRef};

use crate::change_feed::{ChangeFeed, Compacted, Filter, Page};

impl ChangeFeed {
    /// Appends the next changes, and wakes the watchers that they match.
    pub fn record(&self, changes: impl Iterator<Item = Change>) {
        let changes: Vec<Change> = changes.collect();
        self.record_borrowed(changes.iter().map(|change| ChangeRef::from(&change.kind)));
    }

    /// Returns the matching changes after `seen`: at most `count_max`, and about 1 MiB. Waits if
    /// there is none. After a timeout the page is empty, but [`Page::seen`] is current.
    ///
    /// # Errors
    /// [`Compacted`] if the feed lacks some of them.
    ///
    /// # Blocking
    /// Up to `wait`, and not after [`Self::close`].
    pub fn read(
        &self,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.read_in(0, seen, filter, count_max, wait)
    }
}
