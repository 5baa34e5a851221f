//! The requests to a node, and its responses, as specified in `rpc/proto/kv.proto`.

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Command {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub args: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ExecuteRequest {
    #[prost(bytes = "bytes", tag = 1)]
    pub client_id: Bytes,
    #[prost(uint64, tag = 2)]
    pub seq: u64,
    #[prost(message, repeated, tag = 3)]
    pub commands: Vec<Command>,
    #[prost(bool, tag = 4)]
    pub read_only: bool,
    #[prost(bool, tag = 5)]
    pub forwarded: bool,
    #[prost(uint32, tag = 6)]
    pub deadline_ms: u32,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct BatchRequest {
    #[prost(bytes = "bytes", tag = 1)]
    pub client_id: Bytes,
    #[prost(uint64, tag = 2)]
    pub seq: u64,
    #[prost(bytes = "bytes", tag = 3)]
    pub batch: Bytes,
    #[prost(bool, tag = 4)]
    pub read_only: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
#[doc(hidden)]
pub struct BundleRequest {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub requests: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
#[doc(hidden)]
pub struct BundleResponse {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub responses: Vec<Bytes>,
    #[prost(uint64, repeated, tag = 2)]
    pub held: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct ReadIndexRequest {}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct ReadIndexResponse {
    #[prost(uint64, tag = 1)]
    pub index: u64,
    #[prost(uint64, tag = 2)]
    pub now_ms: u64,
    #[prost(message, optional, tag = 3)]
    pub error: Option<ExecuteError>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct MembersRequest {
    #[prost(enumeration = "members_request::Action", tag = 1)]
    pub action: i32,
    #[prost(uint64, tag = 2)]
    pub node_id: u64,
    #[prost(message, optional, tag = 3)]
    pub address: Option<NodeAddress>,
    #[prost(uint64, tag = 4)]
    pub incarnation: u64,
}

pub mod members_request {
    enumeration!(Action {
        List = 0 as "LIST",
        Add = 1 as "ADD",
        Promote = 2 as "PROMOTE",
        Remove = 3 as "REMOVE",
        Transfer = 4 as "TRANSFER",
    });
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct NodeAddress {
    #[prost(string, tag = 1)]
    pub ip: String,
    #[prost(uint32, tag = 2)]
    pub rpc_port: u32,
    #[prost(uint32, tag = 3)]
    pub redis_port: u32,
    #[prost(uint32, tag = 4)]
    pub admin_port: u32,
    #[prost(string, tag = 5)]
    pub host: String,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Member {
    #[prost(uint64, tag = 1)]
    pub node_id: u64,
    #[prost(string, tag = 2)]
    pub part: String,
    #[prost(uint64, tag = 3)]
    pub incarnation: u64,
    #[prost(message, optional, tag = 4)]
    pub address: Option<NodeAddress>,
    #[prost(uint64, tag = 5)]
    pub matched: u64,
    #[prost(bool, tag = 6)]
    pub recently_active: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct MembersResponse {
    #[prost(message, repeated, tag = 1)]
    pub members: Vec<Member>,
    #[prost(uint64, tag = 2)]
    pub leader_id: u64,
    #[prost(uint64, tag = 3)]
    pub last_index: u64,
    #[prost(message, optional, tag = 4)]
    pub error: Option<MembersError>,
    #[prost(uint64, tag = 5)]
    pub incarnation: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct MembersError {
    #[prost(enumeration = "members_error::Kind", tag = 1)]
    pub kind: i32,
    #[prost(string, tag = 2)]
    pub message: String,
}

pub mod members_error {
    enumeration!(Kind {
        Unspecified = 0 as "UNSPECIFIED",
        NotLeader = 1 as "NOT_LEADER",
        Refused = 2 as "REFUSED",
        Indefinite = 3 as "INDEFINITE",
        NotNow = 4 as "NOT_NOW",
    });
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct CompactRequest {}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct CompactResponse {
    #[prost(uint64, tag = 1)]
    pub snapshot_index: u64,
    #[prost(uint64, tag = 2)]
    pub snapshot_bytes: u64,
    #[prost(uint64, tag = 3)]
    pub log_bytes_before: u64,
    #[prost(uint64, tag = 4)]
    pub log_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct BackupRequest {
    #[prost(uint64, tag = 1)]
    pub backup_id: u64,
    #[prost(uint64, tag = 2)]
    pub offset: u64,
    #[prost(bool, tag = 3)]
    pub any_node: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct BackupResponse {
    #[prost(uint64, tag = 1)]
    pub backup_id: u64,
    #[prost(uint64, tag = 2)]
    pub index: u64,
    #[prost(uint64, tag = 3)]
    pub total_bytes: u64,
    #[prost(bytes = "bytes", tag = 4)]
    pub data: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
#[doc(hidden)]
pub struct CommittedRequest {
    #[prost(uint64, optional, tag = 1)]
    pub after: Option<u64>,
    #[prost(uint64, tag = 2)]
    pub offset: u64,
    #[prost(bool, tag = 3)]
    pub confirm: bool,
    #[prost(uint64, optional, tag = 4)]
    pub stored: Option<u64>,
    #[prost(uint64, tag = 5)]
    pub archive: u64,
    #[prost(bool, tag = 6)]
    pub knows_splits: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
#[doc(hidden)]
pub struct CommittedResponse {
    #[prost(bytes = "bytes", tag = 1)]
    pub cluster_id: Bytes,
    #[prost(bool, tag = 2)]
    pub leads: bool,
    #[prost(uint64, tag = 3)]
    pub committed: u64,
    #[prost(uint64, optional, tag = 4)]
    pub confirmed: Option<u64>,
    #[prost(bool, tag = 5)]
    pub is_compacted: bool,
    #[prost(uint64, tag = 6)]
    pub previous: u64,
    #[prost(uint64, tag = 7)]
    pub last: u64,
    #[prost(uint64, tag = 8)]
    pub fingerprint: u64,
    #[prost(uint64, tag = 9)]
    pub until_ms: u64,
    #[prost(sint64, tag = 10)]
    pub skew_ms: i64,
    #[prost(bytes = "bytes", tag = 11)]
    pub records: Bytes,
    #[prost(uint64, tag = 12)]
    pub total_bytes: u64,
    #[prost(uint64, repeated, tag = 13)]
    pub incarnations: Vec<u64>,
    #[prost(bytes = "bytes", tag = 14)]
    pub seals: Bytes,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct ExecuteResponse {
    #[prost(bytes = "bytes", repeated, tag = 1)]
    pub replies: Vec<Bytes>,
    #[prost(message, optional, tag = 2)]
    pub error: Option<ExecuteError>,
    #[prost(uint32, repeated, tag = 3)]
    pub stage_us: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct ExecuteError {
    #[prost(enumeration = "execute_error::Kind", tag = 1)]
    pub kind: i32,
    #[prost(string, tag = 2)]
    pub message: String,
    #[prost(uint64, tag = 3)]
    pub leader_id: u64,
}

pub mod execute_error {
    enumeration!(Kind {
        Unspecified = 0 as "UNSPECIFIED",
        NotLeader = 1 as "NOT_LEADER",
        NoLeader = 2 as "NO_LEADER",
        Indefinite = 3 as "INDEFINITE",
        Overloaded = 4 as "OVERLOADED",
        SessionExpired = 5 as "SESSION_EXPIRED",
        BadRequest = 6 as "BAD_REQUEST",
        OutOfMemory = 7 as "OUT_OF_MEMORY",
        DiskFull = 8 as "DISK_FULL",
    });
}
