//! Passes what the applier has done to the clients of this node: messages, wakeups, invalidations,
//! users and statistics. It runs in the applier's task, so it must not wait for a client.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::acl::Denial;
use squall_kvserver_core::command::{
    Batch, Call, Caller, Footprint, ScriptFlush, ScriptObserver, Spec,
};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::state_machine::{Notifications, Observer};
use squall_kvserver_core::store::Store;
use squall_kvserver_core::store::users::Limit;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::audit::{Actor, AuditLog};
use super::{Backlog, DenialContext, KeyStep, Notice, SharedState, monitor_line};
use crate::EntryId;
use crate::clients::Client;

/// The applier's only access to the front end.
pub struct ApplyObserver {
    shared: Arc<SharedState>,
    group: GroupId,
    /// `None` for the root, which every node has.
    backlog: Option<Arc<Backlog>>,
}

impl ApplyObserver {
    pub fn new(shared: Arc<SharedState>, group: GroupId, backlog: Option<Arc<Backlog>>) -> Self {
        Self { shared, group, backlog }
    }

    /// Whether this node's clients get the notices of an entry from this replica.
    #[inline]
    fn delivers(&self, index: u64) -> bool {
        self.backlog.as_ref().is_none_or(|backlog| backlog.delivers(index))
    }

    /// Whether they get anything from it. Otherwise it joins, and they are served by other nodes.
    #[inline]
    fn serves(&self) -> bool {
        self.delivers(u64::MAX)
    }

    /// Passes the reads and the changes of the last request to the nodes that track keys.
    #[inline(always)] // Each write passes here, and usually no client tracks.
    fn report_keys(&self, caller: Option<&Caller>, is_only_writer: bool, store: &Store) {
        if self.shared.tracking.is_used() || self.recording_backlog().is_some() {
            self.report_tracked_keys(caller, is_only_writer, store);
        }
    }

    /// Returns the backlog while another node's clients track keys.
    #[inline]
    fn recording_backlog(&self) -> Option<&Backlog> {
        self.backlog.as_deref().filter(|backlog| backlog.records_keys())
    }

    #[inline(never)]
    fn report_tracked_keys(&self, caller: Option<&Caller>, is_only_writer: bool, store: &Store) {
        let is_untracked = planted(Bug::PartitionsUntracked) && !self.group.is_root();
        if self.shared.tracking.is_used() && self.serves() && !is_untracked {
            let reader = caller.and_then(|caller| self.local_client_id(caller));
            let writer = reader.filter(|_| is_only_writer);
            self.shared.tracking.replay(
                self.group,
                KeyStep::all_of(store),
                store.users(),
                reader,
                writer,
            );
        }
        if let Some(backlog) = self.recording_backlog() {
            backlog.record_keys(caller, is_only_writer, KeyStep::all_of(store));
        }
    }

    /// Returns the id of a caller that is connected to this run of this node.
    fn local_client_id(&self, caller: &Caller) -> Option<u64> {
        (caller.run == self.shared.owner.run).then_some(caller.client)
    }

    fn local_client(&self, caller: &Caller) -> Option<Arc<Client>> {
        self.shared.clients.get(self.local_client_id(caller)?)
    }

    /// Returns what this node knows of a script's client. Only the client's node has the address.
    fn actor_of(&self, caller: &Caller, audit: &AuditLog) -> Actor {
        let connected = self.local_client(caller).map(|client| Actor::of(&client));
        let own = connected.or_else(|| audit.departed(self.local_client_id(caller)?));
        own.unwrap_or(Actor::of_id(caller.client)).named(Some(&caller.user))
    }

    /// Delivers the messages and wakeups of the entry at `index`, and keeps them for other nodes.
    fn deliver(&self, index: u64, notifications: Notifications) {
        let messages = notifications.messages.into_iter().map(Notice::Message);
        let is_delivered = self.delivers(index) || planted(Bug::RemoteRepeatsMessages);
        for notice in paced(messages.chain(notifications.wakeups.into_iter().map(Notice::from))) {
            if let Some(backlog) = &self.backlog {
                backlog.record_notice(index, &notice);
            }
            if is_delivered {
                self.shared.deliver(EntryId { group: self.group, index }, notice);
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
        if has_served_waiters || !notifications.messages.is_empty() {
            self.deliver(index, notifications);
        }
        // Blocked clients that an entry serves make some of its changes.
        self.report_keys(caller, !has_served_waiters, store);
    }

    #[inline(always)] // Each entry passes here, and a call costs as much as the work.
    fn entry_applied(&self, index: u64, store: &Store) {
        if self.delivers(index) {
            self.shared.applied_indexes[self.group.index()].0.store(index, Relaxed);
        }
        if let Some(backlog) = &self.backlog {
            backlog.end_entry(index);
        }
        self.follow(store);
    }

    #[inline]
    fn keys_used(&self, calls: &[Call], store: &Store) {
        self.shared.key_use.touch_executed(calls, store);
    }

    #[inline]
    fn reads_starting(&self, batch: &Batch) {
        let Some(caller) = batch.caller.as_deref().filter(|caller| caller.tracks_reads) else {
            return;
        };
        if let Some(reader) = self.local_client_id(caller) {
            self.shared.tracking.remember_reads(&batch.calls, reader);
        } else if let Some(backlog) = self.recording_backlog() {
            let keys = batch.calls.iter().flat_map(Call::keys);
            backlog.record_keys(Some(caller), true, keys.cloned().map(KeyStep::Read));
        }
    }

    fn scripts_read(&self, caller: Option<&Caller>, store: &Store) {
        self.report_keys(caller, true, store);
    }

    fn state_restored(&self, store: &Store) {
        if self.serves() {
            self.shared.tracking.lock().invalidate_all();
            self.shared.blocked.wake_all();
        }
        if let Some(backlog) = &self.backlog {
            backlog.record_gap();
        }
        self.follow(store);
    }
}

impl ScriptObserver for ApplyObserver {
    fn denied(&self, caller: &Caller, denial: &Denial) {
        if let Some(client) = self.local_client(caller) {
            self.shared.access.log_denial(&client, &caller.user, denial, DenialContext::Lua);
        }
    }

    fn denied_call(&self, caller: &Caller, database: u8, call: &Call) {
        if let (Some(audit), Some(_)) = (&self.shared.audit, self.local_client_id(caller)) {
            audit.add_script_denial(self.actor_of(caller, audit), database, call);
        }
    }

    fn flushed(&self, flush: &ScriptFlush) {
        if let Some(audit) = &self.shared.audit {
            let actor = flush.caller.map(|caller| self.actor_of(caller, audit));
            audit.add_script_flush(flush, actor.unwrap_or_default());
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
        if shared.is_monitored() && self.serves() {
            let subscribers = shared.subscribers.lock();
            subscribers.show_to_monitors(monitor_line(store.selected_index(), &"lua", call));
        }
    }
}
