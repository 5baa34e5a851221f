//! The figures of a node's hot and cold values, summed over its replicas.
//!
//! The appliers and the readers of cold values store them, and `INFO` and the admin port read them.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::status::{TierCounts, TierStatus};
use squall_client::latency::{Counted, Histogram};

/// A key counts as busy for this long after an applier has seen that.
const BUSY_TIME: Duration = Duration::from_secs(1);
/// A report shows this much of it.
const SHOWN_KEY_BYTES_MAX: usize = 128;

#[derive(Debug)]
struct BusyKey {
    name: String,
    bytes: u64,
    seen_at: Instant,
}

/// The counters begin at 0 with the process.
#[derive(Debug, Default)]
pub(crate) struct TierGauges {
    /// 0 if all values stay in memory.
    pub hot_bytes_max: AtomicU64,
    /// What counts against the limit: values in memory that can become cold, and the log entries
    /// that wait to be applied.
    pub hot_bytes: AtomicU64,
    /// The part of `hot_bytes` that needs a spill before it can leave memory.
    pub unsaved_bytes: AtomicU64,
    /// Large values that stay in memory outside the limit, because they keep changing.
    pub busy_bytes: AtomicU64,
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
    /// Bytes that it has written to spill files.
    pub spilled_bytes: AtomicU64,
    /// Writes that were slowed because spills or snapshots lag.
    pub delayed_writes: AtomicU64,
    /// The sum of their delays.
    pub write_delay_us: AtomicU64,
    /// Reads of a cold value that was damaged or unreadable.
    pub failed_reads: AtomicU64,
    /// Those of them for which a peer has sent the value.
    pub recovered_values: AtomicU64,
    reads: Histogram,
    /// The largest of the values in `busy_bytes`.
    busy_key: Mutex<Option<BusyKey>>,
}

impl TierGauges {
    /// Counts the duration of one read from disk. The caller counts the miss.
    pub fn record_read(&self, took: Duration) {
        self.reads.record(took);
    }

    pub fn note_busy(&self, key: &[u8], bytes: u64) {
        let mut largest = self.busy_key.lock();
        if largest.as_ref().is_none_or(|it| it.bytes <= bytes || it.seen_at.elapsed() > BUSY_TIME) {
            let name = key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii().to_string();
            *largest = Some(BusyKey { name, bytes, seen_at: Instant::now() });
        }
    }

    /// Returns the name of the largest value that is outside the limit.
    pub fn busy_key(&self) -> Option<String> {
        let is_busy = self.busy_bytes.load(Relaxed) > 0;
        self.busy_key.lock().as_ref().filter(|_| is_busy).map(|key| key.name.clone())
    }

    pub fn reads(&self) -> Counted {
        self.reads.counted()
    }

    /// Returns `None` if the node keeps all values in memory.
    pub fn status(&self) -> Option<TierStatus> {
        let hot_bytes_max = Some(self.hot_bytes_max.load(Relaxed)).filter(|bytes| *bytes > 0)?;
        let counts = TierCounts {
            hits: self.hits.load(Relaxed),
            misses: self.misses.load(Relaxed),
            changed_bytes: self.changed_bytes.load(Relaxed),
            snapshot_bytes: self.snapshot_bytes.load(Relaxed),
            spilled_bytes: self.spilled_bytes.load(Relaxed),
            delayed_writes: self.delayed_writes.load(Relaxed),
            write_delay_us: self.write_delay_us.load(Relaxed),
            recovered_values: self.recovered_values.load(Relaxed),
            failed_reads: self.failed_reads.load(Relaxed),
        };
        let reads = self.reads();
        let read_us = |share| (reads.count() > 0).then(|| reads.quantile(share).as_micros() as u64);
        Some(TierStatus {
            hot_bytes_max,
            hot_bytes: self.hot_bytes.load(Relaxed),
            unsaved_bytes: self.unsaved_bytes.load(Relaxed),
            busy_bytes: self.busy_bytes.load(Relaxed),
            cold_bytes: self.cold_bytes.load(Relaxed),
            counts,
            hit_rate: counts.hit_rate(),
            write_amplification: counts.write_amplification(),
            read_p50_us: read_us(0.5),
            read_p99_us: read_us(0.99),
        })
    }
}
