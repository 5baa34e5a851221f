//! What a partition's applier has produced lately, for the nodes that lack the partition.
//!
//! *Notices* are messages and wakeups. All replicas have the same for an index, so a node continues
//! at any of them. The *key requests* include reads, which only one replica has run. So they are
//! numbered by that replica, and recorded only while some node's clients track keys.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Caller, Owner, Topic};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::state_machine::{Wakeup, WakeupCause};
use squall_kvserver_core::store::Message;
use squall_resp::Frame;

use super::{KeyStep, SharedState};
use crate::EntryId;
use crate::sync::{Condvar, StdMutex};

/// Each of the two kinds keeps about this much, and always the notices of the latest entry.
const BYTES_MAX: usize = 4 << 20;
/// A session may not keep a reply of this size, so its wakeup has the only copy of the elements.
const LONG_REPLY_BYTES: usize = BYTES_MAX / 2;
/// After such a reply, the notices of this period stay up to a higher limit.
const BURST_PERIOD: Duration = Duration::from_secs(5);
const BURST_BYTES_MAX: usize = 256 << 20;
/// A longer string is shared, because few of them fit.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// What an item counts besides its strings.
const OVERHEAD_BYTES: usize = 64;
/// Longer than a node takes to find another replica.
const NOTICE_LIFETIME: Duration = Duration::from_secs(30);
/// Key requests are recorded for this long after a node has requested them.
const KEY_LEASE: Duration = Duration::from_secs(5);
const NEVER: u64 = u64::MAX;

/// What an entry has for a connection other than its own.
#[derive(Clone, Debug, PartialEq)]
pub enum Notice {
    Message(Message),
    /// Without a reply, the client must repeat its command.
    Wakeup {
        owner: Owner,
        token: u64,
        reply: Option<Frame>,
    },
}

impl From<Wakeup> for Notice {
    fn from(Wakeup { owner, token, cause, .. }: Wakeup) -> Self {
        let reply = match cause {
            WakeupCause::Reply(reply) => Some(reply),
            WakeupCause::Suspended => None,
        };
        Self::Wakeup { owner, token, reply }
    }
}

impl Notice {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Self::Message(message) => message.channel.len() + message.payload.len(),
                Self::Wakeup { reply, .. } => reply.as_ref().map_or(0, Frame::encoded_bytes_min),
            }
    }

    fn concerns(&self, node: Owner) -> bool {
        !matches!(self, Self::Wakeup { owner, .. } if *owner != node)
    }
}

/// Returns a string that does not keep its whole request in memory, of which it may be a part.
fn detached(string: &Bytes) -> Bytes {
    if string.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(string) } else { string.clone() }
}

/// The notices for one node, each with the index of its entry.
#[derive(Debug, Default)]
pub struct NoticePage {
    pub notices: Vec<(u64, Notice)>,
    /// The last entry that the page covers.
    pub last_index: u64,
    /// Some notices may be missing.
    pub has_gap: bool,
}

/// What one request has done to the keys, as one node must see it.
#[derive(Clone, Debug)]
pub struct KeyRequest {
    /// Its client, if that is connected to the node.
    pub client: Option<u64>,
    /// The client has made all the changes.
    pub is_only_writer: bool,
    pub steps: Vec<KeyStep>,
}

impl KeyRequest {
    fn bytes(&self) -> usize {
        let key_bytes = |step: &KeyStep| match step {
            KeyStep::Read(key) | KeyStep::Changed { key, .. } => key.len(),
            KeyStep::ChangedAll => 0,
        };
        self.steps.iter().map(|step| OVERHEAD_BYTES + key_bytes(step)).sum()
    }
}

/// The number of a key request at one replica.
pub(crate) type KeyPosition = u64;

/// Consecutive key requests.
#[derive(Debug, Default)]
pub struct KeyPage {
    pub first: KeyPosition,
    pub requests: Vec<KeyRequest>,
}

pub struct Backlog {
    /// This node's own clients get the notices of later entries from this replica. It is [`NEVER`]
    /// while the replica joins. Changes only on the applier, between two entries.
    delivered_after: AtomicU64,
    /// The last entry whose notices are all in `state`.
    last_index: AtomicU64,
    /// The end of the current entry must take the lock.
    has_news: AtomicBool,
    /// Invariant: it is set while `state` has a lease.
    records_keys: AtomicBool,
    state: StdMutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The indexes ascend.
    notices: VecDeque<(u64, Instant, Notice)>,
    notice_bytes: usize,
    /// When the latest wakeup of at least [`LONG_REPLY_BYTES`] was recorded.
    long_reply_at: Option<Instant>,
    /// It has the notices of all later entries; `None` until the first entry after a snapshot.
    complete_after: Option<u64>,
    /// Each with the run of its client's node.
    keys: VecDeque<(u64, KeyRequest)>,
    key_bytes: usize,
    /// The position of the first of `keys`. It skips one where requests were not recorded.
    first_key: KeyPosition,
    keys_wanted_at: Option<Instant>,
    is_closed: bool,
}

