//! Admits writes, proposes them as a log entry, and waits until it is applied.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_api::features;
use squall_client::execute::ExecuteFailure;
use squall_client::latency::{EntryLatencies, StageTimestamps};
use squall_fiber::offload_if;
use squall_kvserver_core::command::{Batch, LONG_COST, Shortage, Waiting, flag};
use squall_kvserver_core::state_machine::{Admission, Entry, LeaderMemory, Proposal, Stop};
use squall_raft::bugs::{Bug, planted};
use squall_raft::group::ProposeError;

use super::Leader;
use super::in_flight::Reservation;
use crate::node::cluster::Purpose;
use crate::node::oneshot;
use crate::node::replica::{Output, Parsed, Served};
use crate::node::request::admission::{check_disk_space, wait_for_level};
use crate::node::request::eviction::Eviction;
use crate::node::request::failure::{self, from_propose_error, from_unserved};
use crate::node::request::types::{ExecuteResult, Executed, Finish, Request};
use crate::node::request::{bundles, cold};

/// A write on its way into the log.
pub(crate) struct Write {
    pub request: Request,
    /// When it has reached the leader's request path.
    pub parsed: Instant,
    /// It has waited in the queue for locks.
    pub has_turn: bool,
}

impl Write {
    #[inline]
    pub(super) fn of(request: &Request) -> Self {
        Self { request: request.clone(), parsed: Instant::now(), has_turn: false }
    }
}

/// The writes of a bundle that may not enter the log, by their positions in ascending order.
type Refusals = Vec<(usize, ExecuteResult)>;

/// The state of the store when writes are admitted.
enum Memory {
    Available,
    /// The store is full, for this reason. The entry records this state, because a script shows
    /// only as it runs whether it needs memory.
    Full(String),
    /// The store is full, and the eviction has failed.
    NotEvicted(ExecuteFailure),
}

/// An entry that this node has proposed.
struct Proposed {
    at: Instant,
    /// Receives the result, and its time.
    result: oneshot::Receiver<(Result<Output, ProposeError>, Instant)>,
}

/// An entry that this node has proposed and applied.
struct Applied<'a> {
    /// One result for each request of the entry.
    results: std::vec::IntoIter<Served>,
    proposed: Instant,
    /// `None` if the timeline no longer has the entry.
    latencies: Option<EntryLatencies<'a>>,
}

impl Memory {
    /// Refuses a write that needs memory, if there is none.
    fn admit(&self, batch: &Batch) -> Result<(), ExecuteFailure> {
        match self {
            Memory::Full(_) | Memory::NotEvicted(_) if batch.has_piece() => Ok(()),
            // A waiter that repeats its request must get through. A blocking move needs no memory.
            Memory::Full(reason)
                if batch.has(Shortage::Memory.refused_flags())
                    && batch.waiting == Waiting::Never =>
            {
                Err(ExecuteFailure::OutOfMemory(reason.clone()))
            }
            Memory::NotEvicted(failure) if may_need_memory(batch) => Err(failure.clone()),
            _ => Ok(()),
        }
    }
}

fn may_need_memory(batch: &Batch) -> bool {
    batch.has(flag::DENYOOM | flag::LUA)
}

fn purpose_of<'a>(mut batches: impl Iterator<Item = &'a Batch>) -> Purpose {
    let may_set_lifetimes = batches.any(|batch| batch.has(flag::WRITE | flag::LUA));
    if may_set_lifetimes { Purpose::Stamp } else { Purpose::Observe }
}

#[inline(never)] // Its frame would deepen the stack of every connection.
fn encode_bundle(requests: &Parsed) -> Bytes {
    Entry::encode_all(requests)
}

