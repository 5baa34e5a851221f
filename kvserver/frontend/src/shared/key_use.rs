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

use squall_kvserver_core::command::{Call, KeySpec, Random, Search, flag};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::{EvictionOrder, Store};

use super::per_worker::PerWorker;

/// The size of the first table, and the factor to the next. Both are powers of two.
const CELLS_MIN: usize = 4096;
const GROWTH: usize = 4;
const TABLES_MAX: usize = 9;
/// A cell has the counter in its lowest bits, and the time in ticks above it.
const COUNTER_BITS: u32 = u8::BITS;
const TIME_BITS: u32 = u32::BITS - COUNTER_BITS;
const TICK_MS: u64 = 125;
const WRAP_MS: u64 = TICK_MS << TIME_BITS;
const MINUTE_MS: u64 = 60_000;
pub(crate) const LFU_DECAY_MINUTES_DEFAULT: u32 = 1;
pub(crate) const LFU_LOG_FACTOR_DEFAULT: u32 = 10;

pub struct KeyUse {
    /// Outgrown tables stay, so that readers need no lock.
    tables: [OnceLock<Box<[AtomicU32]>>; TABLES_MAX],
    /// The table in use. Invariant: it is set, except the first before its first use.
    current: AtomicUsize,
    /// The eviction policy is LRU or LFU.
    decides_eviction: AtomicBool,
    /// The eviction policy is LFU. Otherwise a use resets the counter.
    counts_frequency: AtomicBool,
    /// The counter falls by one after each idle time of this length; with 0 never.
    pub decay_minutes: AtomicU32,
    /// The counter rises with a probability of 1 / (counter × this + 1).
    pub log_factor: AtomicU32,
    /// The seed of the next random decision about a counter.
    draws: PerWorker<AtomicU64>,
    started: Instant,
}

#[derive(Clone, Copy)]
pub struct KeyUsage {
    pub idle_ms: u64,
    /// The logarithmic counter, after its decay.
    pub frequency: u8,
}

/// A time in the form of a cell with a counter of 0.
#[derive(Clone, Copy)]
struct Stamp(u32);

impl KeyUsage {
    fn of_cell(cell: u32, now: Stamp, decay_minutes: u32) -> Self {
        let counter = cell as u8;
        let used_at = cell - u32::from(counter);
        let idle_ms = u64::from(now.0.wrapping_sub(used_at) >> COUNTER_BITS) * TICK_MS;
        // A connection's time may be behind that of the last writer.
        let is_in_future = idle_ms > WRAP_MS - MINUTE_MS;
        let idle_ms = if is_in_future { 0 } else { idle_ms };
        let decay = idle_ms.checked_div(u64::from(decay_minutes) * MINUTE_MS).unwrap_or(0);
        let frequency = u64::from(counter).saturating_sub(decay) as u8;
        Self { idle_ms, frequency }
    }
}

impl KeyUse {
    pub fn new() -> Self {
        Self {
            tables: Default::default(),
            current: AtomicUsize::new(0),
            decides_eviction: AtomicBool::new(false),
            counts_frequency: AtomicBool::new(false),
            decay_minutes: AtomicU32::new(LFU_DECAY_MINUTES_DEFAULT),
            log_factor: AtomicU32::new(LFU_LOG_FACTOR_DEFAULT),
            draws: PerWorker::default(),
            started: Instant::now(),
        }
    }

    pub fn usage(&self, key: &[u8]) -> KeyUsage {
        self.read(self.cell(key), self.stamp(Instant::now()))
    }

    fn read(&self, cell: &AtomicU32, now: Stamp) -> KeyUsage {
        KeyUsage::of_cell(cell.load(Relaxed), now, self.decay_minutes.load(Relaxed))
    }

    /// Records a call that a client has sent, unless the applier will.
    #[inline]
    pub fn touch_requested(&self, call: &Call, now: Instant) {
        if !self.decides_eviction.load(Relaxed) {
            self.touch_keys(call, self.stamp(now), |_| true);
        }
    }

