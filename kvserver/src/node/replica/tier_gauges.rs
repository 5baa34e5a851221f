//! The figures of a node's hot and cold values, summed over its replicas.
//!
//! The appliers and the readers of cold values store them, and `INFO` and the admin port read them.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use squall_client::latency::Histogram;

/// The counters begin at 0 with the process.
#[derive(Debug, Default)]
pub(crate) struct TierGauges {
    /// 0 if all values stay in memory.
    pub hot_bytes_max: AtomicU64,
    /// What counts against the limit: values in memory that can become cold, and the log entries
    /// since the last snapshots.
    pub hot_bytes: AtomicU64,
    /// The part of `hot_bytes` that needs a snapshot before it can leave memory.
    pub unsaved_bytes: AtomicU64,
    /// The accounted size of the keys whose value is only on disk.
    pub cold_bytes: AtomicU64,
    /// Uses of a value that can be cold, and was in memory.
    pub hits: AtomicU64,
    /// Uses of a value that was read from disk.
    pub misses: AtomicU64,
    /// Bytes of committed log entries.
    pub changed_bytes: AtomicU64,
    /// Bytes of the snapshots that the node has written.
    pub snapshot_bytes: AtomicU64,
    /// Writes that were slowed because snapshots lag.
    pub delayed_writes: AtomicU64,
    /// The sum of their delays.
    pub write_delay_us: AtomicU64,
    /// Reads of a cold value that was damaged or unreadable.
    pub failed_reads: AtomicU64,
    reads: Histogram,
}

impl TierGauges {
    /// Counts the duration of one read from disk. The caller counts the miss.
    pub fn record_read(&self, took: Duration) {
        self.reads.record(took);
    }
}
