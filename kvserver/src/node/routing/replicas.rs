//! The replicas that a node has started, and the routes to them.
//!
//! Both only grow, and the number of groups has a limit. So each replica and each version of the
//! routes has a place that is set once, and a request reads them without a lock or a count of
//! references. A replica that has retired keeps its place, and no longer holds any data.

use std::cmp::Reverse;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::{GROUPS_MAX, GroupId};
use squall_kvserver_core::state_machine::MachineStats;

use super::routes::Routes;
use crate::frontend::{IsWanted, LeaderLoss, StoreStats};
use crate::node::cluster::GroupProgress;
use crate::node::request::{Router, SessionPool};
use crate::node::shared::Shared;

/// How often a request checks whether the children of a split have started.
const ROUTES_POLL: Duration = Duration::from_millis(2);

/// One group on this node, with the path of its requests.
pub(crate) struct Replica {
    pub shared: Arc<Shared>,
    pub router: Arc<Router>,
    pub sessions: SessionPool,
}

impl Replica {
    #[inline]
    pub fn group_id(&self) -> GroupId {
        self.shared.partition.group
    }

    /// Whether it has a snapshot on disk. Blocks for the disk.
    pub fn is_saved(&self) -> bool {
        self.shared.group.open_snapshot().is_ok()
    }
}

pub(crate) struct Replicas {
    /// Invariant: has the root, and each group that any routes name.
    by_group: [OnceLock<Arc<Replica>>; GROUPS_MAX],
    /// One version for each replica. Invariant: set up to `latest`.
    routes: [OnceLock<Box<Routes>>; GROUPS_MAX],
    latest: AtomicUsize,
    /// Held while a replica is added.
    adding: Mutex<()>,
}

impl Replicas {
    pub fn new(root: Arc<Replica>) -> Self {
        let replicas = Self {
            by_group: std::array::from_fn(|_| OnceLock::new()),
            routes: std::array::from_fn(|_| OnceLock::new()),
            latest: AtomicUsize::new(0),
            adding: Mutex::default(),
        };
        replicas.routes[0].get_or_init(|| Box::new(Routes::new(0, &[root.shared.partition])));
        replicas.by_group[0].get_or_init(|| root);
        replicas
    }

    /// Routes the keys of its scope to a new replica, unless one of its descendants has them.
    pub fn add(&self, replica: Arc<Replica>) {
        let _adding = self.adding.lock();
        let was_set = self.by_group[replica.group_id().index()].set(replica).is_err();
        assert!(!was_set, "a node starts each group once");
        let partitions = Vec::from_iter(self.all().map(|replica| replica.shared.partition));
        let version = partitions.len() - 1;
        self.routes[version].get_or_init(|| Box::new(Routes::new(version, &partitions)));
        self.latest.store(version, Release);
        // After the routes, so that a request which leaves a parent finds the child.
        for Replica { shared, .. } in self.all().map(Arc::as_ref) {
            let own = shared.partition;
            if partitions
                .iter()
                .any(|other| other.group > own.group && own.scope.includes(other.scope))
            {
                shared.gauges.has_children.store(true, Relaxed);
            }
        }
    }

    #[inline]
    pub fn root(&self) -> &Arc<Replica> {
        self.of(GroupId::ROOT)
    }

    #[inline]
    pub fn get(&self, group: GroupId) -> Option<&Arc<Replica>> {
        self.by_group[group.index()].get()
    }

    /// Returns the replica of a group that routes name.
    #[inline]
    pub fn of(&self, group: GroupId) -> &Arc<Replica> {
        self.get(group).expect("routes name only replicas that have started")
    }

    /// Returns all by group, also those that have stopped.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.by_group.iter().filter_map(OnceLock::get)
    }

    /// Returns those that have keys: the root alone, or the partitions.
    pub fn serving(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.routes().groups().map(|group| self.of(group))
    }

    /// Returns the root, and then the partitions if there are any.
    pub fn root_and_partitions(&self) -> impl Iterator<Item = &Arc<Replica>> {
        let partitions = self.serving().filter(|replica| !replica.group_id().is_root());
        std::iter::once(self.root()).chain(partitions)
    }

    /// Returns the one among [`Self::serving`] that is likely to serve a read soonest.
    pub fn nearest(&self) -> &Arc<Replica> {
        let distance = |Replica { shared, .. }: &Replica| {
            (!shared.is_leader(), shared.unless_lost(shared.leader()).is_none())
        };
        match self.routes().is_split() {
            true => self.serving().min_by_key(|replica| distance(replica)).unwrap_or(self.root()),
            false => self.root(),
        }
    }

    /// Sums up the partitions. The settings are the newest that any has.
    pub fn store_stats(&self) -> StoreStats {
        let mut all = Vec::from_iter(self.serving().map(|replica| &replica.shared.gauges));
        if all.len() > 1 {
            all.sort_by_cached_key(|gauges| Reverse(gauges.placement().shared_version));
        }
        let sum = all.iter().map(|gauges| gauges.store_stats()).reduce(|mut sum, stats| {
            sum.add(&stats);
            sum
        });
        sum.unwrap_or_default()
    }

    /// As [`Self::store_stats`]. Log time and level are the highest.
    pub fn machine_stats(&self) -> MachineStats {
        let add = |sum: MachineStats, stats: MachineStats| MachineStats {
            keys: sum.keys + stats.keys,
            expiring_keys: sum.expiring_keys + stats.expiring_keys,
            store_bytes: sum.store_bytes + stats.store_bytes,
            sessions: sum.sessions + stats.sessions,
            log_time_ms: sum.log_time_ms.max(stats.log_time_ms),
            level: sum.level.max(stats.level),
        };
        self.serving()
            .map(|replica| replica.shared.gauges.stats())
            .fold(MachineStats::default(), add)
    }

    /// Describes [`Self::root_and_partitions`] for the lag of a standby node.
    pub fn progress(&self) -> Vec<GroupProgress> {
        let describe = |Replica { shared, .. }: &Replica| GroupProgress {
            partition: shared.partition,
            log_time_ms: shared.gauges.log_time_ms(),
            applied: shared.group.applied(),
        };
        self.root_and_partitions().map(|replica| describe(replica)).collect()
    }

    /// Returns the worst loss among the partitions. Clients do not need the root's leader.
    pub fn leader_loss(&self) -> Option<LeaderLoss> {
        let losses = self.serving().filter_map(|replica| replica.shared.leader_loss());
        losses.max_by_key(|loss| *loss == LeaderLoss::Lasting)
    }

    #[inline]
    pub fn routes(&self) -> &Routes {
        self.routes[self.latest.load(Acquire)].get().expect("they are set before they count")
    }

    /// Returns the routes from before the first split.
    pub(super) fn first_routes(&self) -> &Routes {
        self.routes[0].get().expect("they are set from the start")
    }

    /// Waits until there are newer routes than `stale`. Returns false if the request gives up.
    #[cold]
    pub fn wait_for_routes(&self, stale: &Routes, since: Instant, is_wanted: IsWanted) -> bool {
        let root = self.root();
        while self.routes().version() == stale.version() {
            let has_ended = since.elapsed() >= root.router.leader_wait_timeout
                || root.shared.front_state.is_stopping();
            if has_ended || !is_wanted() {
                return false;
            }
            std::thread::sleep(ROUTES_POLL);
        }
        true
    }
}
