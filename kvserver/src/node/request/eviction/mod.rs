//! Evicts keys when the store is full. Runs on the leader, before a write and in its upkeep.
//!
//! Use of keys is not replicated. The leader samples candidates, collects their use from all nodes,
//! and proposes the deletion of the coldest, so every replica deletes the same keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_kvserver_core::command::{Batch, Call, Internal, Random};
use squall_kvserver_core::state_machine::MachineStats;
use squall_kvserver_core::store::EvictionOrder;
use squall_kvserver_frontend::BroadcastRequest;
use squall_kvserver_frontend::sync::StdMutex;
use squall_resp::Frame::{self, Array, Bulk, Integer};

use super::failure;
use super::memory::MemoryLimits;
use crate::node::cluster::Broadcast;
use crate::node::shared::Shared;

const CANDIDATES_PER_VICTIM: usize = 5;
/// The bounds of the keys that one round plans to evict.
const VICTIMS_MIN: u64 = 16;
const VICTIMS_MAX: u64 = 512;
/// A round takes a read and a write, so it frees this fraction of the store beyond the excess.
const HEADROOM_DIVISOR: u64 = 128;
/// After a limit was lowered a lot, a write does not wait for all of the eviction.
const DURATION_MAX: Duration = Duration::from_millis(500);

/// Executes a request as the leader.
type Execute<'a> = &'a dyn Fn(&Request<Batch>) -> Result<Executed<Frame>, ExecuteFailure>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The store is within its limits, or on its way there.
    MadeRoom,
    /// The policy lets no key go.
    NoVictims,
}

pub(super) struct Evictor {
    shared: Arc<Shared>,
    /// Held during an eviction, so that concurrent writes wait for it instead of starting their
    /// own.
    evicting: StdMutex<()>,
    broadcast: Broadcast,
}

impl Evictor {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { evicting: StdMutex::default(), broadcast: shared.new_broadcast(), shared }
    }

    pub fn evict(
        &self,
        memory: &MemoryLimits,
        execute: Execute,
    ) -> Result<Eviction, ExecuteFailure> {
        let Some(order) = memory.eviction_order() else { return Ok(Eviction::NoVictims) };
        let started = Instant::now();
        let _evicting = self.evicting.lock();
        // The leaders of the other partitions free the rest. Their upkeep does not wait for writes.
        let has_help = memory.has_victims_elsewhere();
        let own_bytes = || self.shared.gauges.store_bytes();
        let own_bytes_max = own_bytes().saturating_sub(memory.own_share(memory.excess_bytes()));
        loop {
            let mut excess_bytes = memory.excess_bytes();
            if has_help {
                excess_bytes = excess_bytes.min(own_bytes().saturating_sub(own_bytes_max));
            }
            if excess_bytes == 0 {
                return Ok(Eviction::MadeRoom);
            }
            let wanted_bytes = excess_bytes + self.shared.gauges.store_bytes() / HEADROOM_DIVISOR;
            let victims = self.choose_victims(wanted_bytes, order, execute)?;
            if victims.is_empty() {
                return Ok(if has_help { Eviction::MadeRoom } else { Eviction::NoVictims });
            }
            let args: Vec<_> = victims.into_iter().flat_map(Candidate::into_arguments).collect();
            execute_call(Call::internal(Internal::Evict, args), execute)?;
            if started.elapsed() >= DURATION_MAX {
                return Ok(Eviction::MadeRoom);
            }
        }
    }

    /// Returns the coldest keys of a sample, as far as they are needed to free `wanted_bytes`.
    fn choose_victims(
        &self,
        wanted_bytes: u64,
        order: EvictionOrder,
        execute: Execute,
    ) -> Result<Vec<Candidate>, ExecuteFailure> {
        let stats = self.shared.gauges.stats();
        let mut candidates = sample(&stats, wanted_bytes, execute)?;
        if matches!(order, EvictionOrder::Lru | EvictionOrder::Lfu) {
            self.collect_use(&mut candidates);
        }
        let mut tie_breaker = Random(stats.log_time_ms ^ stats.store_bytes);
        candidates
            .sort_by_cached_key(|candidate| (candidate.priority(order), tie_breaker.next_u64()));
        candidates.truncate(candidates.len().div_ceil(CANDIDATES_PER_VICTIM));

        let mut victims = Vec::new();
        let mut freed_bytes = 0;
        for candidate in candidates {
            freed_bytes += candidate.bytes;
            victims.push(candidate);
            if freed_bytes >= wanted_bytes {
                break;
            }
        }
        Ok(victims)
    }

    /// A key is as warm as on the node that uses it most.
    fn collect_use(&self, candidates: &mut [Candidate]) {
        let request = Frame::array(
            candidates.iter().map(|candidate| BroadcastRequest::KeyUsage(&candidate.key).encode()),
        );
        let mut responses = self.broadcast.call(&request);
        responses.push(self.shared.front_state.respond(&request));
        for response in &responses {
            for (candidate, usage) in candidates.iter_mut().zip(items(response)) {
                if let [Integer(idle_ms), Integer(frequency)] = *items(usage) {
                    candidate.idle_ms = candidate.idle_ms.min(idle_ms);
                    candidate.frequency = candidate.frequency.max(frequency);
                }
            }
        }
    }
}

