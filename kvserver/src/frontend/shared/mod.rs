//! Where the applier and the other nodes reach the connections of this node. Nothing here is
//! replicated, and no function waits.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use squall_kvserver_core::command::acl::Denial;
use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Call, Caller, Owner, ScriptObserver, Spec, Topic};
use squall_kvserver_core::state_machine::{Wakeup, WakeupCause};
use squall_kvserver_core::store::users::Limit;
use squall_kvserver_core::store::{Message, Store};

use super::Clients;
use super::access::Access;
use super::clients::Client;
use super::key_use::KeyUse;
use super::local::stats::Stats;
use super::subscribers::Subscribers;
use super::tracking::Tracking;
use crate::config::Password;
use crate::lock;

/// A flag with a deadline. Checking it costs one load while it is unset.
#[derive(Default)]
pub(super) struct Lease {
    /// In milliseconds since the hub's start; 0 if it does not hold.
    until_ms: AtomicU64,
}

pub(crate) struct Hub {
    pub owner: Owner,
    pub is_stopping: AtomicBool,
    pub(super) clients: Clients,
    pub(super) subscribers: Mutex<Subscribers>,
    pub stats: Stats,
    pub key_use: KeyUse,
    pub(super) access: Access,
    pub(super) tracking: Tracking,
    /// `CLIENT PAUSE` of writes, and of all commands.
    pub(super) pauses: [Lease; 2],
    /// Some node has a monitor.
    monitored: Lease,
    /// The blocked clients by their tokens.
    blocked: Mutex<BTreeMap<u64, Arc<Client>>>,
    next_token: AtomicU64,
    applied_index: AtomicU64,
    started: Instant,
}

impl Hub {
    pub fn new(owner: Owner, password: Option<&Password>) -> Self {
        Self {
            owner,
            is_stopping: false.into(),
            clients: Clients::of_node(owner.node_id),
            subscribers: Mutex::default(),
            stats: Stats::default(),
            pauses: Default::default(),
            monitored: Lease::default(),
            blocked: Mutex::default(),
            next_token: 0.into(),
            applied_index: 0.into(),
            started: Instant::now(),
            key_use: KeyUse::new(),
            access: Access::new(password),
            tracking: Tracking::default(),
        }
    }

    /// Returns for how many more milliseconds a lease holds.
    #[inline]
    pub(super) fn left_ms(&self, lease: &Lease) -> u64 {
        let until_ms @ 1.. = lease.until_ms.load(Relaxed) else { return 0 };
        let left_ms = until_ms.saturating_sub(self.started.elapsed().as_millis() as u64);
        if left_ms == 0 {
            _ = lease.until_ms.compare_exchange(until_ms, 0, Relaxed, Relaxed);
        }
        left_ms
    }

    fn extend(&self, lease: &Lease, duration_ms: i64) {
        let now_ms = self.started.elapsed().as_millis() as u64;
        lease.until_ms.fetch_max(now_ms.saturating_add_signed(duration_ms), Relaxed);
    }

    pub(super) fn is_monitored(&self) -> bool {
        self.left_ms(&self.monitored) > 0
    }

    /// Returns the token under which a wakeup reaches this client.
    pub(super) fn expect_wakeup(&self, client: &Arc<Client>) -> u64 {
        let token = self.next_token.fetch_add(1, Relaxed);
        lock(&self.blocked).insert(token, Arc::clone(client));
        token
    }

    pub(super) fn forget_wakeup(&self, token: u64) {
        lock(&self.blocked).remove(&token);
    }

    /// Ends the wait of a client with `reply`, and returns whether it was blocked.
    pub(super) fn unblock(&self, id: u64, reply: Frame) -> bool {
        let blocked = lock(&self.blocked);
        let client = blocked.values().find(|client| client.id == id);
        client.inspect(|client| client.mailbox.post(|mail| mail.unblocked = Some(reply))).is_some()
    }

    /// Delivers what the entry at `index` has produced.
    pub fn applied(&self, index: u64, messages: Vec<Message>, wakeups: Vec<Wakeup>) {
        self.applied_index.store(index, Relaxed);
        for Message { is_sharded, channel, payload } in paced(messages) {
            let topic = if is_sharded { Topic::Shard } else { Topic::Channel };
            lock(&self.subscribers).publish(topic, &channel, Some(&payload), index);
        }
        for Wakeup { token, cause, .. } in
            wakeups.into_iter().filter(|wakeup| wakeup.owner == self.owner)
        {
            if let Some(client) = lock(&self.blocked).get(&token) {
                let reply = match cause {
                    WakeupCause::Reply(reply) => Some(reply),
                    WakeupCause::Suspended => None,
                };
                client.mailbox.post(|mail| (mail.must_repeat, mail.reply) = (true, reply));
            }
        }
    }

