//! The tracking table: which client has read which key, and the messages that invalidate them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::users::Users;
use squall_resp::{Frame, array};

use crate::clients::{Client, Pushed};

/// The limit of the remembered keys, whatever `tracking-table-max-keys` says.
const KEY_BYTES_MAX: usize = 256 << 20;

/// A client that tracks.
pub struct Tracker {
    pub client: Arc<Client>,
    /// Receives the invalidations: the client itself, or the one of `REDIRECT`.
    pub target: Arc<Client>,
    /// Empty unless it is in broadcast mode.
    pub prefixes: Vec<Bytes>,
    /// `NOLOOP`: the client's own writes invalidate nothing.
    pub skips_own: bool,
}

/// One client's read of one key. Databases are not distinguished.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    key: Bytes,
    /// The id of the client, which may have stopped tracking since.
    reader: u64,
}

#[derive(Default)]
pub struct Table {
    /// By the id of the client.
    pub trackers: BTreeMap<u64, Tracker>,
    /// Invariant: the ids of the trackers in broadcast mode.
    broadcasting: BTreeSet<u64>,
    /// The trackers that have read nothing since a flush, with the groups that have reported it.
    flushed: BTreeMap<u64, BTreeSet<GroupId>>,
    items: BTreeSet<Item>,
    /// Invariant: the number of different keys in `items`.
    key_count: usize,
    /// Invariant: the sum of the keys' lengths over `items`.
    key_bytes: usize,
    items_max: Option<usize>,
    /// The last key that a full table has evicted. It evicts them round-robin.
    last_evicted: Bytes,
}

impl Tracker {
    /// Whether the target has disconnected.
    pub fn is_broken(&self) -> bool {
        self.target.mailbox.is_closed()
    }

    fn is_broadcasting(&self) -> bool {
        !self.prefixes.is_empty()
    }

    fn skips_write_of(&self, writer: Option<u64>) -> bool {
        self.skips_own && writer == Some(self.client.id)
    }

    /// As in the protocol, `keys` is an array, or nil for all keys.
    fn invalidate(&self, keys: Frame) {
        let invalidation = Arc::new(Frame::Push(vec!["invalidate".into(), keys]));
        if self.target.push(&invalidation) != Pushed::Queued {
            let items = vec!["tracking-redir-broken".into(), self.target.id.into()];
            self.client.push(&Arc::new(Frame::Push(items)));
        }
    }
}

/// Adapts a push to RESP2, where only a subscriber can receive an invalidation. Returns `None` for
/// a push that RESP2 lacks.
pub(crate) fn for_resp2(push: Arc<Frame>) -> Option<Arc<Frame>> {
    let Frame::Push(items) = &*push else { return Some(push) };
    // Only the two pushes of tracking have two items.
    let [Frame::Bulk(kind), keys] = &items[..] else { return Some(push) };
    if kind != "invalidate" {
        return None;
    }
    Some(Arc::new(array!["message", "__redis__:invalidate", keys.clone()]))
}

impl Table {
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    pub fn item_count(&self) -> usize {
        self.items.len()
    }

    pub(super) fn has_broadcast_trackers(&self) -> bool {
        !self.broadcasting.is_empty()
    }

    /// A tracker that replaces another keeps its mode.
    pub(super) fn add_tracker(&mut self, tracker: Tracker) {
        let id = tracker.client.id;
        if tracker.is_broadcasting() {
            self.broadcasting.insert(id);
        }
        self.trackers.insert(id, tracker);
    }

    pub fn remove_tracker(&mut self, id: u64) {
        self.broadcasting.remove(&id);
        self.flushed.remove(&id);
        let was_tracking = self.trackers.remove(&id).is_some();
        if was_tracking && self.trackers.is_empty() {
            self.forget_keys();
        }
    }

    /// Sets how many reads are remembered. As in `CONFIG SET`, 0 means no limit.
    pub fn set_items_max(&mut self, items_max: usize) {
        self.items_max = Some(items_max).filter(|items_max| *items_max > 0);
        self.evict_excess();
    }

