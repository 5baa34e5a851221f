//! One client: the part of a connection that other tasks may use. The connection's own state is in
//! `connection/`, which copies here what `CLIENT LIST` shows.

use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Mutex, MutexGuard};
use squall_kvserver_core::store::users::{DEFAULT_USER, PasswordHash};
use squall_resp::{Frame, Protocol};
use squall_rpc::tls::Stream;

use super::counters::{Dismissal, Traffic};
use super::mailbox::{Mailbox, Pushed};
use super::memory::{Account, Chunks, ClientMemory};
use crate::Port;
use crate::sync::StdMutex;

/// The two ends of a connection.
#[derive(Clone, Debug)]
pub struct Addresses {
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub port: Port,
    /// Set for a Unix socket. Its client counts as one that has reached the Redis port by loopback.
    pub socket_path: Option<Arc<Path>>,
}

#[derive(Debug)]
pub struct Client {
    pub id: u64,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub port: Port,
    /// See [`Addresses`].
    pub socket_path: Option<Arc<Path>>,
    /// `None` if the connection is served over a plain reader and writer.
    pub stream: Option<Arc<Stream>>,
    pub mailbox: Mailbox,
    pub(super) account: Arc<Account>,
    /// Input that precedes what the socket still has. The lock is held across the reads of the
    /// socket, which keeps the bytes in order.
    pub(super) read_ahead: StdMutex<Chunks>,
    pub connected_at: Instant,
    state: Mutex<ClientState>,
}

/// What `CLIENT LIST` shows.
#[derive(Clone, Debug, Default)]
pub struct ClientState {
    pub name: String,
    pub library_name: String,
    pub library_version: String,
    pub protocol: Protocol,
    pub database: u8,
    pub last_command: Option<&'static str>,
    /// `None` before the first request.
    pub active_at: Option<Instant>,
    pub last_read_bytes: usize,
    /// The capacity of the parser's buffer.
    pub buffer_bytes: usize,
    /// Set between `MULTI` and `EXEC`.
    pub queued: Option<QueuedCommands>,
    pub subscriptions: SubscriptionCounts,
    pub is_monitor: bool,
    pub is_blocked: bool,
    /// `None` before the client authenticates, and after a change of the users has ended its login.
    pub login: Option<Login>,
    /// Set while it tracks: the client that receives its invalidations. As in Redis, 0 is itself.
    pub redirect: Option<u64>,
    /// It speaks RESP3, but waits only for its socket.
    pub ignores_pushes: bool,
    /// It tracks prefixes instead of the keys that it reads.
    pub tracks_prefixes: bool,
    /// `CLIENT NO-EVICT` is on.
    pub is_unevictable: bool,
    /// `CLIENT NO-TOUCH` is on.
    pub is_untouching: bool,
    /// It has sent `CLIENT CAPA redirect`.
    pub follows_redirects: bool,
    pub watched_keys: usize,
    pub traffic: Traffic,
    /// The commands that have ended.
    pub commands: u64,
}

/// The size of an open transaction.
#[derive(Clone, Copy, Debug)]
pub struct QueuedCommands {
    pub count: usize,
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SubscriptionCounts {
    pub channels: usize,
    pub patterns: usize,
    pub shards: usize,
}

/// How a client has authenticated.
#[derive(Clone, Debug)]
pub struct Login {
    pub user: Bytes,
    pub proof: Proof,
    pub at: Instant,
}

/// What a client has shown to be its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// As in the implicit login as the default user.
    Nothing,
    Password(PasswordHash),
    /// A verified certificate has the user's name.
    Certificate,
}

impl SubscriptionCounts {
    pub fn is_empty(&self) -> bool {
        self.channels == 0 && self.patterns == 0 && self.shards == 0
    }
}

impl ClientState {
    pub fn user(&self) -> &[u8] {
        self.login.as_ref().map_or(DEFAULT_USER, |login| &login.user)
    }

    /// Whether the client is a subscriber or a monitor.
    pub fn is_listening(&self) -> bool {
        self.is_monitor || !self.subscriptions.is_empty()
    }

    /// Whether the client expects something that the commands of other clients cause.
    pub(super) fn waits_for_others(&self) -> bool {
        self.is_blocked || !self.subscriptions.is_empty() || self.redirect.is_some()
    }

    /// Returns the letters of `CLIENT CAPA`.
    pub fn capabilities(&self) -> &'static str {
        if self.follows_redirects { "r" } else { "" }
    }
}

impl Client {
    pub(super) fn new(
        id: u64,
        Addresses { peer, local, port, socket_path }: Addresses,
        stream: Option<Arc<Stream>>,
        memory: &Arc<ClientMemory>,
    ) -> Self {
        Self {
            id,
            peer,
            local,
            port,
            socket_path,
            stream,
            connected_at: Instant::now(),
            mailbox: Mailbox::default(),
            account: Account::new(Arc::clone(memory)),
            read_ahead: StdMutex::default(),
            state: Mutex::default(),
        }
    }

