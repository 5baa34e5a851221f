//! `MEMORY`, and the commands that show the use of keys.

use squall_kvserver_core::store::EvictionOrder;

use super::prelude::*;
use super::pubsub::numbers;
use crate::frontend::StoreStats;

pub fn idletime(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(connection.execute_call(Call::of("exists", &args[2..]))? == true.into(), Frame::Nil);
    Ok(numbers(&connection.front.broadcast([BroadcastRequest::KeyIdleSeconds(&args[2])])[0])
        .min()
        .into())
}

pub fn freq(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(connection.execute_call(Call::of("exists", &args[2..]))? == true.into(), Frame::Nil);
    let policy = connection.front.cluster.store_stats().settings.eviction();
    ensure!(
        policy.is_some_and(|policy| policy.order == EvictionOrder::Lfu),
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked."
    );
    Ok(numbers(&connection.front.broadcast([BroadcastRequest::KeyFrequency(&args[2])])[0])
        .max()
        .into())
}

/// Returns the resident memory of the process and its peak, in bytes.
pub fn resident_bytes() -> [u64; 2] {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = |name| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
    ["VmRSS:", "VmHWM:"].map(|name| kib(name).unwrap_or(0) * 1024)
}

pub fn stats(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let (store, [resident, _]) = (connection.front.cluster.store_stats(), resident_bytes());
    let keys = store.databases.iter().map(|database| database.keys as u64).sum::<u64>();
    let used = store.used_bytes();
    Ok(Frame::fields([
        ("peak.allocated", store.peak_bytes.max(used).into()),
        ("total.allocated", used.into()),
        ("startup.allocated", StoreStats::OVERHEAD_BYTES.into()),
        ("lua.caches", store.scripts.bytes.into()),
        ("overhead.total", (used - store.bytes).into()),
        ("keys.count", keys.into()),
        ("keys.bytes-per-key", (store.bytes / keys.max(1)).into()),
        ("dataset.bytes", store.bytes.into()),
        ("dataset.percentage", (100.0 * store.bytes as f64 / used as f64).into()),
        ("peak.percentage", (100.0 * used as f64 / store.peak_bytes.max(used) as f64).into()),
        ("allocator.resident", resident.into()),
        ("fragmentation", (resident as f64 / used as f64).into()),
    ]))
}

pub fn doctor(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let data = connection.front.cluster.store_stats().bytes >> 20;
    let [resident, peak] = resident_bytes().map(|bytes| bytes >> 20);
    Ok(Frame::text(&format!(
        "The data take {data} MiB. The process has {resident} MiB resident, and had {peak} MiB at \
         most.\nThe rest is the recent log, the change feed, connections, and memory that the \
         allocator keeps.\n"
    )))
}
