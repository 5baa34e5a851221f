//! `MEMORY`, and the idle times of keys.

use std::sync::atomic::AtomicU32;

use super::prelude::*;
use super::pubsub::numbers;
use crate::command::{KeySpec, Search};
use crate::resp::StoreFigures;

const PLACES: usize = 4096;

/// When this node's clients last named a key, in seconds since its start. Keys share places, so an
/// idle time is a lower bound.
pub(crate) struct Accesses {
    seconds: Box<[AtomicU32]>,
    started: Instant,
}

impl Accesses {
    pub fn new() -> Self {
        Self { seconds: (0..PLACES).map(|_| AtomicU32::new(0)).collect(), started: Instant::now() }
    }

    fn place(&self, key: &[u8]) -> &AtomicU32 {
        // Keys mostly differ at their ends.
        let tail = key.last_chunk().map_or_else(
            || key.iter().fold(0, |tail, byte| tail << 8 | u64::from(*byte)),
            |tail| u64::from_le_bytes(*tail),
        );
        &self.seconds[(tail.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - PLACES.ilog2())) as usize]
    }

    pub fn note(&self, call: &Call, now: Instant) {
        if !call.spec.has(flag::NO_TOUCH) {
            let seconds = now.saturating_duration_since(self.started).as_secs() as u32;
            let touch = |key: &Bytes| self.place(key).store(seconds, Relaxed);
            match call.spec.keys {
                [KeySpec { start: 1, search: Search::Range { last: 1, .. }, .. }] => {
                    touch(&call.args[1])
                }
                _ => call.keys().for_each(touch),
            }
        }
    }

    pub fn idle_seconds(&self, key: &[u8]) -> u64 {
        self.started.elapsed().as_secs().saturating_sub(self.place(key).load(Relaxed).into())
    }
}

pub fn idletime(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(connection.ask(Call::of("exists", &args[2..]))? == true.into(), Frame::Nil);
    Ok(numbers(&connection.front.everywhere([array!["idle", &args[2]]])[0]).min().into())
}

/// Returns the resident memory of the process and its peak, in bytes.
pub fn resident_bytes() -> [u64; 2] {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = |name| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
    ["VmRSS:", "VmHWM:"].map(|name| kib(name).unwrap_or(0) * 1024)
}

pub fn stats(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let (figures, [resident, _]) = (connection.front.cluster.figures(), resident_bytes());
    let keys = figures.keys.iter().map(|(keys, _)| *keys as u64).sum::<u64>();
    let used = figures.used_bytes();
    Ok(Frame::fields([
        ("peak.allocated", figures.peak_bytes.max(used).into()),
        ("total.allocated", used.into()),
        ("startup.allocated", StoreFigures::OVERHEAD_BYTES.into()),
        ("lua.caches", figures.scripts.bytes.into()),
        ("overhead.total", (used - figures.bytes).into()),
        ("keys.count", keys.into()),
        ("keys.bytes-per-key", (figures.bytes / keys.max(1)).into()),
        ("dataset.bytes", figures.bytes.into()),
        ("dataset.percentage", (100.0 * figures.bytes as f64 / used as f64).into()),
        ("peak.percentage", (100.0 * used as f64 / figures.peak_bytes.max(used) as f64).into()),
        ("allocator.resident", resident.into()),
        ("fragmentation", (resident as f64 / used as f64).into()),
    ]))
}

pub fn doctor(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let data = connection.front.cluster.figures().bytes >> 20;
    let [resident, peak] = resident_bytes().map(|bytes| bytes >> 20);
    Ok(Frame::text(&format!(
        "The data take {data} MiB. The process has {resident} MiB resident, and had {peak} MiB at \
         most.\nThe rest is the recent log, the change feed, connections, and memory that the \
         allocator keeps.\n"
    )))
}
