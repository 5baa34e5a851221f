//! The key-value client: finds the leader, retries across nodes, and writes exactly once.

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_hook::Rounded;
use squall_raft::planted::{PlantedBug, planted};
use squall_rpc::proto::kv::{MembersRequest, MembersResponse};
use squall_rpc::{Client, ClientConfig, LocalIdentity, Method, RpcError, proto};

use crate::config::{ClusterConfig, MemberAddress, NodeConfig};
use crate::execute::{ExecuteFailure, Request, call};
use crate::refusal::is_refusal;
use crate::{Reply, SessionError};

/// The pause before all nodes are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The first timeout per attempt, in case a node is frozen. It doubles whenever it expires, because
/// a large write on a slow disk may take longer.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Without time for its response, the last attempt would make "no leader" an unknown outcome.
const LAST_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an operation has no result.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum KvClientError {
    /// Not executed: no leader was reached within the timeout.
    #[error("no leader was found within {}; last error: {last}", Rounded(*.waited))]
    NoLeader { waited: Duration, last: ExecuteFailure },
    /// The operation may have been executed, or may be executed later.
    #[error("the outcome is not known: {0}")]
    Uncertain(String),
    /// Not executed: the cluster refused the operation.
    #[error("{0}")]
    Refused(String),
    /// Not executed: the session expired, and so did its replacement.
    #[error("the cluster forgets sessions faster than requests come")]
    SessionForgotten,
    /// The RPC layer rejects the settings.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("no random numbers: {0}")]
    Random(String),
    /// The reply has the wrong type for the operation.
    #[error("the cluster answered {}", crate::reply_text::reply_text(.0))]
    UnexpectedReply(Reply),
}

/// A client with linearizable reads and exactly-once writes. Fibers and threads can share it; their
/// operations run one at a time.
///
/// # Errors
/// Each operation fails with a [`KvClientError`], which tells whether it may have been executed.
///
/// # Blocking
/// Each operation suspends the calling fiber or thread until its reply or the timeout.
///
/// # Examples
///
/// ```no_run
/// use squall_client::{ClusterConfig, KvClient};
///
/// let config = ClusterConfig::load("test.conf".as_ref())?;
/// let client = KvClient::new(&config)?;
/// client.put("greeting", "hello")?;
/// client.append("greeting", " world")?;
/// assert_eq!(client.get("greeting")?.unwrap(), "hello world");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct KvClient {
    local: LocalIdentity,
    rpc: ClientConfig,
    timeout: Duration,
    session: Mutex<Session>,
}

struct Session {
    /// The configured nodes, and members that joined later. Never empty.
    clients: Vec<(u64, Client)>,
    /// 0 until the first write opens it.
    client_id: u128,
    seq: u64,
    /// The index in `clients` of the last known leader.
    leader: usize,
}

impl KvClient {
    /// The most numbers that [`KvClient::next_ids`] reserves.
    pub const ID_RANGE_MAX: u64 = 16_384;

    /// Creates a client, which connects on first use. The default timeout is 10 s.
    ///
    /// # Errors
    /// [`KvClientError::Rpc`] if the RPC layer rejects the settings.
    pub fn new(config: &ClusterConfig) -> Result<Self, KvClientError> {
        let cluster_id = config.settings.handshake_id();
        let local = LocalIdentity { cluster_id, node_id: 0, feature_level: 0 };
        let body_bytes_max = config.settings.limits().body_bytes_max();
        let rpc = ClientConfig {
            body_bytes_max,
            queue_bytes_max: 2 * body_bytes_max,
            connect_timeout: Duration::from_secs(1),
            tls: config.settings.tls.clone(),
            backoff_max: Duration::from_millis(200),
            ..ClientConfig::default()
        };
        let client =
            |node: &NodeConfig| Ok((node.id, connect(&config.address(node), &rpc, local)?));
        let clients = config.nodes.iter().map(client).collect::<Result<_, RpcError>>()?;
        let session = Mutex::new(Session { clients, client_id: 0, seq: 0, leader: 0 });
        Ok(Self { local, rpc, timeout: Duration::from_secs(10), session })
    }