    /// Follows the replicated users and settings.
    #[inline]
    pub fn follow(&self, store: &Store) {
        self.offer_users(store.users());
        self.key_use.adapt(store);
    }

    /// A snapshot has replaced entries that may have served waiters.
    pub fn restored(&self) {
        self.tracking.restored();
        lock(&self.blocked)
            .values()
            .for_each(|client| client.mailbox.post(|mail| mail.must_repeat = true));
    }

    /// Executes an array of requests that a node has sent to all; see [`FrontEnd::everywhere`].
    ///
    /// [`FrontEnd::everywhere`]: super::FrontEnd::everywhere
    pub fn respond(&self, requests: &Frame) -> Frame {
        let Frame::Array(requests) = requests else { return Frame::EMPTY };
        Frame::array(paced(requests).map(|request| self.respond_to(request)))
    }

    fn respond_to(&self, request: &Frame) -> Option<Frame> {
        use Frame::{Bulk, Integer};
        let Frame::Array(request) = request else { return None };
        let [Bulk(name), operands @ ..] = &request[..] else { return None };
        let (topic, subscribers) =
            (|number: &i64| Topic::ALL.get(*number as usize).copied(), || lock(&self.subscribers));
        match (&name[..], operands) {
            (b"publish", [Integer(of), Bulk(channel), payload]) => {
                let payload = if let Bulk(payload) = payload { Some(payload) } else { None };
                return Some(subscribers().publish(topic(of)?, channel, payload, u64::MAX).into());
            }
            (b"numsub", [Integer(of), Bulk(channel)]) => {
                return Some(subscribers().count(topic(of)?, channel).into());
            }
            (b"channels", [Integer(of)]) => {
                return Some(Frame::array(subscribers().names(topic(of)?).cloned()));
            }
            (b"idle", [Bulk(key)]) => return Some((self.key_use.of(key).0 / 1000).into()),
            (b"frequency", [Bulk(key)]) => return Some(self.key_use.of(key).1.into()),
            (b"use", [Bulk(key)]) => {
                return Some(Frame::array(<[_; 2]>::from(self.key_use.of(key))));
            }
            (b"users", [Bulk(users)]) => {
                self.offer_users(&squall_kvserver_core::command::acl::decode_users(users)?)
            }
            (b"applied", []) => return Some(self.applied_index.load(Relaxed).into()),
            (b"monitors", []) => return Some(subscribers().monitors.len().into()),
            (b"monitor", [Integer(duration_ms)]) => self.extend(&self.monitored, *duration_ms),
            (b"show", [line]) => subscribers().show(line.clone()),
            (b"pause", [Integer(of), Integer(duration_ms)]) => {
                self.extend(self.pauses.get(*of as usize)?, *duration_ms)
            }
            (b"unpause", []) => {
                self.pauses.iter().for_each(|pause| pause.until_ms.store(0, Relaxed));
                self.clients.all().iter().for_each(|client| client.mailbox.post(|_| ()));
            }
            _ => {}
        }
        None
    }
}

impl ScriptObserver for Hub {
    fn denied(&self, caller: &Caller, denial: &Denial) {
        if let Some(client) = self.local_id(caller).and_then(|id| self.clients.get(id)) {
            self.log_denial(&client, &caller.user, (denial.reason(), denial.object()), "lua");
        }
    }

    fn exceeded_quota(&self, caller: &Caller) {
        if self.local_id(caller).and_then(|id| self.clients.get(id)).is_some() {
            self.access.count_refusal(&caller.user, Limit::Memory.name());
        }
    }

    fn refused(&self, spec: Option<&Spec>, error: &Frame) {
        self.stats.count_refusal(spec, error);
    }

    fn ran(&self, store: &Store, call: &Call, reply: &Frame) {
        self.stats.count_scripted(call.spec, reply);
        self.key_use.note(call, Instant::now());
        self.key_use.note_executed(std::slice::from_ref(call), store);
        if self.is_monitored() {
            lock(&self.subscribers).show(super::local::pubsub::monitor_line(
                store.selected_index(),
                &"lua",
                call,
            ));
        }
    }
}
