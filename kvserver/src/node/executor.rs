//! Executes requests wherever the leader is: on this node, or by asking the one that leads. Reads are answered here, once the leader has
//! said what they must see.
//!
//! A request of a client session keeps its number through every attempt, so an attempt whose outcome is not
//! known is simply repeated: the session table runs it once. That is what makes a failover invisible to a
//! client of a node that survives.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use squall_raft::core::types::{Index, NodeId};
use squall_raft::group::{self, GroupHandle, ProposeError, ReadError, Timeline};
use squall_raft::offload_if;
use squall_raft::planted::{Mistake, planted};
use squall_rpc::proto::kv::execute_error::Kind;
use squall_rpc::proto::kv::{Command, ExecuteError, ExecuteRequest, ExecuteResponse};
use squall_rpc::{Client, Method, RpcError, proto};

use super::answer;
use super::clock::Clock;
use super::follower_reads::{FollowerReads, Moment};
use super::levels::Levels;
use super::machine::{Gauges, Output, Query, ReplicatedMachine};
use super::room::Room;
use super::traces::{Step, Traces};
use super::transport::Peers;
use crate::command;
use crate::features;
use crate::latency::{Latencies, Moments, StageTimes};
use crate::machine::{ApplyError, Proposal};
use crate::resp::{Protocol, Reply};
use crate::session::SessionError;

/// How long the leader may take for one request. Long, because a write of 64 MiB on a slow disk is legal.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a request is tried again while leadership is settled.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A batch of commands to be executed together.
#[derive(Clone, Debug)]
pub struct Request {
    /// The client's session and the request's number in it; `None` if the client does not retry, and for
    /// reads.
    pub session: Option<(u128, u64)>,
    /// The commands, validated.
    pub commands: Arc<Vec<Vec<Bytes>>>,
    /// None of them writes.
    pub read_only: bool,
    /// When it arrived.
    pub received: Instant,
    /// Under which number it is traced, if it is.
    pub trace: Option<NonZeroU64>,
}

impl Request {
    /// Whether it only opens a session. Each attempt at that needs a new id: a late copy would
    /// revive a forgotten session, in which an old request could run again.
    pub(crate) fn opens_session(&self) -> bool {
        self.commands.is_empty() && matches!(self.session, Some((_, 1)))
    }

    /// A request that arrives now.
    pub fn new(session: Option<(u128, u64)>, commands: Vec<Vec<Bytes>>, read_only: bool) -> Self {
        Self { session, commands: commands.into(), read_only, received: Instant::now(), trace: None }
    }
}

/// What a request has come to.
#[derive(Debug)]
pub struct Executed {
    /// One for each command.
    pub replies: Vec<Reply>,
    /// How long the stages of a write took, if the leader still knew.
    pub times: Option<StageTimes>,
}