    /// Returns the first item of `key`, or else of the next key.
    fn first_from(&self, key: &Bytes) -> Option<&Item> {
        self.items.range(Item { key: key.clone(), reader: 0 }..).next()
    }

    fn first_of(&self, key: &Bytes) -> Option<&Item> {
        self.first_from(key).filter(|item| item.key == key)
    }

    pub(super) fn remember(&mut self, key: &[u8], reader: u64) {
        self.flushed.remove(&reader);
        let key = Bytes::copy_from_slice(key);
        let key_bytes = key.len();
        if self.first_of(&key).is_none() {
            self.key_count += 1;
        }
        if self.items.insert(Item { key, reader }) {
            self.key_bytes += key_bytes;
        }
        self.evict_excess();
    }

    fn is_over_limit(&self) -> bool {
        self.items_max.is_some_and(|items_max| self.items.len() > items_max)
            || self.key_bytes > KEY_BYTES_MAX
    }

    /// Invalidates keys until the table is within its limits.
    fn evict_excess(&mut self) {
        while self.is_over_limit()
            && let Some(next) = self.first_from(&self.last_evicted).or(self.items.first())
        {
            let key = next.key.clone();
            self.invalidate(&key, None);
            self.last_evicted = key;
        }
    }

    /// Notifies the readers of a key, and forgets them. `writer` has changed the key, if known.
    pub(super) fn invalidate(&mut self, key: &Bytes, writer: Option<u64>) {
        let mut had_readers = false;
        while let Some(item) = self.first_of(key).cloned() {
            had_readers = true;
            self.items.remove(&item);
            self.key_bytes -= key.len();
            if let Some(tracker) = self.trackers.get(&item.reader)
                && !tracker.is_broadcasting()
                && !tracker.skips_write_of(writer)
            {
                tracker.invalidate(array![key]);
            }
        }
        if had_readers {
            self.key_count -= 1;
        }
        debug_assert!(self.key_count <= self.items.len());
        debug_assert!(!self.items.is_empty() || self.key_bytes == 0);
    }

    /// Sends one message for each prefix. `changed` has the only writer of each key, if known.
    pub(super) fn broadcast(&self, changed: &BTreeMap<Bytes, Option<u64>>, users: &Users) {
        for id in paced(&self.broadcasting) {
            let tracker = &self.trackers[id];
            let user = users.resolve(tracker.client.state().user());
            for prefix in &tracker.prefixes {
                let keys = paced(changed.range(prefix.clone()..))
                    .take_while(|(key, _)| key.starts_with(prefix))
                    .filter(|(key, writer)| !tracker.skips_write_of(**writer) && user.may_read(key))
                    .map(|(key, _)| key);
                let keys = Frame::array(keys);
                if keys != Frame::EMPTY {
                    tracker.invalidate(keys);
                }
            }
        }
    }

    /// Makes all clients drop their whole caches.
    pub fn invalidate_all(&self) {
        for tracker in paced(self.trackers.values()) {
            tracker.invalidate(Frame::Nil);
        }
    }

    /// Makes all clients drop their caches after a flush. Each partition reports the same flush,
    /// and a cache that is still empty needs no further message. In broadcast mode that is unknown.
    pub(super) fn report_flush(&mut self, group: GroupId) {
        for (id, tracker) in paced(&self.trackers) {
            let is_known = self.flushed.get_mut(id).is_some_and(|groups| groups.insert(group));
            if !is_known || tracker.is_broadcasting() {
                tracker.invalidate(Frame::Nil);
                self.flushed.insert(*id, BTreeSet::from([group]));
            }
        }
    }

    /// Notes a read that follows the flush in its request, and so may be cached after its message.
    pub(super) fn forget_flush(&mut self, reader: u64) {
        self.flushed.remove(&reader);
    }

    /// Forgets all reads, without a message.
    pub(super) fn forget_keys(&mut self) {
        // One by one: freeing a million items at once would delay consensus.
        for item in paced(std::mem::take(&mut self.items)) {
            drop(item);
        }
        self.key_count = 0;
        self.key_bytes = 0;
    }
}
