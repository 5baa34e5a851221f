//! The clients connected to one node, as other connections see and reach them.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use squall_resp::{Frame, Protocol};
use squall_rpc::tls::Stream;

use super::access::Login;
use super::client_memory::{Account, ClientMemory};
use super::read_ahead::ReadAhead;
use super::waiting::Mailbox;
use crate::lock;

/// What a queued message counts besides its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// The connected clients of one node.
#[derive(Debug, Default)]
pub struct Clients {
    connected: Mutex<BTreeMap<u64, Arc<Client>>>,
    total: AtomicU64,
    /// Differs by node, so that an id from another node names no client here.
    id_base: u64,
    pub(super) memory: Arc<ClientMemory>,
}

#[derive(Debug)]
pub(super) struct Client {
    pub id: u64,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// `None` if the connection is served over a plain reader and writer.
    pub stream: Option<Arc<Stream>>,
    pub mailbox: Mailbox,
    pub account: Arc<Account>,
    pub ahead: Mutex<ReadAhead>,
    message_bytes_max: usize,
    connected_at: Instant,
    state: Mutex<ClientState>,
}

/// What `CLIENT LIST` shows.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientState {
    pub name: String,
    pub library_name: String,
    pub library_version: String,
    pub protocol: Protocol,
    pub database: u8,
    pub command: &'static str,
    pub active_at: Option<Instant>,
    pub read_bytes: usize,
    pub buffer_bytes: usize,
    /// The commands and the bytes of a transaction.
    pub queued: Option<(usize, usize)>,
    pub subscriptions: [usize; 3],
    pub is_monitor: bool,
    pub is_blocked: bool,
    pub login: Option<Login>,
    /// Set while it tracks: the client that receives its invalidations, 0 for itself.
    pub redirect: Option<u64>,
    /// It speaks RESP3, but waits only for its socket.
    pub ignores_pushes: bool,
}

impl ClientState {
    pub fn user(&self) -> &[u8] {
        self.login
            .as_ref()
            .map_or(squall_kvserver_core::store::users::DEFAULT_USER, |login| &login.user)
    }
}

impl Clients {
    /// Ids stay below 2^53, for clients that parse them as doubles.
    pub(super) fn of_node(node: u64) -> Self {
        Self { id_base: (node.saturating_sub(1) % 8192) << 40, ..Self::default() }
    }

    pub(super) fn get(&self, id: u64) -> Option<Arc<Client>> {
        lock(&self.connected).get(&id).cloned()
    }

    /// Counts the connected clients.
    pub fn connected(&self) -> usize {
        lock(&self.connected).len()
    }

