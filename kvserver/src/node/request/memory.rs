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
use squall_kvserver_core::store::EvictionOrder;
use squall_kvserver_frontend::StoreStats;

use crate::node::replica::{Gauges, NodeGauges};
use crate::node::shared::Shared;

/// The partitions that share a limit with this one.
#[derive(Clone, Copy)]
enum Among {
    /// The partitions on this partition's fullest node.
    Neighbours,
    All,
}

pub(crate) struct MemoryLimits {
    group: GroupId,
    gauges: Arc<Gauges>,
    node_gauges: Arc<NodeGauges>,
    /// `memory_bytes_max`.
    configured_bytes_max: u64,
}

impl MemoryLimits {
    pub fn new(shared: &Shared, configured_bytes_max: u64) -> Self {
        let (gauges, node_gauges) = (shared.gauges.clone(), shared.node_gauges.clone());
        Self { group: shared.partition.group, gauges, node_gauges, configured_bytes_max }
    }

    /// Returns the gauges of the other partitions.
    #[inline]
    fn others(&self, among: Among) -> impl Iterator<Item = &Gauges> {
        let own = self.node_gauges.of(self.group);
        let counts = move |group| matches!(among, Among::All) || own.is_neighbour(group);
        let others = self.node_gauges.except(self.group);
        others.filter_map(move |(group, gauges)| counts(group).then_some(gauges))
    }

    #[inline]
    fn counted_bytes(&self, among: Among) -> u64 {
        self.gauges.counted_bytes() + self.others(among).map(Gauges::store_bytes).sum::<u64>()
    }

    /// Returns the partitions that share the limit which is exceeded most.
    fn sharers(&self) -> impl Iterator<Item = &Gauges> {
        let is_own_limit = self.excess_over_configured() > self.excess_over_maxmemory();
        self.others(if is_own_limit { Among::Neighbours } else { Among::All })
    }

    /// Whether another partition has keys that the policy lets go.
    pub fn has_victims_elsewhere(&self) -> bool {
        self.sharers().any(|gauges| self.evictable_bytes(gauges) > 0)
    }

    /// Returns the part of `excess_bytes` that this partition must free: its share of the keys
    /// that the policy lets go.
    pub fn own_share(&self, excess_bytes: u64) -> u64 {
        let own = u128::from(self.evictable_bytes(&self.gauges));
        let others = self.sharers().map(|gauges| self.evictable_bytes(gauges));
        let all = own + u128::from(others.sum::<u64>());
        (u128::from(excess_bytes) * own).div_ceil(all.max(1)) as u64
    }

    /// Estimates it by the number of keys, where only those with an expiry may go.
    fn evictable_bytes(&self, gauges: &Gauges) -> u64 {
        let stats = gauges.stats();
        match self.gauges.store_stats().settings.eviction() {
            Some(policy) if policy.is_volatile => {
                stats.store_bytes / stats.keys.max(1) * stats.expiring_keys
            }
            Some(_) => stats.store_bytes,
            None => 0,
        }
    }

    pub fn configured_bytes_max(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.configured_bytes_max)
    }

    /// Returns why the store is full, if it is.
    pub fn refusal(&self) -> Option<String> {
        if self.excess_over_configured() > 0 {
            let bytes = self.counted_bytes(Among::Neighbours);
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
        if self.eviction_order().is_some() {
            return None;
        }
        let limits = [self.configured_bytes_max, self.gauges.maxmemory_bytes()];
        limits.into_iter().filter(|limit| *limit > 0).min()
    }

    /// Returns the order in which a full store evicts keys; `None` if it refuses writes instead.
    pub fn eviction_order(&self) -> Option<EvictionOrder> {
        self.gauges.store_stats().settings.eviction().map(|policy| policy.order)
    }

    #[inline]
    fn excess_over_configured(&self) -> u64 {
        excess(|| self.counted_bytes(Among::Neighbours), self.configured_bytes_max)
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
