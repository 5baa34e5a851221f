//! Executes requests: writes on the leader, forwarded if necessary, and reads on this node.
//!
//! A request keeps its session and sequence number across attempts, and the session table runs it
//! once. So attempts with an unknown outcome are retried, which hides a failover from clients.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::limits::Limits;
use squall_client::execute::{
    ExecuteFailure, Executed, Origin, Request, by_names, needs_upgrade, session_to_wire,
};
use squall_fiber::offload_if;
use squall_kvserver_core::command::{Batch, LONG_COST, Shortage, Waiting, flag};
use squall_kvserver_core::state_machine::{ApplyError, BatchOutcome, LeaderMemory, Proposal};
use squall_raft::core::types::{Index, NodeId};
use squall_raft::group::{GroupHandle, ProposeError, ReadError, Timeline};
use squall_raft::planted::{PlantedBug, planted};
use squall_resp::Frame;
use squall_rpc::proto::kv::BatchRequest;
use squall_rpc::{Method, proto};

use super::catch_up::ForwardedWrites;
use super::clock::Clock;
use super::disk_admission::DiskAdmission;
use super::eviction::Evictor;
use super::execute_rpc::send;
use super::feature_levels::FeatureLevels;
use super::follower_reads::{FollowerReads, ReadPoint};
use super::oneshot;
use super::otlp::Exporter;
use super::state_machine::{Gauges, Output, Query, ReplicatedMachine};
use super::traces::Traces;
use super::transport::Peers;
use crate::features;
use crate::frontend::{IsWanted, SharedState, StoreStats};
use crate::latency::{Latencies, Stage, StageTimes, StageTimestamps};

/// The timeout of a forwarded request; long enough for a write of 64 MiB on a slow disk.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between attempts while no leader is known.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long a command waits for its feature level: the members of a new cluster connect in turn.
const LEVEL_WAIT: Duration = Duration::from_secs(2);
/// What members below feature level 4 accept in one entry with their default limits.
const RELEASED_ENTRY_BYTES_MAX: usize = 67 << 20;

/// See [`Request::opens_session`].
fn opens_session(request: &Request<Batch>) -> bool {
    request.commands.calls.is_empty() && matches!(request.session, Some((_, 1)))
}

/// The parts of a node that requests use.
#[derive(Clone)]
pub(super) struct Executor {
    pub group: GroupHandle<ReplicatedMachine>,
    pub peers: Arc<Peers>,
    pub follower_reads: FollowerReads,
    pub value_bytes_max: u64,
    pub leader_wait_timeout: Duration,
    pub disk_admission: Arc<DiskAdmission>,
    pub clock: Arc<Clock>,
    pub levels: Arc<FeatureLevels>,
    pub gauges: Arc<Gauges>,
    /// The store size above which writes that may allocate are refused; 0 for no limit.
    pub memory_bytes_max: u64,
    pub timeline: Arc<Timeline>,
    pub latencies: Arc<Latencies>,
    pub traces: Arc<Traces>,
    pub exporter: Option<Arc<Exporter>>,
    pub frontend: Arc<SharedState>,
    pub evictor: Arc<Evictor>,
    pub forwarded: Arc<ForwardedWrites>,
}

impl Executor {
    /// Returns why the store is full, if it is.
    pub fn memory_refusal(&self) -> Option<String> {
        let (bytes, bytes_max) = (self.gauges.counted_bytes(), self.memory_bytes_max);
        if (1..bytes).contains(&bytes_max) {
            return Some(format!(
                "the store has {bytes} bytes, the limit is {bytes_max} (memory_bytes_max): delete \
                 keys, or raise it on every node"
            ));
        }
        let is_full =
            (1..bytes + StoreStats::OVERHEAD_BYTES).contains(&self.gauges.memory_bytes_max());
        is_full.then(|| "command not allowed when used memory > 'maxmemory'.".into())
    }

    /// Returns the store size from which writes fail; 0 without a limit, or with eviction.
    pub fn memory_limit_bytes(&self) -> u64 {
        let evicts = self.gauges.store_stats().settings.eviction().is_some();
        let limits = [self.memory_bytes_max, self.gauges.memory_bytes_max()];
        limits.into_iter().filter(|limit| *limit > 0 && !evicts).min().unwrap_or(0)
    }

    /// Returns by how much the store exceeds the lower of its limits.
    pub fn excess_bytes(&self) -> u64 {
        let excess = |bytes: u64, limit| if limit == 0 { 0 } else { bytes.saturating_sub(limit) };
        let bytes = self.gauges.counted_bytes();
        excess(bytes, self.memory_bytes_max)
            .max(excess(bytes + StoreStats::OVERHEAD_BYTES, self.gauges.memory_bytes_max()))
    }