    /// Counts all connections since the start.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(super) fn enter(
        &self,
        [peer, local]: [SocketAddr; 2],
        stream: Option<Arc<Stream>>,
        message_bytes_max: usize,
    ) -> Arc<Client> {
        let (id, connected_at) =
            (self.id_base + self.total.fetch_add(1, Ordering::Relaxed) + 1, Instant::now());
        let state = Mutex::new(ClientState { command: "NULL", ..ClientState::default() });
        let client = Arc::new(Client {
            id,
            peer,
            local,
            stream,
            mailbox: Mailbox::default(),
            account: Account::new(Arc::clone(&self.memory)),
            ahead: Mutex::default(),
            message_bytes_max,
            connected_at,
            state,
        });
        lock(&self.connected).insert(id, client.clone());
        client
    }

    pub(super) fn leave(&self, client: &Client) {
        lock(&self.connected).remove(&client.id);
        if client.mailbox.close() {
            client.shut_down(Shutdown::Read);
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<Client>> {
        lock(&self.connected).values().cloned().collect()
    }
}

impl Client {
    /// Whether the client has closed at least its direction, even if input is still unread.
    pub fn has_stopped_sending(&self) -> bool {
        self.polls(PollFlags::from_bits_retain(libc::POLLRDHUP), Duration::ZERO)
    }

    pub fn is_reset_within(&self, timeout: Duration) -> bool {
        self.polls(PollFlags::empty(), timeout)
    }

    /// Whether the socket has one of `events` in time, or has failed.
    fn polls(&self, events: PollFlags, timeout: Duration) -> bool {
        let Some(stream) = &self.stream else { return false };
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        poll(&mut [PollFd::new(stream.socket().as_fd(), events)], timeout) == Ok(1)
    }

    pub fn state(&self) -> MutexGuard<'_, ClientState> {
        lock(&self.state)
    }

    /// Returns a name that the connections of one application share.
    pub fn label(&self) -> String {
        let state = self.state();
        let origin = format!("{}@{}", String::from_utf8_lossy(state.user()), self.peer.ip());
        if state.name.is_empty() { origin } else { format!("{:.48} ({origin})", state.name) }
    }

    /// Names this connection in the log.
    pub fn identity(&self) -> String {
        format!("Redis client {} (id {}, {})", self.peer, self.id, self.label().escape_debug())
    }

    pub fn shut_down(&self, how: Shutdown) {
        // An error means that the connection is gone already.
        self.stream.iter().for_each(|stream| _ = stream.socket().shutdown(how));
    }

    /// Queues a message. A client that falls too far behind is disconnected, as in Redis.
    pub fn push(&self, message: &Arc<Frame>) {
        let is_behind = self.mailbox.post(|mail| {
            if mail.message_bytes > self.message_bytes_max {
                return !std::mem::replace(&mut mail.is_closed, true);
            }
            mail.message_bytes += message.encoded_bytes_min() + MESSAGE_OVERHEAD_BYTES;
            mail.messages.push(Arc::clone(message));
            false
        });
        if is_behind {
            log::warn!(
                "{} is disconnected: as a subscriber it has over {} unread bytes \
                 (output_bytes_max)",
                self.identity(),
                self.message_bytes_max
            );
            self.shut_down(Shutdown::Both);
        }
    }

    /// Returns the line of `CLIENT LIST`. The buffers that only Redis has are 0.
    pub fn describe(&self) -> String {
        let (Self { id, peer, local, .. }, state) = (self, self.state().clone());
        let ClientState { name, library_name, library_version, database, command, .. } = &state;
        let ClientState { read_bytes, buffer_bytes, .. } = state;
        let age = self.connected_at.elapsed().as_secs();
        let idle = state.active_at.unwrap_or(self.connected_at).elapsed().as_secs();
        let fd = self.stream.as_ref().map_or(-1, |stream| stream.socket().as_raw_fd());
        let [sub, psub, ssub] = state.subscriptions;
        let flags = [
            (state.is_monitor, 'O'),
            (sub + psub + ssub > 0, 'P'),
            (state.queued.is_some(), 'x'),
            (state.is_blocked, 'b'),
            (state.redirect.is_some(), 't'),
        ];
        let flags: String =
            flags.iter().filter(|(is_set, _)| *is_set).map(|(_, letter)| letter).collect();
        let (multi, multi_bytes) =
            state.queued.map_or((-1, 0), |(count, bytes)| (count as i64, bytes));
        let mail = lock(&self.mailbox.mail);
        let (messages, message_bytes) =
            (mail.messages.len(), mail.message_bytes + self.account.bytes());
        let total_bytes = buffer_bytes + multi_bytes + message_bytes;
        let user = String::from_utf8_lossy(state.user());
        let redirect = state.redirect.map_or(-1, |id| id as i64);
        let resp = state.protocol as u8 + 2;
        format!(
            "id={id} addr={peer} laddr={local} fd={fd} name={name} age={age} idle={idle} \
             flags={flags:N<1} db={database} sub={sub} psub={psub} ssub={ssub} multi={multi} \
             qbuf={read_bytes} qbuf-free={buffer_bytes} argv-mem=0 multi-mem={multi_bytes} rbs=0 \
             rbp=0 obl=0 oll={messages} omem={message_bytes} tot-mem={total_bytes} events=r \
             cmd={command} user={user} redir={redirect} resp={resp} lib-name={library_name} \
             lib-ver={library_version}\n"
        )
    }
}
