//! This node's copy of the state: the state machine behind Raft, and what its applier publishes.
//!
//! Nothing here sends to another node.

mod barriers;
mod checks;
mod contention;
mod cross_gauges;
mod figures;
mod gauges;
mod last_entries;
mod lock_queue;
mod node_gauges;
mod raft_adapter;
mod repair;
mod saving;
mod tier;
mod tier_gauges;
mod traces;

pub(super) use self::barriers::{Barrier, Barriers, WakeUp};
pub(super) use self::checks::PERIODIC_CHECK;
pub(super) use self::figures::Figures;
pub(super) use self::gauges::Gauges;
pub(super) use self::last_entries::{Excerpt, LastEntries};
pub(super) use self::lock_queue::Waited;
pub(super) use self::node_gauges::{GroupGauges, NodeGauges};
pub(super) use self::raft_adapter::{
    ColdRead, Outlets, Output, Parsed, Query, RaftGroup, ReplicatedMachine, Served, Unserved,
    stop_group, visit, visit_at,
};
pub(super) use self::repair::Repair;
pub(crate) use self::repair::is_diverged;
pub(super) use self::saving::SiteProgress;
pub(super) use self::tier::{
    Admitted, OtherReplicas, Room, SpillPlace, Tier, TierSlot, TierState, fetch_all,
};
pub(crate) use self::tier_gauges::TierGauges;
pub(super) use self::traces::{TraceReport, Traces};
