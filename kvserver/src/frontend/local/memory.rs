//! `MEMORY`, and the subcommands of `OBJECT` that show the use of a key.
//!
//! Each node knows only the reads of its own clients, so the use is combined from all nodes.

use bytes::Bytes;
use squall_kvserver_core::command::Call;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure};
use squall_kvserver_core::store::EvictionOrder;
use squall_resp::Frame;

use crate::frontend::shared::integers;
use crate::frontend::{BroadcastRequest, Connection, StoreStats};

fn exists(connection: &mut Connection, key: &Bytes) -> Parsed<bool> {
    let count = connection.execute_call(Call::of("exists", std::slice::from_ref(key)))?;
    Ok(count == Frame::Integer(1))
}

/// `OBJECT IDLETIME key`
pub fn idletime(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let key = &args[2];
    if !exists(connection, key)? {
        return Ok(Frame::Nil);
    }
    let of_nodes = connection.front.broadcast([BroadcastRequest::KeyIdleSeconds(key)]).remove(0);
    Ok(integers(&of_nodes).min().into())
}

/// `OBJECT FREQ key`
pub fn freq(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let key = &args[2];
    if !exists(connection, key)? {
        return Ok(Frame::Nil);
    }
    let policy = connection.front.cluster.store_stats().settings.eviction();
    ensure!(
        policy.is_some_and(|policy| policy.order == EvictionOrder::Lfu),
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked."
    );
    let of_nodes = connection.front.broadcast([BroadcastRequest::KeyFrequency(key)]).remove(0);
    Ok(integers(&of_nodes).max().into())
}

/// The resident memory of this process. A size that the kernel does not report is 0.
pub struct ResidentMemory {
    pub bytes: u64,
    pub peak_bytes: u64,
}

impl ResidentMemory {
    pub fn read() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        // A line is like `VmRSS:   1234 kB`.
        let bytes_of = |label: &str| -> Option<u64> {
            let (_, rest) = status.split_once(label)?;
            let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
            Some(kib * 1024)
        };
        Self { bytes: bytes_of("VmRSS:").unwrap_or(0), peak_bytes: bytes_of("VmHWM:").unwrap_or(0) }
    }
}

/// `MEMORY STATS`
pub fn stats(connection: &mut Connection) -> Outcome {
    let store = connection.front.cluster.store_stats();
    let resident = ResidentMemory::read().bytes;
    let keys = store.databases.iter().map(|database| database.keys as u64).sum::<u64>();
    let used = store.used_bytes();
    let peak = store.peak_bytes.max(used);
    Ok(Frame::fields([
        ("peak.allocated", peak.into()),
        ("total.allocated", used.into()),
        ("startup.allocated", StoreStats::OVERHEAD_BYTES.into()),
        ("lua.caches", store.scripts.bytes.into()),
        ("overhead.total", (used - store.bytes).into()),
        ("keys.count", keys.into()),
        ("keys.bytes-per-key", (store.bytes / keys.max(1)).into()),
        ("dataset.bytes", store.bytes.into()),
        ("dataset.percentage", (100.0 * store.bytes as f64 / used as f64).into()),
        ("peak.percentage", (100.0 * used as f64 / peak as f64).into()),
        ("allocator.resident", resident.into()),
        ("fragmentation", (resident as f64 / used as f64).into()),
    ]))
}

/// `MEMORY DOCTOR`
pub fn advice(connection: &mut Connection) -> Outcome {
    let data_mib = connection.front.cluster.store_stats().bytes >> 20;
    let resident = ResidentMemory::read();
    let resident_mib = resident.bytes >> 20;
    let peak_mib = resident.peak_bytes >> 20;
    Ok(Frame::text(&format!(
        "The data take {data_mib} MiB. The process has {resident_mib} MiB resident, and had \
         {peak_mib} MiB at most.\nThe rest is the recent log, the change feed, connections, and \
         memory that the allocator keeps.\n"
    )))
}
