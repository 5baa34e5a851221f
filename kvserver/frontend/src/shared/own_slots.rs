//! Limits the subscribers of the cluster port to the node's part of a divided database, as in a
//! Redis Cluster: they get the keyspace events of its share, and the shard channels of its slots.

use squall_kvserver_core::store::hash::key_slot;

use super::SharedState;
use crate::OwnSlots;

impl SharedState {
    /// `slots` is `None` while database 0 is whole. Ends the subscriptions of slots that have
    /// moved.
    pub fn follow_slots(&self, slots: Option<OwnSlots>) {
        let mut subscribers = self.subscribers.lock();
        if let Some(slots) = &slots {
            subscribers.end_shard_channels(|channel| !slots.routes(key_slot(channel) as u16));
        }
        subscribers.own_slots = slots;
    }
}

/// How a subscription names a channel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Named {
    Exactly,
    ByPattern,
}

/// Whether a message of the log is a keyspace event that another primary sends.
pub(super) fn is_foreign_event(
    own: &OwnSlots,
    channel: &[u8],
    payload: &[u8],
    named: Named,
) -> bool {
    if channel.starts_with(b"__keyevent@0__:") {
        return !own.shares(key_slot(payload) as u16);
    }
    channel.strip_prefix(b"__keyspace@0__:").is_some_and(|key| {
        let slot = key_slot(key) as u16;
        // A client that follows one key may subscribe only at that key's primary.
        !(own.shares(slot) || (named == Named::Exactly && own.routes(slot)))
    })
}