impl State {
    fn key_end(&self) -> KeyPosition {
        self.first_key + self.keys.len() as u64
    }

    fn notices_after(&self, index: u64) -> impl Iterator<Item = (u64, &Notice)> {
        let start = self.notices.partition_point(|(own, ..)| *own <= index);
        self.notices.range(start..).map(|(index, _, notice)| (*index, notice))
    }

    fn drop_notices_while(&mut self, is_dropped: impl Fn(&Self, u64, Instant) -> bool) {
        while let Some(&(index, at, ref notice)) = self.notices.front()
            && is_dropped(self, index, at)
        {
            self.notice_bytes -= notice.bytes();
            self.complete_after = self.complete_after.map(|after| after.max(index));
            self.notices.pop_front();
        }
    }

    /// Drops the oldest notices beyond the limit, except those of the latest entry.
    fn drop_excess(&mut self) {
        let latest = self.notices.back().map_or(0, |(index, ..)| *index);
        let is_recent = |at: Instant| at.elapsed() < BURST_PERIOD;
        self.long_reply_at.take_if(|at| !is_recent(*at));
        self.drop_notices_while(|state, index, at| {
            let is_in_burst = state.long_reply_at.is_some() && is_recent(at);
            let bytes_max = if is_in_burst { BURST_BYTES_MAX } else { BYTES_MAX };
            index < latest && state.notice_bytes > bytes_max
        });
    }

    fn drop_keys(&mut self) {
        self.first_key = self.key_end() + 1;
        (self.keys, self.key_bytes) = Default::default();
    }
}

impl Backlog {
    /// For a replica that serves this node's clients from its start.
    pub fn serving() -> Self {
        Self { delivered_after: AtomicU64::new(0), ..Self::joining() }
    }

    /// For a replica that delivers nothing to them until [`Self::deliver_after`].
    pub fn joining() -> Self {
        Self {
            delivered_after: AtomicU64::new(NEVER),
            last_index: AtomicU64::new(0),
            has_news: AtomicBool::new(true),
            records_keys: AtomicBool::new(false),
            state: StdMutex::default(),
            changed: Condvar::default(),
        }
    }

    /// Must run on the applier.
    pub fn deliver_after(&self, index: u64) {
        self.delivered_after.store(index, Relaxed);
    }

    #[inline]
    pub(super) fn delivers(&self, index: u64) -> bool {
        index > self.delivered_after.load(Relaxed)
    }

    pub(super) fn record_notice(&self, index: u64, notice: &Notice) {
        let (bytes, now) = (notice.bytes(), Instant::now());
        let mut state = self.state.lock();
        let kept = match notice {
            Notice::Message(Message { is_sharded, channel, payload }) => {
                let (channel, payload) = (detached(channel), detached(payload));
                Notice::Message(Message { is_sharded: *is_sharded, channel, payload })
            }
            Notice::Wakeup { .. } => {
                if bytes >= LONG_REPLY_BYTES {
                    state.long_reply_at = Some(now);
                }
                notice.clone()
            }
        };
        state.notice_bytes += bytes;
        state.notices.push_back((index, now, kept));
        state.drop_excess();
        self.has_news.store(true, Relaxed);
    }

    #[inline]
    pub(super) fn end_entry(&self, index: u64) {
        self.last_index.store(index, Release);
        if self.has_news.load(Relaxed) {
            self.has_news.store(false, Relaxed);
            self.state.lock().complete_after.get_or_insert(index.saturating_sub(1));
            self.changed.notify_all();
        }
    }

    /// Follows a snapshot, which has replaced entries that were never reported.
    pub(super) fn record_gap(&self) {
        let mut state = self.state.lock();
        state.complete_after = None;
        state.drop_keys();
        self.has_news.store(true, Relaxed);
    }

    #[inline]
    pub(super) fn records_keys(&self) -> bool {
        self.records_keys.load(Relaxed)
    }

