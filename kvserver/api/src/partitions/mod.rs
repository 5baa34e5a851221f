//! How a store is divided among Raft groups; see `docs/partitions.md`.
//!
//! Group 0, the *root*, has all keys until the first split. From then on it has only the map and
//! the shared state, and each key belongs to one *partition*.

mod compat;
mod layout;
mod map;
mod overview;
mod recovery;
mod redundancy;
mod report;
mod scope;
mod seal;
mod settings;
mod slot;
mod survey;
mod views;

pub use self::compat::{Seat, SeatState, SeatView, incarnation_of_seat};
pub use self::layout::{
    Assignment, AssignmentState, Layout, NodeRecord, RACK_BYTES_MAX, REPLICAS_MAX, Rebuild,
    WEIGHT_DEFAULT, WEIGHT_MAX, check_place_name, incarnation_of_assignment,
};
pub use self::map::{PartitionMap, PlanError, Split, Stage};
pub use self::overview::{
    AssignmentView, NodeState, NodeView, Operation, OperationResponse, Overview, PartitionView,
    Preview, StepKind, StepView, Transfer,
};
pub use self::recovery::{
    GENERATION_SHIFT, LogEnd, LogEnds, LogNeed, LogNeeds, RecoveryRequest, Rewind, Takeover,
};
pub use self::redundancy::{CAUGHT_UP_ENTRIES_MAX, Redundancy};
pub use self::report::{
    ContendedKey, Crossings, DatabaseSize, NodeReport, PartitionsRequest, ReplicaReport,
    SplitRequest, SplitResponse, StrandedLock,
};
pub use self::scope::{DatabaseSet, GroupId, Partition, Scope};
pub use self::seal::SealPoint;
pub use self::settings::{
    PARTITION_BYTES_MIN, Setting, SettingValues, SettingView, value_of_files,
};
pub use self::slot::{hash_tag, key_slot};
pub use self::survey::Survey;
pub use self::views::{VIEWS_IDLE_SECONDS_MAX, ViewsRequest, ViewsStep, WrittenView};

/// The number of slots of a database, as in Redis Cluster.
pub const SLOTS: u16 = 16384;
/// The number of databases, as in Redis.
pub const DATABASES: u8 = 16;
/// The most partitions of a cluster.
pub const PARTITIONS_MAX: usize = 64;
/// Above every group's number. A split has at least two children, and no number is reused.
pub const GROUPS_MAX: usize = 2 * PARTITIONS_MAX;
