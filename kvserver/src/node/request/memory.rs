//! Compares the store's size with its two limits.
//!
//! `memory_bytes_max` is in the node's configuration. `maxmemory` is a replicated setting, and
//! also counts a fixed overhead, as Redis's `used_memory` does. For both, 0 means no limit.
//!
//! `maxmemory` applies to the sum of all partitions, and `memory_bytes_max` to the partitions of
//! one node. So a partition is full if any node with a replica of it is.

use std::num::NonZeroU64;
use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_kvserver_core::store::{Eviction, EvictionOrder};
use squall_kvserver_frontend::StoreStats;

use crate::node::context::NodeContext;
use crate::node::replica::Gauges;
use crate::node::shared::Shared;

/// The writes in progress may pass a limit by this fraction of it. Without that, a full cache would
/// take one write at a time.
const TOLERANCE_DIVISOR: u64 = 16;

/// The partitions that share a limit with this one.
#[derive(Clone, Copy)]
enum Among {
    /// The partitions on this partition's fullest node.
    Colocated,
    All,
}

pub(crate) struct MemoryLimits {
    group: GroupId,
    gauges: Arc<Gauges>,
    node: Arc<NodeContext>,
    /// `memory_bytes_max`.
    configured_bytes_max: u64,
}

impl MemoryLimits {
    pub fn new(shared: &Shared, configured_bytes_max: u64) -> Self {
        let (gauges, node) = (shared.gauges.clone(), shared.node.clone());
        Self { group: shared.partition.group, gauges, node, configured_bytes_max }
    }

    /// Returns the gauges of the other partitions.
    #[inline]
    fn others(&self, among: Among) -> impl Iterator<Item = (GroupId, &Gauges)> {
        let own = self.node.gauges.of(self.group);
        let counts = move |group| matches!(among, Among::All) || own.is_colocated(group);
        self.node.gauges.except(self.group).filter(move |(group, _)| counts(*group))
    }

    #[inline]
    fn counted_bytes(&self, among: Among) -> u64 {
        let others = self.others(among).map(|(_, gauges)| gauges.store_bytes());
        self.gauges.counted_bytes() + others.sum::<u64>()
    }

    /// Returns this partition, and those that share the limit which is exceeded most.
    pub fn sharers(&self) -> impl Iterator<Item = (GroupId, &Gauges)> {
        let is_own_limit = self.excess_over_configured() > self.excess_over_maxmemory();
        let others = self.others(if is_own_limit { Among::Colocated } else { Among::All });
        std::iter::once((self.group, &*self.gauges)).chain(others)
    }

    #[inline]
    pub fn is_limited(&self) -> bool {
        self.configured_bytes_max > 0 || self.gauges.maxmemory_bytes() > 0
    }

    /// Returns how much this partition may admit before it knows the effect: its part of the room
    /// that is left, and of the tolerance beyond the limit. It is at most the credit.
    pub fn allowance_bytes(&self) -> u64 {
        let allowance = |(limit, among): (u64, Among)| {
            let room = limit.saturating_sub(self.counted_bytes(among));
            room.saturating_add(limit / TOLERANCE_DIVISOR) / (1 + self.others(among).count() as u64)
        };
        self.limits().map(allowance).chain(self.credit_bytes()).min().unwrap_or(u64::MAX)
    }

    /// Returns this partition's part of the tolerance; `None` if no other shares a limit with it.
    pub fn credit_bytes(&self) -> Option<u64> {
        let part = |(limit, among): (u64, Among)| {
            let others = self.others(among).count() as u64;
            (others > 0).then(|| limit / TOLERANCE_DIVISOR / (1 + others))
        };
        self.limits().filter_map(part).min()
    }

    /// Returns the other partitions that share any limit with this one.
    pub fn rivals(&self) -> impl Iterator<Item = GroupId> {
        let among = if self.gauges.maxmemory_bytes() > 0 { Among::All } else { Among::Colocated };
        self.others(among).map(|(group, _)| group)
    }

    /// Returns the limits that are set.
    fn limits(&self) -> impl Iterator<Item = (u64, Among)> {
        let limits = [
            (self.configured_bytes_max, Among::Colocated),
            (self.gauges.maxmemory_bytes(), Among::All),
        ];
        limits.into_iter().filter(|(limit, _)| *limit > 0)
    }

    /// Returns by how much the store may pass the lower of its limits for a while.
    pub fn tolerance_bytes(&self) -> u64 {
        self.lower_limit_bytes().unwrap_or(0) / TOLERANCE_DIVISOR
    }

    pub fn configured_bytes_max(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.configured_bytes_max)
    }

    /// Returns why the store is full, if it is.
    pub fn refusal(&self) -> Option<String> {
        if self.excess_over_configured() > 0 {
            let bytes = self.counted_bytes(Among::Colocated);
            let bytes_max = self.configured_bytes_max;
            Some(format!(
                "the store has {bytes} bytes, the limit is {bytes_max} (memory_bytes_max): delete \
                 keys, or raise it on every node"
            ))
        } else if self.excess_over_maxmemory() > 0 {
            Some("command not allowed when used memory > 'maxmemory'.".into())
        } else {
            None
        }
    }

    /// Returns by how much the store exceeds the lower of its limits.
    pub fn excess_bytes(&self) -> u64 {
        self.excess_over_configured().max(self.excess_over_maxmemory())
    }

    /// Returns the store size from which writes fail; `None` without a limit, or with eviction.
    pub fn refusal_bytes_min(&self) -> Option<u64> {
        self.lower_limit_bytes().filter(|_| self.eviction_order().is_none())
    }

    fn lower_limit_bytes(&self) -> Option<u64> {
        self.limits().map(|(limit, _)| limit).min()
    }

    /// Returns the order in which a full store evicts keys; `None` if it refuses writes instead.
    pub fn eviction_order(&self) -> Option<EvictionOrder> {
        self.eviction_policy().map(|policy| policy.order)
    }

    pub fn eviction_policy(&self) -> Option<Eviction> {
        self.gauges.store_stats().settings.eviction()
    }

    #[inline]
    fn excess_over_configured(&self) -> u64 {
        excess(|| self.counted_bytes(Among::Colocated), self.configured_bytes_max)
    }

    #[inline]
    fn excess_over_maxmemory(&self) -> u64 {
        let bytes = || self.counted_bytes(Among::All) + StoreStats::OVERHEAD_BYTES;
        excess(bytes, self.gauges.maxmemory_bytes())
    }
}

#[inline]
fn excess(bytes: impl FnOnce() -> u64, limit: u64) -> u64 {
    if limit == 0 { 0 } else { bytes().saturating_sub(limit) }
}
