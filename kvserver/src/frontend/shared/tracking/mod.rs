//! Invalidates the caches of this node's clients (`CLIENT TRACKING`). Owned by the hub.
//!
//! The applier reports reads and changes in the order of the log, so each change after a read
//! invalidates it, whichever node took the write. A node that lags cannot know what has changed:
//! a watchdog then invalidates everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use squall_hook::spawn_named;
use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Batch, Call, Caller};
use squall_kvserver_core::store::Store;
use squall_kvserver_core::store::users::Users;

use super::clients::Client;
use super::{ClientSession, Cluster, Hub};
use crate::lock;

pub(super) const ITEMS_MAX_DEFAULT: usize = 1_000_000;
const KEY_BYTES_MAX: usize = 256 << 20;
/// These two stay below the 2 s of staleness that `docs/caching.md` guarantees.
const LAG_MAX: Duration = Duration::from_millis(1500);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A client that tracks.
pub(super) struct Tracker {
    pub client: Arc<Client>,
    /// Receives the invalidations: the client itself, or the one of `REDIRECT`.
    pub target: Arc<Client>,
    /// Not empty in broadcast mode.
    pub prefixes: Vec<Bytes>,
    pub skips_own: bool,
}

#[derive(Default)]
pub(crate) struct Tracking {
    /// The watchdog runs. Saves the applier the lock while no client tracks.
    is_used: AtomicBool,
    table: Mutex<Table>,
}

#[derive(Default)]
pub(super) struct Table {
    pub trackers: BTreeMap<u64, Tracker>,
    /// The trackers in broadcast mode.
    broadcasting: BTreeSet<u64>,
    /// The keys that were read, each with its reader. Databases are not distinguished.
    pub items: BTreeSet<(Bytes, u64)>,
    pub keys: usize,
    key_bytes: usize,
    /// 0 for no limit.
    items_max: usize,
    /// The last key that a full table dropped. It drops them round-robin.
    dropped: Bytes,
}

impl Tracker {
    pub fn is_broken(&self) -> bool {
        lock(&self.target.mailbox.mail).is_closed
    }

    /// `keys` is an array, or nil for all keys.
    fn invalidate(&self, keys: Frame) {
        let (receiver, message) = match self.is_broken() {
            true => (&self.client, vec!["tracking-redir-broken".into(), self.target.id.into()]),
            false => (&self.target, vec!["invalidate".into(), keys]),
        };
        receiver.push(&Arc::new(Frame::Push(message)));
    }
}

/// Adapts a push to RESP2, where only a subscriber can receive an invalidation.
pub(super) fn for_resp2(push: Arc<Frame>) -> Option<Arc<Frame>> {
    let Frame::Push(items) = &*push else { return Some(push) };
    let [Frame::Bulk(kind), keys] = &items[..] else { return Some(push) };
    (kind == "invalidate").then(|| array!["message", "__redis__:invalidate", keys.clone()].into())
}

impl Table {
    fn first_from(&self, key: &Bytes) -> Option<&(Bytes, u64)> {
        self.items.range((key.clone(), 0)..).next()
    }

    fn remember(&mut self, key: &[u8], id: u64) {
        let key = Bytes::copy_from_slice(key);
        self.keys += usize::from(self.first_from(&key).is_none_or(|(next, _)| *next != key));
        self.key_bytes += key.len() * usize::from(self.items.insert((key, id)));
        self.limit(self.items_max);
    }

    /// Invalidates keys until at most `items_max` reads are remembered.
    pub fn limit(&mut self, items_max: usize) {
        self.items_max = items_max;
        while ((1..self.items.len()).contains(&items_max) || self.key_bytes > KEY_BYTES_MAX)
            && let Some((key, _)) = self.first_from(&self.dropped).or(self.items.first()).cloned()
        {
            self.invalidate(&key, None);
            self.dropped = key;
        }
    }

    fn invalidate(&mut self, key: &Bytes, writer: Option<u64>) {
        let before = self.items.len();
        while let Some(item) = self.first_from(key).filter(|(next, _)| next == key).cloned() {
            self.items.remove(&item);
            self.key_bytes -= key.len();
            if let Some(tracker) = self.trackers.get(&item.1)
                && tracker.prefixes.is_empty()
                && !(tracker.skips_own && writer == Some(item.1))
            {
                tracker.invalidate(array![key]);
            }
        }
        self.keys -= usize::from(self.items.len() < before);
    }

    /// Sends one message for each prefix. `changed` has the only writer of each key, if known.
    fn broadcast(&self, changed: &BTreeMap<Bytes, Option<u64>>, users: &Users) {
        for (id, tracker) in paced(&self.broadcasting).map(|id| (*id, &self.trackers[id])) {
            let user = users.resolve(tracker.client.state().user());
            for prefix in &tracker.prefixes {
                let keys = paced(changed.range(prefix.clone()..))
                    .take_while(|(key, _)| key.starts_with(prefix))
                    .filter(|(_, writer)| !(tracker.skips_own && **writer == Some(id)));
                let keys = Frame::array(keys.map(|(key, _)| key).filter(|key| user.may_read(key)));
                if keys != Frame::EMPTY {
                    tracker.invalidate(keys);
                }
            }
        }
    }