    /// Returns log time in milliseconds.
    ///
    /// # Blocking
    /// If the log clock is not set, until this node as the leader has applied all earlier entries.
    pub fn now_ms(&self) -> Result<u64, ExecuteFailure> {
        if planted(PlantedBug::ExpiryByWallClock) {
            return Ok(self.clock.readings().0);
        }
        self.clock.now_ms().map_or_else(|| self.start_clock(), Ok)
    }

    #[cold]
    fn start_clock(&self) -> Result<u64, ExecuteFailure> {
        self.group.read(Query::default()).map_err(from_read_error)?;
        let gauges = &self.gauges;
        Ok(self.clock.start(
            &self.disk_admission.members(),
            gauges.stats().log_time_ms,
            gauges.skew_ms(),
        ))
    }

    /// Returns the feature level that all members have, if the cluster's is lower.
    pub fn level_to_raise(&self) -> Option<u32> {
        let level = self.gauges.level();
        if level >= self.levels.own() {
            return None;
        }
        self.levels.usable(&self.disk_admission.members()).filter(|usable| *usable > level)
    }

    /// Refuses a request that needs `level`, and names the members that keep the cluster below it.
    fn level_refusal(&self, level: u32) -> ExecuteFailure {
        let members = self.disk_admission.members();
        let lacks = |id: &NodeId| self.levels.of_member(&members, *id) < Some(level);
        let waits = |id| format!("; it waits for {}", self.peers.describe(id));
        let waits: String = members.ids().filter(lacks).map(waits).collect();
        ExecuteFailure::Refused(needs_upgrade(level) + &waits)
    }

    /// Refuses a write that needs disk space if this node leads and too few disks have any.
    pub fn check_disk_space(&self, request: &Request<Batch>) -> Result<(), ExecuteFailure> {
        match self.disk_admission.check(&request.commands) {
            Err(refusal) if self.group.soft_state().leader == Some(self.group.id()) => {
                // A quiesced group would not learn that there is space again.
                self.group.unquiesce();
                Err(refusal)
            }
            _ => Ok(()),
        }
    }