/// Why a request has no replies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExecuteFailure {
    /// Not executed: another node leads, or none does.
    #[error("not the leader")]
    NotLeader {
        /// The leader, as far as the node asked knows.
        leader: Option<NodeId>,
    },
    /// Not executed: the node that leads, or was asked, cannot be reached.
    #[error("{0}")]
    Unreachable(String),
    /// It may have been executed, or be executed later.
    #[error("the outcome is not known: {0}")]
    Indefinite(String),
    /// Not executed: there is too much to do.
    #[error("{0}")]
    Overloaded(String),
    /// Not executed now: the session was forgotten, or the request is older than its last one.
    #[error("{0}")]
    Session(#[from] SessionError),
    /// Not executed: the request cannot be.
    #[error("{0}")]
    Refused(String),
    /// Not executed: the store has no room, and this may take some.
    #[error("{0}")]
    OutOfMemory(String),
    /// Not executed: too few disks have room for it.
    #[error("{0}")]
    DiskFull(String),
    /// Not executed: the node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

/// The group and the way to the other nodes.
#[derive(Clone)]
pub(super) struct Executor {
    pub group: GroupHandle<ReplicatedMachine>,
    pub peers: Arc<Peers>,
    pub follower_reads: FollowerReads,
    pub value_bytes_max: u64,
    pub no_leader_wait: Duration,
    pub room: Arc<Room>,
    pub clock: Arc<Clock>,
    pub levels: Arc<Levels>,
    pub memory: MemoryLimit,
    pub timeline: Arc<Timeline>,
    pub latencies: Arc<Latencies>,
    pub traces: Arc<Traces>,
}

/// How much the store may take before writes that may take more are refused.
#[derive(Clone)]
pub(super) struct MemoryLimit {
    /// 0 for no limit.
    pub bytes_max: u64,
    pub gauges: Arc<Gauges>,
}

impl MemoryLimit {
    fn check(&self, commands: &[Vec<Bytes>]) -> Result<(), ExecuteFailure> {
        let (bytes, bytes_max) = (self.gauges.store_bytes(), self.bytes_max);
        if bytes_max == 0 || bytes <= bytes_max || !commands.iter().any(|command| command::may_grow(command))
        {
            return Ok(());
        }
        Err(ExecuteFailure::OutOfMemory(format!(
            "the store has {bytes} bytes, the limit is {bytes_max} (memory_bytes_max): delete keys, or raise it on every node"
        )))
    }
}

impl Executor {
    /// Returns log time in milliseconds.
    ///
    /// # Blocking
    /// If the log clock is not set, until this node as the leader has applied all earlier entries.
    pub fn now_ms(&self) -> Result<u64, ExecuteFailure> {
        if planted(Mistake::ExpiryByWallClock) {
            return Ok(self.clock.readings().0);
        }
        self.clock.now_ms().map_or_else(|| self.start_clock(), Ok)
    }

    #[cold]
    fn start_clock(&self) -> Result<u64, ExecuteFailure> {
        self.group.read(Query::default()).map_err(from_read_error)?;
        let gauges = &self.memory.gauges;
        Ok(self.clock.start(&self.room.members(), gauges.stats().log_time_ms, gauges.skew_ms()))
    }

    /// Returns the feature level that all members have, if the cluster's is lower.
    pub fn level_to_raise(&self) -> Option<u32> {
        let level = self.memory.gauges.level();
        if level >= self.levels.own() {
            return None;
        }
        let members = self.room.members();
        self.levels.common(members.ids()).filter(|common| *common > level && !members.is_empty())
    }

    /// Refuses a write that needs disk space if this node leads and too few disks have any.
    pub fn check_room(&self, request: &Request) -> Result<(), ExecuteFailure> {
        match self.room.check(&request.commands) {
            Err(refusal) if self.group.soft_state().leader == Some(self.group.id()) => {
                // A quiesced group would not learn that there is space again.
                self.group.rouse();
                Err(refusal)
            }
            _ => Ok(()),
        }
    }

    fn query(&self, request: &Request, now_ms: u64) -> Query {
        // On full disks a tick may never commit, and reads must continue.
        Query { is_strict: self.room.has_quorum(), now_ms, commands: Arc::clone(&request.commands) }
    }

    /// Repeats a read after log time has reached its time.
    #[cold]
    fn read_after_tick(&self, request: &Request, now_ms: u64) -> Result<Output, ExecuteFailure> {
        self.group.propose(Proposal::tick(now_ms).encode()).map_err(|error| {
            match from_propose_error(error) {
                ExecuteFailure::Indefinite(_) => ExecuteFailure::NotLeader { leader: None },
                failure => failure,
            }
        })?;
        self.group.read(self.query(request, now_ms)).map_err(from_read_error)
    }

    /// Executes a request on this node, as its leader.
    ///
    /// # Blocking
    /// Until it is applied, or known not to be, or in doubt.
    pub fn execute_here(&self, request: &Request) -> Result<Executed, ExecuteFailure> {
        let (sender, answer) = answer::pair();
        // Nobody asks where the time of a read went.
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
            self.memory.check(&request.commands)?;
            self.check_room(request)?;
            let proposal = Proposal {
                session: request.session,
                trace: request.trace.filter(|_| self.memory.gauges.level() >= features::TRACED_ENTRIES),
                // The first writes of a new cluster come before the first round of upkeep.
                level: self.level_to_raise(),
                now_ms,
                value_bytes_max: self.value_bytes_max,
                commands: Arc::clone(&request.commands),
            };
            let entry = offload_if(command::are_large(&request.commands), || proposal.encode());
            self.group.propose_with(entry, move |result| {
                sender.send((result.map_err(from_propose_error), Instant::now()));
            });
        }
        let proposed = now();
        let (output, applied) = answer.wait().ok_or(ExecuteFailure::Stopped)?;
        let Output { index, result, .. } = match output? {
            Output { needs_tick: true, .. } => self.read_after_tick(request, now_ms)?,
            output => output,
        };
        let replies = from_result(result)?;
        if let Some(trace) = request.trace {
            let now = Instant::now();
            let steps =
                [(Step::Received, request.received), (Step::Proposed, proposed), (Step::Answered, now)];
            self.traces.note(trace, &steps);
        }
        let times = if request.read_only || request.opens_session() {
            None
        } else {
            self.times(request, index, parsed, proposed, applied)
        };
        Ok(Executed { replies, times })
    }

    /// Where the time of a write went that is done now; counts it.
    fn times(
        &self,
        request: &Request,
        index: Index,
        parsed: Instant,
        proposed: Instant,
        applied: Instant,
    ) -> Option<StageTimes> {
        let when = |stage| self.timeline.when(stage, index);
        let times = StageTimes::from(Moments {
            received: request.received,
            parsed,
            proposed,
            appended: when(group::Stage::Appended)?,
            synced: when(group::Stage::Synced),
            committed: when(group::Stage::Committed)?,
            applied,
            woken: Instant::now(),
        });
        self.latencies.record(&times);
        Some(times)
    }

    /// Answers a read from this node's state, though another node leads.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn read_here(&self, leader: NodeId, request: &Request) -> Result<Executed, ExecuteFailure> {
        let witness = self.group.witness();
        let Some(Moment { index, now_ms }) = self.follower_reads.next_moment()? else {
            return self.forward(leader, request);
        };
        witness.saw(index);
        let (sender, answer) = answer::pair();
        self.group.read_at(
            index,
            Query { is_strict: true, now_ms, commands: Arc::clone(&request.commands) },
            move |result| {
                sender.send(result.map_err(from_read_error));
            },
        );
        let output = answer.wait().unwrap_or(Err(ExecuteFailure::Stopped))?;
        if output.needs_tick {
            return self.forward(leader, request);
        }
        Ok(Executed { replies: from_result(output.result)?, times: None })
    }

    /// Executes a request on the leader, waiting for one, and repeating what is safe to repeat.
    ///
    /// # Errors
    /// `NotLeader` or `Unreachable` when no leader was found within `no_leader_wait`; anything else at once.
    ///
    /// # Blocking
    /// As long as a leader is found and works on the request.
    pub fn execute(&self, request: &Request) -> Result<Executed, ExecuteFailure> {
        let may_repeat = request.read_only || (request.session.is_some() && !request.opens_session());
        let received = request.received;
        let mut request = Cow::Borrowed(request);
        let mut in_doubt: Option<ExecuteFailure> = None;
        let mut hint = None;
        loop {
            let leader = hint.take().or(self.group.soft_state().leader);
            let result = match leader {
                Some(id) if id == self.group.id() => self.execute_here(&request),
                Some(id) if request.read_only => self.read_here(id, &request),
                Some(id) => self.forward(id, &request),
                None => Err(ExecuteFailure::NotLeader { leader: None }),
            };
            let failure = match result {
                Ok(executed) => return Ok(executed),
                Err(failure) => failure,
            };
            match &failure {
                ExecuteFailure::NotLeader { leader: other } => hint = other.filter(|id| Some(*id) != leader),
                ExecuteFailure::Unreachable(_) => {}
                ExecuteFailure::Indefinite(_) if may_repeat => in_doubt = Some(failure.clone()),
                // The session was forgotten between two attempts: whether the first was executed is not known
                // any more.
                ExecuteFailure::Session(_) => return Err(in_doubt.unwrap_or(failure)),
                _ => return Err(in_doubt.unwrap_or(failure)),
            }
            if received.elapsed() >= self.no_leader_wait {
                return Err(in_doubt.unwrap_or(failure));
            }
            if in_doubt.is_some() && planted(Mistake::RetryWithoutSession) {
                request.to_mut().session = None;
            }
            if hint.is_none() {
                // The leader may have died while nothing happened, and this request is the first to miss it.
                self.group.rouse();
                std::thread::sleep(RETRY_PAUSE);
            }
            // The wait for a leader belongs to no stage of the write.
            request.to_mut().received = Instant::now();
        }
    }

    #[inline(never)] // As `read_here`.
    fn forward(&self, leader: NodeId, request: &Request) -> Result<Executed, ExecuteFailure> {
        let Some(client) = self.peers.get(leader) else {
            return Err(ExecuteFailure::NotLeader { leader: None });
        };
        call(&client, request, true, REQUEST_TIMEOUT, &leads(&self.group, leader))
    }
}

