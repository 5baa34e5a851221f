//! Invalidates the caches of this node's clients (`CLIENT TRACKING`).
//!
//! The applier reports reads and changes in the order of the log, so each change after a read
//! invalidates it, whichever node took the write. A node that lags lacks the latest changes:
//! a watchdog then invalidates everything. For a partition that the node lacks, the leader's
//! backlog has the same steps in the same order.

mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_api::partitions::{DATABASES, GroupId};
use squall_hook::spawn_named;
use squall_kvserver_core::command::{Batch, Call, Merge};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::Store;
use squall_kvserver_core::store::users::Users;

use self::table::Table;
pub(crate) use self::table::{Tracker, for_resp2};
use crate::cluster::{ALWAYS_WANTED, BatchKind, ClientSession, Cluster, Part};
use crate::sync::{StdMutex, StdMutexGuard};

/// The sum of these two stays below the 2 s of staleness that `docs/caching.md` guarantees.
const LAG_MAX: Duration = Duration::from_millis(1500);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// One thing that a request has done to the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Its client tracks the key from now on.
    Read(Bytes),
    Changed {
        key: Bytes,
        /// Time has caused it, and no client.
        is_expiry: bool,
    },
    ChangedAll,
}

impl KeyStep {
    /// Returns the tracked reads and the changes of the store's last request, in their order.
    pub(super) fn all_of(store: &Store) -> impl Iterator<Item = Self> {
        let mut reads = store.tracked_reads().iter().peekable();
        let mut changes = store.changes().iter().enumerate().peekable();
        std::iter::from_fn(move || {
            let position = changes.peek().map_or(usize::MAX, |(position, _)| *position);
            if let Some(read) = reads.next_if(|read| read.changes_before <= position) {
                return Some(Self::Read(read.key.clone()));
            }
            let (_, change) = changes.next()?;
            Some(match change.key().map(Bytes::copy_from_slice) {
                Some(key) => Self::Changed { key, is_expiry: change.is_expiry() },
                None => Self::ChangedAll,
            })
        })
    }
}

#[derive(Default)]
pub struct Tracking {
    /// The watchdog runs. Saves the applier the lock while no client tracks. Changes only under
    /// that lock. Invariant: it is set while the table has a tracker.
    is_used: AtomicBool,
    /// Held across the yields of long loops.
    table: StdMutex<Table>,
}

impl Tracking {
    pub fn lock(&self) -> StdMutexGuard<'_, Table> {
        self.table.lock()
    }

    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Adds or replaces a tracker. The watchdog reads from `cluster` with copies of `session`.
    pub fn start(self: &Arc<Self>, tracker: Tracker, cluster: &Cluster, session: &ClientSession) {
        let mut table = self.lock();
        table.add_tracker(tracker);
        let has_watchdog = self.is_used.swap(true, Relaxed);
        if !has_watchdog {
            let tracking = Arc::clone(self);
            let cluster = cluster.clone();
            let session = session.clone();
            spawn_named("tracking-watchdog", move || {
                super::return_to_main_worker();
                tracking.run_watchdog(&cluster, &session);
            });
        }
    }

    /// Remembers that the client `reader` has read the keys of `calls`.
    pub(super) fn remember_reads(&self, calls: &[Call], reader: u64) {
        let mut table = self.lock();
        for key in calls.iter().flat_map(Call::keys) {
            table.remember(key, reader);
        }
    }

    /// Replays the steps of a request. `reader` is its client, if that is on this node. `writer` is
    /// that client if it has made all the changes.
    pub(super) fn replay(
        &self,
        group: GroupId,
        steps: impl Iterator<Item = KeyStep>,
        users: &Users,
        reader: Option<u64>,
        writer: Option<u64>,
    ) {
        let mut table = self.lock();
        // For broadcast mode: the changed keys, each with its only writer if that is known.
        let mut changed = BTreeMap::new();
        let mut has_changed_all = false;
        for step in paced(steps) {
            match step {
                KeyStep::Read(key) => reader.into_iter().for_each(|id| table.remember(&key, id)),
                KeyStep::Changed { key, is_expiry } => {
                    let writer = if is_expiry { None } else { writer };
                    table.invalidate(&key, writer);
                    if table.has_broadcast_trackers() {
                        let only_writer = changed.entry(key).or_insert(writer);
                        *only_writer = only_writer.and(writer);
                    }
                }
                KeyStep::ChangedAll => {
                    table.forget_keys();
                    has_changed_all = true;
                }
            }
        }
        if has_changed_all {
            table.report_flush(group);
            if let Some(reader) = reader.filter(|_| table.item_count() > 0) {
                table.forget_flush(reader);
            }
        } else if !changed.is_empty() {
            table.broadcast(&changed, users);
        }
    }

    /// Runs while any client tracks. A linearizable read proves that this node has applied every
    /// write that was acknowledged before the read began.
    fn run_watchdog(&self, cluster: &Cluster, session: &ClientSession) {
        let current_at = Arc::new(Mutex::new(Instant::now()));
        loop {
            // A probe may hang. It holds the second reference until it ends.
            let is_probing = Arc::strong_count(&current_at) > 1;
            if !is_probing {
                spawn_probe(cluster, session, &current_at);
            }
            std::thread::sleep(PROBE_INTERVAL);
            let table = self.lock();
            if table.trackers.is_empty() {
                self.is_used.store(false, Relaxed);
                return;
            }
            let lag = current_at.lock().elapsed();
            if lag >= LAG_MAX {
                table.invalidate_all();
            }
        }
    }
}

/// Starts a read of each partition, and sets `current_at` to its start if they succeed.
///
/// A lost partition is left out. The clients have dropped their caches since its last read, because
/// a loss takes longer than [`LAG_MAX`], and they cannot read its keys again.
fn spawn_probe(cluster: &Cluster, session: &ClientSession, current_at: &Arc<Mutex<Instant>>) {
    let cluster = cluster.clone();
    let current_at = Arc::clone(current_at);
    let mut session = ClientSession { received: Instant::now(), ..session.clone() };
    spawn_named("tracking-probe", move || {
        let (groups, lost) = (cluster.routing.groups(), cluster.routing.lost_groups());
        let mut probed = BTreeSet::new();
        // Whole databases may share a partition.
        let mut databases = (0..DATABASES)
            .filter(|database| probed.insert(cluster.routing.slot_ranges(*database)[0].1));
        let is_current = databases.all(|database| {
            let read = Batch {
                calls: vec![Call::of("revision", &[])],
                database,
                // A lagging follower would forward a read without a caller.
                caller: Some(Arc::default()),
                ..Batch::default()
            };
            let (read, mut ranges) = (Arc::new(read), cluster.routing.slot_ranges(database));
            let count = ranges.len();
            ranges.retain(|(_, group)| !lost.contains(group));
            if ranges.len() == count {
                let part = Part { batch: read, kind: BatchKind::Read, route: None };
                return cluster.executor.execute(&mut session, &part, None, ALWAYS_WANTED).is_ok();
            }
            let slots = Vec::from_iter(ranges.into_iter().map(|(slots, _)| slots));
            slots.is_empty()
                || cluster
                    .executor
                    .read_in_slots(&mut session, read, &slots, Merge::Revision, ALWAYS_WANTED)
                    .is_ok()
        });
        // The reads may have missed the child of a split, or a partition that has returned.
        let is_unchanged =
            || cluster.routing.groups() == groups && cluster.routing.lost_groups() == lost;
        if is_current
            && cluster.feeds.follow_keys()
            && is_unchanged()
            && cluster.status.leader_loss().is_none()
        {
            *current_at.lock() = session.received;
        }
    });
}
