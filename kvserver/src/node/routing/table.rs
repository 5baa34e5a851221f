//! The groups that a node knows, with its replicas of them, and the routes to them.
//!
//! The groups only grow, and their number has a limit. So each handle and each version of the
//! routes has a place that is set once, and a request reads them without a lock or a count of
//! references. A group that has retired keeps its place, and no longer holds any data.

use std::cmp::Reverse;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::{GROUPS_MAX, GroupId, Partition};
use squall_kvserver_core::state_machine::MachineStats;
use squall_kvserver_frontend::{IsWanted, Route, StoreStats};

use super::ledger::{Attempts, Finished};
use super::routes::Routes;
use super::stages::Stages;
use super::strays::Strays;
use super::turns::Turns;
use crate::node::cluster::GroupProgress;
use crate::node::context::NodeContext;
use crate::node::request::{Attempt, GroupHandle, Groups, NO_LEADER, Replica, Request};

/// How often a request that waits for routes checks whether it should give up.
const WANTED_POLL: Duration = Duration::from_millis(50);

pub(crate) struct RoutingTable {
    pub node: Arc<NodeContext>,
    /// How long a request waits for a leader.
    pub leader_wait_timeout: Duration,
    root: Arc<Replica>,
    /// Invariant: has the root, and each group that any routes name.
    by_group: [OnceLock<Box<GroupHandle>>; GROUPS_MAX],
    /// One version of the routes for each handle. Invariant: set up to `latest`.
    routes: [OnceLock<Box<Routes>>; GROUPS_MAX],
    latest: AtomicUsize,
    /// Held while a handle is added.
    adding: Mutex<()>,
    pub(super) attempts: Attempts,
    pub(super) turns: Turns,
    pub(super) finished: Finished,
    pub(super) stages: Stages,
    pub strays: Strays,
}

impl RoutingTable {
    /// `handle` is the handle of `root`.
    pub fn new(root: Arc<Replica>, handle: GroupHandle, leader_wait_timeout: Duration) -> Self {
        let table = Self {
            node: root.shared.node.clone(),
            leader_wait_timeout,
            root,
            by_group: std::array::from_fn(|_| OnceLock::new()),
            routes: std::array::from_fn(|_| OnceLock::new()),
            latest: AtomicUsize::new(0),
            adding: Mutex::default(),
            attempts: Attempts::default(),
            turns: Turns::default(),
            finished: Finished::default(),
            stages: Stages::default(),
            strays: Strays::default(),
        };
        table.routes[0].get_or_init(|| Box::new(Routes::new(0, &[handle.partition])));
        table.by_group[0].get_or_init(|| Box::new(handle));
        table
    }

    /// Lets the node's evictor reach all groups.
    pub fn connect_evictor(self: &Arc<Self>) {
        let groups = Arc::downgrade(self);
        self.root.leader.evictor.connect(groups, self.node.new_broadcast());
    }

    /// Routes the keys of a partition to it, unless one of its descendants has them. Without a
    /// replica that is `serving`, the requests go to other nodes.
    pub fn add(&self, partition: Partition, serving: Option<Arc<Replica>>) {
        let handle = Box::new(self.root_handle().for_partition(partition, serving));
        let _adding = self.adding.lock();
        let was_set = self.by_group[partition.group.index()].set(handle).is_err();
        assert!(!was_set, "a node adds each group once");
        let partitions = Vec::from_iter(self.handles().map(|handle| handle.partition));
        let version = partitions.len() - 1;
        self.routes[version].get_or_init(|| Box::new(Routes::new(version, &partitions)));
        self.latest.store(version, Release);
        // After the routes, so that a request which leaves a parent finds the child.
        for handle in self.handles() {
            let own = handle.partition;
            if partitions
                .iter()
                .any(|other| other.group > own.group && own.scope.includes(other.scope))
            {
                handle.gauges().own.has_children.store(true, Relaxed);
            }
        }
        self.node.changes.notify();
    }

    #[inline]
    pub fn root(&self) -> &Arc<Replica> {
        &self.root
    }

    #[inline]
    pub fn root_handle(&self) -> &GroupHandle {
        self.of(GroupId::ROOT)
    }

    #[inline]
    pub fn handle(&self, group: GroupId) -> Option<&GroupHandle> {
        self.by_group[group.index()].get().map(Box::as_ref)
    }

    /// Returns the handle of a group that routes name.
    #[inline]
    pub fn of(&self, group: GroupId) -> &GroupHandle {
        self.handle(group).expect("routes name only groups that were added")
    }

    /// Returns the handles of all groups in the order of their numbers, including groups that have
    /// split.
    pub fn handles(&self) -> impl Iterator<Item = &GroupHandle> {
        self.by_group.iter().filter_map(OnceLock::get).map(Box::as_ref)
    }

    /// Returns the handles of the groups that have keys: the root alone, or the partitions.
    pub fn serving(&self) -> impl Iterator<Item = &GroupHandle> {
        self.routes().groups().map(|group| self.of(group))
    }

