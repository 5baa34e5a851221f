//! Broadcasts the messages of `PUBLISH` and `SPUBLISH`, and counts their receivers.

use squall_kvserver_core::command::{Call, Topic, flag};
use squall_resp::Frame;

use crate::shared::sums;
use crate::{BroadcastRequest, FrontEnd};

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

/// Returns the request that counts the receivers of a `PUBLISH` or `SPUBLISH`.
pub fn count_receivers_request(call: &Call) -> BroadcastRequest<'_> {
    BroadcastRequest::CountReceivers { topic: topic_of(call), channel: &call.args[1] }
}

fn topic_of(call: &Call) -> Topic {
    if call.spec.has(flag::SHARDED) { Topic::Shard } else { Topic::Channel }
}
