//! The request and the response of the RPC `KV_POLL`, in protobuf.

use std::time::Duration;

use bytes::Bytes;
use squall_kvserver_core::command::Owner;
use squall_kvserver_core::store::Message;
use squall_kvserver_frontend::{KeyPage, KeyRequest, KeyStep, Notice, NoticePage};
use squall_resp::Frame;

use crate::node::replica::Figures;

/// How long a leader holds a poll without an event. The figures are that old at most.
pub(super) const HOLD: Duration = Duration::from_millis(500);
/// How long both sides wait for [`Mode::Confirm`].
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, prost::Message)]
pub(super) struct Poll {
    /// Identifies the run of the sender's process.
    #[prost(fixed64, tag = 1)]
    pub run: u64,
    /// The sender has the notices up to this entry.
    #[prost(uint64, tag = 2)]
    pub index: u64,
    /// Set while its clients track keys.
    #[prost(message, optional, tag = 3)]
    pub keys: Option<KeyCursor>,
    #[prost(enumeration = "Mode", tag = 4)]
    pub mode: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Mode {
    /// Respond at once.
    Now = 0,
    /// A leader responds with the next event.
    Hold = 1,
    /// A leader responds once it has applied all that was committed before the call.
    Confirm = 2,
    /// Respond at once and without events, which may be large.
    Ping = 3,
    /// As `Ping`. The sender has lost the leader, so the group must not stay quiesced.
    Search = 4,
}

/// The next key request that a node needs. The term names the leader that has numbered it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct KeyCursor {
    #[prost(uint64, tag = 1)]
    pub term: u64,
    #[prost(uint64, tag = 2)]
    pub position: u64,
}

/// A node without a replica responds with the first four fields only.
#[derive(prost::Message)]
pub(super) struct Response {
    #[prost(uint64, tag = 1)]
    pub term: u64,
    #[prost(uint64, optional, tag = 2)]
    pub leader: Option<u64>,
    #[prost(uint64, repeated, tag = 3)]
    pub members: Vec<u64>,
    /// The encoded partitions to which it has passed its keys.
    #[prost(bytes = "bytes", repeated, tag = 4)]
    pub children: Vec<Bytes>,
    #[prost(message, optional, tag = 5)]
    pub notices: Option<Notices>,
    /// Only the leader sets this field and `keys`.
    #[prost(message, optional, tag = 6)]
    pub figures: Option<Figures>,
    #[prost(message, optional, tag = 7)]
    pub keys: Option<Keys>,
    /// The leader has done what [`Mode::Confirm`] requests.
    #[prost(bool, tag = 8)]
    pub is_confirmed: bool,
}

#[derive(prost::Message)]
pub(super) struct Notices {
    #[prost(message, repeated, tag = 1)]
    notices: Vec<WireNotice>,
    #[prost(uint64, tag = 2)]
    last_index: u64,
    #[prost(bool, tag = 3)]
    has_gap: bool,
}

/// A wakeup if it has a token, and else a message.
#[derive(prost::Message)]
struct WireNotice {
    #[prost(uint64, tag = 1)]
    index: u64,
    #[prost(uint64, optional, tag = 2)]
    token: Option<u64>,
    #[prost(bool, tag = 3)]
    is_sharded: bool,
    #[prost(bytes = "bytes", tag = 4)]
    channel: Bytes,
    /// In a wakeup, the encoded reply if there is one.
    #[prost(bytes = "bytes", tag = 5)]
    payload: Bytes,
}

#[derive(prost::Message)]
pub(super) struct Keys {
    #[prost(uint64, tag = 1)]
    first: u64,
    #[prost(message, repeated, tag = 2)]
    requests: Vec<WireKeyRequest>,
}

#[derive(prost::Message)]
struct WireKeyRequest {
    #[prost(uint64, optional, tag = 1)]
    client: Option<u64>,
    #[prost(bool, tag = 2)]
    is_only_writer: bool,
    #[prost(message, repeated, tag = 3)]
    steps: Vec<WireKeyStep>,
}

/// Without a key, all keys have changed.
#[derive(prost::Message)]
struct WireKeyStep {
    #[prost(bytes = "vec", optional, tag = 1)]
    key: Option<Vec<u8>>,
    #[prost(bool, tag = 2)]
    is_read: bool,
    #[prost(bool, tag = 3)]
    is_expiry: bool,
}

impl From<NoticePage> for Notices {
    fn from(NoticePage { notices, last_index, has_gap }: NoticePage) -> Self {
        let to_wire = |(index, notice)| match notice {
            Notice::Message(Message { is_sharded, channel, payload }) => {
                WireNotice { index, token: None, is_sharded, channel, payload }
            }
            Notice::Wakeup { token, reply, .. } => {
                let mut encoded = Vec::new();
                reply.inspect(|reply: &Frame| reply.encode_lossless(&mut encoded));
                let (token, payload) = (Some(token), encoded.into());
                WireNotice { index, token, payload, ..WireNotice::default() }
            }
        };
        Self { notices: notices.into_iter().map(to_wire).collect(), last_index, has_gap }
    }
}

impl Notices {
    /// `owner` has requested them.
    pub fn into_page(self, owner: Owner) -> NoticePage {
        let from_wire = |WireNotice { index, token, is_sharded, channel, mut payload }| {
            let notice = match token {
                Some(token) => {
                    Notice::Wakeup { owner, token, reply: Frame::decode(&mut payload).ok() }
                }
                None => Notice::Message(Message { is_sharded, channel, payload }),
            };
            (index, notice)
        };
        let Self { notices, last_index, has_gap } = self;
        NoticePage { notices: notices.into_iter().map(from_wire).collect(), last_index, has_gap }
    }
}

impl From<KeyPage> for Keys {
    fn from(KeyPage { first, requests }: KeyPage) -> Self {
        let step = |step| match step {
            KeyStep::Read(key) => {
                WireKeyStep { key: Some(key.into()), is_read: true, is_expiry: false }
            }
            KeyStep::Changed { key, is_expiry } => {
                WireKeyStep { key: Some(key.into()), is_read: false, is_expiry }
            }
            KeyStep::ChangedAll => WireKeyStep::default(),
        };
        let request = |KeyRequest { client, is_only_writer, steps }| {
            let steps = steps.into_iter().map(step).collect();
            WireKeyRequest { client, is_only_writer, steps }
        };
        Self { first, requests: requests.into_iter().map(request).collect() }
    }
}

impl From<Keys> for KeyPage {
    fn from(Keys { first, requests }: Keys) -> Self {
        let step = |WireKeyStep { key, is_read, is_expiry }| match key.map(Bytes::from) {
            Some(key) if is_read => KeyStep::Read(key),
            Some(key) => KeyStep::Changed { key, is_expiry },
            None => KeyStep::ChangedAll,
        };
        let request = |WireKeyRequest { client, is_only_writer, steps }| {
            let steps = steps.into_iter().map(step).collect();
            KeyRequest { client, is_only_writer, steps }
        };
        Self { first, requests: requests.into_iter().map(request).collect() }
    }
}
