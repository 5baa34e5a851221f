//! The subscribers and monitors of one node, and the delivery of messages to their mailboxes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::Topic;
use squall_kvserver_core::command::prelude::glob_matches;
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::users::Users;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::own_slots::{Named, is_foreign_event};
use super::vacancy::Vacancy;
use crate::clients::{Client, Pushed};
use crate::{EntryId, LogStart, OwnSlots, Port};

struct Subscription {
    client: Arc<Client>,
    /// The client receives the messages of later entries only: a node that replays its log or
    /// catches up must not publish the past.
    start: Arc<LogStart>,
}

/// The subscriptions to one name, by the id of the client. Invariant: not empty.
type Audience = BTreeMap<u64, Subscription>;

#[derive(Default)]
pub struct Subscribers {
    /// By [`Topic`], and then by name.
    audiences: [BTreeMap<Bytes, Audience>; Topic::ALL.len()],
    /// By id.
    pub monitors: BTreeMap<u64, Arc<Client>>,
    pub vacancy: Vacancy,
    /// Present if database 0 is divided; see `own_slots.rs`.
    pub(super) own_slots: Option<OwnSlots>,
}

impl Subscribers {
    fn of(&self, topic: Topic) -> &BTreeMap<Bytes, Audience> {
        &self.audiences[topic as usize]
    }

    /// Promises another node that it may skip this one for a while; see `vacancy.rs`.
    pub fn promise_vacancy(&mut self) -> bool {
        self.audiences.iter().all(BTreeMap::is_empty) && self.vacancy.promise(Instant::now())
    }

    pub fn add(&mut self, topic: Topic, name: &Bytes, client: &Arc<Client>, start: &Arc<LogStart>) {
        let audience = self.audiences[topic as usize].entry(name.clone()).or_default();
        audience.insert(client.id, Subscription { client: client.clone(), start: start.clone() });
    }

    pub fn remove(&mut self, topic: Topic, name: &[u8], client_id: u64) {
        let audiences = &mut self.audiences[topic as usize];
        let Some(audience) = audiences.get_mut(name) else { return };
        audience.remove(&client_id);
        if audience.is_empty() {
            audiences.remove(name);
        }
    }

    /// Counts the confirmed subscriptions to exactly this name. A client that sees one in `PUBSUB`
    /// expects to reach it.
    pub fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.of(topic).get(name).map_or(0, |audience| confirmed(audience).count())
    }

    /// Returns the names that have a confirmed subscription.
    pub fn names(&self, topic: Topic) -> impl Iterator<Item = &Bytes> {
        let audiences = self.of(topic).iter();
        audiences.filter_map(|(name, audience)| confirmed(audience).next().map(|_| name))
    }

    pub fn name_count(&self, topic: Topic) -> usize {
        self.of(topic).len()
    }

    /// Returns the patterns that match a channel. No pattern matches a shard channel.
    fn matching_patterns(
        &self,
        topic: Topic,
        channel: &Bytes,
    ) -> impl Iterator<Item = (&Bytes, &Audience)> {
        paced(self.of(Topic::Pattern))
            .filter(move |(pattern, _)| topic == Topic::Channel && glob_matches(pattern, channel))
    }

    /// Counts the subscriptions that a message on `channel` matches.
    pub fn count_receivers(&self, topic: Topic, channel: &Bytes) -> usize {
        let by_pattern = self.matching_patterns(topic, channel).map(|(_, audience)| audience);
        by_pattern.chain(self.of(topic).get(channel)).flat_map(connected).count()
    }

    /// Delivers a message of `entry`, or one that bypasses the log. Returns the same as
    /// [`Self::count_receivers`].
    pub fn publish(
        &self,
        topic: Topic,
        channel: &Bytes,
        payload: &Bytes,
        entry: Option<EntryId>,
    ) -> usize {
        let bulk = |bytes: &Bytes| Frame::Bulk(bytes.clone());
        let own_slots =
            self.own_slots.as_ref().filter(|_| entry.is_some() && topic == Topic::Channel);
        let skipped = |named| {
            let is_foreign = |own| is_foreign_event(own, channel, payload, named);
            own_slots.is_some_and(is_foreign).then_some(Port::Cluster)
        };
        let mut receivers = 0;
        if let Some(audience) = self.of(topic).get(channel) {
            let items = vec![topic.label("message"), bulk(channel), bulk(payload)];
            receivers += deliver(audience, Frame::Push(items), entry, skipped(Named::Exactly));
        }
        for (pattern, audience) in self.matching_patterns(topic, channel) {
            let label = Topic::Pattern.label("message");
            let items = vec![label, bulk(pattern), bulk(channel), bulk(payload)];
            receivers += deliver(audience, Frame::Push(items), entry, skipped(Named::ByPattern));
        }
        receivers
    }

    /// Makes the clients of the cluster port leave the shard channels that `have_moved`.
    pub(super) fn end_shard_channels(&self, have_moved: impl Fn(&[u8]) -> bool) {
        for (name, audience) in paced(self.of(Topic::Shard)) {
            let clients = audience.values().map(|subscription| &subscription.client);
            for client in clients.filter(|client| client.port == Port::Cluster && have_moved(name))
            {
                client.mailbox.post(|mail| mail.moved_channels.insert(name.clone()));
            }
        }
    }

    /// Lists the clients with a subscription that their user does not allow.
    pub fn forbidden_by(&self, users: &Users) -> Vec<Arc<Client>> {
        let mut clients = Vec::new();
        for topic in Topic::ALL {
            for (name, audience) in paced(self.of(topic)) {
                for Subscription { client, .. } in audience.values() {
                    let user = users.resolve(client.state().user());
                    let is_allowed = match topic {
                        Topic::Pattern => user.may_psubscribe(name),
                        Topic::Channel | Topic::Shard => user.may_subscribe(name),
                    };
                    if !is_allowed {
                        clients.push(Arc::clone(client));
                    }
                }
            }
        }
        clients
    }

    pub fn show_to_monitors(&self, line: Frame) {
        let line = Arc::new(line);
        for client in self.monitors.values() {
            client.push(&line);
        }
    }
}

/// A client that is killed keeps its subscriptions until its own fiber has run.
fn connected(audience: &Audience) -> impl Iterator<Item = &Subscription> {
    audience.values().filter(|subscription| !subscription.client.mailbox.is_closed())
}

fn confirmed(audience: &Audience) -> impl Iterator<Item = &Subscription> {
    connected(audience).filter(|subscription| subscription.start.is_confirmed())
}

/// Returns how many clients are connected. Those of the port `skipped` do not get the message.
fn deliver(
    audience: &Audience,
    message: Frame,
    entry: Option<EntryId>,
    skipped: Option<Port>,
) -> usize {
    debug_assert!(!audience.is_empty());
    let message = Arc::new(message);
    let mut receivers = 0;
    for Subscription { client, start } in audience.values() {
        let is_due = skipped != Some(client.port)
            && (entry.is_none_or(|entry| start.precedes(entry))
                || planted(Bug::PastMessagesPublished));
        let is_connected = if is_due {
            client.push(&message) != Pushed::TooLate
        } else {
            !client.mailbox.is_closed()
        };
        receivers += usize::from(is_connected);
    }
    receivers
}
