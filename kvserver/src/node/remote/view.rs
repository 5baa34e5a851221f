//! A node's view of a partition that it lacks, and the task that keeps it current.
//!
//! Polls may overlap, and may go to different replicas. The [`Cursor`] makes sure that each event
//! is delivered once, also when the node's own replica takes over or goes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::Partition;
use squall_hook::spawn_named;
use squall_kvserver_frontend::sync::StdMutex;
use squall_kvserver_frontend::{KeyPage, LeaderLoss, Notice, NoticePage};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Index, NodeId, Term};
use squall_rpc::{Method, UNTRACED, proto};

use super::wire::{CONFIRM_TIMEOUT, HOLD, KeyCursor, Mode, Poll, Response};
use crate::node::cluster::LeaderWatch;
use crate::node::context::NodeContext;
use crate::node::replica::visit;
use crate::node::shared::Shared;

/// A member that does not lead responds at once.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
/// Long enough for a large reply. A leader that is silent for [`SUSPICION`] must respond to
/// another poll.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const SUSPICION: Duration = HOLD.saturating_mul(2);
/// The pause between two polls during an ordinary election, and after it.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);
const LONG_SEARCH_PAUSE: Duration = Duration::from_millis(100);
/// Key requests keep coming for this long after they were requested, until a client tracks.
const KEYS_WANTED: Duration = Duration::from_secs(2);
/// After a split, the parent's last events are awaited for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Remote {
    pub partition: Partition,
    pub node: Arc<NodeContext>,
    /// The handles of the root group's replica, which has the layout.
    root: Arc<Shared>,
    view: Mutex<View>,
    leader_watch: LeaderWatch,
    /// The holder delivers.
    cursor: StdMutex<Cursor>,
    /// Counts the starts and the ends of the task, so a task of an earlier start ends.
    starts: AtomicU64,
    /// The poll in progress lacks the key requests that are wanted now.
    is_poll_outdated: AtomicBool,
}

#[derive(Default)]
struct View {
    term: Term,
    leader: Option<NodeId>,
    /// The partition's members, as the replica that responded last has named them.
    members: Vec<NodeId>,
    children: Vec<Partition>,
}

#[derive(Default)]
struct Cursor {
    /// The node's own replica does not serve.
    is_active: bool,
    /// The notices up to this entry are delivered.
    index: Index,
    keys: Keys,
    keys_wanted_at: Option<Instant>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Keys {
    /// No client tracks.
    #[default]
    Off,
    /// No client relies on the key invalidations yet, so they may begin at any position.
    Starting,
    /// Any gap after this makes the clients drop their caches.
    At(KeyCursor),
}

impl Keys {
    /// No leader continues from here.
    const BROKEN: Self = Self::At(KeyCursor { term: 0, position: 0 });
}

impl Remote {
    pub fn new(partition: Partition, root: Arc<Shared>) -> Self {
        Self {
            partition,
            leader_watch: root.transport.leader_watch.for_other_group(),
            node: root.node.clone(),
            root,
            view: Mutex::default(),
            cursor: StdMutex::default(),
            starts: AtomicU64::new(0),
            is_poll_outdated: AtomicBool::new(false),
        }
    }

    /// Returns the latest term that it knows, and that term's leader.
    pub fn leadership(&self) -> (Term, Option<NodeId>) {
        let view = self.view.lock();
        (view.term, view.leader)
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.view.lock().leader
    }

    /// As [`Shared::leader_loss`].
    pub fn leader_loss(&self) -> Option<LeaderLoss> {
        self.leader_watch.loss(|| self.leader())
    }

    /// Whether the latest poll has reached the leader.
    pub fn had_leader(&self) -> bool {
        self.leader_watch.had_leader()
    }

    /// Returns the partitions to which a replica has said that it has passed its keys.
    pub fn children(&self) -> Vec<Partition> {
        self.view.lock().children.clone()
    }

    /// Returns the last entry whose notices are delivered.
    pub fn index(&self) -> Index {
        self.cursor.lock().index
    }

