//! Finds the feed that has a watcher's next changes.
//!
//! A child's revisions continue those of its parent. So a watcher needs only its revision to pass
//! from the parent's feed to the child's.

use std::time::{Duration, Instant};

use squall_api::partitions::Partition;
use squall_kvserver_frontend::change_feed::{Compacted, Page, Selection};

use super::table::RoutingTable;
use crate::node::request::{GroupHandle, Replica, Source};
use crate::node::shared::Shared;

impl RoutingTable {
    /// As `ChangeFeed::read_selected`. The wait also ends when no partition has all selected slots.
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
            let handle = self.of(partition.group);
            let was_remote = handle.remote().is_some();
            let (page, has_more) = match Self::changes_in(handle, selection, seen, left()) {
                Err(compacted) => (self.earlier_changes(handle, selection, seen, compacted)?, true),
                Ok(page) => (page, false),
            };
            let has_child = || {
                handle.has_children()
                    && self.wait_for_routes(routes.version(), Instant::now(), &|| !left().is_zero())
            };
            // The wait at another node is short, and a replica that leaves ends all waits.
            let is_cut_short = || {
                (was_remote || handle.remote().is_some())
                    && !left().is_zero()
                    && !handle.node().is_stopping()
            };
            if !page.changes.is_empty() || !(has_more || has_child() || is_cut_short()) {
                return Ok(page);
            }
            seen = page.seen;
        }
    }

    /// Reads the feed of one group, at this node if it has a replica.
    fn changes_in(
        handle: &GroupHandle,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        match handle.source() {
            Source::Own(own) => own.shared.change_feed.read_selected(selection, seen, wait),
            Source::Remote(remote) => remote.changes(selection, seen, wait),
        }
    }

    /// Reads the feed of this node's replica, for the watcher of another node.
    pub fn own_changes(
        &self,
        own: &Replica,
        selection: &Selection,
        seen: u64,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        let Shared { change_feed, partition, .. } = &*own.shared;
        change_feed.read_selected(selection, seen, wait).or_else(|compacted| {
            self.inherited_changes(partition, selection, seen).ok_or(compacted)
        })
    }

    /// Returns a page that ends after `seen`, for a watcher that is behind the feed of a group.
    fn earlier_changes(
        &self,
        handle: &GroupHandle,
        selection: &Selection,
        seen: u64,
        compacted: Compacted,
    ) -> Result<Page, Compacted> {
        // A replica that has just joined lacks what the others still have.
        let elsewhere = || {
            let has_joined = handle.serving().is_some_and(|own| own.epoch > 0);
            let remote = &handle.access().filter(|_| has_joined)?.remote;
            remote.changes(selection, seen, Duration::ZERO).ok().filter(|page| page.seen > seen)
        };
        self.inherited_changes(&handle.partition, selection, seen)
            .or_else(elsewhere)
            .ok_or(compacted)
    }

    /// Returns a page that ends after `seen`, if an ancestor of `partition` still has one.
    fn inherited_changes(
        &self,
        partition: &Partition,
        selection: &Selection,
        seen: u64,
    ) -> Option<Page> {
        let is_ancestor = |other: &Partition| {
            other.group < partition.group && other.scope.includes(partition.scope)
        };
        self.replicas()
            .filter(|other| is_ancestor(&other.shared.partition))
            .filter_map(|ancestor| {
                ancestor.shared.change_feed.read_selected(selection, seen, Duration::ZERO).ok()
            })
            .find(|page| page.seen > seen)
    }
}