    pub(super) fn record_keys(
        &self,
        caller: Option<&Caller>,
        is_only_writer: bool,
        steps: impl Iterator<Item = KeyStep>,
    ) {
        // The key of a change is a copy already.
        let detach = |step| match step {
            KeyStep::Read(key) => KeyStep::Read(detached(&key)),
            change => change,
        };
        let steps = Vec::from_iter(paced(steps).map(detach));
        if steps.is_empty() {
            return;
        }
        let request = KeyRequest { client: caller.map(|own| own.client), is_only_writer, steps };
        let mut state = self.state.lock();
        state.key_bytes += request.bytes();
        state.keys.push_back((caller.map_or(0, |own| own.run), request));
        while state.key_bytes > BYTES_MAX
            && let Some((_, oldest)) = state.keys.pop_front()
        {
            state.key_bytes -= oldest.bytes();
            state.first_key += 1;
        }
        self.changed.notify_all();
    }

    /// Records key requests for a while, and returns the position of the next one.
    pub fn want_keys(&self) -> KeyPosition {
        let mut state = self.state.lock();
        state.keys_wanted_at = Some(Instant::now());
        self.records_keys.store(true, Relaxed);
        state.key_end()
    }

    /// Frees what no node will request any more.
    pub fn expire(&self) {
        let mut state = self.state.lock();
        state.drop_notices_while(|_, _, at| at.elapsed() >= NOTICE_LIFETIME);
        state.drop_excess();
        if state.keys_wanted_at.take_if(|at| at.elapsed() >= KEY_LEASE).is_some() {
            self.records_keys.store(false, Relaxed);
        }
        if state.keys_wanted_at.is_none() {
            state.drop_keys();
        }
    }

    /// Ends all current and future waits.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Waits for a notice for `node` after the entry `index`, or for the key request `key`.
    pub fn wait(&self, node: Owner, index: u64, key: Option<KeyPosition>, timeout: Duration) {
        let mut seen = index;
        let is_idle = |state: &mut State| {
            let last_index = self.last_index.load(Acquire);
            let mut complete = state.notices_after(seen).take_while(|(at, _)| *at <= last_index);
            let has_notice = complete.any(|(_, notice)| notice.concerns(node));
            seen = seen.max(last_index);
            !has_notice && !state.is_closed && key.is_none_or(|key| key == state.key_end())
        };
        drop(self.changed.wait_timeout_while(self.state.lock(), timeout, is_idle));
    }

    /// Returns the notices for `node` after the entry `index`, up to at least `applied`, which the
    /// replica has reached. But the page ends before an entry with which it would exceed
    /// `bytes_max`. If that is its first, the excess becomes a gap.
    pub fn notices(&self, node: Owner, index: u64, applied: u64, bytes_max: usize) -> NoticePage {
        let last_index = self.last_index.load(Acquire).max(applied);
        let state = self.state.lock();
        let has_gap = index < state.complete_after.unwrap_or(last_index);
        let mut page = NoticePage { notices: Vec::new(), last_index, has_gap };
        let mut bytes = 0;
        let complete = state.notices_after(index).take_while(|(at, _)| *at <= last_index);
        for (at, notice) in complete.filter(|(_, notice)| notice.concerns(node)) {
            bytes += notice.bytes();
            if bytes > bytes_max {
                let earlier = page.notices.partition_point(|(own, _)| *own < at);
                if earlier > 0 {
                    page.notices.truncate(earlier);
                    page.last_index = at - 1;
                } else {
                    (page.last_index, page.has_gap) = (at, true);
                }
                break;
            }
            page.notices.push((at, notice.clone()));
        }
        page
    }

    /// Returns the key requests from `first` on, as far as it has them.
    pub fn keys(&self, node: Owner, first: KeyPosition) -> KeyPage {
        let state = self.state.lock();
        let first = first.clamp(state.first_key, state.key_end());
        let for_node = |(run, request): &(u64, KeyRequest)| {
            let client = request.client.filter(|_| *run == node.run);
            let is_needed = |step: &&KeyStep| client.is_some() || !matches!(step, KeyStep::Read(_));
            let steps = request.steps.iter().filter(is_needed).cloned().collect();
            KeyRequest { client, steps, ..*request }
        };
        let requests = state.keys.range((first - state.first_key) as usize..).map(for_node);
        KeyPage { first, requests: requests.collect() }
    }
}

impl SharedState {
    pub(super) fn deliver(&self, entry: EntryId, notice: Notice) {
        match notice {
            Notice::Message(Message { is_sharded, channel, payload, .. }) => {
                let topic = if is_sharded { Topic::Shard } else { Topic::Channel };
                self.subscribers.lock().publish(topic, &channel, &payload, Some(entry));
            }
            Notice::Wakeup { owner, token, reply } if owner == self.owner => {
                self.blocked.wake(token, reply);
            }
            Notice::Wakeup { .. } => {}
        }
    }

