//! Passes what the applier has done to the clients of this node: messages, wakeups, invalidations,
//! users and statistics. It runs in the applier's task, so it must not wait for a client.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::acl::Denial;
use squall_kvserver_core::command::{Batch, Call, Caller, Footprint, ScriptObserver, Spec, Topic};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::state_machine::{Notifications, Observer};
use squall_kvserver_core::store::users::Limit;
use squall_kvserver_core::store::{Message, Store};
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::{DenialContext, SharedState, monitor_line};
use crate::frontend::EntryId;
use crate::frontend::clients::Client;

/// The applier's only access to the front end.
pub(crate) struct ApplyObserver {
    shared: Arc<SharedState>,
    group: GroupId,
}

impl ApplyObserver {
    pub fn new(shared: Arc<SharedState>, group: GroupId) -> Self {
        Self { shared, group }
    }

    /// Returns the id of a caller that is connected to this run of this node.
    fn local_client_id(&self, caller: &Caller) -> Option<u64> {
        (caller.run == self.shared.owner.run).then_some(caller.client)
    }

    fn local_client(&self, caller: &Caller) -> Option<Arc<Client>> {
        self.shared.clients.get(self.local_client_id(caller)?)
    }

    /// Delivers the messages and wakeups of the entry at `index`.
    fn deliver(&self, index: u64, notifications: Notifications) {
        let shared = &*self.shared;
        for Message { is_sharded, channel, payload, .. } in paced(notifications.messages) {
            let topic = if is_sharded { Topic::Shard } else { Topic::Channel };
            let entry = EntryId { group: self.group, index };
            shared.subscribers.lock().publish(topic, &channel, &payload, Some(entry));
        }
        for wakeup in notifications.wakeups {
            if wakeup.owner == shared.owner {
                shared.blocked.wake(wakeup.token, wakeup.cause);
            }
        }
    }

    /// Follows the replicated users and settings.
    #[inline]
    fn follow(&self, store: &Store) {
        self.shared.offer_users(store.users());
        self.shared.key_use.follow_policy(store);
    }
}

impl Observer for ApplyObserver {
    #[inline]
    fn request_applied(
        &self,
        index: u64,
        caller: Option<&Caller>,
        notifications: Notifications,
        store: &Store,
    ) {
        let has_served_waiters = !notifications.wakeups.is_empty();
        self.deliver(index, notifications);
        let is_untracked = planted(Bug::PartitionsUntracked) && !self.group.is_root();
        if self.shared.tracking.is_used() && !is_untracked {
            let reader = caller.and_then(|caller| self.local_client_id(caller));
            // Blocked clients that an entry serves make some of its changes.
            let writer = if has_served_waiters { None } else { reader };
            self.shared.tracking.replay_entry(store, reader, writer);
        }
    }

    #[inline]
    fn entry_applied(&self, index: u64, store: &Store) {
        self.shared.applied_indexes[self.group.index()].0.store(index, Relaxed);
        self.follow(store);
    }

    #[inline]
    fn keys_used(&self, calls: &[Call], store: &Store) {
        self.shared.key_use.touch_executed(calls, store);
    }

    #[inline]
    fn reads_starting(&self, batch: &Batch) {
        if let Some(caller) = batch.caller.as_deref()
            && caller.tracks_reads
            && let Some(reader) = self.local_client_id(caller)
        {
            self.shared.tracking.remember_reads(&batch.calls, reader);
        }
    }

    fn scripts_read(&self, caller: Option<&Caller>, store: &Store) {
        if self.shared.tracking.is_used() {
            let client = caller.and_then(|caller| self.local_client_id(caller));
            self.shared.tracking.replay_entry(store, client, client);
        }
    }

    fn state_restored(&self, store: &Store) {
        self.shared.tracking.lock().invalidate_all();
        self.shared.blocked.wake_all();
        self.follow(store);
    }
}

impl ScriptObserver for ApplyObserver {
    fn denied(&self, caller: &Caller, denial: &Denial) {
        if let Some(client) = self.local_client(caller) {
            self.shared.access.log_denial(&client, &caller.user, denial, DenialContext::Lua);
        }
    }

    fn exceeded_quota(&self, caller: &Caller) {
        if self.local_client(caller).is_some() {
            self.shared.access.count_refusal(&caller.user, Limit::Memory.name());
        }
    }

    fn crossed(&self, footprint: &Footprint) {
        if let Some(eval) = Spec::named(b"eval") {
            self.shared.crossings.count(footprint, eval);
        }
    }

    fn refused(&self, spec: Option<&Spec>, error: &Frame) {
        self.shared.stats.count_refusal(spec, error);
    }

    fn ran(&self, store: &Store, call: &Call, reply: &Frame) {
        let shared = &*self.shared;
        shared.stats.count_scripted(call.spec, reply);
        shared.key_use.touch_requested(call, Instant::now());
        shared.key_use.touch_executed(std::slice::from_ref(call), store);
        if shared.is_monitored() {
            let subscribers = shared.subscribers.lock();
            subscribers.show_to_monitors(monitor_line(store.selected_index(), &"lua", call));
        }
    }
}
