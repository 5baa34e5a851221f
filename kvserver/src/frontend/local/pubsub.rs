//! Publish and subscribe, and `MONITOR`. Both span all nodes.

use std::borrow::Cow;
use std::collections::BTreeSet;

use squall_kvserver_core::command::Topic;

use super::prelude::*;
use crate::frontend::clients::SubscriptionCounts;
use crate::frontend::shared::monitor_line;

/// Nodes report their commands for this long after a monitor has asked.
const MONITOR_LEASE: Duration = Duration::from_secs(4);
/// How long a subscription waits for a leader: long enough for an election.
const LEADER_WAIT: Duration = Duration::from_secs(2);
const LEADER_RETRY: Duration = Duration::from_millis(100);
/// Above every entry of the log, and below the index that a plain `PUBLISH` is given.
const UNKNOWN_INDEX: u64 = u64::MAX - 1;

/// What one connection listens to.
#[derive(Default)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Bytes>; 3],
    pub is_monitor: bool,
    lease_renewed: Option<Instant>,
    /// Some began without a leader; see [`join_log`].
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

    fn confirmation(&self, topic: Topic, word: &str, name: Option<&Bytes>) -> Frame {
        let SubscriptionCounts { channels, patterns, shards } = self.counts();
        let count = if topic == Topic::Shard { shards } else { channels + patterns };
        Frame::Push(vec![topic.label(word), name.into(), count.into()])
    }
}

pub fn subscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let Connection { front, client, subscriptions, trailing, .. } = connection;
    let started = Instant::now();
    let mut index = front.cluster.committed_index();
    while index.is_none() && !subscriptions.lacks_index && started.elapsed() < LEADER_WAIT {
        std::thread::sleep(LEADER_RETRY);
        index = front.cluster.committed_index();
    }
    subscriptions.lacks_index |= index.is_none();
    let (first, after_index) = (trailing.len(), index.unwrap_or(UNKNOWN_INDEX));
    for name in paced(&args[1..]).map(|name| Bytes::copy_from_slice(name)) {
        if subscriptions.names[topic as usize].insert(name.clone()) {
            front.shared.subscribers.lock().add(topic, &name, client, after_index);
        }
        trailing.push(subscriptions.confirmation(topic, "subscribe", Some(&name)));
    }
    Ok(trailing.remove(first))
}

/// Lets subscriptions that began without a leader receive the messages of entries. Only a leader
/// knows which entries are past. Returns how soon to call this again.
pub fn join_log(connection: &mut Connection) -> Option<Duration> {
    let subscriptions = &mut connection.subscriptions;
    if subscriptions.lacks_index
        && let Some(index) = connection.front.cluster.committed_index()
    {
        subscriptions.lacks_index = false;
        for (topic, names) in Topic::ALL.into_iter().zip(&subscriptions.names) {
            for name in paced(names) {
                connection.front.shared.subscribers.lock().add(
                    topic,
                    name,
                    &connection.client,
                    index,
                );
            }
        }
    }
    subscriptions.lacks_index.then_some(LEADER_RETRY)
}

pub fn unsubscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let (first, subscriptions) = (connection.trailing.len(), &mut connection.subscriptions);
    let names = if args.len() > 1 {
        args[1..].to_vec()
    } else {
        subscriptions.names[topic as usize].iter().cloned().collect()
    };
    for name in paced(&names) {
        subscriptions.names[topic as usize].remove(name);
        connection.front.shared.subscribers.lock().remove(topic, name, connection.client.id);
        connection.trailing.push(subscriptions.confirmation(topic, "unsubscribe", Some(name)));
    }
    Ok(if names.is_empty() {
        subscriptions.confirmation(topic, "unsubscribe", None)
    } else {
        connection.trailing.remove(first)
    })
}

pub fn leave_all(connection: &mut Connection) {
    let (mut subscribers, id) = (connection.front.shared.subscribers.lock(), connection.client.id);
    subscribers.monitors.remove(&id);
    for (topic, names) in
        Topic::ALL.into_iter().zip(std::mem::take(&mut connection.subscriptions).names)
    {
        names.iter().for_each(|name| subscribers.remove(topic, name, id));
    }
}

