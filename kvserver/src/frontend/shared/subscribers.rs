//! The subscribers and monitors of one node. Owned by the hub.

use std::collections::BTreeMap;
use std::sync::Arc;

use squall_kvserver_core::command::Topic;
use squall_kvserver_core::command::prelude::*;
use squall_raft::planted::{PlantedBug, planted};

use super::clients::Client;

/// Clients by id, each with the index of the last entry that it does not receive: a node that
/// replays its log or catches up must not publish the past.
type Audience = BTreeMap<u64, (Arc<Client>, u64)>;

#[derive(Default)]
pub(super) struct Subscribers {
    topics: [BTreeMap<Bytes, Audience>; 3],
    pub monitors: BTreeMap<u64, Arc<Client>>,
}

impl Subscribers {
    /// Adds a subscription, or lowers its index.
    pub fn add(&mut self, topic: Topic, name: &Bytes, client: &Arc<Client>, after_index: u64) {
        self.topics[topic as usize]
            .entry(name.clone())
            .or_default()
            .entry(client.id)
            .and_modify(|(_, index)| *index = after_index.min(*index))
            .or_insert_with(|| (Arc::clone(client), after_index));
    }

    pub fn remove(&mut self, topic: Topic, name: &[u8], id: u64) {
        let names = &mut self.topics[topic as usize];
        if names
            .get_mut(name)
            .is_some_and(|audience| audience.remove(&id).is_some() && audience.is_empty())
        {
            names.remove(name);
        }
    }

    pub fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.topics[topic as usize].get(name).map_or(0, Audience::len)
    }

    pub fn names(&self, topic: Topic) -> impl ExactSizeIterator<Item = &Bytes> {
        self.topics[topic as usize].keys()
    }

    /// Counts the receivers on a channel, and sends them the payload of the entry at `index`.
    pub fn publish(
        &self,
        topic: Topic,
        channel: &Bytes,
        payload: Option<&Bytes>,
        index: u64,
    ) -> usize {
        let exact =
            self.topics[topic as usize].get(channel).map(|audience| (topic, None, audience));
        let patterns = paced(&self.topics[Topic::Pattern as usize])
            .filter(|(pattern, _)| topic == Topic::Channel && glob_matches(pattern, channel));
        let mut receivers = 0;
        let patterns = patterns.map(|(name, audience)| (Topic::Pattern, Some(name), audience));
        for (topic, pattern, audience) in exact.into_iter().chain(patterns) {
            receivers += audience.len();
            let Some(payload) = payload else { continue };
            let strings = pattern.into_iter().chain([channel, payload]).cloned().map(Frame::Bulk);
            let message = Arc::new(Frame::Push(
                [topic.label("message")].into_iter().chain(strings).collect(),
            ));
            audience
                .values()
                .filter(|(_, after_index)| {
                    index > *after_index || planted(PlantedBug::PastMessagesPublished)
                })
                .for_each(|(client, _)| client.push(&message));
        }
        receivers
    }

    /// Lists the clients with a subscription that their user does not allow.
    pub fn forbidden(&self, users: &squall_kvserver_core::store::users::Users) -> Vec<Arc<Client>> {
        let mut clients = Vec::new();
        for (topic, names) in Topic::ALL.into_iter().zip(&self.topics) {
            for (name, audience) in paced(names) {
                for (client, _) in audience.values() {
                    let user = users.resolve(client.state().user());
                    let is_allowed = match topic {
                        Topic::Pattern => user.may_psubscribe(name),
                        _ => user.may_subscribe(name),
                    };
                    if !is_allowed {
                        clients.push(Arc::clone(client));
                    }
                }
            }
        }
        clients
    }

    pub fn show(&self, line: Frame) {
        let line = Arc::new(line);
        self.monitors.values().for_each(|client| client.push(&line));
    }
}