    /// Locks the state. The holder must not wait or yield.
    pub fn state(&self) -> MutexGuard<'_, ClientState> {
        self.state.lock()
    }

    /// Returns the bytes that wait in its buffers, and how long it has read none of them.
    pub fn backlog(&self) -> (usize, Duration) {
        (self.account.bytes(), self.account.stalled_for())
    }

    /// Returns the letters of `CLIENT LIST`.
    pub fn flags(&self) -> String {
        let state = self.state();
        let flags = [
            (state.is_monitor, 'O'),
            (!state.subscriptions.is_empty(), 'P'),
            (state.queued.is_some(), 'x'),
            (state.is_blocked, 'b'),
            (state.redirect.is_some(), 't'),
            (state.tracks_prefixes, 'B'),
            (self.socket_path.is_some(), 'U'),
            (state.is_unevictable, 'e'),
            (state.is_untouching, 'T'),
        ];
        let letters: String =
            flags.iter().filter(|(is_set, _)| *is_set).map(|(_, letter)| letter).collect();
        if letters.is_empty() { "N".to_owned() } else { letters }
    }

    /// Returns an end of the connection, which is `peer` or `local`, as Redis shows it.
    pub fn show(&self, address: SocketAddr) -> String {
        match &self.socket_path {
            Some(path) => format!("{}:0", path.display()),
            None => address.to_string(),
        }
    }

    pub fn is_on_this_host(&self) -> bool {
        self.peer.ip().to_canonical().is_loopback()
    }

    /// Whether the client has closed at least its direction, even if input is still unread.
    pub fn has_stopped_sending(&self) -> bool {
        self.poll_socket(PollFlags::from_bits_retain(libc::POLLRDHUP), Duration::ZERO)
    }

    pub fn is_reset_within(&self, timeout: Duration) -> bool {
        self.poll_socket(PollFlags::empty(), timeout)
    }

    /// Returns whether the socket has one of `events` in time, or has failed.
    fn poll_socket(&self, events: PollFlags, timeout: Duration) -> bool {
        let Some(stream) = &self.stream else { return false };
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        poll(&mut [PollFd::new(stream.socket().as_fd(), events)], timeout) == Ok(1)
    }

    pub fn shut_down(&self, how: Shutdown) {
        if let Some(stream) = &self.stream {
            // An error means that the connection is gone already.
            _ = stream.socket().shutdown(how);
        }
    }

    /// Queues a message. A client that falls too far behind is disconnected, as in Redis.
    pub fn push(&self, message: &Arc<Frame>) -> Pushed {
        let bytes_max = self.account.node.message_bytes_max.load(Relaxed);
        let pushed = self.mailbox.push(message, bytes_max);
        if pushed == Pushed::Overflow {
            self.account.node.dismissals.count(Dismissal::Overflowed);
            log::warn!(
                "{} is disconnected: as a subscriber it has over {bytes_max} unread bytes \
                 (output_bytes_max)",
                self.identity()
            );
            self.shut_down(Shutdown::Both);
        }
        pushed
    }

    /// Returns the size of the replies and messages that the client has not read.
    pub fn output_bytes(&self) -> usize {
        self.mailbox.lock().message_bytes() + self.account.bytes()
    }

    /// Returns the time since the last request.
    pub fn idle_time(&self) -> Duration {
        self.state().active_at.unwrap_or(self.connected_at).elapsed()
    }

    /// Returns a name that the connections of one application share.
    pub fn label(&self) -> String {
        let state = self.state();
        let origin = format!("{}@{}", String::from_utf8_lossy(state.user()), self.peer.ip());
        if state.name.is_empty() { origin } else { format!("{:.48} ({origin})", state.name) }
    }

    /// Names this connection in the log.
    pub fn identity(&self) -> String {
        format!(
            "Redis client {} (id {}, {})",
            self.show(self.peer),
            self.id,
            self.label().escape_debug()
        )
    }

    /// Returns the line of `CLIENT LIST`. As in Redis, -1 stands for none. The buffers that only
    /// Redis has are 0. The fields that Redis 7.0 lacks come last, which keeps its order intact.
    pub fn describe(&self) -> String {
        let (id, peer, local) = (self.id, self.show(self.peer), self.show(self.local));
        let state = self.state().clone();
        let ClientState { name, library_name, library_version, .. } = &state;
        let ClientState { database, last_read_bytes, buffer_bytes, watched_keys, commands, .. } =
            state;
        let Traffic { input_bytes: received, output_bytes: sent, reads, .. } = state.traffic;
        let capabilities = state.capabilities();
        let SubscriptionCounts { channels, patterns, shards } = state.subscriptions;
        let age = self.connected_at.elapsed().as_secs();
        let idle = self.idle_time().as_secs();
        let fd = self.stream.as_ref().map_or(-1, |stream| stream.socket().as_raw_fd());
        let flags = self.flags();
        let last_command = state.last_command.unwrap_or("NULL");
        let queued = state.queued.map_or(-1, |queued| queued.count as i64);
        let queued_bytes = state.queued.map_or(0, |queued| queued.bytes);
        let mail = self.mailbox.lock();
        let messages = mail.message_count();
        let (message_bytes, buffered_bytes) = (mail.message_bytes(), self.account.bytes());
        let output_bytes = message_bytes + buffered_bytes;
        let total_bytes = buffer_bytes + queued_bytes + output_bytes;
        let user = String::from_utf8_lossy(state.user());
        let redirect = state.redirect.map_or(-1, |id| id as i64);
        let resp = match state.protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        };
        format!(
            "id={id} addr={peer} laddr={local} fd={fd} name={name} age={age} idle={idle} \
             flags={flags} db={database} sub={channels} psub={patterns} ssub={shards} \
             multi={queued} qbuf={last_read_bytes} qbuf-free={buffer_bytes} argv-mem=0 \
             multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 oll={messages} omem={output_bytes} \
             tot-mem={total_bytes} events=r cmd={last_command} user={user} redir={redirect} \
             resp={resp} lib-name={library_name} lib-ver={library_version} watch={watched_keys} \
             omem-shared={message_bytes} omem-unshared={buffered_bytes} io-thread=0 \
             tot-net-in={received} tot-net-out={sent} tot-cmds={commands} read-events={reads} \
             avg-pipeline-len-sum={commands} avg-pipeline-len-cnt={reads} capa={capabilities}\n"
        )
    }
}
