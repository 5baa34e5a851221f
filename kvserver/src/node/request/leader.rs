//! Executes a request as the leader: proposes a write, or reads after confirming leadership.
//!
//! It makes one attempt. On another node that attempt fails with `NotLeader`.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_api::features;
use squall_client::config::Settings;
use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_client::latency::{Latencies, Stage, StageTimes, StageTimestamps};
use squall_fiber::offload_if;
use squall_kvserver_core::command::{Batch, LONG_COST, Shortage, Waiting, flag};
use squall_kvserver_core::state_machine::{LeaderMemory, Proposal};
use squall_raft::core::types::Index;
use squall_resp::Frame;

use super::admission::{check_disk_space, wait_for_level};
use super::eviction::{Eviction, Evictor};
use super::failure::{self, from_apply_error, from_propose_error, from_read_error};
use super::memory::MemoryLimits;
use crate::node::oneshot;
use crate::node::replica::{Output, Query};
use crate::node::shared::Shared;

pub(crate) struct Leader {
    shared: Arc<Shared>,
    value_bytes_max: u64,
    evictor: Evictor,
    pub memory: MemoryLimits,
    /// Of the writes that this node has led.
    pub latencies: Arc<Latencies>,
}

/// The state of the store when a write is admitted.
#[derive(PartialEq, Eq)]
enum Memory {
    Available,
    /// The entry records this, because a script shows only as it runs whether it needs memory.
    Full,
}

/// When a write passed the steps that the group's timeline does not record.
struct WriteSteps {
    received: Instant,
    parsed: Instant,
    proposed: Instant,
    applied: Instant,
}

/// As [`Request::opens_session`], for a parsed batch.
pub(super) fn opens_session(request: &Request<Batch>) -> bool {
    request.commands.calls.is_empty() && matches!(request.session, Some((_, 1)))
}

impl Leader {
    pub(super) fn new(shared: Arc<Shared>, settings: &Settings) -> Self {
        Self {
            value_bytes_max: settings.value_bytes_max,
            evictor: Evictor::new(shared.clone()),
            memory: MemoryLimits::new(shared.gauges.clone(), settings.memory_bytes_max),
            latencies: Arc::default(),
            shared,
        }
    }

    /// Executes a request. Blocks until it is applied, rejected or in doubt.
    pub fn execute(&self, request: &Request<Batch>) -> Result<Executed<Frame>, ExecuteFailure> {
        let group = &self.shared.group;
        let (sender, receiver) = oneshot::pair();
        // Untraced reads skip the clock.
        let is_timed = !request.read_only || request.trace.is_some();
        let now = || if is_timed { Instant::now() } else { request.received };
        let parsed = now();
        let now_ms = self.shared.log_time_ms().map_err(from_read_error)?;
        if request.read_only {
            group.read_with(self.query(request, now_ms), move |result| {
                sender.send((result.map_err(from_read_error), parsed));
            });
        } else {
            group.propose_with(self.admit_and_encode(request, now_ms)?, move |result| {
                sender.send((result.map_err(from_propose_error), Instant::now()));
            });
        }
        let proposed = now();
        let (output, applied) = receiver.wait().ok_or(ExecuteFailure::Stopped)?;
        let Output { index, result, .. } = match output? {
            Output { needs_tick: true, .. } => self.read_after_tick(request, now_ms)?,
            output => output,
        };
        let replies = result.map_err(from_apply_error)?.encode(&request.commands);
        if let Some(trace) = request.trace {
            let steps = [
                (Stage::Parse, request.received),
                (Stage::Propose, proposed),
                (Stage::Reply, Instant::now()),
            ];
            self.shared.traces.record(trace, &steps);
        }
        let times = if request.read_only || opens_session(request) {
            None
        } else {
            self.record_times(
                index,
                WriteSteps { received: request.received, parsed, proposed, applied },
            )
        };
        Ok(Executed { replies, times })
    }

    /// Evicts keys until the store is within its limits, or for a limited time.
    #[cold]
    pub fn evict(&self) -> Result<Eviction, ExecuteFailure> {
        // The evictor's own requests need no memory, so they do not come back here.
        self.evictor.evict(&self.memory, &|request| self.execute(request))
    }

    fn query(&self, request: &Request<Batch>, now_ms: u64) -> Query {
        Query {
            // On full disks a tick may never commit, and reads must continue.
            is_strict: self.shared.disks.has_quorum(),
            wants_export_view: false,
            now_ms,
            value_bytes_max: self.value_bytes_max,
            commands: Arc::clone(&request.commands),
        }
    }

    /// Repeats a read after log time has reached its time.
    #[cold]
    fn read_after_tick(
        &self,
        request: &Request<Batch>,
        now_ms: u64,
    ) -> Result<Output, ExecuteFailure> {
        let group = &self.shared.group;
        let tick = group.propose(Proposal::tick(now_ms).encode());
        tick.map_err(from_propose_error).map_err(failure::without_doubt)?;
        group.read(self.query(request, now_ms)).map_err(from_read_error)
    }

    /// Returns the log entry of a write, in the format that all members read.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn admit_and_encode(
        &self,
        request: &Request<Batch>,
        now_ms: u64,
    ) -> Result<Bytes, ExecuteFailure> {
        let gauges = &self.shared.gauges;
        let batch = &*request.commands;
        let is_full = self.evict_or_refuse(batch)? == Memory::Full;
        check_disk_space(&self.shared, batch)?;
        let raised_level = wait_for_level(&self.shared, request, self.value_bytes_max)?;
        let proposal = Proposal {
            session: request.session,
            trace: request.trace.filter(|_| gauges.level() >= features::TRACED_ENTRIES),
            level: raised_level,
            now_ms,
            value_bytes_max: self.value_bytes_max,
            commands: batch,
        };
        let encode = || match raised_level.unwrap_or(gauges.level()) {
            features::SAFEGUARDS.. => {
                let bytes_max = self.memory.configured_bytes_max();
                proposal.encode_batch(LeaderMemory { is_full, bytes_max })
            }
            features::TYPES.. => proposal.encode_batch(LeaderMemory { is_full, bytes_max: None }),
            _ => proposal.map(Batch::flatten).encode(),
        };
        Ok(offload_if(batch.cost() >= LONG_COST, encode))
    }

    /// Makes room in a full store for a write that needs memory, or refuses the write.
    fn evict_or_refuse(&self, batch: &Batch) -> Result<Memory, ExecuteFailure> {
        let Some(reason) = self.memory.refusal() else { return Ok(Memory::Available) };
        if batch.has(flag::DENYOOM | flag::LUA) && self.evict()? == Eviction::MadeRoom {
            return Ok(Memory::Available);
        }
        // A waiter that repeats its request must get through. A blocking move needs no memory.
        if batch.has(Shortage::Memory.refused_flags()) && batch.waiting == Waiting::Never {
            return Err(ExecuteFailure::OutOfMemory(reason));
        }
        Ok(Memory::Full)
    }

    /// Records and returns the stage durations of a completed write, if the timeline still has it.
    fn record_times(&self, index: Index, steps: WriteSteps) -> Option<StageTimes> {
        let WriteSteps { received, parsed, proposed, applied } = steps;
        let timeline = &self.shared.timeline;
        let times = StageTimes::from(StageTimestamps {
            received,
            parsed,
            proposed,
            appended: timeline.appended(index)?,
            synced: timeline.synced(index),
            committed: timeline.committed(index)?,
            applied,
            woken: Instant::now(),
        });
        self.latencies.record(&times);
        Some(times)
    }
}
