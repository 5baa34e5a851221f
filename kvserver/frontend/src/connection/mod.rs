//! One connection: its state, and the steps that `serve.rs` and the commands of `local/` take with
//! it. A command of the store takes these:
//!
//! | file | step |
//! |---|---|
//! | `auth.rs` | Checks the user's rules and limits. |
//! | `pipeline.rs` | Collects consecutive commands into one batch. |
//! | `divided.rs` | With partitions, divides the batch among them. |
//! | `execute.rs` | Has the cluster execute the batch. |
//! | `statistics.rs` | Counts the commands. |
//! | `replies.rs`, `reply_writer.rs` | Encodes the replies; collects them into few writes. |
//!
//! The other files handle special cases.

mod audit;
mod auth;
mod blocking;
mod caching;
mod certificate;
mod copying;
mod delivery;
mod divided;
mod execute;
mod own_writes;
mod pipeline;
mod progress;
mod publish;
mod replies;
mod reply_writer;
mod scattered;
mod script_reads;
mod shortage;
mod slow_requests;
mod start_search;
mod statistics;
mod subscriptions;
mod transaction;
mod trials;
mod waiting;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Call, Spec};
use squall_resp::{Frame, Protocol};

use self::audit::Audited;
pub(super) use self::caching::{Caching, TrackingMode};
pub(crate) use self::copying::Copying;
#[cfg(test)]
pub(super) use self::pipeline::BATCH_COMMANDS_MAX;
use self::pipeline::Pipeline;
pub(super) use self::progress::{Goal, has_groups};
pub(super) use self::publish::count_receivers;
pub(super) use self::replies::Replies;
use self::reply_writer::ReplyWriter;
use self::subscriptions::Subscriptions;
pub(super) use self::transaction::{Observation, Position, Queue, Transaction, Watched, aborted};
use super::clients::{Addresses, Client, Traffic};
use super::shared::{Identity, MovableTask};
use super::{ClientSession, FrontEnd, ProtocolError, Request, RequestParser};
use crate::trace_parent::TraceParent;

/// Yield after a read of this size: a client that keeps sending never blocks its fiber.
const YIELD_AFTER_BYTES: usize = 32 * 1024;
/// A client that retries a refused request immediately must not take the others' processor time.
const THROTTLE_PAUSE: Duration = Duration::from_millis(10);

/// The state that only the connection's own fiber uses.
pub(crate) struct Connection<'a> {
    pub front: &'a FrontEnd,
    /// Registered until the connection is dropped, or another task ends it.
    pub client: Arc<Client>,
    pub session: ClientSession,
    /// `None` if the fiber belongs to the caller of `FrontEnd::serve`.
    pub task: Option<MovableTask>,

    // What the client has chosen.
    pub protocol: Protocol,
    pub database: u8,
    /// Invariant: the parser treats the client as authenticated exactly if this has a meter.
    pub identity: Identity,
    /// The names in its certificate, while these may still log it in. Invariant: empty if it is
    /// authenticated.
    certificate_names: Box<[Vec<u8>]>,
    pub replies: Replies,
    /// `CLIENT NO-TOUCH` is off.
    pub touches_keys: bool,
    /// `READONLY` is on.
    pub is_read_only: bool,
    /// When it last listed the keys of the node's share; see `local/shard_reads.rs`.
    pub listed_keys_at: Option<Instant>,
    /// It has sent `INFO`; see `local/role.rs`.
    pub has_sent_info: bool,
    /// Applies to the next batch.
    pub trace_parent: Option<TraceParent>,
    pub transaction: Transaction,
    pub subscriptions: Subscriptions,
    pub caching: Caching,
    /// `None` until the client begins to copy the store.
    copying: Option<Box<Copying>>,

    // Input.
    parser: RequestParser,
    /// Precedes what the parser has. Invariant: the same burst takes it, or is the last.
    peeked: Option<Box<Result<Request, ProtocolError>>>,
    /// The reader fiber has a request for input, or its result waits in the mailbox. The connection
    /// must not read meanwhile, or bytes would overtake each other. See `waiting.rs`.
    is_read_delegated: bool,
    last_read_bytes: usize,
    pub last_command: Option<&'static Spec>,
    /// Its input only: `out` counts the output.
    traffic: Traffic,

    // Execution.
    /// Invariant: it is empty before any other reply is written, which keeps the replies in order,
    /// and between bursts, so that no call waits for further input.
    pipeline: Pipeline,
    /// An entry of this client may have published messages; see `own_writes.rs`.
    has_logged_messages: bool,
    /// The partitions that this client has written to; see `own_writes.rs`.
    written_groups: Vec<GroupId>,
    /// A `WAIT` has covered them, so the next write begins a new list.
    has_waited_for_writes: bool,
    /// A limit of the user has refused a call of this burst.
    is_throttled: bool,
    ended_commands: u64,
    audited: Audited,

    // Output.
    out: ReplyWriter<&'a mut dyn Write>,
    /// Further replies of the current local command. Invariant: empty between requests.
    pub trailing: Vec<Frame>,
    /// The replies since the connection last had a user.
    anonymous_reply_bytes: usize,

    // The end. None of these is ever reset.
    /// The connection takes no further request, and ends after what was written.
    pub is_closing: bool,
    /// The client left while a request waited for a leader, so its collected calls do not run
    /// either. Invariant: implies `is_closing`.
    has_left: bool,
    /// The error of a write. Invariant: implies `is_closing`.
    failure: Option<io::Error>,
    /// The client has stopped sending, and is known to read.
    is_half_closed: bool,
}

