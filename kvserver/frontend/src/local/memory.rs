//! `MEMORY`, and the subcommands of `OBJECT` that show the use of a key.
//!
//! Each node knows only the reads of its own clients, so the use is combined from all nodes.

use bytes::Bytes;
use squall_api::status::TierStatus;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure};
use squall_kvserver_core::command::{Call, Local};
use squall_kvserver_core::store::{DatabaseStats, EvictionOrder};
use squall_resp::Frame;

use crate::shared::integers;
use crate::{BroadcastRequest, Connection, FrontEnd, StoreStats};

fn exists(connection: &mut Connection, key: &Bytes) -> Parsed<bool> {
    let count = connection.execute_at_position(Call::of("exists", std::slice::from_ref(key)))?;
    Ok(count == Frame::Integer(1))
}

/// Returns the number that `OBJECT IDLETIME` or `OBJECT FREQ` shows for a key that exists.
pub fn key_use(front: &FrontEnd, command: Local, key: &Bytes) -> Option<i64> {
    if command == Local::ObjectFreq {
        integers(&front.broadcast([BroadcastRequest::KeyFrequency(key)]).remove(0)).max()
    } else {
        integers(&front.broadcast([BroadcastRequest::KeyIdleSeconds(key)]).remove(0)).min()
    }
}

/// `OBJECT IDLETIME key` and `OBJECT FREQ key`
pub fn object(connection: &mut Connection, args: &[Bytes], command: Local) -> Outcome {
    let key = &args[2];
    if !exists(connection, key)? {
        return Ok(Frame::Nil);
    }
    let front = connection.front;
    let position = connection.transaction.position();
    if command == Local::ObjectFreq {
        let settings = position.and_then(|position| position.settings);
        let policy =
            settings.unwrap_or_else(|| front.cluster.status.store_stats().settings).eviction();
        ensure!(
            policy.is_some_and(|policy| policy.order == EvictionOrder::Lfu),
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked."
        );
    }
    let earlier = position.and_then(|position| position.key_use);
    Ok(earlier.or_else(|| key_use(front, command, key)).into())
}

/// Returns the statistics of the store. Within a transaction, its size and its keys are those that
/// the store's own `INFO` has shown at the command's position.
pub fn store_stats(connection: &Connection) -> StoreStats {
    let mut stats = connection.front.cluster.status.store_stats();
    // The reply of one partition lacks the keys of the others.
    let position =
        connection.transaction.position().filter(|_| !connection.front.cluster.routing.is_split());
    let reply = position.and_then(|position| position.reply.as_ref());
    let Some(Frame::Verbatim(text) | Frame::Bulk(text)) = reply else { return stats };
    let text = String::from_utf8_lossy(text);
    // Below feature level 6 it lacks this section.
    if text.contains("# Keyspace") {
        stats.databases = Default::default();
    }
    let now_ms = stats.log_time_ms();
    for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
        if name == "used_memory" {
            stats.bytes = value.parse().unwrap_or(stats.bytes);
        } else if let Some(index) = name.strip_prefix("db").and_then(|index| index.parse().ok())
            && let Some(database) = stats.databases.get_mut::<usize>(index)
        {
            *database = DatabaseStats::parse(value, now_ms).unwrap_or_default();
        }
    }
    stats
}

/// Estimates the part of `used_memory` that is in memory. Dashboards divide the resident memory by
/// it, and take a ratio below 1 for swapping.
pub fn allocated_bytes(store: &StoreStats, tiers: Option<TierStatus>) -> u64 {
    /// What a key with a cold value keeps in memory.
    const COLD_KEY_BYTES: u64 = 115;
    let cold_bytes = tiers.map_or(0, |tiers| tiers.cold_bytes).min(store.bytes);
    // The number of cold keys is not known, and this is its upper bound.
    let keys = store.databases.iter().map(|database| database.keys as u64).sum::<u64>();
    store.used_bytes() - cold_bytes.saturating_sub(keys * COLD_KEY_BYTES)
}

/// The resident memory of this process. A size that the kernel does not report is 0.
pub struct ResidentMemory {
    pub bytes: u64,
    pub peak_bytes: u64,
}

impl ResidentMemory {
    pub fn read() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Self {
            bytes: size_in(&status, "VmRSS:").unwrap_or(0),
            peak_bytes: size_in(&status, "VmHWM:").unwrap_or(0),
        }
    }
}

/// Returns the memory of the host; 0 if the kernel does not report it.
pub fn system_bytes() -> u64 {
    size_in(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default(), "MemTotal:").unwrap_or(0)
}

/// Returns the bytes in a line like `VmRSS:   1234 kB`.
fn size_in(report: &str, label: &str) -> Option<u64> {
    let (_, rest) = report.split_once(label)?;
    let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// `MEMORY STATS`
pub fn stats(connection: &mut Connection) -> Outcome {
    let store = store_stats(connection);
    let resident = ResidentMemory::read().bytes;
    let keys = store.databases.iter().map(|database| database.keys as u64).sum::<u64>();
    let used = store.used_bytes();
    let peak = store.peak_bytes.max(used);
    let allocated = allocated_bytes(&store, connection.front.cluster.status.tiers());
    Ok(Frame::fields([
        ("peak.allocated", peak.into()),
        ("total.allocated", used.into()),
        ("startup.allocated", StoreStats::OVERHEAD_BYTES.into()),
        ("replication.backlog", 0_u64.into()),
        ("clients.slaves", 0_u64.into()),
        ("clients.normal", connection.front.clients().memory.bytes().into()),
        ("aof.buffer", 0_u64.into()),
        ("lua.caches", store.scripts.bytes.into()),
        ("overhead.total", (used - store.bytes).into()),
        ("keys.count", keys.into()),
        ("keys.bytes-per-key", (store.bytes / keys.max(1)).into()),
        ("dataset.bytes", store.bytes.into()),
        ("dataset.percentage", (100.0 * store.bytes as f64 / used as f64).into()),
        ("peak.percentage", (100.0 * used as f64 / peak as f64).into()),
        ("allocator.resident", resident.into()),
        ("fragmentation", (resident as f64 / allocated as f64).into()),
        ("fragmentation.bytes", (resident as i64 - allocated as i64).into()),
    ]))
}

/// `MEMORY DOCTOR`
pub fn advice(connection: &mut Connection) -> Outcome {
    let data_mib = connection.front.cluster.status.store_stats().bytes >> 20;
    let resident = ResidentMemory::read();
    let resident_mib = resident.bytes >> 20;
    let peak_mib = resident.peak_bytes >> 20;
    let cold = connection.front.cluster.status.tiers().map_or_else(String::new, |tiers| {
        format!(", of which {} MiB are only on disk", tiers.cold_bytes >> 20)
    });
    Ok(Frame::text(&format!(
        "The data take {data_mib} MiB{cold}. The process has {resident_mib} MiB resident, and had \
         {peak_mib} MiB at most.\nThe rest is the recent log, the change feed, connections, and \
         memory that the allocator keeps.\n"
    )))
}
