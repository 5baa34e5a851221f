//! Finds the feed that has a watcher's next changes.
//!
//! A child's revisions continue those of its parent. So a watcher needs only its revision to pass
//! from the parent's feed to the child's.

use std::time::{Duration, Instant};

use squall_api::partitions::Partition;

use super::replicas::Replicas;
use crate::change_feed::{Compacted, Page, Selection};

impl Replicas {
    /// As [`ChangeFeed::read_selected`](crate::change_feed::ChangeFeed::read_selected). The wait
    /// also ends when no partition has all selected slots.
    pub fn changes(
        &self,
        selection: &Selection,
        mut seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        let started = Instant::now();
        let left = || wait.saturating_sub(started.elapsed());
        loop {
            let routes = self.routes();
            let Some(partition) = routes.partition_of_all(selection.database, &selection.slots)
            else {
                return Ok(Page { seen, changes: Vec::new() });
            };
            let shared = &self.of(partition.group).shared;
            let (page, has_more) = match shared.change_feed.read_selected(selection, seen, left()) {
                Err(compacted) => {
                    (self.inherited_changes(partition, selection, seen).ok_or(compacted)?, true)
                }
                Ok(page) => (page, false),
            };
            let has_child = || {
                shared.has_children()
                    && self.wait_for_routes(routes, Instant::now(), &|| !left().is_zero())
            };
            if !page.changes.is_empty() || !(has_more || has_child()) {
                return Ok(page);
            }
            seen = page.seen;
        }
    }

    /// Returns a page that ends after `seen`, if an ancestor of `partition` still has one.
    fn inherited_changes(
        &self,
        partition: &Partition,
        selection: &Selection,
        seen: u64,
    ) -> Option<Page> {
        self.all()
            .map(|replica| &replica.shared)
            .filter(|other| other.partition.group < partition.group)
            .filter(|other| other.partition.scope.includes(partition.scope))
            .filter_map(|ancestor| {
                ancestor.change_feed.read_selected(selection, seen, Duration::ZERO).ok()
            })
            .find(|page| page.seen > seen)
    }
}
