//! The caching client's tracking connection, on which all callers pipeline their requests.
//!
//! One task applies replies and invalidations to the table, in the order of the stream. Another
//! renews the lease with a barrier. The lease counts from when the barrier was *sent*, so no delay
//! in the node, the network or this process can extend it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, mpsc};
use std::time::{Duration, Instant};

use squall_hook::{spawn_named, uptime};
use squall_rpc::tls::Stream;

use super::CacheError::{self, Refused, Unavailable, Uncertain};
use super::CacheOptions;
use super::table::Table;
use crate::config::{NodeConfig, Password};
use crate::resp_client::{encode_command, open_stream, receive_reply};
use crate::{ClusterConfig, Reply, lock};

/// The invalidations of all writes that were acknowledged before it precede its last reply.
pub(super) const BARRIER: &[&[&[u8]]] = &[&[b"REVISION"], &[b"PING"]];
const RENEWALS_PER_LEASE: u32 = 4;
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// A renewal also detects a failed node.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// What the replies to a request do to the table.
#[derive(Clone)]
pub(super) enum Purpose {
    /// Caches a key from `GET` and `PTTL`.
    Fill(Box<[u8]>),
    Write(Box<[u8]>),
    Renew,
    Nothing,
}

struct Pending {
    purpose: Purpose,
    sent_at: Duration,
    commands: usize,
    replies: Vec<Reply>,
    caller: mpsc::SyncSender<Vec<Reply>>,
}

pub(super) struct Connection {
    pub node: u64,
    stream: Stream,
    /// The lock keeps `State::pending` in the order of the stream.
    last_was_write: Mutex<bool>,
    /// Why it was closed. Set under the state's lock, which is not this connection's afterwards.
    failure: OnceLock<String>,
}

pub(super) struct State {
    pub table: Table,
    /// Dropping the sender ends the renewals.
    connection: Option<(Arc<Connection>, mpsc::Sender<Infallible>)>,
    pending: VecDeque<Pending>,
}

pub(super) struct Shared {
    pub options: CacheOptions,
    config: ClusterConfig,
    /// An index into the nodes. Locked during a handshake, so that no request precedes tracking.
    next_node: Mutex<usize>,
    /// Never locked during I/O.
    state: Mutex<State>,
}

/// Ends a period 1 % early: clocks drift, and the leader slews log time by up to 0.8 %.
fn end_of(start: Duration, period: Duration) -> Duration {
    start.saturating_add(period - period / 100)
}

fn has_code(error: &str, codes: &[&str]) -> bool {
    error.split(' ').next().is_some_and(|code| codes.contains(&code))
}

impl State {
    fn new(bytes_max: usize) -> Self {
        Self { table: Table::new(bytes_max), connection: None, pending: VecDeque::new() }
    }

    fn expect_replies(
        &mut self,
        commands: usize,
        purpose: Purpose,
        sent_at: Duration,
    ) -> mpsc::Receiver<Vec<Reply>> {
        let (caller, receiver) = mpsc::sync_channel(1);
        self.pending.push_back(Pending { purpose, sent_at, commands, replies: Vec::new(), caller });
        receiver
    }

    fn take_push(&mut self, push: &Reply) {
        if let Reply::Array(items) = push
            && let [_, Reply::Array(keys)] = &items[..]
        {
            for key in keys {
                self.invalidate(if let Reply::Bulk(key) = key { Some(key) } else { None });
            }
        } else {
            self.invalidate(None);
        }
    }

    /// Also cancels fills in progress: the node may have read before the change, and it sends no
    /// second invalidation.
    fn invalidate(&mut self, key: Option<&[u8]>) {
        self.table.invalidate(key);
        for Pending { purpose, .. } in &mut self.pending {
            if matches!(purpose, Purpose::Fill(own) if key.is_none_or(|key| *key == **own)) {
                *purpose = Purpose::Nothing;
            }
        }
    }

    fn take_reply(&mut self, reply: Reply, lease: Duration) -> io::Result<()> {
        let Some(mut pending) = self.pending.pop_front() else {
            let reply = crate::reply_text::reply_text(&reply);
            return Err(io::Error::other(format!("a reply without a request: {reply}")));
        };
        pending.replies.push(reply);
        if pending.replies.len() < pending.commands {
            self.pending.push_front(pending);
            return Ok(());
        }
        match (pending.purpose, &pending.replies[..]) {
            (Purpose::Fill(key), [Reply::Nil, _]) => self.table.insert(key, None, Duration::MAX),
            (Purpose::Fill(key), [Reply::Bulk(value), Reply::Integer(ms @ -1..)]) => {
                // `PTTL` is -1 without an expiry, and may be rounded up otherwise.
                let lifetime = u64::try_from(*ms)
                    .map_or(Duration::MAX, |ms| Duration::from_millis(ms.saturating_sub(1)));
                self.table.insert(key, Some(value.clone()), end_of(pending.sent_at, lifetime));
            }
            (Purpose::Fill(key) | Purpose::Write(key), _) => self.table.invalidate(Some(&key)),
            (Purpose::Renew, replies) if !replies.iter().any(Reply::is_error) => {
                self.table.lease_end = end_of(pending.sent_at, lease);
            }
            (Purpose::Renew | Purpose::Nothing, _) => {}
        }
        _ = pending.caller.send(pending.replies);
        Ok(())
    }
}

