//! What a connection listens to, and what it must do meanwhile. `local/pubsub.rs` and
//! `local/monitor.rs` have the commands.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::{Call, Topic, flag};
use squall_resp::Frame;

use super::Connection;
use super::start_search::StartSearch;
use crate::BroadcastRequest;
use crate::clients::SubscriptionCounts;
use crate::shared::monitor_line;

/// How long the nodes report to a monitor after each renewal.
const MONITOR_LEASE: Duration = Duration::from_secs(4);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// What one connection listens to. Invariant: `shared/subscribers.rs` has the same for its client.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// By [`Topic`].
    pub names: [BTreeSet<Bytes>; Topic::ALL.len()],
    pub is_monitor: bool,
    /// The last renewal of a monitor's lease.
    lease_renewed_at: Option<Instant>,
    /// Invariant: it has every start that is unconfirmed, or lacks the index of some group.
    pub(super) search: Option<StartSearch>,
}

impl Subscriptions {
    pub fn counts(&self) -> SubscriptionCounts {
        let count = |topic: Topic| self.names[topic as usize].len();
        SubscriptionCounts {
            channels: count(Topic::Channel),
            patterns: count(Topic::Pattern),
            shards: count(Topic::Shard),
        }
    }

    pub fn is_listening(&self) -> bool {
        self.is_monitor || !self.counts().is_empty()
    }

    /// Returns the push that confirms one change, with the number of subscriptions after it.
    pub fn confirmation(&self, topic: Topic, word: &str, name: Option<&Bytes>) -> Frame {
        let SubscriptionCounts { channels, patterns, shards } = self.counts();
        let count = if topic == Topic::Shard { shards } else { channels + patterns };
        Frame::Push(vec![topic.label(word), name.into(), count.into()])
    }
}

impl Connection<'_> {
    /// Keeps the nodes reporting to a monitor, and returns how soon to call this again.
    pub fn renew_monitor_lease(&mut self) -> Option<Duration> {
        let subscriptions = &mut self.subscriptions;
        if !subscriptions.is_monitor {
            return None;
        }
        if subscriptions.lease_renewed_at.is_none_or(|at| at.elapsed() >= RENEWAL_INTERVAL) {
            subscriptions.lease_renewed_at = Some(Instant::now());
            let duration_ms = MONITOR_LEASE.as_millis() as u64;
            self.front.broadcast([BroadcastRequest::RenewMonitorLease { duration_ms }]);
        }
        Some(RENEWAL_INTERVAL)
    }

    /// Ends a subscription whose slot has moved, and returns the push that says so.
    pub(super) fn leave_shard_channel(&mut self, name: &Bytes) -> Option<Arc<Frame>> {
        self.subscriptions.names[Topic::Shard as usize].take(name)?;
        self.front.shared.subscribers.lock().remove(Topic::Shard, name, self.client.id);
        Some(Arc::new(self.subscriptions.confirmation(Topic::Shard, "unsubscribe", Some(name))))
    }

    /// Ends all subscriptions and `MONITOR`, without confirmations.
    pub fn stop_listening(&mut self) {
        self.leave_subscribers();
        self.subscriptions = Subscriptions::default();
    }

    /// Like [`Self::stop_listening`], but writes the messages that have arrived until then.
    pub fn finish_listening(&mut self) {
        self.leave_subscribers();
        self.deliver_earlier_messages();
        self.subscriptions = Subscriptions::default();
    }

    fn leave_subscribers(&self) {
        let id = self.client.id;
        let mut subscribers = self.front.shared.subscribers_at(self.client.port).lock();
        subscribers.monitors.remove(&id);
        for topic in Topic::ALL {
            for name in &self.subscriptions.names[topic as usize] {
                subscribers.remove(topic, name, id);
            }
        }
    }

    /// Sends a call to the monitors of all nodes, without waiting for them.
    #[cold]
    pub(super) fn show_to_monitors(&self, call: &Call) {
        // As in Redis: an operator's commands may contain secrets.
        if call.spec.has(flag::ADMIN) {
            return;
        }
        let source = match &self.client.socket_path {
            Some(path) => format!("unix:{}", path.display()),
            None => self.session.peer.to_string(),
        };
        let line = monitor_line(self.database.into(), &source, call);
        let request = BroadcastRequest::ShowToMonitors(Cow::Owned(line));
        let broadcast = BroadcastRequest::encode_all([request]);
        self.front.shared.respond(&broadcast);
        self.front.cluster.broadcaster.broadcast_one_way(&broadcast);
    }
}
