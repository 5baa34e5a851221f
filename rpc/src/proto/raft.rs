//! The messages between the members of a Raft group, as specified in `rpc/proto/raft.proto`.

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Entry {
    #[prost(uint64, tag = 1)]
    pub index: u64,
    #[prost(uint64, tag = 2)]
    pub term: u64,
    #[prost(enumeration = "EntryKind", tag = 3)]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = 4)]
    pub data: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct SnapshotMeta {
    #[prost(uint64, tag = 1)]
    pub index: u64,
    #[prost(uint64, tag = 2)]
    pub term: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct MessageBatch {
    #[prost(uint64, tag = 1)]
    pub group: u64,
    #[prost(message, repeated, tag = 2)]
    pub messages: Vec<Message>,
    #[prost(bool, tag = 3)]
    pub disk_full: bool,
    #[prost(bytes = "bytes", tag = 4)]
    pub sender_address: Bytes,
    #[prost(uint64, tag = 5)]
    pub wall_ms: u64,
    #[prost(uint64, tag = 6)]
    pub log_time_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(uint64, tag = 1)]
    pub from: u64,
    #[prost(uint64, tag = 2)]
    pub to: u64,
    #[prost(uint64, tag = 3)]
    pub term: u64,
    #[prost(uint64, tag = 16)]
    pub incarnation: u64,
    #[prost(oneof = "message::Body", tags = "4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15")]
    pub body: Option<message::Body>,
}

pub mod message {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Body {
        #[prost(message, tag = 4)]
        PreVote(super::VoteRequest),
        #[prost(message, tag = 5)]
        PreVoteReply(super::VoteReply),
        #[prost(message, tag = 6)]
        Vote(super::VoteRequest),
        #[prost(message, tag = 7)]
        VoteReply(super::VoteReply),
        #[prost(message, tag = 8)]
        Append(super::Append),
        #[prost(message, tag = 9)]
        AppendAccepted(super::AppendAccepted),
        #[prost(message, tag = 10)]
        AppendRejected(super::AppendRejected),
        #[prost(message, tag = 11)]
        Heartbeat(super::Heartbeat),
        #[prost(message, tag = 12)]
        HeartbeatReply(super::HeartbeatReply),
        #[prost(message, tag = 13)]
        InstallSnapshot(super::SnapshotMeta),
        #[prost(message, tag = 14)]
        TimeoutNow(super::TimeoutNow),
        #[prost(message, tag = 15)]
        Refused(super::Refused),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct VoteRequest {
    #[prost(uint64, tag = 1)]
    pub last_index: u64,
    #[prost(uint64, tag = 2)]
    pub last_term: u64,
    #[prost(bool, tag = 3)]
    pub transfer: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct VoteReply {
    #[prost(bool, tag = 1)]
    pub granted: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Append {
    #[prost(uint64, tag = 1)]
    pub prev_index: u64,
    #[prost(uint64, tag = 2)]
    pub prev_term: u64,
    #[prost(message, repeated, tag = 3)]
    pub entries: Vec<Entry>,
    #[prost(uint64, tag = 4)]
    pub commit: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct AppendAccepted {
    #[prost(uint64, tag = 1)]
    pub matched: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct AppendRejected {
    #[prost(uint64, tag = 1)]
    pub rejected: u64,
    #[prost(uint64, tag = 2)]
    pub hint_index: u64,
    #[prost(uint64, tag = 3)]
    pub hint_term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Heartbeat {
    #[prost(uint64, tag = 1)]
    pub commit: u64,
    #[prost(uint64, tag = 2)]
    pub context: u64,
    #[prost(uint32, tag = 3)]
    pub quiesce_ticks: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct HeartbeatReply {
    #[prost(uint64, tag = 1)]
    pub context: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct TimeoutNow {}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Refused {
    #[prost(uint64, tag = 1)]
    pub members_index: u64,
    #[prost(bool, tag = 2)]
    pub id_is_taken: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct SnapshotChunkRequest {
    #[prost(uint64, tag = 1)]
    pub group: u64,
    #[prost(uint64, tag = 2)]
    pub from: u64,
    #[prost(uint64, tag = 3)]
    pub term: u64,
    #[prost(message, optional, tag = 4)]
    pub meta: Option<SnapshotMeta>,
    #[prost(uint64, tag = 5)]
    pub total_bytes: u64,
    #[prost(uint64, tag = 6)]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = 7)]
    pub data: Bytes,
    #[prost(uint32, tag = 8)]
    pub data_crc: u32,
    #[prost(bool, tag = 9)]
    pub done: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct SnapshotChunkResponse {
    #[prost(uint64, tag = 1)]
    pub term: u64,
    #[prost(uint64, tag = 2)]
    pub next_offset: u64,
    #[prost(bool, tag = 3)]
    pub accepted: bool,
}

enumeration!(EntryKind {
    Command = 0 as "COMMAND",
    Noop = 1 as "NOOP",
    Members = 2 as "MEMBERS",
});
