//! Compares the store's size with its two limits.
//!
//! `memory_bytes_max` is in the node's configuration. `maxmemory` is a replicated setting, and
//! also counts a fixed overhead, as Redis's `used_memory` does. For both, 0 means no limit.
//!
//! They apply to the sum of all partitions, each of which has a replica on this node.

use std::num::NonZeroU64;
use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_kvserver_core::store::EvictionOrder;

use crate::frontend::StoreStats;
use crate::node::replica::{Gauges, NodeGauges};
use crate::node::shared::Shared;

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

    /// Returns the size that the limits apply to; without a limit, only this group's.
    #[inline]
    fn counted_bytes(&self) -> u64 {
        let has_limit = self.configured_bytes_max > 0 || self.gauges.maxmemory_bytes() > 0;
        self.gauges.counted_bytes() + if has_limit { self.bytes_elsewhere() } else { 0 }
    }

    /// Returns the memory of the other partitions' keys.
    pub fn bytes_elsewhere(&self) -> u64 {
        self.node_gauges.except(self.group).map(|gauges| gauges.store_bytes()).sum()
    }

    /// Whether another partition has keys that the policy lets go.
    pub fn has_victims_elsewhere(&self) -> bool {
        self.node_gauges.except(self.group).any(|gauges| self.evictable_bytes(gauges) > 0)
    }

    /// Returns the part of `excess_bytes` that this partition must free: its share of the keys
    /// that the policy lets go.
    pub fn own_share(&self, excess_bytes: u64) -> u64 {
        let own = u128::from(self.evictable_bytes(&self.gauges));
        let others = self.node_gauges.except(self.group).map(|gauges| self.evictable_bytes(gauges));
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
        let bytes = self.counted_bytes();
        let bytes_max = self.configured_bytes_max;
        if excess(bytes, bytes_max) > 0 {
            Some(format!(
                "the store has {bytes} bytes, the limit is {bytes_max} (memory_bytes_max): delete \
                 keys, or raise it on every node"
            ))
        } else if self.excess_over_maxmemory(bytes) > 0 {
            Some("command not allowed when used memory > 'maxmemory'.".into())
        } else {
            None
        }
    }

    /// Returns by how much the store exceeds the lower of its limits.
    pub fn excess_bytes(&self) -> u64 {
        let bytes = self.counted_bytes();
        excess(bytes, self.configured_bytes_max).max(self.excess_over_maxmemory(bytes))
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

    fn excess_over_maxmemory(&self, bytes: u64) -> u64 {
        excess(bytes + StoreStats::OVERHEAD_BYTES, self.gauges.maxmemory_bytes())
    }
}

fn excess(bytes: u64, limit: u64) -> u64 {
    if limit == 0 { 0 } else { bytes.saturating_sub(limit) }
}