/// Returns the sum of all nodes' results for each request.
fn totals<'a>(
    front: &FrontEnd,
    requests: impl Iterator<Item = BroadcastRequest<'a>>,
) -> Vec<Frame> {
    sums(&front.broadcast(requests))
}

fn sums(results: &[Vec<Frame>]) -> Vec<Frame> {
    results.iter().map(|results| numbers(results).fold(0, i64::saturating_add).into()).collect()
}

pub fn numbers(results: &[Frame]) -> impl Iterator<Item = i64> {
    results
        .iter()
        .filter_map(|result| if let Frame::Integer(number) = result { Some(*number) } else { None })
}

fn topic_of(call: &Call) -> Topic {
    if call.spec.has(flag::SHARDED) { Topic::Shard } else { Topic::Channel }
}

/// Returns the request that counts the receivers of a `PUBLISH` or `SPUBLISH`.
pub fn count_receivers_request(call: &Call) -> BroadcastRequest<'_> {
    BroadcastRequest::CountReceivers { topic: topic_of(call), channel: &call.args[1] }
}

/// Executes `PUBLISH` and `SPUBLISH` outside the log.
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
pub fn receivers<'a>(front: &FrontEnd, calls: impl Iterator<Item = &'a Call>) -> Vec<Frame> {
    totals(front, calls.map(count_receivers_request))
}

fn names(front: &FrontEnd, topic: Topic) -> BTreeSet<Bytes> {
    let lists = front.broadcast([BroadcastRequest::ListSubscribed(topic)]).into_iter().flatten();
    let names =
        lists.flat_map(|list| if let Frame::Array(names) = list { names } else { Vec::new() });
    paced(names)
        .filter_map(|name| if let Frame::Bulk(name) = name { Some(name) } else { None })
        .collect()
}

pub fn channels(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    ensure!(args.len() <= 3, SYNTAX_ERROR);
    let names = names(connection.front, topic);
    let pattern = args.get(2).map_or(&b"*"[..], |pattern| pattern);
    Ok(offload_if(names.len() * pattern.len() >= LONG_COST, || {
        Frame::bulks(names.iter().filter(|name| glob::matches(pattern, name)))
    }))
}

pub fn numpat(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(names(connection.front, Topic::Pattern).len().into())
}

pub fn numsub(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let counts = totals(
        connection.front,
        args[2..].iter().map(|name| BroadcastRequest::CountSubscribers { topic, name }),
    );
    Ok(Frame::array(args[2..].iter().zip(counts).flat_map(|(name, count)| [name.into(), count])))
}

pub fn monitor(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    connection.subscriptions.is_monitor = true;
    connection
        .front
        .shared
        .subscribers
        .lock()
        .monitors
        .insert(connection.client.id, connection.client.clone());
    renew_monitor(connection);
    Ok(Frame::OK)
}

/// Keeps the nodes reporting to a monitor, and returns how soon to call this again.
pub fn renew_monitor(connection: &mut Connection) -> Option<Duration> {
    let (interval, subscriptions) = (MONITOR_LEASE / 4, &mut connection.subscriptions);
    if subscriptions.is_monitor
        && subscriptions.lease_renewed.is_none_or(|at| at.elapsed() >= interval)
    {
        subscriptions.lease_renewed = Some(Instant::now());
        let duration_ms = MONITOR_LEASE.as_millis() as u64;
        connection.front.broadcast([BroadcastRequest::RenewMonitorLease { duration_ms }]);
    }
    subscriptions.is_monitor.then_some(interval)
}

#[cold]
pub fn show(connection: &Connection, call: &Call) {
    if !call.spec.has(flag::ADMIN) {
        let line = monitor_line(connection.database.into(), &connection.session.peer, call);
        let request = BroadcastRequest::ShowToMonitors(Cow::Owned(line));
        let broadcast = BroadcastRequest::encode_all([request]);
        connection.front.shared.respond(&broadcast);
        connection.front.cluster.broadcast_one_way(&broadcast);
    }
}
