//! Publish and subscribe, across all nodes.
//!
//! A plain `PUBLISH` is a broadcast. One in a transaction or script is part of a log entry, and
//! each node delivers it when it applies that entry. A subscription therefore records the commit
//! index at its start, and receives only the messages of later entries.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, SYNTAX_ERROR, ensure};
use squall_kvserver_core::command::{Call, LONG_COST, Topic, flag};
use squall_kvserver_core::host::{offload_if, paced};
use squall_resp::{Frame, glob};

use super::integers;
use crate::frontend::clients::SubscriptionCounts;
use crate::frontend::{BroadcastRequest, Connection, FrontEnd};

/// How long a subscription waits for a leader: long enough for an election.
const LEADER_WAIT: Duration = Duration::from_secs(2);
const LEADER_RETRY: Duration = Duration::from_millis(100);
/// Above every entry of the log, and below the index that a plain `PUBLISH` is given.
const UNKNOWN_INDEX: u64 = u64::MAX - 1;

/// What one connection listens to. Invariant: `shared/subscribers.rs` has the same for its client.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// By [`Topic`].
    names: [BTreeSet<Bytes>; Topic::ALL.len()],
    pub is_monitor: bool,
    /// The last renewal of the lease in `monitor.rs`.
    pub(super) lease_renewed_at: Option<Instant>,
    /// Some began without a leader, and have [`UNKNOWN_INDEX`] until [`join_log`] succeeds.
    lacks_index: bool,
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
    fn confirmation(&self, topic: Topic, word: &str, name: Option<&Bytes>) -> Frame {
        let SubscriptionCounts { channels, patterns, shards } = self.counts();
        let count = if topic == Topic::Shard { shards } else { channels + patterns };
        Frame::Push(vec![topic.label(word), name.into(), count.into()])
    }
}

/// `SUBSCRIBE channel...`, `PSUBSCRIBE pattern...` and `SSUBSCRIBE channel...`
///
/// Each name gets a confirmation. The first is the reply, and the others trail it.
pub fn subscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let index = wait_for_commit_index(connection);
    let Connection { front, client, subscriptions, trailing, .. } = connection;
    subscriptions.lacks_index |= index.is_none();
    let after_index = index.unwrap_or(UNKNOWN_INDEX);
    let first = trailing.len();
    for name in paced(&args[1..]) {
        // A copy, since the argument would keep the whole input buffer alive.
        let name = Bytes::copy_from_slice(name);
        if subscriptions.names[topic as usize].insert(name.clone()) {
            front.shared.subscribers.lock().add(topic, &name, client, after_index);
        }
        trailing.push(subscriptions.confirmation(topic, "subscribe", Some(&name)));
    }
    Ok(trailing.remove(first))
}

/// Returns `None` without a leader. A connection that has waited in vain does not wait again.
fn wait_for_commit_index(connection: &Connection) -> Option<u64> {
    let started = Instant::now();
    loop {
        let index = connection.front.cluster.committed_index();
        if index.is_some()
            || connection.subscriptions.lacks_index
            || started.elapsed() >= LEADER_WAIT
        {
            return index;
        }
        std::thread::sleep(LEADER_RETRY);
    }
}

/// Lets subscriptions that began without a leader receive the messages of entries. Only a leader
/// knows which entries are past. Returns how soon to call this again.
pub fn join_log(connection: &mut Connection) -> Option<Duration> {
    let Connection { front, client, subscriptions, .. } = connection;
    if !subscriptions.lacks_index {
        return None;
    }
    let Some(index) = front.cluster.committed_index() else { return Some(LEADER_RETRY) };
    subscriptions.lacks_index = false;
    for topic in Topic::ALL {
        for name in paced(&subscriptions.names[topic as usize]) {
            front.shared.subscribers.lock().add(topic, name, client, index);
        }
    }
    None
}

