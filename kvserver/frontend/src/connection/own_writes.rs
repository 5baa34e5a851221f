//! Orders what a node does outside the log after the writes that its clients have completed.
//!
//! A follower replies to a write before it has applied it. Only the requests that could observe the
//! difference wait here, so other writes take no longer.

use std::time::{Duration, Instant};

use squall_api::partitions::{DatabaseSet, GroupId};
use squall_kvserver_core::command::{Batch, Call, Footprint, Local, flag};

use super::Connection;
use super::progress::{Goal, NodeProgress};
use super::publish::count_receivers_request;
use crate::{BroadcastRequest, Part};

/// A node that lags further must not hold up the clients of the others.
const LAG_MAX: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Connection<'_> {
    /// Precedes a local command.
    pub(super) fn wait_for_own_writes(&self, call: &Call) {
        // A client that waits for a PONG expects all earlier pushes before it.
        if call.spec.has(flag::CATCH_UP) || (call.spec.is(Local::Ping) && self.receives_pushes()) {
            self.front.cluster.executor.catch_up();
        }
    }

    /// Follows a write, so that the pushes that it causes precede its replies.
    pub(super) fn wait_for_pushes_of(&mut self, write: &Batch) {
        if self.caching.is_on() || self.subscriptions.is_listening() {
            self.front.cluster.executor.catch_up();
        }
        if write.has(flag::LUA | flag::PUBSUB) {
            self.has_logged_messages = true;
            self.audit_scripts(write);
            if self.front.shared.is_monitored() {
                // Each node shows the commands of a script when it applies them.
                self.wait_for_nodes([BroadcastRequest::CountMonitors]);
            }
        }
    }

    /// Follows a write, so that `WAIT` knows its partition.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn note_partition_of(&mut self, Part { batch: write, route, .. }: &Part) {
        let routing = &self.front.cluster.routing;
        if !routing.is_split() {
            return;
        }
        if std::mem::take(&mut self.has_waited_for_writes) {
            self.written_groups.clear();
        }
        // A write that was routed to the root has followed the first split.
        let routed = route.map(|route| route.group).filter(|group| !group.is_root());
        let own = routed.or_else(|| routing.group_of(write.database, write.calls.first()?));
        let mut note = |group| {
            if !self.written_groups.contains(&group) {
                self.written_groups.push(group);
            }
        };
        let has_strayed = write.may_cross() && write.calls.iter().any(|it| routing.has_strayed(it));
        match own.filter(|_| !has_strayed) {
            Some(group) => note(group),
            None => {
                let named = match write.may_cross() && write.has(flag::LUA) {
                    true => DatabaseSet::ALL,
                    false => Footprint::of(&write.calls, write.database).databases,
                };
                let databases = named.union(DatabaseSet::of(write.database)).iter();
                databases.flat_map(|it| routing.served_ranges(it)).for_each(|(_, it)| note(it));
            }
        }
    }

    /// Precedes a `WAIT`. A pooled connection must not wait for a lost partition ever after.
    pub fn note_wait(&mut self) {
        self.has_waited_for_writes = true;
    }

    /// Returns the partitions whose replicas `WAIT` counts: those of this client's writes. After a
    /// split, or without writes, those of its database count, too.
    pub fn groups_to_wait_for(&self) -> Vec<GroupId> {
        let cluster = &self.front.cluster;
        let mut groups = cluster.routing.groups();
        let has_split = self.written_groups.iter().any(|group| !groups.contains(group));
        let of_database = match has_split || self.written_groups.is_empty() {
            true => cluster.routing.served_ranges(self.database),
            false => Vec::new(),
        };
        groups.retain(|group| {
            self.written_groups.contains(group) || of_database.iter().any(|(_, it)| it == group)
        });
        groups
    }

    /// Precedes a plain `PUBLISH`, which must not overtake the messages of this client's scripts
    /// and transactions.
    pub(super) fn wait_for_logged_messages(&mut self, publishes: &[Call]) {
        if std::mem::take(&mut self.has_logged_messages) {
            self.wait_for_nodes(publishes.iter().map(count_receivers_request));
        }
    }

    /// Waits until the nodes have applied what the furthest has now. Each of `receiver_counts` has
    /// a number as its result: a node for which all are 0 is not awaited.
    #[cold]
    fn wait_for_nodes<'a>(&self, receiver_counts: impl IntoIterator<Item = BroadcastRequest<'a>>) {
        let receiver_counts = Vec::from_iter(receiver_counts);
        let is_done = |node: &NodeProgress| {
            node.has_reached_goal || node.numbers.iter().all(|receivers| *receivers <= 0)
        };
        let started = Instant::now();
        let mut goal = Goal::default();
        while started.elapsed() < LAG_MAX
            && !goal.poll(self.front, &receiver_counts).iter().all(is_done)
        {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
