//! The caching client's tracking connection, on which all callers pipeline their requests.
//!
//! Each connection has two tasks. One passes replies and invalidations to `state.rs`. The other
//! renews the lease with a barrier. Nothing here repeats a request; `mod.rs` does.

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::sync::{Arc, MutexGuard, OnceLock, mpsc};
use std::time::{Duration, Instant};

use squall_rpc::sync::Mutex;
use squall_rpc::tls::Stream;

use super::CacheError::{self, Refused, Unavailable, Uncertain};
use super::CacheOptions;
use super::state::{Effect, State};
use crate::config::{NodeConfig, Password};
use crate::resp_client::{encode_command, open_stream, receive_reply};
use crate::runtime::{spawn_named, uptime};
use crate::{ClusterConfig, Reply};

/// A command's name and its arguments.
pub(super) type Command<'a> = &'a [&'a [u8]];

/// The invalidations of all writes that were acknowledged before it precede its last reply.
pub(super) const BARRIER: &[Command] = &[&[b"REVISION"], &[b"PING"]];
const RENEWALS_PER_LEASE: u32 = 4;
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// A renewal also detects a failed node.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// What the callers and the tasks of one client share.
///
/// Lock order: `next_node`, a connection's `last_was_write`, `inner`.
pub(super) struct Shared {
    pub options: CacheOptions,
    config: ClusterConfig,
    /// An index into the nodes, modulo their number. Locked while a connection opens, so that no
    /// other caller opens one.
    next_node: Mutex<usize>,
    /// Never locked during I/O.
    inner: Mutex<Inner>,
}

pub(super) struct Inner {
    /// Belongs to the open connection. Without one, it has no entry and no request.
    pub state: State,
    open: Option<OpenConnection>,
}

struct OpenConnection {
    connection: Arc<Connection>,
    /// Dropping it ends the renewals.
    _renewals: mpsc::Sender<Infallible>,
}

pub(super) struct Connection {
    pub node: u64,
    stream: Stream,
    /// Locked while a request is registered and sent, so that both have the same order.
    last_was_write: Mutex<bool>,
    /// Why it was closed. Set under the lock of `Shared::inner`, which this connection must not
    /// change afterwards.
    failure: OnceLock<String>,
}

impl Shared {
    pub fn new(config: ClusterConfig, options: CacheOptions) -> Self {
        let first = config.nodes.iter().position(|node| Some(node.id) == options.first_node);
        let first = first.unwrap_or_else(|| getrandom::u32().unwrap_or(0) as usize);
        let state = State::new(options.bytes_max, options.staleness_max);
        let inner = Mutex::new(Inner { state, open: None });
        Self { options, config, next_node: Mutex::new(first), inner }
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    fn lock_if_open(&self, connection: &Connection) -> io::Result<MutexGuard<'_, Inner>> {
        let inner = self.lock();
        match connection.failure.get() {
            None => Ok(inner),
            Some(cause) => Err(io::Error::other(cause.clone())),
        }
    }

    pub fn connection(&self) -> Option<Arc<Connection>> {
        self.lock().open.as_ref().map(|open| Arc::clone(&open.connection))
    }

    /// Returns the open connection, or tries the next node for an operation begun at `started`.
    pub fn connect(self: &Arc<Self>, started: Instant) -> Result<Arc<Connection>, CacheError> {
        let mut next_node = self.next_node.lock();
        if let Some(connection) = self.connection() {
            return Ok(connection);
        }
        let nodes = &self.config.nodes;
        if nodes.is_empty() || started.elapsed() > self.options.timeout {
            return Err(Unavailable("no connection within the timeout".into()));
        }
        let node = &nodes[*next_node % nodes.len()];
        *next_node += 1;
        let connection =
            self.open(node).map_err(|error| Unavailable(format!("node {}: {error}", node.id)))?;
        let (renewals, closed) = mpsc::channel();
        self.lock().open =
            Some(OpenConnection { connection: Arc::clone(&connection), _renewals: renewals });
        self.spawn("cache-reader", &connection, |shared, connection| {
            let Err(error) = shared.receive(connection);
            shared.close(connection, &error.to_string());
        });
        self.start_tracking(&connection)?;
        self.spawn("cache-lease", &connection, move |shared, connection| {
            shared.renew(connection, &closed);
        });
        Ok(connection)
    }

    fn spawn(
        self: &Arc<Self>,
        name: &str,
        connection: &Arc<Connection>,
        task: impl FnOnce(&Shared, &Connection) + Send + 'static,
    ) {
        let shared = Arc::clone(self);
        let connection = Arc::clone(connection);
        spawn_named(name, move || task(&shared, &connection));
    }

    fn open(&self, node: &NodeConfig) -> io::Result<Arc<Connection>> {
        let tls = self.config.settings.tls.as_ref();
        let stream = open_stream(node.redis_address(), tls, self.options.node_timeout)?;
        // Callers have the timeouts; the reader also waits while no request is in progress.
        stream.socket().set_read_timeout(None)?;
        Ok(Arc::new(Connection {
            node: node.id,
            stream,
            last_was_write: Mutex::new(false),
            failure: OnceLock::new(),
        }))
    }

    /// Authenticates, subscribes to invalidations, and takes the first lease.
    fn start_tracking(&self, connection: &Connection) -> Result<(), CacheError> {
        let hello = self.hello();
        let commands = [&[&hello[..], &[b"CLIENT", b"TRACKING", b"ON"]], BARRIER].concat();
        match self.call(connection, &commands, &Effect::Renew) {
            Err(Refused(text)) => {
                let cause = self.close(connection, &text);
                match error_code(&text) {
                    "WRONGPASS" | "NOAUTH" | "NOPERM" => Err(Refused(text)),
                    // Another node may have free connections, and the feature level may rise.
                    _ => Err(Unavailable(cause)),
                }
            }
            result => result.map(drop),
        }
    }

    fn hello(&self) -> Vec<&[u8]> {
        let CacheOptions { user, password, .. } = &self.options;
        let password = match user {
            Some(_) => password.as_ref(),
            None => password.as_ref().or(self.config.settings.password.as_ref()),
        };
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3"];
        if user.is_some() || password.is_some() {
            let user = user.as_deref().unwrap_or("default");
            let password = password.map(Password::expose).unwrap_or_default();
            hello.extend([b"AUTH", user.as_bytes(), password]);
        }
        hello
    }

    /// The reader task: runs until the connection fails or is closed.
    fn receive(&self, connection: &Connection) -> io::Result<Infallible> {
        let mut input = BufReader::new(&connection.stream);
        loop {
            // In a `Reply`, a push looks like an array.
            let is_push = match input.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                buffered => buffered?.starts_with(b">"),
            };
            let reply = receive_reply(&mut input)?;
            let mut inner = self.lock_if_open(connection)?;
            if is_push {
                inner.state.on_push(&reply);
            } else {
                inner.state.on_reply(reply)?;
            }
        }
    }

    /// The lease task: runs until the connection is closed.
    fn renew(&self, connection: &Connection, closed: &mpsc::Receiver<Infallible>) {
        let interval = (self.options.staleness_max / RENEWALS_PER_LEASE)
            .clamp(RENEWAL_INTERVAL_MIN, RENEWAL_INTERVAL_MAX);
        while closed.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout) {
            // After a failure the lease ends by itself.
            _ = self.call(connection, BARRIER, &Effect::Renew);
        }
    }

    /// Makes one attempt, and returns the first reply if none is an error. Leaves a failed node.
    pub fn call(
        &self,
        connection: &Connection,
        commands: &[Command],
        effect: &Effect,
    ) -> Result<Reply, CacheError> {
        // A read with an unknown outcome is safe to repeat.
        let in_doubt = if effect.is_write() { Uncertain } else { Unavailable };
        let close = |cause: &str| self.close(connection, cause);
        let receiver = self
            .send(connection, commands, effect)
            .map_err(|error| Unavailable(error.to_string()))?;
        let Ok(mut replies) = receiver.recv_timeout(self.options.node_timeout) else {
            return Err(in_doubt(close("no reply within the timeout")));
        };
        let first_error = replies.iter().position(Reply::is_error);
        let text = match replies.swap_remove(first_error.unwrap_or(0)) {
            Reply::Error(text) => text,
            reply => return Ok(reply),
        };
        Err(match error_code(&text) {
            "UNCERTAIN" => in_doubt(close(&text)),
            "CLUSTERDOWN" | "TRYAGAIN" => Unavailable(close(&text)),
            "NOAUTH" => {
                // The next operation authenticates again.
                close(&text);
                Refused(text.into_owned())
            }
            _ => Refused(text.into_owned()),
        })
    }

    /// Fails only if it has sent nothing.
    fn send(
        &self,
        connection: &Connection,
        commands: &[Command],
        effect: &Effect,
    ) -> io::Result<mpsc::Receiver<Vec<Reply>>> {
        let mut last_was_write = connection.last_was_write.lock();
        let now = uptime();
        let mut out = Vec::new();
        let mut inner = self.lock_if_open(connection)?;
        // `PING` ends the node's batch. In a write's batch, a read would share its refusal, and a
        // barrier would run on the leader instead of this node.
        if *last_was_write != effect.is_write() {
            *last_was_write = effect.is_write();
            encode_command(&[b"PING"], &mut out);
            inner.state.expect_replies(1, Effect::Nothing, now);
        }
        let receiver = inner.state.expect_replies(commands.len(), effect.clone(), now);
        drop(inner);
        for command in commands {
            encode_command(command, &mut out);
        }
        let mut stream = &connection.stream;
        if let Err(error) = stream.write_all(&out).and_then(|()| stream.flush()) {
            self.close(connection, &error.to_string());
        }
        Ok(receiver)
    }

    /// Empties the table and fails the requests in progress. Returns the first cause.
    pub fn close(&self, connection: &Connection, cause: &str) -> String {
        let mut inner = self.lock();
        let cause = connection.failure.get_or_init(|| {
            inner.state.on_close();
            inner.open = None;
            format!("node {}: {cause}", connection.node)
        });
        drop(inner);
        _ = connection.stream.socket().shutdown(Shutdown::Both);
        cause.clone()
    }
}

/// Returns the kind of an error reply: its first word.
fn error_code(error: &str) -> &str {
    error.split_once(' ').map_or(error, |(code, _)| code)
}