    /// Returns the other nodes that may have a replica, the most likely first.
    pub(super) fn candidates(&self) -> Vec<NodeId> {
        let (layout, members) = (self.root.gauges.layout(), self.node.members.get());
        let assignments =
            layout.assignments(self.partition.group, self.partition.parent).unwrap_or_default();
        let view = self.view.lock();
        let likely =
            view.leader.iter().chain(&view.members).chain(assignments.iter().map(|it| &it.node));
        let mut all = Vec::new();
        // The root may be cut off, so that both lists are out of date.
        for id in likely.copied().chain(members.ids()) {
            if id != self.node.id && !all.contains(&id) {
                all.push(id);
            }
        }
        all
    }

    /// Returns what this node can tell another that searches the leader.
    pub(super) fn leader_hint(&self) -> Response {
        let View { term, members, .. } = &*self.view.lock();
        Response { term: *term, members: members.clone(), ..Response::default() }
    }

    /// Starts to poll, with what `last`, the node's own replica, has known and delivered.
    pub fn start(self: &Arc<Self>, last: Option<&Shared>) {
        let mut cursor = self.cursor.lock();
        let gauges = self.node.gauges.of(self.partition.group);
        if let Some(last) = last {
            let state = last.group.soft_state();
            let leader = state.leader.filter(|id| *id != last.id);
            let members = last.members.get().ids().collect();
            *self.view.lock() = View { term: state.term, leader, members, children: Vec::new() };
            cursor.index = cursor.index.max(last.group.applied());
            gauges.mirror.adopt(last.gauges.figures());
        }
        (cursor.is_active, cursor.keys) = (true, Keys::Off);
        gauges.is_remote.store(true, Relaxed);
        let (remote, start) = (self.clone(), self.starts.fetch_add(1, Relaxed) + 1);
        let name = format!("poll-{}-group-{}", self.node.id, self.partition.group);
        spawn_named(name, move || remote.run(start));
    }

    /// Has the node's own replica deliver from now on. Returns false if that has stopped. The
    /// caller must flush the clients' caches once their reads go to that replica.
    pub fn start_serving(self: &Arc<Self>, own: &Arc<Shared>) -> bool {
        let (remote, replica) = (self.clone(), own.clone());
        let switch = move |_: &mut _| {
            let Shared { node, backlog, group, partition, .. } = &*replica;
            let front_state = &node.front_state;
            let mut cursor = remote.cursor.lock();
            let ahead =
                backlog.notices(front_state.owner, cursor.index, group.applied(), usize::MAX);
            remote.deliver(&mut cursor, ahead);
            backlog.deliver_after(cursor.index);
            cursor.is_active = false;
            remote.starts.fetch_add(1, Relaxed);
            replica.node.gauges.of(partition.group).is_remote.store(false, Relaxed);
        };
        visit(&own.group, switch).is_some()
    }

    /// Waits until this node has the events and the figures of all that was committed before the
    /// call, and returns an index of at least that. Gives up without a leader, and when the node's
    /// own replica takes over.
    pub fn catch_up(&self, deadline: Instant) -> Option<Index> {
        let mut leader = self.leader()?;
        loop {
            let timeout = deadline.saturating_duration_since(Instant::now()).min(CONFIRM_TIMEOUT);
            // A leader that is frozen closes no connection.
            let may_still_lead = || self.leader().is_none_or(|known| known == leader);
            match self.poll(leader, Mode::Confirm, timeout, &may_still_lead) {
                Some(Polled { is_confirmed: true, .. }) => {
                    let cursor = self.cursor.lock();
                    return cursor.is_active.then_some(cursor.index);
                }
                // The leader has changed since the last poll.
                _ => leader = self.leader().filter(|next| *next != leader)?,
            }
        }
    }

    /// As [`Self::catch_up`], with the key requests, which keep coming while clients track.
    pub fn follow_keys(&self) -> bool {
        let mut cursor = self.cursor.lock();
        cursor.keys_wanted_at = Some(Instant::now());
        if cursor.keys == Keys::Off {
            let is_relied_on = self.node.front_state.tracking.is_used();
            cursor.keys = if is_relied_on { Keys::BROKEN } else { Keys::Starting };
            self.is_poll_outdated.store(true, Relaxed);
        }
        drop(cursor);
        let is_current = self.catch_up(Instant::now() + CONFIRM_TIMEOUT).is_some();
        let mut cursor = self.cursor.lock();
        if cursor.keys == Keys::Starting {
            cursor.keys = Keys::BROKEN;
        }
        is_current
    }

