//! Invalidates the caches of this node's clients (`CLIENT TRACKING`).
//!
//! The applier reports reads and changes in the order of the log, so each change after a read
//! invalidates it, whichever node took the write. A node that lags lacks the latest changes:
//! a watchdog then invalidates everything.

mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_api::partitions::DATABASES;
use squall_hook::spawn_named;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::Store;

use self::table::Table;
pub(crate) use self::table::{Tracker, for_resp2};
use crate::frontend::cluster::{ALWAYS_WANTED, BatchKind, ClientSession, Cluster};
use crate::sync::{StdMutex, StdMutexGuard};

/// The sum of these two stays below the 2 s of staleness that `docs/caching.md` guarantees.
const LAG_MAX: Duration = Duration::from_millis(1500);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct Tracking {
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
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Adds or replaces a tracker. The watchdog reads from `cluster` with copies of `session`.
    pub fn start(
        self: &Arc<Self>,
        tracker: Tracker,
        cluster: &Arc<dyn Cluster>,
        session: &ClientSession,
    ) {
        let mut table = self.lock();
        table.add_tracker(tracker);
        let has_watchdog = self.is_used.swap(true, Relaxed);
        if !has_watchdog {
            let tracking = Arc::clone(self);
            let cluster = Arc::clone(cluster);
            let session = session.clone();
            spawn_named("tracking-watchdog", move || tracking.run_watchdog(&cluster, &session));
        }
    }

    /// Remembers that the client `reader` has read the keys of `calls`.
    pub(super) fn remember_reads(&self, calls: &[Call], reader: u64) {
        let mut table = self.lock();
        for key in calls.iter().flat_map(Call::keys) {
            table.remember(key, reader);
        }
    }

    /// Replays the reads and the changes of the last entry, in their order. `reader` is the entry's
    /// client, if it is on this node. `writer` is that client if it has made all the changes.
    pub(super) fn replay_entry(&self, store: &Store, reader: Option<u64>, writer: Option<u64>) {
        let mut table = self.lock();
        let mut reads =
            paced(store.tracked_reads()).filter_map(|read| Some((read, reader?))).peekable();
        // For broadcast mode: the changed keys, each with its only writer if that is known.
        let mut changed = BTreeMap::new();
        let mut has_changed_all = false;
        for (position, change) in paced(store.changes().iter()).enumerate() {
            while let Some((read, reader)) =
                reads.next_if(|(read, _)| read.changes_before <= position)
            {
                table.remember(&read.key, reader);
            }
            let Some(key) = change.key().map(Bytes::copy_from_slice) else {
                table.forget_keys();
                has_changed_all = true;
                continue;
            };
            let writer = if change.is_expiry() { None } else { writer };
            table.invalidate(&key, writer);
            if table.has_broadcast_trackers() {
                let only_writer = changed.entry(key).or_insert(writer);
                *only_writer = only_writer.and(writer);
            }
        }
        for (read, reader) in reads {
            table.remember(&read.key, reader);
        }
        if has_changed_all {
            table.invalidate_all();
        } else if !changed.is_empty() {
            table.broadcast(&changed, store.users());
        }
    }

    /// Runs while any client tracks. A linearizable read proves that this node has applied every
    /// write that was acknowledged before the read began.
    fn run_watchdog(&self, cluster: &Arc<dyn Cluster>, session: &ClientSession) {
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
fn spawn_probe(
    cluster: &Arc<dyn Cluster>,
    session: &ClientSession,
    current_at: &Arc<Mutex<Instant>>,
) {
    let cluster = Arc::clone(cluster);
    let current_at = Arc::clone(current_at);
    let mut session = ClientSession { received: Instant::now(), ..session.clone() };
    spawn_named("tracking-probe", move || {
        let groups = cluster.groups();
        let mut probed = BTreeSet::new();
        // Whole databases may share a partition.
        let mut databases =
            (0..DATABASES).filter(|database| probed.insert(cluster.slot_ranges(*database)[0].1));
        let is_current = databases.all(|database| {
            let read = Batch {
                calls: vec![Call::of("revision", &[])],
                database,
                // A lagging follower would forward a read without a caller.
                caller: Some(Arc::default()),
                ..Batch::default()
            };
            cluster.execute(&mut session, Arc::new(read), BatchKind::Read, ALWAYS_WANTED).is_ok()
        });
        // After a split, the reads may have missed a child.
        if is_current && cluster.groups() == groups {
            *current_at.lock() = session.received;
        }
    });
}
