//! The gauges of all groups that a node knows. The gauges of a group that has split count no keys.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use squall_api::partitions::{GROUPS_MAX, GroupId};
use squall_client::latency::Latencies;

use super::cross_gauges::CrossGauges;
use super::gauges::Gauges;
use super::tier_gauges::TierGauges;

pub(crate) struct NodeGauges {
    by_group: [OnceLock<Box<GroupGauges>>; GROUPS_MAX],
    /// Above the number of each group that has gauges.
    end: AtomicUsize,
    pub tiers: Arc<TierGauges>,
    pub cross: CrossGauges,
}

/// The gauges of one group. They outlast the node's replica of the group.
#[derive(Default)]
pub(crate) struct GroupGauges {
    /// The gauges of the node's latest replica.
    pub own: Arc<Gauges>,
    /// The figures of the leader.
    pub mirror: Gauges,
    /// No replica of this node serves, so `mirror` counts.
    pub is_remote: AtomicBool,
    /// The latencies of the writes that this node has led.
    pub latencies: Arc<Latencies>,
    /// What the replicas that were deleted had counted.
    pub past_log_syncs: AtomicU64,
    pub past_scrubs: AtomicU64,
    pub past_damaged_files: AtomicU64,
    /// A bit for each group that has no replica on the fullest node of this one.
    not_colocated: [AtomicU64; GROUPS_MAX / u64::BITS as usize],
}

impl GroupGauges {
    #[inline]
    pub fn current(&self) -> &Gauges {
        if self.is_remote.load(Relaxed) { &self.mirror } else { &self.own }
    }

    /// Whether `other` competes with this group for `memory_bytes_max`.
    #[inline]
    pub fn is_colocated(&self, other: GroupId) -> bool {
        let (word, bit) = (other.index() / u64::BITS as usize, other.index() % u64::BITS as usize);
        self.not_colocated[word].load(Relaxed) >> bit & 1 == 0
    }

    /// Has all groups count as colocated with this one, except these.
    pub fn set_not_colocated(&self, not_colocated: impl Iterator<Item = GroupId>) {
        let bits = not_colocated.fold(0_u128, |bits, group| bits | 1 << group.index());
        for (word, shift) in self.not_colocated.iter().zip([0, u64::BITS]) {
            word.store((bits >> shift) as u64, Relaxed);
        }
    }
}

impl Default for NodeGauges {
    fn default() -> Self {
        Self {
            by_group: std::array::from_fn(|_| OnceLock::new()),
            end: AtomicUsize::new(0),
            tiers: Arc::default(),
            cross: CrossGauges::default(),
        }
    }
}

impl NodeGauges {
    #[inline]
    pub fn of(&self, group: GroupId) -> &GroupGauges {
        self.by_group[group.index()].get_or_init(|| {
            self.end.fetch_max(group.index() + 1, Relaxed);
            Box::default()
        })
    }

    fn all(&self) -> impl Iterator<Item = (GroupId, &GroupGauges)> {
        let numbered = (0..).zip(&self.by_group[..self.end.load(Relaxed)]);
        numbered.filter_map(|(number, gauges)| Some((GroupId::new(number)?, &**gauges.get()?)))
    }

    /// Returns the current gauges of each group.
    pub fn iter(&self) -> impl Iterator<Item = &Gauges> {
        self.all().map(|(_, gauges)| gauges.current())
    }

    /// Returns the current gauges of the other groups that have keys.
    #[inline]
    pub fn except(&self, own: GroupId) -> impl Iterator<Item = (GroupId, &Gauges)> {
        let others = self.all().filter(move |(group, _)| *group != own);
        let with_keys = others.filter(|(_, gauges)| !gauges.own.has_children.load(Relaxed));
        with_keys.map(|(group, gauges)| (group, gauges.current()))
    }
}