    /// Fetches what the leader has now.
    pub fn refresh(&self) {
        if let Some(leader) = self.leader() {
            self.poll(leader, Mode::Now, SEARCH_TIMEOUT, &|| true);
        }
    }

    /// Polls until the node's own replica serves, the partition has split, or the node stops.
    fn run(self: &Arc<Self>, start: u64) {
        let gauges = self.node.gauges.of(self.partition.group);
        let mut search = Search::default();
        let (mut round_began, mut split_at) = (Instant::now(), None);
        while self.starts.load(Relaxed) == start {
            let is_led = match self.leader().filter(|_| search.has_found) {
                Some(leader) => self.hold(leader, start),
                None => self.search(&mut search),
            };
            if is_led && !search.has_found {
                // The next poll may wait, and the node needs the figures.
                self.refresh();
            }
            search.has_found = is_led;
            // A process that was frozen must not mistake its own pause for the leader's.
            let round = std::mem::replace(&mut round_began, Instant::now()).elapsed();
            self.leader_watch.record_round(round.min(SUSPICION), self.leader().filter(|_| is_led));
            if gauges.own.has_children.load(Relaxed) {
                let since = *split_at.get_or_insert_with(Instant::now);
                if gauges.mirror.placement().is_sealed() || since.elapsed() >= DRAIN_TIMEOUT {
                    return;
                }
            } else if !is_led && self.leader_loss().is_some() {
                self.node.front_state.access.expire_confirmation();
            }
            if !is_led {
                if !self.root.is_running() {
                    return;
                }
                let is_long = self.leader_loss().is_some();
                std::thread::sleep(if is_long { LONG_SEARCH_PAUSE } else { SEARCH_PAUSE });
            }
        }
    }

    /// Waits for the leader's next event. Returns whether it still leads.
    fn hold(&self, leader: NodeId, start: u64) -> bool {
        self.is_poll_outdated.store(false, Relaxed);
        let began = Instant::now();
        // A leader that is frozen closes no connection. One that sends a large reply is only slow.
        let responds = || self.poll(leader, Mode::Ping, SEARCH_TIMEOUT, &|| true).is_some();
        let is_wanted = || {
            self.leader() == Some(leader)
                && self.starts.load(Relaxed) == start
                && !self.is_poll_outdated.load(Relaxed)
                && (began.elapsed() < SUSPICION || responds())
        };
        match self.poll(leader, Mode::Hold, LEADER_TIMEOUT, &is_wanted) {
            Some(polled) => polled.leads,
            None => self.is_poll_outdated.load(Relaxed),
        }
    }

    /// Polls one node: the leader that another has named, or else the next candidate. Returns
    /// whether it leads.
    fn search(&self, search: &mut Search) -> bool {
        let named = self.leader().filter(|id| Some(*id) != search.failed && *id != self.node.id);
        let Some(id) = named.or_else(|| {
            let candidates = self.candidates();
            search.turn += 1;
            candidates.get((search.turn - 1) % candidates.len().max(1)).copied()
        }) else {
            return false;
        };
        let leads =
            self.poll(id, Mode::Search, SEARCH_TIMEOUT, &|| true).is_some_and(|it| it.leads);
        // The next turn is another node's, so that a failed leader cannot hide its successor.
        search.failed = (!leads && named.is_some()).then_some(id);
        if leads {
            search.turn = 0;
        }
        leads
    }

