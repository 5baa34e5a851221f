//! How recently and how often this node's clients used keys, for eviction and `OBJECT`.
//!
//! Keys share the cells of a hash table, so a key may seem warmer than it is, but not colder. A
//! cell has 24 bits of time, which wrap after 24 days, and a logarithmic counter as in Redis's LFU.
//!
//! A request for an absent key would warm another one. So while eviction goes by use, the applier
//! records the keys that exist. Otherwise connections record all keys, which saves a lookup.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::{Call, KeySpec, Random, Search, flag};
use squall_kvserver_core::store::{EvictionOrder, Store};

const CELLS_MIN: usize = 4096;
const GROWTH: usize = 4;
const TICK_MS: u64 = 125;
/// The counter falls by one for each idle minute.
const DECAY_MS: u64 = 60_000;
/// The counter rises with a probability of 1 / (counter × this + 1).
const LOG_FACTOR: usize = 10;

pub(crate) struct KeyUse {
    /// Outgrown tables stay, so that readers need no lock.
    tables: [OnceLock<Box<[AtomicU32]>>; 9],
    current: AtomicUsize,
    decides_eviction: AtomicBool,
    counts: AtomicBool,
    draws: AtomicU64,
    started: Instant,
}

/// Returns the idle time in milliseconds, and the counter.
fn decode(cell: u32, now: u32) -> (u64, u64) {
    let idle_ms = u64::from(now.wrapping_sub(cell & !0xff) >> 8) * TICK_MS;
    // A connection's time may be behind that of the last writer.
    let idle_ms = if idle_ms > (TICK_MS << 24) - DECAY_MS { 0 } else { idle_ms };
    (idle_ms, u64::from(cell as u8).saturating_sub(idle_ms / DECAY_MS))
}

impl KeyUse {
    pub fn new() -> Self {
        let (tables, current, decides_eviction, counts, draws) = Default::default();
        Self { tables, current, decides_eviction, counts, draws, started: Instant::now() }
    }

    fn table(&self) -> &[AtomicU32] {
        let first = || (0..CELLS_MIN).map(|_| AtomicU32::new(0)).collect();
        self.tables[self.current.load(Acquire)].get_or_init(first)
    }

    /// Grows the table with a store that evicts by use. Only the applier calls this.
    #[inline]
    pub fn adapt(&self, store: &Store) {
        let rank = store.settings().eviction().map(|policy| policy.order);
        self.counts.store(rank == Some(EvictionOrder::Lfu), Relaxed);
        let decides_eviction = matches!(rank, Some(EvictionOrder::Lru | EvictionOrder::Lfu));
        self.decides_eviction.store(decides_eviction, Relaxed);
        if decides_eviction
            && let (old, next) = (self.table(), self.current.load(Relaxed) + 1)
            && old.len() < store.stored_len()
            && let Some(new) = self.tables.get(next)
        {
            let cells = squall_kvserver_core::host::paced(0..old.len() * GROWTH);
            _ = new.set(cells.map(|at| old[at / GROWTH].load(Relaxed).into()).collect());
            self.current.store(next, Release);
        }
    }

    fn cell(&self, key: &[u8]) -> &AtomicU32 {
        let mix = |hash: u64, word: u64| {
            (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let ((words, tail), table) = (key.as_chunks(), self.table());
        let hash = words.iter().copied().map(u64::from_le_bytes).fold(0, mix);
        let hash = mix(hash, tail.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        // The highest bits, so that a cell becomes adjacent cells of the next table.
        &table[(hash >> (u64::BITS - table.len().ilog2())) as usize]
    }

    fn stamp(&self, now: Instant) -> u32 {
        ((now.saturating_duration_since(self.started).as_millis() as u64 / TICK_MS) as u32) << 8
    }

    /// Records a call that a client has sent.
    #[inline]
    pub fn note(&self, call: &Call, now: Instant) {
        if !self.decides_eviction.load(Relaxed) {
            self.touch(call, self.stamp(now), |_| true);
        }
    }

    /// Records calls that the applier has run.
    #[inline]
    pub fn note_executed(&self, calls: &[Call], store: &Store) {
        if self.decides_eviction.load(Relaxed) {
            let (now, databases) = (self.stamp(Instant::now()), store.used_databases());
            let exists =
                |key: &[u8]| databases.iter().any(|database| database.get(key, 0).is_some());
            calls.iter().for_each(|call| self.touch(call, now, exists));
        }
    }

    fn touch(&self, call: &Call, now: u32, exists: impl Fn(&[u8]) -> bool) {
        let touch = |key: &Bytes| {
            if !exists(key) {
                return;
            }
            let (cell, mut count) = (self.cell(key), 0);
            if self.counts.load(Relaxed) {
                count = decode(cell.load(Relaxed), now).1 as u8;
                let mut random = Random(self.draws.fetch_add(1, Relaxed));
                let rises = random.below(usize::from(count) * LOG_FACTOR + 1) == 0;
                count = count.saturating_add(rises.into());
            }
            cell.store(now | u32::from(count), Relaxed);
        };
        match call.spec.keys {
            _ if call.spec.has(flag::NO_TOUCH) => {}
            [KeySpec { start: 1, search: Search::Range { last: 1, .. }, .. }] => {
                touch(&call.args[1])
            }
            _ => call.all().flat_map(Call::keys).for_each(touch),
        }
    }

    /// Returns the idle time in milliseconds, and the counter.
    pub fn of(&self, key: &[u8]) -> (u64, u64) {
        decode(self.cell(key).load(Relaxed), self.stamp(Instant::now()))
    }
}
