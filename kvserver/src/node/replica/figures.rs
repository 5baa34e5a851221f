//! The part of a partition's gauges that a node without a replica needs: for `INFO`, the limits on
//! memory, the clock and the archive. The leader sends it with each response to a poll.

use bytes::Bytes;

#[derive(prost::Message)]
pub(crate) struct Figures {
    #[prost(uint64, tag = 1)]
    pub(super) keys: u64,
    #[prost(uint64, tag = 2)]
    pub(super) expiring_keys: u64,
    #[prost(uint64, tag = 3)]
    pub(super) bytes: u64,
    #[prost(uint64, tag = 4)]
    pub(super) revision: u64,
    #[prost(uint64, tag = 5)]
    pub(super) log_time_ms: u64,
    #[prost(uint32, tag = 6)]
    pub(super) level: u32,
    /// The lines of `INFO keyspace`, at time 0.
    #[prost(string, tag = 7)]
    pub(super) keyspace: String,
    /// The names of users. `user_bytes` has the memory of each, in the same order.
    #[prost(bytes = "bytes", repeated, tag = 8)]
    pub(super) users: Vec<Bytes>,
    #[prost(uint64, repeated, tag = 9)]
    pub(super) user_bytes: Vec<u64>,
    /// Both encoded, as in the placement.
    #[prost(bytes = "vec", tag = 10)]
    pub(super) partition: Vec<u8>,
    #[prost(bytes = "vec", tag = 11)]
    pub(super) seals: Vec<u8>,
    #[prost(uint64, tag = 12)]
    pub(super) expired_keys: u64,
    #[prost(uint64, tag = 13)]
    pub(super) evicted_keys: u64,
}