    /// Makes one call, and delivers what it returns.
    fn poll(
        &self,
        to: NodeId,
        mode: Mode,
        timeout: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<Polled> {
        let request = proto::encode(&self.next_poll(mode));
        let method = Method::KV_POLL.of_group(self.partition.group.into());
        let client = self.node.peers.client(to)?;
        let body = client.call_while(method, request, timeout, UNTRACED, is_wanted).ok()?;
        let response: Response = proto::decode(body).ok()?;
        let polled =
            Polled { leads: response.figures.is_some(), is_confirmed: response.is_confirmed };
        if polled.leads {
            self.leader_watch.record_message_of_leader();
        }
        self.learn(to, &response);
        self.take_events(response);
        Some(polled)
    }

    fn next_poll(&self, mode: Mode) -> Poll {
        let front_state = &self.node.front_state;
        let mut cursor = self.cursor.lock();
        let is_wanted = cursor.keys_wanted_at.is_some_and(|at| at.elapsed() < KEYS_WANTED);
        cursor.keys = match cursor.keys {
            Keys::Off if front_state.tracking.is_used() => Keys::BROKEN,
            _ if !front_state.tracking.is_used() && !is_wanted => Keys::Off,
            keys => keys,
        };
        let keys = match cursor.keys {
            Keys::Off => None,
            Keys::Starting => Some(KeyCursor::default()),
            Keys::At(next) => Some(next),
        };
        Poll { run: front_state.owner.run, index: cursor.index, keys, mode: mode.into() }
    }

    fn learn(&self, from: NodeId, response: &Response) {
        let mut view = self.view.lock();
        let known = (view.leader, view.children.len());
        let knows_more = response.leader.is_some() || view.leader == Some(from);
        if response.term > view.term || (response.term == view.term && knows_more) {
            (view.term, view.leader) = (response.term, response.leader);
            view.members.clone_from(&response.members);
        }
        let decode = |child: &bytes::Bytes| Partition::decode(child[..].try_into().ok()?);
        if response.children.len() > view.children.len() {
            view.children = response.children.iter().filter_map(decode).collect();
        }
        if known != (view.leader, view.children.len()) {
            drop(view);
            self.node.changes.notify();
        }
    }

    fn take_events(&self, response: Response) {
        let Response { term, notices, figures, keys, .. } = response;
        let mut cursor = self.cursor.lock();
        let Some(notices) = notices.filter(|_| cursor.is_active) else { return };
        let page = notices.into_page(self.node.front_state.owner);
        if let Some(figures) = figures.filter(|_| page.last_index >= cursor.index) {
            self.node.gauges.of(self.partition.group).mirror.adopt(figures);
        }
        self.deliver(&mut cursor, page);
        if let Some(keys) = keys.filter(|_| !planted(Bug::RemoteDropsInvalidations)) {
            self.replay_keys(&mut cursor, term, keys.into());
        }
    }

    fn deliver(&self, cursor: &mut Cursor, mut page: NoticePage) {
        if planted(Bug::RemoteDropsWakeups) {
            page.notices.retain(|(_, notice)| matches!(notice, Notice::Message(_)));
        }
        let last_index = page.last_index;
        self.node.front_state.deliver_page(self.partition.group, cursor.index, page);
        cursor.index = cursor.index.max(last_index);
    }

    fn replay_keys(&self, cursor: &mut Cursor, term: Term, page: KeyPage) {
        let front_state = &self.node.front_state;
        let next = match cursor.keys {
            Keys::Off => return,
            Keys::At(next) if next.term > term => return,
            Keys::At(next) if next.term == term && next.position >= page.first => next.position,
            Keys::At(_) => {
                front_state.tracking.lock().invalidate_all();
                page.first
            }
            Keys::Starting => page.first,
        };
        let end = page.first + page.requests.len() as u64;
        for request in page.requests.into_iter().skip((next - page.first) as usize) {
            front_state.replay_keys(self.partition.group, request);
        }
        cursor.keys = Keys::At(KeyCursor { term, position: next.max(end) });
    }
}

/// What a response says of its sender.
struct Polled {
    leads: bool,
    is_confirmed: bool,
}

#[derive(Default)]
struct Search {
    /// The last poll has reached the leader.
    has_found: bool,
    /// The node that was named as the leader, and has just failed to respond as such.
    failed: Option<NodeId>,
    /// Counts the polls of candidates.
    turn: usize,
}
