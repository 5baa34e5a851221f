//! The key-value client: finds the leader, retries across nodes, and writes exactly once.
//!
//! This file has the operations and their session. `router.rs` delivers each request.

mod router;

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use squall_rpc::RpcError;
use squall_rpc::sync::Mutex;

use crate::Reply;
use crate::config::ClusterConfig;
use crate::execute::{ExecuteFailure, Request};
use crate::runtime::Rounded;
use router::Router;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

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
    timeout: Duration,
    /// What the otherwise random client ids of its sessions begin with.
    id_prefix: &'static [u8],
    /// Locked for a whole operation: a session has one request in flight.
    state: Mutex<State>,
}

struct State {
    router: Router,
    /// `None` before the first write, and after a failed one.
    session: Option<Session>,
}

/// The cluster executes each pair of client id and sequence number at most once.
#[derive(Clone, Copy)]
struct Session {
    client_id: u128,
    /// The number of the latest request.
    seq: u64,
}

impl KvClient {
    /// The most numbers that [`KvClient::next_ids`] reserves.
    pub const ID_RANGE_MAX: u64 = 16_384;

    /// Creates a client, which connects on first use. The default timeout is 10 s.
    ///
    /// # Errors
    /// [`KvClientError::Rpc`] if the RPC layer rejects the settings.
    pub fn new(config: &ClusterConfig) -> Result<Self, KvClientError> {
        let state = State { router: Router::new(config)?, session: None };
        Ok(Self { timeout: TIMEOUT_DEFAULT, id_prefix: &[], state: Mutex::new(state) })
    }

    /// Sets the timeout of each operation.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Makes the audit log count its writes as those of an import.
    #[doc(hidden)]
    pub fn for_import(mut self) -> Self {
        self.id_prefix = crate::execute::IMPORT_ID_PREFIX;
        self
    }

    /// Returns the value of a key, if it exists.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, KvClientError> {
        match self.read_one(&[b"GET", key.as_ref()])? {
            Reply::Bulk(value) => Ok(Some(value)),
            Reply::Nil => Ok(None),
            reply => Err(unexpected(reply)),
        }
    }

    /// Sets a key, exactly once.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), KvClientError> {
        match self.write_one(&[b"SET", key.as_ref(), value.as_ref()])? {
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
        match self.write_one(&[b"APPEND", key.as_ref(), value.as_ref()])? {
            Reply::Integer(length) => Ok(length.max(0) as u64),
            reply => Err(unexpected(reply)),
        }
    }

    /// Deletes a key, exactly once, and returns whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, KvClientError> {
        match self.write_one(&[b"DEL", key.as_ref()])? {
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
        match self.write_one(&[b"NEXTID", count.to_string().as_bytes()])? {
            Reply::Integer(first @ 0..) => Ok(first as u64..count.saturating_add(first as u64)),
            reply => Err(unexpected(reply)),
        }
    }

    /// Executes a batch of Redis commands together, and returns a reply for each.
    ///
    /// In a divided store, the commands of each partition run together, and partitions in any
    /// order. [`KvClientError::Uncertain`] may then mean that only some partitions have run theirs.
    /// If a command has keys of several slots, the batch is one transaction. When that fails, each
    /// command gets the error reply, which is `UNCERTAIN` if it may have run. The commands that a
    /// partition refuses after a leading `FUNCTION LOAD` or `CONFIG SET` get that reply too.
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
        if read_only { self.read_batch(commands, trace) } else { self.write_batch(commands, trace) }
    }

    /// Executes commands that only read, and so need no session.
    #[doc(hidden)]
    pub fn read_batch(
        &self,
        commands: Vec<Vec<Bytes>>,
        trace: Option<NonZeroU64>,
    ) -> Result<Vec<Reply>, KvClientError> {
        let mut state = self.state.lock();
        let mut request = Request { trace, read_only: true, ..Request::of(None, commands) };
        state.router.execute(&mut request, self.timeout)
    }

    /// Executes commands exactly once, as one log entry in each partition that they concern.
    #[doc(hidden)]
    pub fn write_batch(
        &self,
        commands: Vec<Vec<Bytes>>,
        trace: Option<NonZeroU64>,
    ) -> Result<Vec<Reply>, KvClientError> {
        let mut state = self.state.lock();
        let commands = Arc::new(commands);
        // An idle session expires. The request was not executed then, so retry in a new session.
        match self.write(&mut state, &commands, trace) {
            Err(KvClientError::SessionForgotten) => self.write(&mut state, &commands, trace),
            result => result,
        }
    }

    fn write(
        &self,
        state: &mut State,
        commands: &Arc<Vec<Vec<Bytes>>>,
        trace: Option<NonZeroU64>,
    ) -> Result<Vec<Reply>, KvClientError> {
        // Only a success returns the session: a failed request may still be in flight.
        let mut session = match state.session.take() {
            Some(session) => session,
            None => self.open_session(&mut state.router)?,
        };
        session.seq += 1;
        let id = Some((session.client_id, session.seq));
        let mut request = Request { trace, ..Request::of(id, Arc::clone(commands)) };
        let replies = state.router.execute(&mut request, self.timeout)?;
        state.session = Some(session);
        Ok(replies)
    }

    /// Sends an empty request 1. From request 2 on, the cluster rejects an expired session instead
    /// of mistaking a late retry for a new request.
    fn open_session(&self, router: &mut Router) -> Result<Session, KvClientError> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| KvClientError::Random(error.to_string()))?;
        random[..self.id_prefix.len()].copy_from_slice(self.id_prefix);
        let client_id = u128::from_be_bytes(random).max(1);
        let mut request = Request::of(Some((client_id, 1)), Vec::new());
        router.execute(&mut request, self.timeout)?;
        let (client_id, seq) = request.session.expect("the router changes only the client id");
        Ok(Session { client_id, seq })
    }

    fn read_one(&self, command: &[&[u8]]) -> Result<Reply, KvClientError> {
        only_reply(self.read_batch(batch_of(command), None)?)
    }

    fn write_one(&self, command: &[&[u8]]) -> Result<Reply, KvClientError> {
        only_reply(self.write_batch(batch_of(command), None)?)
    }
}

fn batch_of(command: &[&[u8]]) -> Vec<Vec<Bytes>> {
    vec![command.iter().map(|argument| Bytes::copy_from_slice(argument)).collect()]
}

fn only_reply(replies: Vec<Reply>) -> Result<Reply, KvClientError> {
    match <[Reply; 1]>::try_from(replies) {
        Ok([reply]) => Ok(reply),
        Err(_) => Err(KvClientError::Uncertain("the number of replies is wrong".into())),
    }
}

fn unexpected(reply: Reply) -> KvClientError {
    match reply {
        Reply::Error(text) => KvClientError::Refused(text.into_owned()),
        reply => KvClientError::UnexpectedReply(reply),
    }
}