/// `UNSUBSCRIBE [channel...]`, `PUNSUBSCRIBE [pattern...]` and `SUNSUBSCRIBE [channel...]`
///
/// It replies as [`subscribe`] does.
pub fn unsubscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let Connection { front, client, subscriptions, trailing, .. } = connection;
    let names = match &args[1..] {
        [] => subscriptions.names[topic as usize].iter().cloned().collect(),
        names => names.to_vec(),
    };
    if names.is_empty() {
        return Ok(subscriptions.confirmation(topic, "unsubscribe", None));
    }
    let first = trailing.len();
    for name in paced(&names) {
        subscriptions.names[topic as usize].remove(name);
        front.shared.subscribers.lock().remove(topic, name, client.id);
        trailing.push(subscriptions.confirmation(topic, "unsubscribe", Some(name)));
    }
    Ok(trailing.remove(first))
}

/// Ends all subscriptions and `MONITOR`, without confirmations.
pub fn leave_all(connection: &mut Connection) {
    let id = connection.client.id;
    let ended = std::mem::take(&mut connection.subscriptions);
    let mut subscribers = connection.front.shared.subscribers.lock();
    subscribers.monitors.remove(&id);
    for topic in Topic::ALL {
        for name in &ended.names[topic as usize] {
            subscribers.remove(topic, name, id);
        }
    }
}

/// Returns the sum of all nodes' results for each request of a broadcast.
fn sums(results: &[Vec<Frame>]) -> Vec<Frame> {
    results.iter().map(|of_nodes| integers(of_nodes).fold(0, i64::saturating_add).into()).collect()
}

fn topic_of(call: &Call) -> Topic {
    if call.spec.has(flag::SHARDED) { Topic::Shard } else { Topic::Channel }
}

/// Returns the request that counts the receivers of a `PUBLISH` or `SPUBLISH`.
pub fn count_receivers_request(call: &Call) -> BroadcastRequest<'_> {
    BroadcastRequest::CountReceivers { topic: topic_of(call), channel: &call.args[1] }
}

/// `PUBLISH channel message` and `SPUBLISH channel message`, outside the log.
#[inline(never)]
pub fn publish(front: &FrontEnd, calls: &[Call]) -> Vec<Frame> {
    let requests = calls.iter().map(|call| BroadcastRequest::Publish {
        topic: topic_of(call),
        channel: &call.args[1],
        payload: &call.args[2],
    });
    sums(&front.broadcast_in_order(requests))
}

/// Counts the receivers of messages that an entry of the log will publish.
pub fn count_receivers<'a>(front: &FrontEnd, calls: impl Iterator<Item = &'a Call>) -> Vec<Frame> {
    sums(&front.broadcast(calls.map(count_receivers_request)))
}

/// Returns the names that have a subscriber on any node.
fn subscribed_names(front: &FrontEnd, topic: Topic) -> BTreeSet<Bytes> {
    let mut listed = Vec::new();
    for result in front.broadcast([BroadcastRequest::ListSubscribed(topic)]).remove(0) {
        if let Frame::Array(names) = result {
            listed.extend(names);
        }
    }
    paced(listed)
        .filter_map(|name| if let Frame::Bulk(name) = name { Some(name) } else { None })
        .collect()
}

/// `PUBSUB CHANNELS [pattern]` and `PUBSUB SHARDCHANNELS [pattern]`
pub fn channels(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let names = subscribed_names(connection.front, topic);
    let pattern = args.get(2).map_or(&b"*"[..], |pattern| pattern);
    Ok(offload_if(names.len() * pattern.len() >= LONG_COST, || {
        Frame::bulks(names.iter().filter(|name| glob::matches(pattern, name)))
    }))
}

/// `PUBSUB NUMPAT`
pub fn numpat(connection: &mut Connection) -> Outcome {
    Ok(subscribed_names(connection.front, Topic::Pattern).len().into())
}

/// `PUBSUB NUMSUB [channel...]` and `PUBSUB SHARDNUMSUB [channel...]`
pub fn numsub(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let names = &args[2..];
    let requests = names.iter().map(|name| BroadcastRequest::CountSubscribers { topic, name });
    let counts = sums(&connection.front.broadcast(requests));
    Ok(Frame::array(names.iter().zip(counts).flat_map(|(name, count)| [name.into(), count])))
}
