//! The requests that a node sends to all nodes outside the log, and their execution.
//!
//! A broadcast is an array of requests, and its response is an array with a result for each. A
//! request is an array of a name and operands. Nodes of different releases exchange them, so the
//! encoding is fixed, and the result of an unknown request is nil.

use std::borrow::Cow;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_core::command::Topic;
use squall_kvserver_core::command::acl::decode_users;
use squall_kvserver_core::host::paced;
use squall_resp::{Frame, array};

use super::{PauseMode, SharedState};

/// One request. Its result is nil unless stated.
#[derive(Clone, Debug, PartialEq)]
pub enum BroadcastRequest<'a> {
    /// Delivers a message. Result: the number of receivers.
    Publish { topic: Topic, channel: &'a Bytes, payload: &'a Bytes },
    /// Result: the number of receivers that a message would have, also by patterns.
    CountReceivers { topic: Topic, channel: &'a Bytes },
    /// Result: the number of subscriptions to exactly this name.
    CountSubscribers { topic: Topic, name: &'a Bytes },
    /// Result: an array of the names that have a subscriber.
    ListSubscribed(Topic),
    /// Result: the seconds since a client of the node used the key.
    KeyIdleSeconds(&'a Bytes),
    /// Result: the key's LFU counter.
    KeyFrequency(&'a Bytes),
    /// Result: an array of the key's idle time in milliseconds, and its LFU counter.
    KeyUsage(&'a Bytes),
    /// Replaces the node's users by these encoded ones, if they are newer.
    OfferUsers(&'a Bytes),
    /// Result: the index of the last applied entry of a group.
    AppliedIndex(GroupId),
    /// Result: the number of monitors.
    CountMonitors,
    /// Makes the node broadcast the commands of its clients for this long.
    RenewMonitorLease { duration_ms: u64 },
    /// Delivers a line to the monitors.
    ShowToMonitors(Cow<'a, Frame>),
    /// `CLIENT PAUSE`.
    Pause { mode: PauseMode, duration_ms: u64 },
    /// `CLIENT UNPAUSE`.
    Unpause,
    /// Result: see `Repeats::fetch`.
    RepeatReply { digest: u64, node: u64 },
}

impl<'a> BroadcastRequest<'a> {
    /// Returns the broadcast with these requests.
    pub fn encode_all(requests: impl IntoIterator<Item = Self>) -> Frame {
        Frame::Array(requests.into_iter().map(Self::encode).collect())
    }

    pub fn encode(self) -> Frame {
        match self {
            Self::Publish { topic, channel, payload } => {
                array!["publish", topic as i64, channel.clone(), payload.clone()]
            }
            Self::CountReceivers { topic, channel } => {
                array!["publish", topic as i64, channel.clone(), Frame::Nil]
            }
            Self::CountSubscribers { topic, name } => array!["numsub", topic as i64, name],
            Self::ListSubscribed(topic) => array!["channels", topic as i64],
            Self::KeyIdleSeconds(key) => array!["idle", key],
            Self::KeyFrequency(key) => array!["frequency", key],
            Self::KeyUsage(key) => array!["use", key],
            Self::OfferUsers(users) => array!["users", users.clone()],
            Self::AppliedIndex(GroupId::ROOT) => array!["applied"],
            Self::AppliedIndex(group) => array!["applied", group.index()],
            Self::CountMonitors => array!["monitors"],
            Self::RenewMonitorLease { duration_ms } => array!["monitor", duration_ms],
            Self::ShowToMonitors(line) => array!["show", line.into_owned()],
            Self::Pause { mode, duration_ms } => array!["pause", mode as i64, duration_ms],
            Self::Unpause => array!["unpause"],
            Self::RepeatReply { digest, node } => array!["repeat", digest as i64, node as i64],
        }
    }

    fn decode(request: &'a Frame) -> Option<Self> {
        use Frame::{Bulk, Integer};
        let Frame::Array(request) = request else { return None };
        let [Bulk(name), operands @ ..] = &request[..] else { return None };
        let topic_of = |number: &i64| Topic::ALL.into_iter().find(|topic| *topic as i64 == *number);
        Some(match (&name[..], operands) {
            (b"publish", [Integer(topic), Bulk(channel), Bulk(payload)]) => {
                Self::Publish { topic: topic_of(topic)?, channel, payload }
            }
            (b"publish", [Integer(topic), Bulk(channel), _]) => {
                Self::CountReceivers { topic: topic_of(topic)?, channel }
            }
            (b"numsub", [Integer(topic), Bulk(name)]) => {
                Self::CountSubscribers { topic: topic_of(topic)?, name }
            }
            (b"channels", [Integer(topic)]) => Self::ListSubscribed(topic_of(topic)?),
            (b"idle", [Bulk(key)]) => Self::KeyIdleSeconds(key),
            (b"frequency", [Bulk(key)]) => Self::KeyFrequency(key),
            (b"use", [Bulk(key)]) => Self::KeyUsage(key),
            (b"users", [Bulk(users)]) => Self::OfferUsers(users),
            (b"applied", []) => Self::AppliedIndex(GroupId::ROOT),
            (b"applied", [Integer(group)]) => {
                Self::AppliedIndex(GroupId::new(u8::try_from(*group).ok()?)?)
            }
            (b"monitors", []) => Self::CountMonitors,
            (b"monitor", [Integer(duration_ms)]) => {
                Self::RenewMonitorLease { duration_ms: u64::try_from(*duration_ms).ok()? }
            }
            (b"show", [line]) => Self::ShowToMonitors(Cow::Borrowed(line)),
            (b"pause", [Integer(number), Integer(duration_ms)]) => {
                let modes = [PauseMode::Write, PauseMode::All];
                let mode = modes.into_iter().find(|mode| *mode as i64 == *number)?;
                Self::Pause { mode, duration_ms: u64::try_from(*duration_ms).ok()? }
            }
            (b"unpause", []) => Self::Unpause,
            (b"repeat", [Integer(digest), Integer(node)]) => {
                Self::RepeatReply { digest: *digest as u64, node: *node as u64 }
            }
            _ => return None,
        })
    }

    fn execute(self, shared: &SharedState) -> Frame {
        let subscribers = || shared.subscribers.lock();
        match self {
            Self::Publish { topic, channel, payload } => {
                subscribers().publish(topic, channel, payload, None).into()
            }
            Self::CountReceivers { topic, channel } => {
                subscribers().count_receivers(topic, channel).into()
            }
            Self::CountSubscribers { topic, name } => subscribers().count(topic, name).into(),
            Self::ListSubscribed(topic) => Frame::array(subscribers().names(topic).cloned()),
            Self::KeyIdleSeconds(key) => (shared.key_use.usage(key).idle_ms / 1000).into(),
            Self::KeyFrequency(key) => u64::from(shared.key_use.usage(key).frequency).into(),
            Self::KeyUsage(key) => {
                let usage = shared.key_use.usage(key);
                array![usage.idle_ms, u64::from(usage.frequency)]
            }
            Self::OfferUsers(encoded) => {
                if let Some(users) = decode_users(encoded) {
                    shared.offer_users(&users);
                }
                Frame::Nil
            }
            Self::AppliedIndex(group) => shared.request_progress(group).into(),
            Self::CountMonitors => subscribers().monitors.len().into(),
            Self::RenewMonitorLease { duration_ms } => {
                shared.monitor_lease.extend(duration_ms);
                Frame::Nil
            }
            Self::ShowToMonitors(line) => {
                subscribers().show_to_monitors(line.into_owned());
                Frame::Nil
            }
            Self::Pause { mode, duration_ms } => {
                shared.pauses.extend(mode, duration_ms);
                Frame::Nil
            }
            Self::RepeatReply { digest, node } => shared.repeats.fetch(digest, node),
            Self::Unpause => {
                shared.pauses.cancel();
                for client in shared.clients.all() {
                    client.mailbox.wake();
                }
                Frame::Nil
            }
        }
    }
}

impl SharedState {
    /// Returns whether the sender of a message may skip this node for a while.
    pub fn promise_vacancy(&self) -> bool {
        self.subscribers.lock().promise_vacancy()
    }

    /// Executes a broadcast of this node or another, and returns the response.
    pub fn respond(&self, broadcast: &Frame) -> Frame {
        let Frame::Array(requests) = broadcast else { return Frame::EMPTY };
        Frame::array(paced(requests).map(|request| match BroadcastRequest::decode(request) {
            Some(request) => request.execute(self),
            None => Frame::Nil,
        }))
    }
}

/// Returns the integers among `frames`. In the results of a broadcast, this skips the nil of a node
/// that does not know the request.
pub(crate) fn integers(frames: &[Frame]) -> impl Iterator<Item = i64> {
    frames.iter().filter_map(|frame| match frame {
        Frame::Integer(number) => Some(*number),
        _ => None,
    })
}

/// Returns the sum of all nodes' results for each request of a broadcast.
pub(crate) fn sums(results: &[Vec<Frame>]) -> Vec<Frame> {
    results.iter().map(|of_nodes| integers(of_nodes).fold(0, i64::saturating_add).into()).collect()
}

#[cfg(test)]
mod tests {
    use super::BroadcastRequest::*;
    use super::*;

    #[test]
    fn requests_keep_the_encoding_of_earlier_releases() {
        let name = &Bytes::from("a");
        let payload = &Bytes::from("b");
        for (request, encoded) in [
            (
                Publish { topic: Topic::Shard, channel: name, payload },
                array!["publish", 2_i64, "a", "b"],
            ),
            (
                CountReceivers { topic: Topic::Channel, channel: name },
                array!["publish", 0_i64, "a", Frame::Nil],
            ),
            (CountSubscribers { topic: Topic::Channel, name }, array!["numsub", 0_i64, "a"]),
            (ListSubscribed(Topic::Pattern), array!["channels", 1_i64]),
            (KeyIdleSeconds(name), array!["idle", "a"]),
            (KeyFrequency(name), array!["frequency", "a"]),
            (KeyUsage(name), array!["use", "a"]),
            (OfferUsers(name), array!["users", "a"]),
            (AppliedIndex(GroupId::ROOT), array!["applied"]),
            (AppliedIndex(GroupId::new(3).unwrap()), array!["applied", 3_i64]),
            (CountMonitors, array!["monitors"]),
            (RenewMonitorLease { duration_ms: 7 }, array!["monitor", 7_i64]),
            (ShowToMonitors(Cow::Owned(Frame::OK)), array!["show", Frame::OK]),
            (Pause { mode: PauseMode::Write, duration_ms: 7 }, array!["pause", 0_i64, 7_i64]),
            (Pause { mode: PauseMode::All, duration_ms: 7 }, array!["pause", 1_i64, 7_i64]),
            (Unpause, array!["unpause"]),
            (RepeatReply { digest: u64::MAX, node: 7 }, array!["repeat", -1_i64, 7_i64]),
        ] {
            assert_eq!(request.clone().encode(), encoded);
            assert_eq!(BroadcastRequest::decode(&encoded), Some(request));
        }
    }

    #[test]
    fn unknown_request_has_a_nil_result() {
        let shared = SharedState::new(Default::default(), None);
        let broadcast = array![array!["of a later release"], array!["applied"]];
        assert_eq!(shared.respond(&broadcast), array![Frame::Nil, 0_i64]);
    }
}
