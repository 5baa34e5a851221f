//! Which partition has each key, as far as this node knows. A store that was never split has one
//! partition: the root group.

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Batch, Call, Footprint};

use crate::change_feed::SlotRange;

/// A group, as one version of a node's routes has chosen it. A split makes a route stale, which the
/// group reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub group: GroupId,
    pub version: usize,
}

impl Route {
    /// The route of every key before the first split.
    pub const UNSPLIT: Self = Self { group: GroupId::ROOT, version: 0 };
}

/// Which calls of a pipeline run next, and where.
#[derive(Debug, PartialEq, Eq)]
pub enum Division {
    /// All of them, as one batch. A lone call that may need several partitions has no route.
    Whole(Option<Route>),
    /// These, in parallel. Invariant: the first one begins with the first call.
    Parts(Vec<Selected>),
}

/// The calls of a pipeline that form one batch.
#[derive(Debug, PartialEq, Eq)]
pub struct Selected {
    /// `None` for a call that may need several partitions, such as `KEYS`. It runs alone.
    pub route: Option<Route>,
    /// Ascending.
    pub positions: Vec<usize>,
}

pub trait Routing: Send + Sync {
    /// Whether the store has several partitions.
    fn is_split(&self) -> bool;

    /// Divides a pipeline, which has at least one call.
    fn divide(&self, database: u8, calls: &[Call]) -> Division;

    /// Returns the partition that runs a call; `None` for one that may need several.
    fn group_of(&self, database: u8, call: &Call) -> Option<GroupId>;

    /// Returns the footprint of a batch whose calls must run as one, if that has several slots of a
    /// divided database or several partitions.
    fn crossing(&self, _batch: &Batch) -> Option<Footprint> {
        None
    }

    /// Whether a script of this call is known to leave the partition of its declared keys.
    fn has_strayed(&self, _call: &Call) -> bool {
        false
    }

    /// Returns the groups that have keys.
    fn groups(&self) -> Vec<GroupId>;

    /// Returns those of [`Self::groups`] that have had no leader for longer than an election.
    fn lost_groups(&self) -> Vec<GroupId>;

    /// Returns the partitions of a database, in the order of their slots.
    fn slot_ranges(&self, database: u8) -> Vec<(SlotRange, GroupId)>;

    /// Whether this node leads the partition that has a key of database 0.
    fn leads_key(&self, key: &[u8]) -> bool;
}

impl dyn Routing {
    /// Whether a database has several partitions.
    pub fn is_divided(&self, database: u8) -> bool {
        self.is_split() && self.slot_ranges(database).len() > 1
    }

    /// As [`Routing::slot_ranges`], without the [lost groups](Routing::lost_groups).
    pub fn served_ranges(&self, database: u8) -> Vec<(SlotRange, GroupId)> {
        let (mut ranges, lost) = (self.slot_ranges(database), self.lost_groups());
        ranges.retain(|(_, group)| !lost.contains(group));
        ranges
    }
}