    /// Records calls that the applier has run, unless their connection has.
    #[inline]
    pub fn touch_executed(&self, calls: &[Call], store: &Store) {
        if self.decides_eviction.load(Relaxed) {
            let now = self.stamp(Instant::now());
            let databases = store.used_databases();
            let exists =
                |key: &[u8]| databases.iter().any(|database| database.get(key, 0).is_some());
            for call in calls {
                self.touch_keys(call, now, exists);
            }
        }
    }

    /// Follows the eviction policy, and grows the table with a store that evicts by use. Only the
    /// applier calls this.
    #[inline]
    pub fn follow_policy(&self, store: &Store) {
        let order = store.settings().eviction().map(|policy| policy.order);
        let decides_eviction = matches!(order, Some(EvictionOrder::Lru | EvictionOrder::Lfu));
        set_if_changed(&self.counts_frequency, order == Some(EvictionOrder::Lfu));
        set_if_changed(&self.decides_eviction, decides_eviction);
        if decides_eviction && self.table().len() < store.stored_len() {
            self.grow();
        }
    }

    #[cold]
    fn grow(&self) {
        let old = self.table();
        let next = self.current.load(Relaxed) + 1;
        let Some(slot) = self.tables.get(next) else { return };
        let cells = paced(0..old.len() * GROWTH).map(|at| old[at / GROWTH].load(Relaxed));
        _ = slot.set(cells.map(AtomicU32::new).collect());
        self.current.store(next, Release);
    }

    #[inline]
    fn table(&self) -> &[AtomicU32] {
        let first = || (0..CELLS_MIN).map(|_| AtomicU32::new(0)).collect();
        self.tables[self.current.load(Acquire)].get_or_init(first)
    }

    fn cell(&self, key: &[u8]) -> &AtomicU32 {
        let table = self.table();
        // The highest bits, so that a cell becomes adjacent cells of the next table.
        &table[(hash(key) >> (u64::BITS - table.len().ilog2())) as usize]
    }

    #[inline]
    fn stamp(&self, now: Instant) -> Stamp {
        let ticks = now.saturating_duration_since(self.started).as_millis() as u64 / TICK_MS;
        Stamp((ticks as u32) << COUNTER_BITS)
    }

    fn touch_keys(&self, call: &Call, now: Stamp, exists: impl Fn(&[u8]) -> bool) {
        if call.spec.has(flag::NO_TOUCH) {
            return;
        }
        let touch = |key: &[u8]| {
            if exists(key) {
                self.touch(key, now);
            }
        };
        // Most commands have one key, and the general iterator is slower.
        if let [KeySpec { start: 1, search: Search::Range { last: 1, .. }, .. }] = call.spec.keys {
            return touch(&call.args[1]);
        }
        for key in call.all().flat_map(Call::keys) {
            touch(key);
        }
    }

    #[inline]
    fn touch(&self, key: &[u8], now: Stamp) {
        let cell = self.cell(key);
        let counter = if self.counts_frequency.load(Relaxed) {
            self.count_use(self.read(cell, now).frequency)
        } else {
            0
        };
        // As in `set_if_changed`. Most uses fall into the tick of the previous one.
        let used = now.0 | u32::from(counter);
        if cell.load(Relaxed) != used {
            cell.store(used, Relaxed);
        }
    }

    /// Returns the logarithmic counter after one more use.
    fn count_use(&self, counter: u8) -> u8 {
        let mut random = Random(self.draws.own().fetch_add(1, Relaxed));
        let log_factor = self.log_factor.load(Relaxed) as usize;
        let rises = random.below(usize::from(counter) * log_factor + 1) == 0;
        if rises { counter.saturating_add(1) } else { counter }
    }
}

/// Any store takes the cache line from the other cores, which read it for each request.
#[inline]
fn set_if_changed(flag: &AtomicBool, value: bool) {
    if flag.load(Relaxed) != value {
        flag.store(value, Relaxed);
    }
}

/// A fast multiplicative hash. A client that chooses colliding keys only makes them seem warm.
#[inline]
fn hash(key: &[u8]) -> u64 {
    /// 2^64 divided by the golden ratio, which carries every bit into the highest ones.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(MULTIPLIER);
    let (words, tail) = key.as_chunks();
    let hash = words.iter().copied().map(u64::from_le_bytes).fold(0, mix);
    let last_word = tail.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    mix(hash, last_word)
}
