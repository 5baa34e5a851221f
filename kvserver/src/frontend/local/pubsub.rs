//! Publish and subscribe, across all nodes.
//!
//! A plain `PUBLISH` is a broadcast. One in a transaction or script is part of a log entry, and
//! each node delivers it when it applies that entry. A subscription therefore records the commit
//! index at its start, and receives only the messages of later entries.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, ensure};
use squall_kvserver_core::command::{LONG_COST, Topic};
use squall_kvserver_core::host::{offload_if, paced};
use squall_resp::{Frame, glob};

use crate::frontend::connection::LEADER_RETRY;
use crate::frontend::shared::sums;
use crate::frontend::{BroadcastRequest, Connection, FrontEnd, LogIndexes, Port};

/// How long a subscription waits for a leader: long enough for an election.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// `SUBSCRIBE channel...`, `PSUBSCRIBE pattern...` and `SSUBSCRIBE channel...`
///
/// Each name gets a confirmation. The first is the reply, and the others trail it.
pub fn subscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    connection.check_availability()?;
    let after = wait_for_commit_indexes(connection);
    let Connection { front, client, subscriptions, trailing, .. } = connection;
    // First, because a client that sees the subscription in `PUBSUB NUMSUB` expects to reach it.
    let promise_left = front.shared.subscribers_at(client.port).lock().vacancy.end(Instant::now());
    if !promise_left.is_zero() {
        std::thread::sleep(promise_left);
    }
    subscriptions.lacks_index |= after.is_none();
    let first = trailing.len();
    for name in paced(&args[1..]) {
        // A copy, since the argument would keep the whole input buffer alive.
        let name = Bytes::copy_from_slice(name);
        if subscriptions.names[topic as usize].insert(name.clone()) {
            front.shared.subscribers_at(client.port).lock().add(
                topic,
                &name,
                client,
                after.clone(),
            );
        }
        trailing.push(subscriptions.confirmation(topic, "subscribe", Some(&name)));
    }
    Ok(trailing.remove(first))
}

/// Returns `None` without a leader. A connection that has waited in vain does not wait again.
fn wait_for_commit_indexes(connection: &Connection) -> Option<LogIndexes> {
    if connection.client.port == Port::Sentinel {
        // Its events are not in the log.
        return Some(LogIndexes::of_root(0));
    }
    let started = Instant::now();
    loop {
        let indexes = connection.front.cluster.committed_indexes();
        if indexes.is_some()
            || connection.subscriptions.lacks_index
            || started.elapsed() >= LEADER_WAIT
        {
            return indexes;
        }
        std::thread::sleep(LEADER_RETRY);
    }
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
        front.shared.subscribers_at(client.port).lock().remove(topic, name, client.id);
        trailing.push(subscriptions.confirmation(topic, "unsubscribe", Some(name)));
    }
    Ok(trailing.remove(first))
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
    ensure!(args.len() <= 3, super::too_many_arguments(args));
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