impl Shared {
    pub fn new(config: ClusterConfig, options: CacheOptions) -> Self {
        let first = config.nodes.iter().position(|node| Some(node.id) == options.first_node);
        let first = first.unwrap_or_else(|| getrandom::u32().unwrap_or(0) as usize);
        let state = Mutex::new(State::new(options.bytes_max));
        Self { options, config, next_node: Mutex::new(first), state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Locks the state, unless the connection is closed.
    fn state_of(&self, connection: &Connection) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        connection.failure.get().map_or(Ok(state), |cause| Err(io::Error::other(cause.clone())))
    }

    pub fn connection(&self) -> Option<Arc<Connection>> {
        self.state().connection.as_ref().map(|(connection, _)| Arc::clone(connection))
    }

    /// Returns the open connection, or tries the next node for an operation begun at `started`.
    pub fn connect(self: &Arc<Self>, started: Instant) -> Result<Arc<Connection>, CacheError> {
        let (mut next, nodes) = (lock(&self.next_node), &self.config.nodes);
        if let Some(connection) = self.connection() {
            return Ok(connection);
        }
        if nodes.is_empty() || started.elapsed() > self.options.timeout {
            return Err(Unavailable("no connection within the timeout".into()));
        }
        let node = &nodes[*next % nodes.len()];
        *next += 1;
        let connection =
            self.open(node).map_err(|error| Unavailable(format!("node {}: {error}", node.id)))?;
        let (open, closed) = mpsc::channel();
        self.state().connection = Some((Arc::clone(&connection), open));
        let (shared, own) = (Arc::clone(self), Arc::clone(&connection));
        spawn_named("cache-reader", move || {
            let Err(error) = shared.receive(&own);
            shared.close(&own, &error.to_string());
        });
        self.start_tracking(&connection)?;
        let (shared, own) = (Arc::clone(self), Arc::clone(&connection));
        spawn_named("cache-lease", move || shared.renew(&own, &closed));
        Ok(connection)
    }

    fn open(&self, node: &NodeConfig) -> io::Result<Arc<Connection>> {
        let tls = self.config.settings.tls.as_ref();
        let stream = open_stream(node.redis_address(), tls, self.options.node_timeout)?;
        // Callers have the timeouts; the reader also waits while no request is in progress.
        stream.socket().set_read_timeout(None)?;
        let (last_was_write, failure) = Default::default();
        Ok(Arc::new(Connection { node: node.id, stream, last_was_write, failure }))
    }

    fn start_tracking(&self, connection: &Connection) -> Result<(), CacheError> {
        let CacheOptions { user, password, .. } = &self.options;
        let configured = self.config.settings.password.as_ref().filter(|_| user.is_none());
        let password = password.as_ref().or(configured).map(Password::expose);
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3"];
        if user.is_some() || password.is_some() {
            let user = user.as_deref().unwrap_or("default");
            hello.extend([b"AUTH", user.as_bytes(), password.unwrap_or_default()]);
        }
        let commands = [&[&hello[..], &[b"CLIENT", b"TRACKING", b"ON"]], BARRIER].concat();
        match self.call(connection, &commands, &Purpose::Renew) {
            Err(Refused(text)) => {
                let cause = self.close(connection, &text);
                // Another node may have free connections, and the feature level may rise.
                let is_final = has_code(&text, &["WRONGPASS", "NOAUTH", "NOPERM"]);
                Err(if is_final { Refused(text) } else { Unavailable(cause) })
            }
            result => result.map(drop),
        }
    }

    fn receive(&self, connection: &Connection) -> io::Result<Infallible> {
        let mut input = BufReader::new(&connection.stream);
        loop {
            let is_push = match input.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                buffered => buffered?.starts_with(b">"),
            };
            let reply = receive_reply(&mut input)?;
            let mut state = self.state_of(connection)?;
            match is_push {
                true => state.take_push(&reply),
                false => state.take_reply(reply, self.options.staleness_max)?,
            }
        }
    }