impl Leader {
    /// Proposes a write, with others if it is small, and waits until it is applied.
    pub fn write(&self, request: &Request) -> ExecuteResult {
        self.submit(request, Write::of)
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    pub(super) fn submit(
        &self,
        request: &Request,
        to_write: impl FnOnce(&Request) -> Write,
    ) -> ExecuteResult {
        let _prepared = self.prepare([&request.batch].into_iter())?;
        let write = to_write(request);
        match bundles::joining_bytes(&self.shared, request) {
            Some(bytes) => {
                bundles::or_lost(self.writes.execute(write, bytes, |all| self.write_bundle(&all)))
            }
            None => self.write_alone(&write),
        }
    }

    /// As [`Self::write`] on a node without cold values, and without the wait. Returns `None` if
    /// the write cannot join a bundle.
    pub(in super::super) fn begin_write(
        self: &Arc<Self>,
        request: &Request,
    ) -> Option<Finish<Self>> {
        let runner = || {
            let own = Arc::clone(self);
            move |all: Vec<_>| own.write_bundle(&all)
        };
        let bytes = bundles::joining_bytes(&self.shared, request)?;
        let ticket = self.writes.join(Write::of(request), bytes, runner);
        Some(Box::new(|_, _| bundles::or_lost(ticket.wait())))
    }

    /// As [`Self::write_bundle`], for the writes that a follower has sent together.
    pub fn write_forwarded(&self, writes: &[Write]) -> Vec<ExecuteResult> {
        match self.prepare(writes.iter().map(|write| &write.request.batch)) {
            Ok(_prepared) => self.write_bundle(writes),
            Err(failure) => failure::for_each(writes.len(), &failure),
        }
    }

    /// See [`cold::prepare_writes`].
    #[inline]
    fn prepare<'a>(
        &self,
        batches: impl Iterator<Item = &'a Arc<Batch>> + Clone,
    ) -> Result<Option<cold::Prepared<'_>>, ExecuteFailure> {
        let tier = self.shared.node.tier.get();
        tier.map(|tier| cold::prepare_writes(&self.shared, tier, batches)).transpose()
    }

    /// Proposes writes as one entry, and returns the result of each. They must have sessions,
    /// and no traces. One that is refused does not hold up the others.
    fn write_bundle(&self, writes: &[Write]) -> Vec<ExecuteResult> {
        let batches = writes.iter().map(|write| &*write.request.batch);
        let reserved = self.in_flight.reserve(self, batches);
        let (refusals, admitted) = self.admit_all(writes);
        let proposed =
            (!admitted.is_empty()).then(|| self.propose(encode_bundle(&admitted), Some(admitted)));
        self.finish_all(writes, refusals, proposed, reserved)
    }

    /// Returns the writes that are refused, and the requests of the entry.
    #[inline(never)] // As `encode_bundle`.
    fn admit_all(&self, writes: &[Write]) -> (Refusals, Parsed) {
        let batches = || writes.iter().map(|write| &*write.request.batch);
        let now_ms = match self.log_time_ms(purpose_of(batches())) {
            Ok(now_ms) => now_ms,
            Err(failure) => {
                return (
                    (0..writes.len()).map(|at| (at, Err(failure.clone()))).collect(),
                    Parsed::new(),
                );
            }
        };
        let memory = self.make_room(batches());
        let admission = self.admission(&memory);
        let mut admitted = Parsed::with_capacity(writes.len());
        let mut admit = |Write { request, .. }: &Write| {
            memory.admit(&request.batch)?;
            check_disk_space(&self.shared, &request.batch)?;
            let proposal = self.proposal(request, now_ms, Arc::clone(&request.batch));
            admitted.push(Entry::admitted(proposal, admission, admitted.len() as u32));
            Ok(())
        };
        let refusals = writes.iter().enumerate().filter_map(|(at, write)| {
            let must_wait = self.would_overtake(write);
            Some((at, if must_wait { Ok(Executed::locked()) } else { Err(admit(write).err()?) }))
        });
        (refusals.collect(), admitted)
    }

    /// Waits for the result of each write. `proposed` is `None` if none was admitted.
    #[inline(never)] // As `encode_bundle`.
    fn finish_all(
        &self,
        writes: &[Write],
        refusals: Refusals,
        proposed: Option<Proposed>,
        reserved: Option<Reservation>,
    ) -> Vec<ExecuteResult> {
        let mut applied = proposed.map(|proposed| self.wait_for(proposed));
        drop(reserved);
        let mut results = Vec::with_capacity(writes.len());
        let mut refusals = refusals.into_iter().peekable();
        for (at, write) in writes.iter().enumerate() {
            results.push(match (refusals.next_if(|(refused, _)| *refused == at), &mut applied) {
                (Some((_, refusal)), _) => refusal,
                (None, Some(Ok(applied))) => {
                    self.finish(write, applied).unwrap_or_else(|| self.write_again(write))
                }
                (None, Some(Err(failure))) => Err(failure.clone()),
                (None, None) => unreachable!("an admitted write is proposed"),
            });
        }
        results
    }

    #[inline(never)] // As `encode_bundle`.
    fn write_alone(&self, write: &Write) -> ExecuteResult {
        if self.would_overtake(write) {
            return Ok(Executed::locked());
        }
        let reserved = self.in_flight.reserve(self, [&*write.request.batch].into_iter());
        let entry = self.admit_and_encode(&write.request)?;
        let mut applied = self.wait_for(self.propose(entry, None))?;
        drop(reserved);
        self.finish(write, &mut applied).unwrap_or_else(|| self.write_again(write))
    }

    /// Repeats a write whose room other writes have taken. None can do that again.
    #[cold]
    #[inline(never)] // As `encode_bundle`.
    fn write_again(&self, write: &Write) -> ExecuteResult {
        loop {
            let _reserved = self.in_flight.reserve_all(self);
            let entry = self.admit_and_encode(&write.request)?;
            if let Some(result) = self.finish(write, &mut self.wait_for(self.propose(entry, None))?)
            {
                return result;
            }
        }
    }

    /// Returns the log entry of a write, in the format that all members read.
    fn admit_and_encode(&self, request: &Request) -> Result<Bytes, ExecuteFailure> {
        let gauges = &self.shared.gauges;
        let batch = &*request.batch;
        let now_ms = self.log_time_ms(purpose_of([batch].into_iter()))?;
        let memory = self.make_room([batch].into_iter());
        memory.admit(batch)?;
        check_disk_space(&self.shared, batch)?;
        let raised_level = wait_for_level(&self.shared, request, self.value_bytes_max)?;
        let proposal = Proposal {
            trace: request.trace.filter(|_| gauges.level() >= features::TRACED_ENTRIES),
            level: raised_level,
            ..self.proposal(request, now_ms, batch)
        };
        let admission = self.admission(&memory);
        let encode = || match raised_level.unwrap_or(gauges.level()) {
            features::SAFEGUARDS.. => proposal.encode_admitted(admission),
            features::TYPES.. => {
                proposal.encode_batch(LeaderMemory { bytes_max: None, ..admission.memory })
            }
            _ => proposal.map(Batch::flatten).encode(),
        };
        Ok(offload_if(batch.cost() >= LONG_COST, encode))
    }

    fn proposal<B>(&self, request: &Request, now_ms: u64, commands: B) -> Proposal<B> {
        let value_bytes_max = self.value_bytes_max;
        Proposal {
            session: request.session,
            trace: None,
            level: None,
            now_ms,
            value_bytes_max,
            commands,
        }
    }

    fn admission(&self, memory: &Memory) -> Admission {
        let is_full = !matches!(memory, Memory::Available);
        let gauges = &self.shared.gauges;
        let is_bounded =
            self.memory.is_limited() && !is_full && gauges.level() >= features::DELIVERIES;
        let admitted = || {
            let allowed = gauges.counted_bytes().saturating_add(self.memory.allowance_bytes());
            self.credit.end_bytes(self).map_or(allowed, |end_bytes| allowed.min(end_bytes))
        };
        let memory = LeaderMemory { is_full, bytes_max: self.memory.configured_bytes_max() };
        Admission { memory, bytes_max: is_bounded.then(admitted).and_then(NonZeroU64::new) }
    }

    /// Evicts keys from a full store, if one of `batches` may need memory.
    fn make_room<'a>(&self, batches: impl Iterator<Item = &'a Batch> + Clone) -> Memory {
        if self.memory.is_limited() && batches.clone().any(may_need_memory) {
            self.credit.renew_if_short(self);
        }
        let Some(reason) = self.memory.refusal() else { return Memory::Available };
        let needy = Vec::from_iter(batches.filter(|batch| may_need_memory(batch)));
        // Perhaps nothing can be evicted now. A write that meets the lock is admitted again after
        // it.
        let meets_lock = |batch: &&Batch| self.shared.gauges.is_wholly_locked(batch.database);
        if needy.iter().any(meets_lock) && self.memory.eviction_order().is_some() {
            return Memory::Available;
        }
        match (!needy.is_empty()).then(|| self.evict()) {
            Some(Ok(Eviction::MadeRoom)) => Memory::Available,
            Some(Err(failure)) => Memory::NotEvicted(failure),
            Some(Ok(_)) | None => Memory::Full(reason),
        }
    }

    fn propose(&self, entry: Bytes, parsed: Option<Parsed>) -> Proposed {
        let group = &self.shared.group;
        let (sender, result) = oneshot::pair();
        let reply = move |output| sender.send((output, Instant::now()));
        match parsed {
            Some(parsed) => {
                let requests = parsed.len();
                group.propose_bundle(entry, Box::new(parsed), requests, reply);
            }
            None => group.propose_with(entry, reply),
        }
        Proposed { at: Instant::now(), result }
    }

    /// Waits until an entry is applied.
    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn wait_for(&self, entry: Proposed) -> Result<Applied<'_>, ExecuteFailure> {
        let Proposed { at: proposed, result } = entry;
        let (output, applied) = result.wait().ok_or_else(failure::lost_bundle)?;
        let Output { index, mut results, .. } = output.map_err(from_propose_error)?;
        if planted(Bug::BundledRepliesSwapped) {
            results.reverse();
        }
        let timeline = &self.shared.timeline;
        let timestamps = || {
            Some(StageTimestamps {
                received: proposed,
                parsed: proposed,
                proposed,
                appended: timeline.appended(index)?,
                synced: timeline.synced(index),
                committed: timeline.committed(index)?,
                applied,
                woken: Instant::now(),
            })
        };
        let latencies = timestamps().map(|timestamps| self.latencies.of_entry(timestamps));
        Ok(Applied { results: results.into_iter(), proposed, latencies })
    }

    /// Takes the result of the next request of an entry, and records the durations of its stages.
    /// Returns `None` if the request needs another admission.
    fn finish(&self, write: &Write, applied: &mut Applied) -> Option<ExecuteResult> {
        let Write { ref request, parsed, .. } = *write;
        let served = applied.results.next().expect("an entry has a result for each request");
        let outcome = match served {
            Ok(outcome) if outcome.stop == Some(Stop::Outgrown) => return None,
            Ok(outcome) => outcome,
            Err(reason) => return Some(Err(from_unserved(reason))),
        };
        self.trace(request, applied.proposed);
        let latencies = applied.latencies.as_mut().filter(|_| !request.opens_session());
        let times = latencies.map(|latencies| latencies.record(request.received, parsed));
        Some(Ok(Executed { outcome, times }))
    }
}
