//! Compares the store's size with its two limits.
//!
//! `memory_bytes_max` is in the node's configuration. `maxmemory` is a replicated setting, and
//! also counts a fixed overhead, as Redis's `used_memory` does. For both, 0 means no limit.

use std::num::NonZeroU64;
use std::sync::Arc;

use squall_kvserver_core::store::EvictionOrder;

use crate::frontend::StoreStats;
use crate::node::replica::Gauges;

pub(crate) struct MemoryLimits {
    gauges: Arc<Gauges>,
    /// `memory_bytes_max`.
    configured_bytes_max: u64,
}

impl MemoryLimits {
    pub fn new(gauges: Arc<Gauges>, configured_bytes_max: u64) -> Self {
        Self { gauges, configured_bytes_max }
    }

    pub fn configured_bytes_max(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.configured_bytes_max)
    }

    /// Returns why the store is full, if it is.
    pub fn refusal(&self) -> Option<String> {
        let bytes = self.gauges.counted_bytes();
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
        let bytes = self.gauges.counted_bytes();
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