    fn renew(&self, connection: &Connection, closed: &mpsc::Receiver<Infallible>) {
        let interval = (self.options.staleness_max / RENEWALS_PER_LEASE)
            .clamp(RENEWAL_INTERVAL_MIN, RENEWAL_INTERVAL_MAX);
        while closed.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout) {
            // After a failure the lease ends by itself.
            _ = self.call(connection, BARRIER, &Purpose::Renew);
        }
    }

    /// Makes one attempt, and returns the first reply if none is an error. Leaves a failed node.
    pub fn call(
        &self,
        connection: &Connection,
        commands: &[&[&[u8]]],
        purpose: &Purpose,
    ) -> Result<Reply, CacheError> {
        let is_write = matches!(purpose, Purpose::Write(_));
        let in_doubt = if is_write { Uncertain } else { Unavailable };
        let close = |cause: &str| self.close(connection, cause);
        let receiver = self.send(connection, commands, purpose);
        let receiver = receiver.map_err(|error| Unavailable(error.to_string()))?;
        let replies = receiver.recv_timeout(self.options.node_timeout);
        let mut replies = replies.map_err(|_| in_doubt(close("no reply within the timeout")))?;
        match replies.swap_remove(replies.iter().position(Reply::is_error).unwrap_or(0)) {
            Reply::Error(text) if has_code(&text, &["UNCERTAIN"]) => Err(in_doubt(close(&text))),
            Reply::Error(text) if has_code(&text, &["CLUSTERDOWN", "TRYAGAIN"]) => {
                Err(Unavailable(close(&text)))
            }
            Reply::Error(text) => {
                if has_code(&text, &["NOAUTH"]) {
                    close(&text);
                }
                Err(Refused(text.into_owned()))
            }
            reply => Ok(reply),
        }
    }

    /// Fails only if it has sent nothing.
    fn send(
        &self,
        connection: &Connection,
        commands: &[&[&[u8]]],
        purpose: &Purpose,
    ) -> io::Result<mpsc::Receiver<Vec<Reply>>> {
        let (mut last_was_write, mut out) = (lock(&connection.last_was_write), Vec::new());
        let (is_write, now) = (matches!(purpose, Purpose::Write(_)), uptime());
        let mut state = self.state_of(connection)?;
        // `PING` ends the node's batch. In a write's batch, a read would share its refusal, and a
        // barrier would run on the leader instead of this node.
        if std::mem::replace(&mut *last_was_write, is_write) != is_write {
            encode_command(&[b"PING"], &mut out);
            state.expect_replies(1, Purpose::Nothing, now);
        }
        let receiver = state.expect_replies(commands.len(), purpose.clone(), now);
        drop(state);
        commands.iter().for_each(|command| encode_command(command, &mut out));
        let mut stream = &connection.stream;
        if let Err(error) = stream.write_all(&out).and_then(|()| stream.flush()) {
            self.close(connection, &error.to_string());
        }
        Ok(receiver)
    }

    /// Empties the table and fails the requests in progress. Returns the first cause.
    pub fn close(&self, connection: &Connection, cause: &str) -> String {
        let mut state = self.state();
        let cause = connection.failure.get_or_init(|| {
            state.table.invalidate(None);
            state.pending.clear();
            state.connection = None;
            format!("node {}: {cause}", connection.node)
        });
        drop(state);
        _ = connection.stream.socket().shutdown(Shutdown::Both);
        cause.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(100);

    #[test]
    fn invalidation_cancels_only_the_fill_of_its_key() {
        let of = |key| Reply::Array(vec![Reply::bulk(key)]);
        for (keys, entries) in [(of("key"), 0), (Reply::Nil, 0), (of("other"), 1)] {
            let mut state = State::new(1000);
            state.expect_replies(2, Purpose::Fill((*b"key").into()), Duration::ZERO);
            state.take_reply(Reply::bulk("old"), LEASE).unwrap();
            state.take_push(&Reply::Array(vec![Reply::bulk("invalidate"), keys]));
            state.take_reply(Reply::Integer(-1), LEASE).unwrap();
            assert_eq!(state.table.stats().entries, entries);
        }
    }

    #[test]
    fn lease_counts_from_the_sending_of_a_successful_barrier() {
        let mut state = State::new(1000);
        for (revision, end) in [(Reply::error("LIMIT"), 0), (Reply::Integer(1), 104)] {
            state.expect_replies(2, Purpose::Renew, Duration::from_secs(5));
            state.take_reply(revision, LEASE).unwrap();
            state.take_reply(Reply::OK, LEASE).unwrap();
            assert_eq!(state.table.lease_end, Duration::from_secs(end));
        }
        assert!(state.take_reply(Reply::OK, LEASE).is_err());
    }
}
