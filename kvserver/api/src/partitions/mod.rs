//! How a store is divided among Raft groups; see `docs/partitions.md`.
//!
//! Group 0, the *root*, has all keys until the first split. From then on it has only the map and
//! the shared state, and each key belongs to one *partition*.

mod layout;
mod map;
mod overview;
mod report;
mod scope;
mod seal;
mod slot;
mod survey;

pub use self::layout::{
    Layout, NodeRecord, RACK_BYTES_MAX, REPLICAS_MAX, Seat, SeatState, WEIGHT_DEFAULT, WEIGHT_MAX,
    incarnation_of_seat,
};
pub use self::map::{PartitionMap, PlanError, Split, Stage};
pub use self::overview::{
    NodeState, NodeView, Operation, OperationResponse, Overview, PartitionView, SeatView, StepKind,
    StepView, Transfer,
};
pub use self::report::{
    Crossings, DatabaseSize, NodeReport, PartitionsRequest, ReplicaReport, SplitRequest,
    SplitResponse,
};
pub use self::scope::{DatabaseSet, GroupId, Partition, Scope};
pub use self::seal::SealPoint;
pub use self::slot::{hash_tag, key_slot};
pub use self::survey::Survey;

/// The number of slots of a database, as in Redis Cluster.
pub const SLOTS: u16 = 16384;
/// The number of databases, as in Redis.
pub const DATABASES: u8 = 16;
/// The most partitions of a cluster.
pub const PARTITIONS_MAX: usize = 64;
/// Above every group's number. A split has at least two children, and no number is reused.
pub const GROUPS_MAX: usize = 2 * PARTITIONS_MAX;