    /// Delivers the notices of a group's entries after `index`, which the page must cover.
    pub fn deliver_page(&self, group: GroupId, index: u64, page: NoticePage) {
        for (at, notice) in paced(page.notices).filter(|(at, _)| *at > index) {
            self.deliver(EntryId { group, index: at }, notice);
        }
        if page.has_gap && page.last_index > index {
            self.blocked.wake_all();
        }
        self.raise_applied_index(group, page.last_index);
    }

    /// Tracks and invalidates what another node's replica has read and changed.
    pub fn replay_keys(&self, group: GroupId, request: KeyRequest) {
        let KeyRequest { client, is_only_writer, steps } = request;
        let writer = client.filter(|_| is_only_writer);
        self.tracking.replay(group, steps.into_iter(), &self.access.users(), client, writer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Owner = Owner { node_id: 1, run: 11 };

    fn message(bytes: usize) -> Notice {
        let payload = vec![0; bytes].into();
        Notice::Message(Message { is_sharded: false, channel: "c".into(), payload })
    }

    fn indexes(backlog: &Backlog, after: u64) -> (Vec<u64>, bool) {
        let page = backlog.notices(NODE, after, 0, usize::MAX);
        (page.notices.iter().map(|(index, _)| *index).collect(), page.has_gap)
    }

    #[test]
    fn page_has_whole_entries_for_its_node_and_shows_what_was_dropped() {
        let backlog = Backlog::serving();
        let owner = Owner { node_id: 2, run: 22 };
        backlog.record_notice(5, &message(1));
        backlog.record_notice(5, &Notice::Wakeup { owner, token: 0, reply: None });
        assert_eq!(indexes(&backlog, 4), (vec![], false), "the entry has not ended");
        backlog.end_entry(5);
        assert_eq!(indexes(&backlog, 4), (vec![5], false));
        assert_eq!(indexes(&backlog, 3), (vec![5], true), "the replica began after entry 4");
        (0..2).for_each(|_| backlog.record_notice(6, &message(BYTES_MAX)));
        backlog.end_entry(6);
        assert_eq!(indexes(&backlog, 4), (vec![6, 6], true));
        assert_eq!(indexes(&backlog, 5), (vec![6, 6], false));
    }

    #[test]
    fn long_replies_outlast_later_entries_and_take_a_page_each() {
        let backlog = Backlog::serving();
        for index in [5, 6] {
            let reply = Some(Frame::Bulk(vec![0; BYTES_MAX].into()));
            backlog.record_notice(index, &message(1));
            backlog.record_notice(index, &Notice::Wakeup { owner: NODE, token: index, reply });
            backlog.end_entry(index);
        }
        let page = |after, bytes_max| {
            let page = backlog.notices(NODE, after, 9, bytes_max);
            (page.notices.len(), page.last_index, page.has_gap)
        };
        assert_eq!(page(4, 2 * BYTES_MAX), (2, 5, false));
        assert_eq!(page(5, 2 * BYTES_MAX), (2, 9, false));
        assert_eq!(page(4, BYTES_MAX), (1, 5, true));

        backlog.state.lock().long_reply_at = None;
        backlog.expire();
        assert_eq!(indexes(&backlog, 4), (vec![6, 6], true));
    }

    #[test]
    fn short_strings_do_not_keep_their_request_in_memory() {
        let (backlog, request) = (Backlog::serving(), Bytes::from(vec![0; 1 << 20]));
        let (channel, payload) = (request.slice(..1), request.slice(1..9));
        backlog.record_notice(5, &Notice::Message(Message { is_sharded: false, channel, payload }));
        backlog.record_keys(None, true, std::iter::once(KeyStep::Read(request.slice(..1))));
        assert!(request.is_unique());
    }

    #[test]
    fn node_gets_all_changes_and_only_its_own_reads() {
        let backlog = Backlog::serving();
        let first = backlog.want_keys();
        let steps = vec![KeyStep::Read("a".into()), KeyStep::ChangedAll];
        for run in [NODE.run, 22] {
            let caller = Caller { run, client: 7, ..Caller::default() };
            backlog.record_keys(Some(&caller), true, steps.iter().cloned());
        }
        let seen = backlog.keys(NODE, first).requests.into_iter().map(|it| (it.client, it.steps));
        assert_eq!(Vec::from_iter(seen), [(Some(7), steps), (None, vec![KeyStep::ChangedAll])]);
        backlog.record_gap();
        assert!(backlog.keys(NODE, first + 2).first > first + 2);
    }
}
