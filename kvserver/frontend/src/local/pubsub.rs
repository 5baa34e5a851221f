//! Publish and subscribe, across all nodes.
//!
//! A plain `PUBLISH` is a broadcast. One in a transaction or script is part of a log entry, and
//! each node delivers it when it applies that entry. A subscription therefore records the commit
//! index at its start, and receives only the messages of later entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, ensure};
use squall_kvserver_core::command::{LONG_COST, Topic};
use squall_kvserver_core::host::{offload_if, paced};
use squall_resp::{Frame, glob};

use crate::shared::sums;
use crate::{BroadcastRequest, Connection, LogStart, Port};

/// `SUBSCRIBE channel...`, `PSUBSCRIBE pattern...` and `SSUBSCRIBE channel...`
///
/// Each name gets a confirmation. The first is the reply, and the others trail it.
pub fn subscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    connection.check_availability()?;
    let Connection { front, client, subscriptions, trailing, .. } = connection;
    let subscribers = front.shared.subscribers_at(client.port);
    let began = Instant::now();
    let promise = subscribers.lock().vacancy.end(began);
    // Before any wait, because some clients do not wait for the confirmation.
    let start = Arc::new(LogStart::default());
    let first = trailing.len();
    for name in paced(&args[1..]) {
        // A copy, since the argument would keep the whole input buffer alive.
        let name = Bytes::copy_from_slice(name);
        if subscriptions.names[topic as usize].insert(name.clone()) {
            subscribers.lock().add(topic, &name, client, &start);
        }
        trailing.push(subscriptions.confirmation(topic, "subscribe", Some(&name)));
    }
    let reply = trailing.remove(first);
    // The events of the Sentinel port are not in the log.
    let has_log = connection.client.port != Port::Sentinel;
    if has_log {
        connection.search_start(&start);
    }
    let promise_left = promise.saturating_sub(began.elapsed());
    if !promise_left.is_zero() {
        std::thread::sleep(promise_left);
    }
    if has_log {
        // From now on, only its subscriptions keep it.
        drop(start);
        connection.wait_for_starts();
    } else {
        start.confirm();
    }
    Ok(reply)
}

/// `UNSUBSCRIBE [channel...]`, `PUNSUBSCRIBE [pattern...]` and `SUNSUBSCRIBE [channel...]`
///
/// It replies as [`subscribe`] does.
pub fn unsubscribe(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let names_of = |connection: &Connection| match &args[1..] {
        [] => connection.subscriptions.names[topic as usize].iter().cloned().collect(),
        names => names.to_vec(),
    };
    let subscribers = connection.front.shared.subscribers_at(connection.client.port);
    for name in paced(names_of(connection)) {
        subscribers.lock().remove(topic, &name, connection.client.id);
    }
    // This also ends and confirms the subscriptions whose slots have moved.
    connection.deliver_earlier_messages();
    let names = names_of(connection);
    let Connection { subscriptions, trailing, .. } = connection;
    if names.is_empty() {
        return Ok(subscriptions.confirmation(topic, "unsubscribe", None));
    }
    let first = trailing.len();
    for name in paced(&names) {
        subscriptions.names[topic as usize].remove(name);
        trailing.push(subscriptions.confirmation(topic, "unsubscribe", Some(name)));
    }
    let reply = trailing.remove(first);
    connection.wait_for_starts();
    Ok(reply)
}

/// Has all nodes report their subscribers. A cluster client asks each node itself, and adds up.
fn ask_nodes<'a>(
    connection: &Connection,
    requests: impl IntoIterator<Item = BroadcastRequest<'a>>,
) -> Vec<Vec<Frame>> {
    match connection.client.port {
        Port::Cluster => connection.front.broadcast_with(|_| Vec::new(), requests),
        Port::Redis | Port::Sentinel => connection.front.broadcast(requests),
    }
}

/// Returns the names that have a subscriber.
fn subscribed_names(connection: &Connection, topic: Topic) -> BTreeSet<Bytes> {
    let mut listed = Vec::new();
    for result in ask_nodes(connection, [BroadcastRequest::ListSubscribed(topic)]).remove(0) {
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
    let names = subscribed_names(connection, topic);
    let pattern = args.get(2).map_or(&b"*"[..], |pattern| pattern);
    Ok(offload_if(names.len() * pattern.len() >= LONG_COST, || {
        Frame::bulks(names.iter().filter(|name| glob::matches(pattern, name)))
    }))
}

/// `PUBSUB NUMPAT`
pub fn numpat(connection: &mut Connection) -> Outcome {
    Ok(subscribed_names(connection, Topic::Pattern).len().into())
}

/// `PUBSUB NUMSUB [channel...]` and `PUBSUB SHARDNUMSUB [channel...]`
pub fn numsub(connection: &mut Connection, args: &[Bytes], topic: Topic) -> Outcome {
    let names = &args[2..];
    let requests = names.iter().map(|name| BroadcastRequest::CountSubscribers { topic, name });
    let counts = sums(&ask_nodes(connection, requests));
    Ok(Frame::array(names.iter().zip(counts).flat_map(|(name, count)| [name.into(), count])))
}