    /// Sets the timeout of each operation.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns the value of a key, if it exists.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, KvClientError> {
        match self.one(&[b"GET", key.as_ref()], true)? {
            Reply::Bulk(value) => Ok(Some(value)),
            Reply::Nil => Ok(None),
            reply => Err(unexpected(reply)),
        }
    }

    /// Sets a key, exactly once.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), KvClientError> {
        match self.one(&[b"SET", key.as_ref(), value.as_ref()], false)? {
            Reply::Status(_) => Ok(()),
            reply => Err(unexpected(reply)),
        }
    }

    /// Appends to a key's value, exactly once, and returns the new length.
    pub fn append(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, KvClientError> {
        match self.one(&[b"APPEND", key.as_ref(), value.as_ref()], false)? {
            Reply::Integer(length) => Ok(length.max(0) as u64),
            reply => Err(unexpected(reply)),
        }
    }

    /// Deletes a key, exactly once, and returns whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, KvClientError> {
        match self.one(&[b"DEL", key.as_ref()], false)? {
            Reply::Integer(count) => Ok(count > 0),
            reply => Err(unexpected(reply)),
        }
    }

    /// Returns a unique number above all that the cluster has issued. An
    /// [`IdSupply`](crate::IdSupply) avoids the write for each number.
    pub fn next_id(&self) -> Result<u64, KvClientError> {
        Ok(self.next_ids(1)?.start)
    }

    /// Reserves `count` consecutive numbers above all that the cluster has issued.
    ///
    /// # Errors
    /// Also [`KvClientError::Refused`] unless `count` is 1 to [`KvClient::ID_RANGE_MAX`]. Repeating
    /// a failed call is safe: at worst it leaves a gap.
    pub fn next_ids(&self, count: u64) -> Result<Range<u64>, KvClientError> {
        match self.one(&[b"NEXTID", count.to_string().as_bytes()], false)? {
            Reply::Integer(first @ 0..) => Ok(first as u64..count.saturating_add(first as u64)),
            reply => Err(unexpected(reply)),
        }
    }

    /// Executes a batch of Redis commands together, and returns a reply for each.
    pub fn execute(
        &self,
        commands: Vec<Vec<Bytes>>,
        read_only: bool,
    ) -> Result<Vec<Reply>, KvClientError> {
        self.execute_traced(commands, read_only, None)
    }

    /// Executes a batch with a trace id, under which each node records the stages of a write.
    pub fn execute_traced(
        &self,
        commands: Vec<Vec<Bytes>>,
        read_only: bool,
        trace: Option<NonZeroU64>,
    ) -> Result<Vec<Reply>, KvClientError> {
        let mut session = crate::lock(&self.session);
        if read_only {
            let mut request = Request { trace, ..Request::new(None, commands, true) };
            return self.attempt(&mut session, &mut request);
        }
        let commands = Arc::new(commands);
        // An idle session expires. The request was not executed then, so retry in a new session.
        match self.write(&mut session, &commands, trace) {
            Err(KvClientError::SessionForgotten) => self.write(&mut session, &commands, trace),
            result => result,
        }
    }

    fn write(
        &self,
        session: &mut Session,
        commands: &Arc<Vec<Vec<Bytes>>>,
        trace: Option<NonZeroU64>,
    ) -> Result<Vec<Reply>, KvClientError> {
        if session.client_id == 0 {
            let mut id = [0; 16];
            getrandom::fill(&mut id).map_err(|error| KvClientError::Random(error.to_string()))?;
            let client_id = u128::from_be_bytes(id).max(1);
            // An empty request opens the session. From request 2 on, the cluster rejects an expired
            // session instead of mistaking a late retry for a new request.
            let mut open = Request::new(Some((client_id, 1)), Vec::new(), false);
            self.attempt(session, &mut open)?;
            (session.client_id, session.seq) = open.session.unwrap_or_default();
        }
        session.seq += 1;
        let id = Some((session.client_id, session.seq));
        let mut request = Request { trace, ..Request::of(id, Arc::clone(commands)) };
        let result = self.attempt(session, &mut request);
        if result.is_err() {
            // The request may still be in flight, so the next one needs a new session.
            session.client_id = 0;
        }
        result
    }

    fn one(&self, arguments: &[&[u8]], read_only: bool) -> Result<Reply, KvClientError> {
        let command = arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
        let mut replies = self.execute(vec![command], read_only)?;
        match replies.pop() {
            Some(reply) if replies.is_empty() => Ok(reply),
            _ => Err(KvClientError::Uncertain("the number of replies is wrong".into())),
        }
    }

    fn attempt(
        &self,
        session: &mut Session,
        request: &mut Request,
    ) -> Result<Vec<Reply>, KvClientError> {
        let started = Instant::now();
        let (mut in_doubt, mut refusal) = (None, None);
        // Try the nodes round-robin between hints: stale hints can form a cycle.
        let (mut turn, mut follows_hint, mut failures) = (session.leader, false, 0);
        let mut attempt_timeout = ATTEMPT_TIMEOUT_MIN;
        loop {
            let (_, client) = &session.clients[session.leader];
            let sent_at = Instant::now();
            let left = self.timeout.saturating_sub(started.elapsed());
            let timeout = attempt_timeout.min(left.max(LAST_ATTEMPT_TIMEOUT.min(self.timeout)));
            let failure = match call(client, request, timeout) {
                Ok(replies) => return Ok(replies),
                Err(failure) => failure,
            };
            if request.opens_session() {
                request.session =
                    request.session.map(|(client_id, seq)| (client_id.wrapping_add(1).max(1), seq));
            }
            if sent_at.elapsed() >= attempt_timeout {
                attempt_timeout *= 2;
            }
            let hint = match &failure {
                ExecuteFailure::NotLeader { leader } => *leader,
                ExecuteFailure::Indefinite(reason) => {
                    in_doubt = Some(reason.clone());
                    None
                }
                // This explains more than a later failure at a node that is down.
                ExecuteFailure::Unreachable(error) if is_refusal(error) => {
                    refusal = Some(failure.clone());
                    None
                }
                ExecuteFailure::Unreachable(_)
                | ExecuteFailure::Overloaded(_)
                | ExecuteFailure::Stopped => None,
                ExecuteFailure::Session(SessionError::Expired { .. }) if in_doubt.is_none() => {
                    return Err(KvClientError::SessionForgotten);
                }
                ExecuteFailure::Session(_)
                | ExecuteFailure::Refused(_)
                | ExecuteFailure::OutOfMemory(_)
                | ExecuteFailure::DiskFull(_) => {
                    let refused = KvClientError::Refused(failure.to_string());
                    return Err(in_doubt.map_or(refused, KvClientError::Uncertain));
                }
            };
            if started.elapsed() >= self.timeout {
                let last = refusal.unwrap_or(failure);
                let no_leader = KvClientError::NoLeader { waited: started.elapsed(), last };
                return Err(in_doubt.map_or(no_leader, KvClientError::Uncertain));
            }
            let position =
                |session: &Session, id| session.clients.iter().position(|(other, _)| *other == id);
            if hint.is_some_and(|id| position(session, id).is_none()) {
                self.learn_members(session);
            }
            if planted(PlantedBug::EveryHintFollowed) {
                (turn, follows_hint) = (session.leader, false);
            }
            let hinted = hint.and_then(|id| position(session, id));
            let hinted = hinted.filter(|position| *position != session.leader && !follows_hint);
            follows_hint = hinted.is_some();
            match hinted {
                Some(position) => session.leader = position,
                None => {
                    turn = (turn + 1) % session.clients.len();
                    session.leader = turn;
                    failures += 1;
                    if failures % session.clients.len() == 0 {
                        std::thread::sleep(RETRY_PAUSE);
                    }
                }
            }
        }
    }

    /// Fetches the members from the node that named a leader which the configuration lacks.
    fn learn_members(&self, session: &mut Session) {
        let (_, client) = &session.clients[session.leader];
        let body = proto::encode(&MembersRequest::default());
        let response = client.call(Method::KV_MEMBERS, body, MEMBERS_TIMEOUT, 0);
        let Some(response) =
            response.ok().and_then(|response| proto::decode::<MembersResponse>(response).ok())
        else {
            return; // The next attempt asks again.
        };
        for member in response.members {
            let id = member.node_id;
            let node = member.address.and_then(|address| MemberAddress::from_wire(id, &address));
            let is_known = session.clients.iter().any(|(known, _)| *known == id);
            if let Some(Ok(client)) =
                node.filter(|_| !is_known).map(|node| connect(&node, &self.rpc, self.local))
            {
                session.clients.push((id, client));
            }
        }
    }
}

fn connect(
    address: &MemberAddress,
    rpc: &ClientConfig,
    local: LocalIdentity,
) -> Result<Client, RpcError> {
    let rpc = ClientConfig { expected_node_id: Some(address.node.id), ..rpc.clone() };
    Client::to(address.rpc_endpoint(), rpc, local)
}

fn unexpected(reply: Reply) -> KvClientError {
    match reply {
        Reply::Error(text) => KvClientError::Refused(text.into_owned()),
        reply => KvClientError::UnexpectedReply(reply),
    }
}

impl Drop for KvClient {
    fn drop(&mut self) {
        let session = self.session.get_mut().unwrap_or_else(PoisonError::into_inner);
        session.clients.iter().for_each(|(_, client)| client.close());
    }
}