struct Candidate {
    database: i64,
    key: Bytes,
    /// A key that has changed since the sample is not evicted.
    version: i64,
    bytes: u64,
    expiry_ms: i64,
    idle_ms: i64,
    frequency: i64,
}

/// The candidate with the lowest is evicted first. A field that the policy ignores is 0.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    frequency: i64,
    /// The key's last use relative to now, its expiry, or its version.
    time: i64,
}

impl Candidate {
    /// Parses an item of the reply to `sample`. The key counts as unused.
    fn parse(sampled: &Frame) -> Option<Self> {
        let [
            Integer(database),
            Bulk(ref key),
            Integer(version),
            Integer(bytes),
            Integer(expiry_ms),
        ] = *items(sampled)
        else {
            return None;
        };
        Some(Self {
            database,
            key: key.clone(),
            version,
            bytes: bytes as u64,
            expiry_ms,
            idle_ms: i64::MAX,
            frequency: 0,
        })
    }

    fn priority(&self, order: EvictionOrder) -> Priority {
        let by_use = |frequency| Priority { frequency, time: self.idle_ms.saturating_neg() };
        match order {
            EvictionOrder::Lru => by_use(0),
            EvictionOrder::Lfu => by_use(self.frequency),
            EvictionOrder::Ttl => Priority { frequency: 0, time: self.expiry_ms },
            EvictionOrder::Lrm => Priority { frequency: 0, time: self.version },
            EvictionOrder::Random => Priority::default(),
        }
    }

    /// Returns its part of the arguments of `evict`.
    fn into_arguments(self) -> [Bytes; 3] {
        [self.database.to_string().into(), self.key, self.version.to_string().into()]
    }
}

/// Draws enough candidates to free `wanted_bytes` with keys of the mean size.
fn sample(
    stats: &MachineStats,
    wanted_bytes: u64,
    execute: Execute,
) -> Result<Vec<Candidate>, ExecuteFailure> {
    let mean_key_bytes = (stats.store_bytes / stats.keys.max(1)).max(1);
    let victims = (wanted_bytes / mean_key_bytes).clamp(VICTIMS_MIN, VICTIMS_MAX);
    let count = victims as usize * CANDIDATES_PER_VICTIM;
    let replies =
        execute_call(Call::internal(Internal::Sample, [count.to_string().into()]), execute)?;
    Ok(replies.iter().flat_map(items).filter_map(Candidate::parse).collect())
}

fn execute_call(call: Call, execute: Execute) -> Result<Vec<Frame>, ExecuteFailure> {
    let read_only = call.is_query();
    let batch = Batch { calls: vec![call], ..Batch::default() };
    let request = Request { read_only, ..Request::of(None, batch) };
    Ok(execute(&request).map_err(failure::without_doubt)?.replies)
}

/// Returns the items of an array, and none for another frame.
fn items(frame: &Frame) -> &[Frame] {
    if let Array(items) = frame { items } else { &[] }
}
