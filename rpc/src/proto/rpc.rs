//! The messages of the connection itself, as specified in `rpc/proto/rpc.proto`.

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Hello {
    #[prost(bytes = "bytes", tag = 1)]
    pub cluster_id: Bytes,
    #[prost(uint64, tag = 2)]
    pub node_id: u64,
    #[prost(uint32, tag = 3)]
    pub protocol_version: u32,
    #[prost(uint32, tag = 4)]
    pub protocol_version_min: u32,
    #[prost(uint32, tag = 5)]
    pub idle_timeout_ms: u32,
    #[prost(uint32, tag = 6)]
    pub feature_level: u32,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Goaway {
    #[prost(enumeration = "goaway::Code", tag = 1)]
    pub code: i32,
    #[prost(string, tag = 2)]
    pub message: String,
}

pub mod goaway {
    enumeration!(Code {
        Unspecified = 0 as "UNSPECIFIED",
        ShuttingDown = 1 as "SHUTTING_DOWN",
        WrongCluster = 2 as "WRONG_CLUSTER",
        WrongNode = 3 as "WRONG_NODE",
        IncompatibleVersion = 4 as "INCOMPATIBLE_VERSION",
        BadHello = 5 as "BAD_HELLO",
        TooManyConnections = 6 as "TOO_MANY_CONNECTIONS",
        NotAdmitted = 7 as "NOT_ADMITTED",
    });
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Status {
    #[prost(enumeration = "status::Code", tag = 1)]
    pub code: i32,
    #[prost(string, tag = 2)]
    pub message: String,
}

pub mod status {
    enumeration!(Code {
        Unspecified = 0 as "UNSPECIFIED",
        BadRequest = 1 as "BAD_REQUEST",
        Unimplemented = 2 as "UNIMPLEMENTED",
        Overloaded = 3 as "OVERLOADED",
        ShuttingDown = 4 as "SHUTTING_DOWN",
        Expired = 5 as "EXPIRED",
        Failed = 6 as "FAILED",
    });
}