    fn invalidate_all(&self) {
        paced(self.trackers.values()).for_each(|tracker| tracker.invalidate(Frame::Nil));
    }

    fn forget_keys(&mut self) {
        paced(std::mem::take(&mut self.items)).for_each(drop);
        (self.keys, self.key_bytes) = (0, 0);
    }

    pub fn stop(&mut self, id: u64) {
        self.broadcasting.remove(&id);
        if self.trackers.remove(&id).is_some() && self.trackers.is_empty() {
            self.forget_keys();
        }
    }
}

impl Tracking {
    pub(super) fn lock(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    /// A snapshot has replaced entries whose changes are unknown.
    pub(super) fn restored(&self) {
        self.lock().invalidate_all();
    }
}

impl Hub {
    /// Returns the id of a caller that is connected to this run of this node.
    pub(super) fn local_id(&self, caller: &Caller) -> Option<u64> {
        (caller.run == self.owner.run).then_some(caller.client)
    }

    /// Remembers the keys of reads that run outside the log.
    #[inline]
    pub fn track_queries(&self, batch: &Batch) {
        let reader = batch.caller.as_deref().filter(|caller| caller.tracks_reads);
        if let Some(id) = reader.and_then(|caller| self.local_id(caller)) {
            let mut table = self.tracking.lock();
            batch.calls.iter().flat_map(Call::keys).for_each(|key| table.remember(key, id));
        }
    }

    /// Replays the reads and changes of the last entry. `is_sole_writer` is false if the entry has
    /// also served blocked clients.
    #[inline]
    pub fn track_entry(&self, store: &Store, caller: Option<&Caller>, is_sole_writer: bool) {
        if self.tracking.is_used.load(Relaxed) {
            self.replay(store, caller.and_then(|caller| self.local_id(caller)), is_sole_writer);
        }
    }

    fn replay(&self, store: &Store, caller: Option<u64>, is_sole_writer: bool) {
        let (mut table, mut changed) = (self.tracking.lock(), BTreeMap::new());
        let mut reads =
            paced(store.tracked_reads()).filter_map(|read| Some((read, caller?))).peekable();
        let mut is_flushed = false;
        for (at, change) in paced(store.changes().iter()).enumerate() {
            while let Some((read, id)) = reads.next_if(|(read, _)| read.changes_before <= at) {
                table.remember(&read.key, id);
            }
            let Some(key) = change.key().map(Bytes::copy_from_slice) else {
                table.forget_keys();
                is_flushed = true;
                continue;
            };
            let writer = caller.filter(|_| is_sole_writer && !change.is_expiry());
            table.invalidate(&key, writer);
            if !table.broadcasting.is_empty() {
                let only = changed.entry(key).or_insert(writer);
                *only = only.and(writer);
            }
        }
        reads.for_each(|(read, id)| table.remember(&read.key, id));
        if is_flushed {
            table.invalidate_all();
        } else if !changed.is_empty() {
            table.broadcast(&changed, store.users());
        }
    }

    pub(super) fn start_tracking(
        self: &Arc<Self>,
        tracker: Tracker,
        cluster: &Arc<dyn Cluster>,
        session: &ClientSession,
    ) {
        let mut table = self.tracking.lock();
        table.broadcasting.extend(tracker.prefixes.first().map(|_| tracker.client.id));
        table.trackers.insert(tracker.client.id, tracker);
        if !self.tracking.is_used.swap(true, Relaxed) {
            let (hub, cluster, session) = (self.clone(), cluster.clone(), session.clone());
            spawn_named("tracking-watchdog", move || hub.watch_lag(&cluster, &session));
        }
    }

    /// Runs while any client tracks. A linearizable read proves that this node has applied every
    /// write that was acknowledged before the read began.
    fn watch_lag(&self, cluster: &Arc<dyn Cluster>, session: &ClientSession) {
        // A lagging follower would forward a read without a caller.
        let (calls, caller) = (vec![Call::of("revision", &[])], Some(Arc::default()));
        let read = Arc::new(Batch { calls, caller, ..Batch::default() });
        let current_at = Arc::new(Mutex::new(Instant::now()));
        loop {
            // A probe may hang. It holds the second reference until it ends.
            if Arc::strong_count(&current_at) == 1 {
                let (cluster, read, current_at) =
                    (cluster.clone(), read.clone(), current_at.clone());
                let mut session = ClientSession { received: Instant::now(), ..session.clone() };
                spawn_named("tracking-probe", move || {
                    if cluster.execute(&mut session, read, true, &|| true).is_ok() {
                        *lock(&current_at) = session.received;
                    }
                });
            }
            std::thread::sleep(PROBE_INTERVAL);
            let table = self.tracking.lock();
            if table.trackers.is_empty() {
                return self.tracking.is_used.store(false, Relaxed);
            }
            if lock(&current_at).elapsed() >= LAG_MAX {
                table.invalidate_all();
            }
        }
    }
}
