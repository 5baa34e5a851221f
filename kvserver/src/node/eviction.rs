//! Evicts keys when the store is full. Runs on the leader, before a write and in its upkeep.
//!
//! Use of keys is not replicated. The leader samples candidates, collects their use from all nodes,
//! and proposes the deletion of the coldest, so every replica deletes the same keys.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Call, Internal, Random};
use squall_kvserver_core::store::EvictionOrder;
use squall_resp::Frame::{self, Array, Bulk, Integer};

use super::broadcast::Broadcast;
use super::executor::Executor;
use crate::frontend::BroadcastRequest;

const CANDIDATES_PER_VICTIM: usize = 5;
const VICTIMS_MAX: u64 = 512;
/// A round takes a read and a write, so it frees this fraction of the store beyond the excess.
const HEADROOM_DIVISOR: u64 = 128;
/// After a limit was lowered a lot, a write does not wait for all of the eviction.
const DURATION_MAX: Duration = Duration::from_millis(500);

/// The lock makes concurrent writes wait for one round instead of starting their own.
#[derive(Default)]
pub(super) struct Evictor(Mutex<Broadcast>);

struct Candidate {
    /// The arguments of `evict`: database, key, version.
    name: [Bytes; 3],
    bytes: u64,
    expiry_ms: i64,
    idle_ms: i64,
    frequency: i64,
}

fn candidate(sampled: &Frame) -> Option<Candidate> {
    let [Integer(database), Bulk(key), Integer(version), Integer(bytes), Integer(expiry_ms)] =
        items(sampled)
    else {
        return None;
    };
    let name = [database.to_string().into(), key.clone(), version.to_string().into()];
    let (bytes, expiry_ms) = (*bytes as u64, *expiry_ms);
    Some(Candidate { name, bytes, expiry_ms, idle_ms: i64::MAX, frequency: 0 })
}

fn items(frame: &Frame) -> &[Frame] {
    if let Array(items) = frame { items } else { &[] }
}

impl Executor {
    /// Returns false if the store is full and its policy lets no key go.
    #[cold]
    pub fn evict(&self) -> Result<bool, ExecuteFailure> {
        let Some(policy) = self.gauges.store_stats().settings.eviction() else { return Ok(false) };
        let (started, broadcast) = (Instant::now(), crate::lock(&self.evictor.0));
        while let excess @ 1.. = self.excess_bytes() {
            let wanted_bytes = excess + self.gauges.store_bytes() / HEADROOM_DIVISOR;
            if !self.evict_once(wanted_bytes, policy.order, &broadcast)? {
                return Ok(false);
            }
            if started.elapsed() >= DURATION_MAX {
                break;
            }
        }
        Ok(true)
    }

    fn evict_once(
        &self,
        mut wanted_bytes: u64,
        rank: EvictionOrder,
        broadcast: &Broadcast,
    ) -> Result<bool, ExecuteFailure> {
        let stats = self.gauges.stats();
        let victims = wanted_bytes / (stats.store_bytes / stats.keys.max(1)).max(1);
        let count = victims.clamp(16, VICTIMS_MAX) as usize * CANDIDATES_PER_VICTIM;
        let sample =
            self.run_internal(Call::internal(Internal::Sample, [count.to_string().into()]))?;
        let mut candidates: Vec<_> = sample.iter().flat_map(items).filter_map(candidate).collect();
        if matches!(rank, EvictionOrder::Lru | EvictionOrder::Lfu) {
            self.collect_use(&mut candidates, broadcast);
        }
        let mut random = Random(stats.log_time_ms ^ stats.store_bytes);
        candidates.sort_by_cached_key(|candidate| {
            let warmth = match rank {
                EvictionOrder::Lru => (0, !candidate.idle_ms),
                EvictionOrder::Lfu => (candidate.frequency, !candidate.idle_ms),
                EvictionOrder::Ttl => (0, candidate.expiry_ms),
                EvictionOrder::Random => (0, 0),
            };
            (warmth, random.next_u64())
        });
        candidates.truncate(candidates.len().div_ceil(CANDIDATES_PER_VICTIM));
        let mut args = Vec::new();
        for victim in candidates {
            args.extend(victim.name);
            wanted_bytes = wanted_bytes.saturating_sub(victim.bytes);
            if wanted_bytes == 0 {
                break;
            }
        }
        if args.is_empty() {
            return Ok(false);
        }
        self.run_internal(Call::internal(Internal::Evict, args)).map(|_| true)
    }

    /// A key is as warm as on the node that uses it most.
    fn collect_use(&self, candidates: &mut [Candidate], broadcast: &Broadcast) {
        let request = Frame::array(
            candidates.iter().map(|key| BroadcastRequest::KeyUsage(&key.name[1]).encode()),
        );
        let mut responses = broadcast.send(self, &request, true);
        responses.push(self.frontend.respond(&request));
        for response in &responses {
            for (candidate, usage) in candidates.iter_mut().zip(items(response)) {
                if let [Integer(idle_ms), Integer(frequency)] = *items(usage) {
                    candidate.idle_ms = candidate.idle_ms.min(idle_ms);
                    candidate.frequency = candidate.frequency.max(frequency);
                }
            }
        }
    }

    fn run_internal(&self, call: Call) -> Result<Vec<Frame>, ExecuteFailure> {
        let read_only = call.is_query();
        let batch = Batch { calls: vec![call], ..Batch::default() };
        match self.execute_here(&Request { read_only, ..Request::of(None, batch) }) {
            // The write that waits for this is not in doubt: it was not proposed.
            Err(ExecuteFailure::Indefinite(_)) => Err(ExecuteFailure::NotLeader { leader: None }),
            result => Ok(result?.replies),
        }
    }
}