impl<'a> Connection<'a> {
    /// Creates the connection of a registered client.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub fn new(front: &'a FrontEnd, writer: &'a mut dyn Write, client: Arc<Client>) -> Box<Self> {
        let session = ClientSession::new(client.id, client.peer);
        let user = front.shared.access.default_user();
        let mut connection = Box::new(Self {
            front,
            client,
            session,
            task: None,
            protocol: Protocol::Resp2,
            database: 0,
            identity: Identity { user, users_version: 0, meter: None },
            certificate_names: Box::default(),
            replies: Replies::On,
            touches_keys: true,
            is_read_only: false,
            listed_keys_at: None,
            has_sent_info: false,
            trace_parent: None,
            transaction: Transaction::default(),
            subscriptions: Subscriptions::default(),
            caching: Caching::default(),
            copying: None,
            parser: RequestParser::new(front.options().limits),
            peeked: None,
            is_read_delegated: false,
            last_read_bytes: 0,
            last_command: None,
            traffic: Traffic::default(),
            pipeline: Pipeline::default(),
            has_logged_messages: false,
            written_groups: Vec::new(),
            has_waited_for_writes: false,
            is_throttled: false,
            ended_commands: 0,
            audited: Audited::default(),
            out: ReplyWriter::new(writer),
            trailing: Vec::new(),
            anonymous_reply_bytes: 0,
            is_closing: false,
            has_left: false,
            failure: None,
            is_half_closed: false,
        });
        connection.log_out();
        connection
    }

    /// Registers a client that has only a reader and a writer, and creates its connection.
    #[inline(never)] // As `new`.
    pub fn without_socket(
        front: &'a FrontEnd,
        writer: &'a mut dyn Write,
        addresses: Addresses,
    ) -> Box<Self> {
        let client = front.clients().register(addresses, None);
        Self::new(front, writer, client)
    }

    /// Waits for input, or for messages. Returns false at the end of the connection.
    #[inline]
    pub fn begin_burst(&mut self, mut reader: &mut dyn Read) -> io::Result<bool> {
        if self.is_closing {
            return Ok(false);
        }
        if self.is_read_delegated || (self.receives_pushes() && self.client.stream.is_some()) {
            self.wait_for_input();
        } else {
            self.last_read_bytes = loop {
                match self.parser.read_from(&mut reader) {
                    Ok(0) => return Ok(false),
                    Ok(count) => break count,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                        return Ok(false);
                    }
                    Err(error) => return Err(error),
                }
            };
            self.traffic.count_read(self.last_read_bytes);
        }
        self.session.received = Instant::now();
        if let Some(task) = &mut self.task {
            self.front.shared.workers.follow(task);
        }
        if self.last_read_bytes >= YIELD_AFTER_BYTES {
            std::thread::yield_now();
        }
        Ok(true)
    }

    /// Takes the next whole request of the burst.
    #[inline]
    pub fn next_request(&mut self) -> Result<Option<Request>, ProtocolError> {
        match self.peeked.take() {
            Some(peeked) => (*peeked).map(Some),
            None => self.parser.next_request(),
        }
    }

    /// Executes the calls that are still collected, and sends all replies.
    #[inline]
    pub fn end_burst(&mut self) {
        self.drain_pipeline();
        if self.caching.is_on() && self.receives_invalidations() {
            // As in Redis, those of the client's own writes arrive together with the replies.
            self.deliver_messages();
        }
        if self.is_closing {
            self.stop_receiving();
        }
        self.update_client_state();
        self.flush();
        self.debug_assert_invariants();
        if std::mem::take(&mut self.is_throttled) {
            std::thread::sleep(THROTTLE_PAUSE);
        }
    }

    /// Precedes the last replies: once the client has them, other workers must find it gone. It
    /// stays registered, so that `CLIENT KILL` can end a write that it does not read.
    #[cold]
    fn stop_receiving(&mut self) {
        self.stop_listening();
        self.stop_tracking();
        self.client.mailbox.lock().is_closed = true;
    }

    /// Ends the connection without the collected calls and the unsent replies.
    pub fn abort(&mut self) {
        self.out.discard();
        self.pipeline.take();
        self.is_closing = true;
    }

    /// Returns the error of a write that has ended the connection.
    pub fn take_failure(&mut self) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Whether the client has left while a request waited, so that no further one may run.
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// Shows a call that is about to run to monitors, and to the idle times of its keys.
    pub fn observe(&self, call: &Call) {
        let shared = &self.front.shared;
        if self.touches_keys {
            shared.key_use.touch_requested(call, self.session.received);
        }
        if shared.is_monitored() {
            self.show_to_monitors(call);
        }
    }

    /// Precedes a local command: brings up to date what it may show, and sends what must precede
    /// its reply.
    pub fn prepare_local(&mut self, call: &Call) -> Result<(), Frame> {
        self.confirm_local(call)?;
        self.wait_for_own_writes(call);
        self.update_client_state();
        self.deliver_earlier_messages();
        Ok(())
    }

    /// Writes the messages and invalidations that precede the reply to a local command. Other
    /// workers keep sending, so a command that ends a subscription stops them, and repeats this.
    pub fn deliver_earlier_messages(&mut self) {
        let may_have_mail =
            !self.subscriptions.counts().is_empty() || self.receives_invalidations();
        if may_have_mail && !self.transaction.is_running {
            self.deliver_messages();
        }
    }

    /// Checks what holds between bursts.
    fn debug_assert_invariants(&self) {
        debug_assert!(self.pipeline.is_empty());
        debug_assert!(self.trailing.is_empty());
        debug_assert!(self.peeked.is_none() || self.is_closing);
        debug_assert!(self.is_closing || !(self.has_left || self.has_failed()));
        debug_assert_eq!(self.parser.is_authenticated(), self.is_authenticated());
    }

    fn receives_invalidations(&self) -> bool {
        self.protocol == Protocol::Resp3 && (self.caching.is_on() || self.caching.may_be_target)
    }

    fn receives_pushes(&self) -> bool {
        self.subscriptions.is_listening() || self.receives_invalidations()
    }

    /// Whether the client may run only the commands of a subscriber: in RESP2 it could not tell a
    /// reply from a message.
    pub fn is_in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && !self.subscriptions.counts().is_empty()
    }

    /// Updates what `CLIENT LIST` shows.
    fn update_client_state(&self) {
        let mut state = self.client.state();
        state.protocol = self.protocol;
        state.database = self.database;
        state.queued = self.transaction.queued();
        state.subscriptions = self.subscriptions.counts();
        state.is_monitor = self.subscriptions.is_monitor;
        state.last_command = self.last_command.map(Spec::name);
        state.last_read_bytes = self.last_read_bytes;
        state.ignores_pushes = self.protocol == Protocol::Resp3 && !self.receives_pushes();
        state.active_at = Some(self.session.received);
        state.buffer_bytes = self.parser.buffer_capacity();
        state.tracks_prefixes = self.caching.mode == Some(TrackingMode::Broadcast);
        state.is_untouching = !self.touches_keys;
        state.watched_keys = self.transaction.watched.keys.len();
        state.commands = self.ended_commands;
        let (output_bytes, writes) = (self.out.total_bytes(), self.out.total_writes());
        state.traffic = Traffic { output_bytes, writes, ..self.traffic };
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.stop_receiving();
        self.audit_departure();
        self.front.clients().unregister(&self.client);
    }
}