    /// Returns the node's own replica of a group, also if it joins or has stopped.
    pub fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.handle(group)?.replica()
    }

    /// As [`Self::replica`], for all groups by their numbers.
    pub fn replicas(&self) -> impl Iterator<Item = Arc<Replica>> {
        self.handles().filter_map(GroupHandle::replica)
    }

    /// Returns the root, and then the node's own replicas of the partitions that have keys.
    pub fn root_and_partitions(&self) -> impl Iterator<Item = Arc<Replica>> {
        let partitions = self.serving().filter(|handle| !handle.group_id().is_root());
        std::iter::once(self.root.clone()).chain(partitions.filter_map(GroupHandle::replica))
    }

    /// Returns the one among [`Self::serving`] that is likely to serve a read soonest.
    pub fn nearest(&self) -> &GroupHandle {
        match self.routes().is_split() {
            true => self.serving().min_by_key(|it| distance(it)).unwrap_or(self.root_handle()),
            false => self.root_handle(),
        }
    }

    /// Returns [`Self::serving`], beginning with [`Self::nearest`].
    pub fn by_distance(&self) -> Vec<&GroupHandle> {
        let mut all = Vec::from_iter(self.serving());
        all.sort_by_cached_key(|handle| distance(handle));
        all
    }

    /// Sums up all partitions. The settings are the newest that this node has.
    pub fn store_stats(&self) -> StoreStats {
        let root = &*self.root.shared.gauges;
        if !self.routes().is_split() {
            return root.store_stats();
        }
        let mut all = Vec::from_iter(self.serving().map(|handle| handle.gauges().current()));
        // The figures of other nodes have no settings, and version 0.
        all.sort_by_cached_key(|gauges| Reverse(gauges.placement().shared_version));
        let is_root_newest = root.placement().shared_version >= all[0].placement().shared_version;
        let mut sum = if is_root_newest { root } else { all[0] }.store_stats().without_keys();
        all.iter().for_each(|gauges| sum.add(&gauges.store_stats()));
        sum
    }

    /// Sums up the node's own replicas. Log time and level are the highest.
    pub fn machine_stats(&self) -> MachineStats {
        let add = |sum: MachineStats, stats: MachineStats| MachineStats {
            keys: sum.keys + stats.keys,
            expiring_keys: sum.expiring_keys + stats.expiring_keys,
            store_bytes: sum.store_bytes + stats.store_bytes,
            sessions: sum.sessions + stats.sessions,
            log_time_ms: sum.log_time_ms.max(stats.log_time_ms),
            level: sum.level.max(stats.level),
        };
        let MachineStats { log_time_ms, level, .. } = self.root.shared.gauges.stats();
        let own = self.serving().filter_map(GroupHandle::replica);
        own.map(|replica| replica.shared.gauges.stats())
            .fold(MachineStats { log_time_ms, level, ..MachineStats::default() }, add)
    }

    /// Describes the root and then each partition, for the lag of a standby node.
    pub fn progress(&self) -> Vec<GroupProgress> {
        let describe = |handle: &GroupHandle| GroupProgress {
            partition: handle.partition,
            log_time_ms: handle.gauges().current().log_time_ms(),
            applied: handle.applied(),
        };
        let partitions = self.serving().filter(|handle| !handle.group_id().is_root());
        std::iter::once(self.root_handle()).chain(partitions).map(describe).collect()
    }

    /// As [`Self::progress`], without the partitions whose data this node lacks.
    pub fn own_progress(&self) -> Vec<GroupProgress> {
        let mut groups = self.progress();
        groups.retain(|progress| self.of(progress.partition.group).serving().is_some());
        groups
    }

    /// Returns the partitions that have had no leader for longer than an ordinary election.
    /// Clients do not need the root's leader.
    pub fn lost(&self) -> impl Iterator<Item = &GroupHandle> {
        self.serving().filter(|handle| handle.leader_loss().is_some())
    }

    #[inline]
    pub fn routes(&self) -> &Routes {
        self.routes[self.latest.load(Acquire)].get().expect("they are set before they count")
    }

    /// Returns the routes that have chosen `route`.
    #[inline]
    pub(super) fn routes_of(&self, route: Route) -> &Routes {
        self.routes[route.version].get().expect("a route comes from this table")
    }

    /// Waits until the routes are newer than version `stale`. Returns false if the request, which
    /// has waited `since` then, gives up.
    #[cold]
    pub fn wait_for_routes(&self, stale: usize, since: Instant, is_wanted: IsWanted) -> bool {
        loop {
            let seen = self.node.changes.version();
            if self.routes().version() != stale {
                return true;
            }
            let left = self.leader_wait_timeout.saturating_sub(since.elapsed());
            if left.is_zero() || self.node.is_stopping() || !is_wanted() {
                return false;
            }
            self.node.changes.wait_for(seen, left.min(WANTED_POLL));
        }
    }
}

impl Groups for RoutingTable {
    fn has_leader(&self, group: GroupId) -> bool {
        self.handle(group).is_some_and(|it| it.leader().is_some() && it.has_live_leader())
    }

    fn attempt(&self, group: GroupId, request: &Request) -> Attempt {
        let Some(handle) = self.handle(group) else { return Attempt::Rejected(NO_LEADER) };
        let attempt = handle.attempt(None, request);
        match attempt {
            Attempt::Done(_) if !request.is_read() => handle.catch_up(),
            Attempt::NoLeader { .. } => handle.unquiesce(),
            _ => {}
        }
        attempt
    }

    fn refresh(&self, group: GroupId, deadline: Instant) -> bool {
        self.handle(group).is_some_and(|handle| handle.wait_until_current(deadline).is_ok())
    }
}

fn distance(handle: &GroupHandle) -> impl Ord + use<> {
    (!handle.is_leader(), !handle.has_leader(), handle.remote().is_some())
}