/// Whether `leader` leads still, as far as `group` knows.
///
/// A leader whose machine froze, or lost its network, never answers. The others elect a new one, and that is the news for which a request
/// that waits for the old one must not wait out a timeout.
pub(super) fn leads(group: &GroupHandle<ReplicatedMachine>, leader: NodeId) -> impl Fn() -> bool {
    let term = group.soft_state().term;
    move || {
        let now = group.soft_state();
        now.term <= term || now.leader.is_none_or(|now| now == leader)
    }
}

fn from_result(result: Result<Vec<Reply>, ApplyError>) -> Result<Vec<Reply>, ExecuteFailure> {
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

/// Asks another node to execute a request as its leader. Used by nodes that forward, and by clerks.
///
/// # Blocking
/// Until the answer, the timeout, or until `is_wanted` is false.
pub(crate) fn call(
    client: &Client,
    request: &Request,
    forwarded: bool,
    timeout: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Executed, ExecuteFailure> {
    let (client_id, seq) = match request.session {
        Some((client_id, seq)) => (Bytes::copy_from_slice(&client_id.to_be_bytes()), seq),
        None => (Bytes::new(), 0),
    };
    let body = offload_if(command::are_large(&request.commands), || {
        let commands = request.commands.iter().map(|args| Command { args: args.clone() }).collect();
        let read_only = request.read_only;
        proto::encode(&ExecuteRequest { client_id, seq, commands, read_only, forwarded, deadline_ms: 0 })
    });
    let trace_id = request.trace.map_or(0, NonZeroU64::get);
    let answer =
        client.call_while(Method::KV_EXECUTE, body, timeout, trace_id, is_wanted).map_err(from_rpc_error)?;
    offload_if(command::is_large_message(answer.len()), || response_from_wire(answer))
}

fn response_from_wire(answer: Bytes) -> Result<Executed, ExecuteFailure> {
    let undecodable = || ExecuteFailure::Indefinite("the answer cannot be understood".into());
    let response: ExecuteResponse = proto::decode(answer).map_err(|_| undecodable())?;
    if let Some(error) = response.error {
        return Err(failure_from_wire(error));
    }
    let decode = |mut bytes: Bytes| Reply::decode(&mut bytes).map_err(|_| undecodable());
    let times = StageTimes::from_wire(&response.stage_us);
    Ok(Executed { replies: response.replies.into_iter().map(decode).collect::<Result<_, _>>()?, times })
}

pub(super) fn from_rpc_error(error: RpcError) -> ExecuteFailure {
    match error {
        RpcError::BodyTooLong { .. } => ExecuteFailure::Refused(error.to_string()),
        RpcError::Closed => ExecuteFailure::Stopped,
        error if error.definitely_not_executed() => ExecuteFailure::Unreachable(error.to_string()),
        error => ExecuteFailure::Indefinite(error.to_string()),
    }
}

/// What a node answers to [`call`].
pub(super) fn response_to_wire(result: Result<Executed, ExecuteFailure>) -> ExecuteResponse {
    match result {
        Ok(Executed { replies, times }) => {
            let encode = |reply: &Reply| {
                let mut out = BytesMut::new();
                reply.encode(Protocol::Resp3, &mut out);
                out.freeze()
            };
            ExecuteResponse {
                replies: replies.iter().map(encode).collect(),
                error: None,
                stage_us: times.map_or_else(Vec::new, StageTimes::to_wire),
            }
        }
        Err(failure) => {
            ExecuteResponse { error: Some(failure_to_wire(&failure)), ..ExecuteResponse::default() }
        }
    }
}

pub(super) fn failure_to_wire(failure: &ExecuteFailure) -> ExecuteError {
    let (kind, leader_id) = match failure {
        ExecuteFailure::NotLeader { leader: Some(leader) } => (Kind::NotLeader, *leader),
        ExecuteFailure::NotLeader { leader: None }
        | ExecuteFailure::Unreachable(_)
        | ExecuteFailure::Stopped => (Kind::NoLeader, 0),
        ExecuteFailure::Indefinite(_) => (Kind::Indefinite, 0),
        ExecuteFailure::Overloaded(_) => (Kind::Overloaded, 0),
        ExecuteFailure::OutOfMemory(_) => (Kind::OutOfMemory, 0),
        ExecuteFailure::DiskFull(_) => (Kind::DiskFull, 0),
        ExecuteFailure::Session(SessionError::Expired { .. }) => (Kind::SessionExpired, 0),
        ExecuteFailure::Session(SessionError::Stale { .. }) | ExecuteFailure::Refused(_) => {
            (Kind::BadRequest, 0)
        }
    };
    ExecuteError { kind: kind.into(), message: failure.to_string(), leader_id }
}

pub(super) fn failure_from_wire(error: ExecuteError) -> ExecuteFailure {
    let kind = Kind::try_from(error.kind).unwrap_or(Kind::Unspecified);
    match kind {
        Kind::NotLeader => ExecuteFailure::NotLeader { leader: Some(error.leader_id) },
        Kind::NoLeader => ExecuteFailure::NotLeader { leader: None },
        Kind::Overloaded => ExecuteFailure::Overloaded(error.message),
        Kind::OutOfMemory => ExecuteFailure::OutOfMemory(error.message),
        Kind::DiskFull => ExecuteFailure::DiskFull(error.message),
        Kind::SessionExpired => ExecuteFailure::Session(SessionError::Expired { seq: 0 }),
        Kind::BadRequest => ExecuteFailure::Refused(error.message),
        // An error that a newer release invented says nothing about what was done.
        Kind::Indefinite | Kind::Unspecified => ExecuteFailure::Indefinite(error.message),
    }
}
