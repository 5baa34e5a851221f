//! Bounds how far a partition grows on old figures of the partitions that share its limit.
//!
//! A node sees the size of another partition late, so each leader could take the same room. A
//! partition therefore has a *credit*: its part of the tolerance. Once it has grown by that much,
//! its leader reads the current sizes before it admits more. All credits together are the
//! tolerance, so the store passes its limit by no more, however late the figures are.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use squall_kvserver_frontend::sync::StdMutex;

use super::Leader;

#[derive(Default)]
pub(super) struct Credit {
    /// The partition's lowest size since the last renewal began.
    base_bytes: AtomicU64,
    /// Held during a renewal, so that concurrent writes wait for it instead of starting their own.
    renewing: StdMutex<()>,
}

impl Credit {
    /// Returns the size at which the credit is used up; `None` if the partition needs none.
    pub fn end_bytes(&self, leader: &Leader) -> Option<u64> {
        let credit_bytes = leader.memory.credit_bytes()?;
        let bytes = leader.shared.gauges.counted_bytes();
        Some(self.base_bytes.fetch_min(bytes, Relaxed).min(bytes) + credit_bytes)
    }

    /// Renews the credit, unless it covers the writes in progress.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub fn renew_if_short(&self, leader: &Leader) {
        let gauges = &leader.shared.gauges;
        let is_short = || {
            let needed_bytes = || gauges.counted_bytes() + leader.in_flight.expected_bytes();
            self.end_bytes(leader).is_some_and(|end_bytes| needed_bytes() > end_bytes)
        };
        if !is_short() {
            return;
        }
        let _renewing = self.renewing.lock();
        if is_short() {
            let bytes = gauges.counted_bytes();
            leader.evictor.refresh_sizes(&leader.memory);
            self.base_bytes.store(bytes, Relaxed);
        }
    }
}