    fn query(&self, request: &Request<Batch>, now_ms: u64) -> Query {
        // On full disks a tick may never commit, and reads must continue.
        Query {
            is_strict: self.disk_admission.has_quorum(),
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
        self.group.propose(Proposal::tick(now_ms).encode()).map_err(|error| {
            match from_propose_error(error) {
                ExecuteFailure::Indefinite(_) => ExecuteFailure::NotLeader { leader: None },
                failure => failure,
            }
        })?;
        self.group.read(self.query(request, now_ms)).map_err(from_read_error)
    }

    /// Refuses a write that some member could not apply. Returns the level that its entry raises
    /// the cluster to: the first writes of a new cluster come before the first round of upkeep.
    fn wait_for_level(&self, request: &Request<Batch>) -> Result<Option<u32>, ExecuteFailure> {
        if self.gauges.level() >= features::LEVEL {
            return Ok(None);
        }
        let batch = &*request.commands;
        let mut needed = batch.level();
        if self.value_bytes_max == Limits::DEFAULT.value_bytes_max
            && batch.bytes() > RELEASED_ENTRY_BYTES_MAX
        {
            needed = needed.max(features::TYPES);
        }
        loop {
            let raised = self.level_to_raise();
            if raised.unwrap_or(self.gauges.level()) >= needed {
                return Ok(raised);
            }
            if request.received.elapsed() >= LEVEL_WAIT {
                return Err(self.level_refusal(needed));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Admits a write, and encodes it in the format that all members read.
    #[inline(never)] // As `read_here`.
    fn entry(&self, request: &Request<Batch>, now_ms: u64) -> Result<Bytes, ExecuteFailure> {
        let (batch, mut full) = (&*request.commands, self.memory_refusal());
        if full.is_some() && batch.has(flag::DENYOOM | flag::LUA) && self.evict()? {
            full = None;
        }
        let is_full = full.is_some();
        // A waiter that repeats its request must get through. A blocking move needs no memory.
        if let Some(reason) = full.filter(|_| {
            batch.has(Shortage::Memory.refused_flags()) && batch.waiting == Waiting::Never
        }) {
            return Err(ExecuteFailure::OutOfMemory(reason));
        }
        self.check_disk_space(request)?;
        let level = self.wait_for_level(request)?;
        let proposal = Proposal {
            session: request.session,
            trace: request.trace.filter(|_| self.gauges.level() >= features::TRACED_ENTRIES),
            level,
            now_ms,
            value_bytes_max: self.value_bytes_max,
            commands: batch,
        };
        Ok(offload_if(batch.cost() >= LONG_COST, || {
            match proposal.level.unwrap_or(self.gauges.level()) {
                features::SAFEGUARDS.. => {
                    let bytes_max = NonZeroU64::new(self.memory_bytes_max);
                    proposal.encode_batch(LeaderMemory { is_full, bytes_max })
                }
                features::TYPES.. => {
                    proposal.encode_batch(LeaderMemory { is_full, bytes_max: None })
                }
                _ => proposal.map(Batch::flatten).encode(),
            }
        }))
    }

    /// Executes a request as the leader. Blocks until it is applied, rejected or in doubt.
    pub fn execute_here(
        &self,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let (sender, receiver) = oneshot::pair();
        // Untraced reads skip the clock.
        let is_timed = !request.read_only || request.trace.is_some();
        let now = || if is_timed { Instant::now() } else { request.received };
        let parsed = now();
        let now_ms = self.now_ms()?;
        if request.read_only {
            let query = self.query(request, now_ms);
            self.group.read_with(query, move |result| {
                sender.send((result.map_err(from_read_error), parsed));
            });
        } else {
            let entry = self.entry(request, now_ms)?;
            self.group.propose_with(entry, move |result| {
                sender.send((result.map_err(from_propose_error), Instant::now()));
            });
        }
        let proposed = now();
        let (output, applied) = receiver.wait().ok_or(ExecuteFailure::Stopped)?;
        let Output { index, result, .. } = match output? {
            Output { needs_tick: true, .. } => self.read_after_tick(request, now_ms)?,
            output => output,
        };
        let replies = from_result(result)?.encode(&request.commands);
        if let Some(trace) = request.trace {
            let now = Instant::now();
            let steps =
                [(Stage::Parse, request.received), (Stage::Propose, proposed), (Stage::Reply, now)];
            self.traces.note(trace, &steps);
        }
        let times = if request.read_only || opens_session(request) {
            None
        } else {
            self.times(request, index, parsed, proposed, applied)
        };
        Ok(Executed { replies, times })
    }

    /// Records and returns the stage durations of a completed write.
    fn times(
        &self,
        request: &Request<Batch>,
        index: Index,
        parsed: Instant,
        proposed: Instant,
        applied: Instant,
    ) -> Option<StageTimes> {
        let times = StageTimes::from(StageTimestamps {
            received: request.received,
            parsed,
            proposed,
            appended: self.timeline.appended(index)?,
            synced: self.timeline.synced(index),
            committed: self.timeline.committed(index)?,
            applied,
            woken: Instant::now(),
        });
        self.latencies.record(&times);
        Some(times)
    }

    /// Serves a read from this follower's state.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn read_here(
        &self,
        leader: NodeId,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let read_check = self.group.read_check();
        let Some(ReadPoint { index, now_ms }) = self.follower_reads.next_read_point()? else {
            // Scripts also have a caller for their permissions, which the leader can check.
            let (batch, caller) = (&request.commands, request.commands.caller.as_ref());
            if caller.is_some_and(|caller| caller.tracks_reads || !batch.has(flag::LUA)) {
                // The read of a tracking client must pass this node's applier; see
                // `frontend/shared/tracking/`.
                return Err(ExecuteFailure::Unreachable("this node lags behind".into()));
            }
            return self.forward(leader, request);
        };
        read_check.saw(index);
        let (sender, receiver) = oneshot::pair();
        self.group.read_at(
            index,
            Query { is_strict: true, ..self.query(request, now_ms) },
            move |result| {
                sender.send(result.map_err(from_read_error));
            },
        );
        let output = receiver.wait().unwrap_or(Err(ExecuteFailure::Stopped))?;
        if output.needs_tick {
            return self.forward(leader, request);
        }
        Ok(Executed { replies: from_result(output.result)?.encode(&request.commands), times: None })
    }

    /// Executes a request wherever the leader is, and retries attempts that are safe to repeat.
    ///
    /// # Errors
    /// `NotLeader` or `Unreachable` after `leader_wait_timeout` without a leader. Refusals are
    /// final.
    pub fn execute(&self, request: &Request<Batch>) -> Result<Executed<Frame>, ExecuteFailure> {
        self.execute_while(request, &|| true)
    }

    /// As [`Self::execute`], but stops waiting for a leader when the request is no longer wanted.
    pub fn execute_while(
        &self,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let may_repeat =
            request.read_only || (request.session.is_some() && !opens_session(request));
        let received = request.received;
        let mut request = Cow::Borrowed(request);
        let mut in_doubt: Option<ExecuteFailure> = None;
        let mut hint = None;
        loop {
            let leader = hint.take().or(self.group.soft_state().leader);
            let result = match leader {
                Some(id) if id == self.group.id() => self.execute_here(&request),
                Some(id) if request.read_only && !request.commands.has(flag::AT_LEADER) => {
                    self.read_here(id, &request)
                }
                Some(id) => self.forward(id, &request),
                None => Err(ExecuteFailure::NotLeader { leader: None }),
            };
            let failure = match result {
                Ok(executed) => return Ok(executed),
                Err(failure) => failure,
            };
            match &failure {
                ExecuteFailure::NotLeader { leader: other } => {
                    hint = other.filter(|id| Some(*id) != leader)
                }
                ExecuteFailure::Unreachable(_) => {}
                ExecuteFailure::Indefinite(_) if may_repeat => in_doubt = Some(failure.clone()),
                // Even an expired session leaves an earlier attempt in doubt.
                _ => return Err(in_doubt.unwrap_or(failure)),
            }
            if received.elapsed() >= self.leader_wait_timeout {
                return Err(in_doubt.unwrap_or(failure));
            }
            if in_doubt.is_some() && planted(PlantedBug::RetryWithoutSession) {
                request.to_mut().session = None;
            }
            if hint.is_none() {
                // A quiesced group would not notice that its leader has failed.
                self.group.unquiesce();
                std::thread::sleep(RETRY_PAUSE);
            }
            if !is_wanted() {
                return Err(in_doubt.unwrap_or(failure));
            }
            // The wait for a leader belongs to no stage of the write.
            request.to_mut().received = Instant::now();
        }
    }

    #[inline(never)] // As `read_here`.
    fn forward(
        &self,
        leader: NodeId,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let Some(client) = self.peers.get(leader) else {
            return Err(ExecuteFailure::NotLeader { leader: None });
        };
        let (batch, read_only) = (&*request.commands, request.read_only);
        let message = offload_if(batch.cost() >= LONG_COST, || {
            if self.gauges.level() < features::TYPES && batch.level() < features::TYPES {
                return by_names(request, batch.flatten(), Origin::Follower);
            }
            let ((client_id, seq), mut encoded) =
                (session_to_wire(request.session), Vec::with_capacity(32 + batch.bytes()));
            batch.encode(&mut encoded);
            (
                Method::KV_EXECUTE_BATCH,
                proto::encode(&BatchRequest { client_id, seq, batch: encoded.into(), read_only }),
            )
        });
        let result =
            send(&client, message, request.trace, REQUEST_TIMEOUT, &leads(&self.group, leader));
        if result.is_ok() && !read_only {
            self.forwarded.count();
        }
        match result {
            // A leader of an earlier release calls an unknown command malformed.
            Err(ExecuteFailure::Refused(_))
                if self.levels.common([leader]).is_some_and(|level| level < batch.level()) =>
            {
                Err(ExecuteFailure::Refused(needs_upgrade(batch.level())))
            }
            result => result,
        }
    }
}

/// Returns a check that fails once `group` knows a successor of `leader`. It cancels calls to a
/// frozen or partitioned leader, which would otherwise wait for their timeout.
pub(super) fn leads(group: &GroupHandle<ReplicatedMachine>, leader: NodeId) -> impl Fn() -> bool {
    let term = group.soft_state().term;
    move || {
        let now = group.soft_state();
        now.term <= term || now.leader.is_none_or(|now| now == leader)
    }
}

fn from_result(result: Result<BatchOutcome, ApplyError>) -> Result<BatchOutcome, ExecuteFailure> {
    result.map_err(|error| match error {
        ApplyError::Session(error) => ExecuteFailure::Session(error),
        error => ExecuteFailure::Refused(error.to_string()),
    })
}

pub(super) fn from_read_error(error: ReadError) -> ExecuteFailure {
    match error {
        ReadError::NotLeader { leader } => ExecuteFailure::NotLeader { leader },
        _ => ExecuteFailure::Stopped,
    }
}

fn from_propose_error(error: ProposeError) -> ExecuteFailure {
    match error {
        ProposeError::NotLeader { leader } => ExecuteFailure::NotLeader { leader },
        ProposeError::Indefinite => ExecuteFailure::Indefinite("leadership was lost".into()),
        ProposeError::Stopped => ExecuteFailure::Stopped,
        ProposeError::TooLarge { .. } => ExecuteFailure::Refused(error.to_string()),
        error => ExecuteFailure::Overloaded(error.to_string()),
    }
}
