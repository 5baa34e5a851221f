//! The loop that serves one connection. The commands about the connection are in `local/`.
//!
//! The loop reads what is there, takes all whole requests from it, hands runs of store commands to
//! the cluster as one batch, and writes the replies in order, once per burst. Memory is bounded:
//! the parser limits a request, the batch is limited here, and replies go out as they are made.

use squall_kvserver_core::state_machine::BatchOutcome;
use std::cell::Cell;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{self, Batch, Call, Caller, Local, Spec, flag};
use squall_kvserver_core::store::users::{Limit, User};

use super::access::NO_AUTH;
use super::clients::Client;
use super::local::{client, multi, node, pubsub, script_reads, scripts, stats, tracking};
use super::meter::Meter;
use super::output::Output;
use super::{BackendError, ClientSession, Cluster, FrontEnd, IsWanted, Request, RequestParser};
use crate::trace_parent::TraceParent;

/// A batch is submitted at either limit, even if more requests have arrived.
pub(super) const BATCH_COMMANDS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Yield after a read of this size: a client that keeps sending never blocks its fiber.
const YIELD_AFTER_BYTES: usize = 32 * 1024;

/// A client that retries a refused request immediately must not take the others' processor time.
const THROTTLE_PAUSE: Duration = Duration::from_millis(10);
/// A client that has not logged in must not fill an output buffer with errors that it never reads.
const ANONYMOUS_REPLY_BYTES_MAX: usize = 128 * 1024;
/// A client that sends a command and closes at once must not lose it to a leadership transfer.
const TRANSFER_WAIT: Duration = Duration::from_millis(100);
const REPLIES_MISSING: Frame =
    Frame::error("ERR internal error: the command may or may not have been executed");

pub(crate) struct Connection<'a> {
    pub(super) front: &'a FrontEnd,
    pub(super) client: Arc<Client>,
    pub(super) out: Output<&'a mut dyn Write>,
    pub(super) parser: RequestParser,
    pub(super) session: ClientSession,
    pub(super) protocol: Protocol,
    pub(super) database: u8,
    /// As of `users_version`; see `access.rs`.
    pub(super) user: Arc<User>,
    pub(super) users_version: u64,
    /// `None` until the client has authenticated.
    pub(super) meter: Option<Arc<Meter>>,
    /// The replies since the connection last had a user.
    pub(super) anonymous_reply_bytes: usize,
    pub(super) is_throttled: bool,
    pub(super) caching: tracking::Caching,
    pub(super) touches_keys: bool,
    /// Applies to the next batch.
    pub(super) trace_parent: Option<TraceParent>,
    pub(super) replies: client::Replies,
    pub(super) transaction: multi::Transaction,
    pub(super) subscriptions: pubsub::Subscriptions,
    /// An entry of this client may have published messages; see `own_writes.rs`.
    pub(super) has_logged_messages: bool,
    /// Further replies of the current command.
    pub(super) trailing: Vec<Frame>,
    /// Another fiber waits for the next input; see `waiting.rs`.
    pub(super) is_read_delegated: bool,
    /// The connection ends after what was written.
    pub(super) is_closing: bool,
    /// The client left while a request waited for a leader. Its later requests do not run.
    has_left: bool,
    /// The client has stopped sending, and is known to read.
    pub(super) is_half_closed: bool,
    /// Checked calls that are not submitted yet. All publish, or none does.
    calls: Vec<Call>,
    calls_bytes: usize,
    last_command: Option<&'static Spec>,
    last_read_bytes: usize,
    failure: Option<io::Error>,
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        pubsub::leave_all(self);
        tracking::stop(self);
        self.front.hub.clients.leave(&self.client);
    }
}

impl<'a> Connection<'a> {
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn new(
        front: &'a FrontEnd,
        writer: &'a mut dyn Write,
        client: Arc<Client>,
    ) -> Box<Self> {
        let Client { id, peer, .. } = *client;
        let received = Instant::now();
        let mut connection = Box::new(Self {
            front,
            client,
            out: Output::new(writer),
            parser: RequestParser::new(front.options().limits),
            session: ClientSession { id, peer, client_id: 0, seq: 0, received, times: None },
            protocol: Protocol::Resp2,
            database: 0,
            user: front.hub.access.default_user(),
            users_version: 0,
            meter: None,
            anonymous_reply_bytes: 0,
            is_throttled: false,
            caching: tracking::Caching::default(),
            touches_keys: true,
            trace_parent: None,
            replies: client::Replies::On,
            transaction: multi::Transaction::default(),
            subscriptions: pubsub::Subscriptions::default(),
            has_logged_messages: false,
            trailing: Vec::new(),
            is_read_delegated: false,
            is_closing: false,
            has_left: false,
            is_half_closed: false,
            calls: Vec::new(),
            calls_bytes: 0,
            last_command: None,
            last_read_bytes: 0,
            failure: None,
        });
        connection.log_out();
        connection
    }

    pub(super) fn run(&mut self, mut reader: &mut dyn Read) -> io::Result<()> {
        while !self.is_closing {
            if self.is_read_delegated || (self.receives_pushes() && self.client.stream.is_some()) {
                self.wait_for_input();
            } else {
                match self.parser.read_from(&mut reader) {
                    Ok(0) => break,
                    Ok(count) => self.last_read_bytes = count,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) if error.kind() == io::ErrorKind::ConnectionReset => break,
                    Err(error) => return Err(error),
                }
            }
            self.session.received = Instant::now();
            if self.last_read_bytes >= YIELD_AFTER_BYTES {
                std::thread::yield_now();
            }
            while !self.is_closing && self.take_next() {}
            self.run_batch();
            if self.caching.is_on() && self.receives_invalidations() {
                // As in Redis, those of the client's own writes arrive together with the replies.
                self.deliver_messages();
            }
            self.publish_state();
            self.flush();
            if std::mem::take(&mut self.is_throttled) {
                std::thread::sleep(THROTTLE_PAUSE);
            }
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Handles one request, and returns whether one had arrived.
    #[inline(never)] // Its frame would deepen the stack under `run_batch`.
    fn take_next(&mut self) -> bool {
        match self.parser.next_request() {
            Ok(None) => return false,
            Ok(Some(Request::Command(args))) => {
                self.take(args);
                if self.caching.is_opted
                    && !self.transaction.is_queueing()
                    && !self.last_command.is_some_and(|spec| spec.has(flag::KEEPS_CACHING))
                {
                    self.run_batch();
                    self.caching.is_opted = false;
                }
            }
            Ok(Some(Request::Refused(_))) if !self.is_authenticated() => self.refuse(None, NO_AUTH),
            Ok(Some(Request::Refused(refusal))) => self.refuse(
                None,
                command::refusal_reply(&refusal, &self.front.options().limits).into(),
            ),
            Err(error) => {
                log::debug!("Redis client {} violates the protocol: {error}", self.session.peer);
                self.refuse(None, error!("ERR {error}"));
                self.is_closing = true;
            }
        }
        true
    }

    fn take(&mut self, args: Vec<Bytes>) {
        let spec = match Spec::of(&args) {
            Ok(spec) => spec,
            Err(_) if is(&args[0], "POST") || is(&args[0], "Host:") => {
                // A web page made the browser talk to this port. The request's body must not run.
                log::warn!(
                    "client {} speaks HTTP to the Redis port; disconnected",
                    self.session.peer
                );
                self.out.discard();
                self.is_closing = true;
                return self.calls.clear();
            }
            Err(error) => return self.refuse(None, error),
        };
        self.last_command = Some(spec);
        let call = match self.admit(spec, args) {
            Ok(call) => call,
            Err(error) => return self.refuse(Some(spec), error),
        };
        if self.transaction.is_queueing() && !spec.has(flag::IMMEDIATE) {
            return match multi::queue(self, call) {
                Ok(()) => self.send(Frame::status("QUEUED")),
                Err(error) => self.refuse(Some(spec), error),
            };
        }
        if !client::wait_while_paused(self, &call) {
            return;
        }
        if !spec.is(Local::Exec) {
            self.observe(&call);
        }
        let checked = if spec.action.local.is_none() { call.check() } else { Ok(()) };
        if checked.is_ok() && spec.action.local.is_none() && !call.may_block() {
            return self.add_to_batch(call);
        }
        self.run_batch();
        if self.has_left {
            return;
        }
        let reply = match (checked, spec.action.local) {
            (_, Some(local)) => self.run_local(local, &call),
            (Ok(()), None) => match self.confirm_access(std::slice::from_ref(&call)) {
                Ok(()) => return self.run_blocking(call),
                Err(error) => self.recorded(&call, error),
            },
            (Err(error), None) => self.recorded(&call, error),
        };
        self.send(reply);
        std::mem::take(&mut self.trailing).into_iter().for_each(|frame| self.write(frame));
    }

    /// Checks whether the client may run this command in its present state.
    fn admit(&mut self, spec: &'static Spec, args: Vec<Bytes>) -> Parsed<Call> {
        let (call, name) = (Call::new(spec, args)?, spec.name);
        self.authorize(&call)?;
        ensure!(
            !spec.has(flag::LOOPBACK) || self.session.peer.ip().to_canonical().is_loopback(),
            "ERR DEBUG command not allowed. Connect from the node's own host."
        );
        ensure!(
            !self.is_restricted() || spec.has(flag::SUBSCRIBED),
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        );
        scripts::check_busy(self.front, spec)?;
        node::check_replicas(self.front, std::slice::from_ref(&call))?;
        call.check_limits(&self.front.options().limits)?;
        Ok(call)
    }

    fn receives_invalidations(&self) -> bool {
        self.protocol == Protocol::Resp3 && (self.caching.is_on() || self.caching.may_be_target)
    }

    pub(super) fn receives_pushes(&self) -> bool {
        self.subscriptions.is_listening() || self.receives_invalidations()
    }

    /// Whether the client could not tell a reply from a message.
    pub(super) fn is_restricted(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.counts() != [0; 3]
    }

    #[cold]
    fn refuse(&mut self, spec: Option<&Spec>, error: Frame) {
        self.run_batch();
        let error = self.transaction.note_refusal(spec, error);
        self.front.hub.stats.count_refusal(spec, &error);
        self.send(error);
    }

    /// Shows a call that is about to run to monitors, and to the idle times of its keys.
    pub(super) fn observe(&self, call: &Call) {
        if self.touches_keys {
            self.front.hub.key_use.note(call, self.session.received);
        }
        if self.front.hub.is_monitored() {
            pubsub::show(self, call);
        }
    }

    fn add_to_batch(&mut self, call: Call) {
        let publishes = |call: &Call| call.spec.has(flag::PUBSUB);
        if self.calls.first().is_some_and(|first| publishes(first) != publishes(&call)) {
            self.run_batch();
        }
        self.calls_bytes += if call.inner.is_empty() {
            call.args.iter().map(Bytes::len).sum()
        } else {
            BATCH_BYTES_MAX
        };
        // Monitors must see the commands of a script before the client's next one.
        let is_shown_late = call.spec.has(flag::LUA) && self.front.hub.is_monitored();
        self.calls.push(call);
        if self.calls.len() >= BATCH_COMMANDS_MAX
            || self.calls_bytes >= BATCH_BYTES_MAX
            || is_shown_late
        {
            self.run_batch();
        }
    }

    /// Executes the collected calls and writes their replies.
    pub(super) fn run_batch(&mut self) {
        let mut calls = std::mem::take(&mut self.calls);
        self.calls_bytes = 0;
        while !calls.is_empty() && !self.has_left {
            calls = self.run_calls(calls);
        }
    }

    /// Returns the calls that the store has postponed.
    fn run_calls(&mut self, calls: Vec<Call>) -> Vec<Call> {
        if !calls[0].spec.has(flag::PUBSUB)
            && let Err(error) = self.confirm_access(&calls)
        {
            let replies = vec![error; calls.len()];
            stats::record(self, &calls, &replies);
            replies.into_iter().for_each(|reply| self.send(reply));
            return Vec::new();
        }
        let has_scripts = calls.iter().any(|call| call.spec.has(flag::LUA));
        let may_postpone = has_scripts || calls.len() > 1;
        let trial_steps = has_scripts.then_some(Batch::FIRST_TRIAL_STEPS);
        let batch = Arc::new(Batch { may_postpone, trial_steps, ..self.batch(calls) });
        let mut outcome = if batch.calls[0].spec.has(flag::PUBSUB) {
            self.wait_for_logged_messages(&batch.calls);
            BatchOutcome::complete(pubsub::publish(self.front, &batch.calls))
        } else {
            self.execute(&batch)
        };
        if has_scripts {
            scripts::finish_postponed(self, &batch, &mut outcome);
        }
        let replies = outcome.replies;
        let (done, postponed) = batch.calls.split_at(replies.len());
        stats::record(self, done, &replies);
        replies.into_iter().for_each(|reply| self.send(reply));
        if self.failure.is_some() { Vec::new() } else { postponed.to_vec() }
    }

    pub(super) fn batch(&self, calls: Vec<Call>) -> Batch {
        let is_checked = (self.user.limit(Limit::Memory).is_some()
            && !calls.iter().all(Call::is_query))
            || (!self.user.is_unrestricted()
                && calls.iter().flat_map(Call::all).any(|call| call.spec.has(flag::LUA)));
        let caller = (is_checked || self.caching.is_on()).then(|| {
            Arc::new(Caller {
                run: self.front.hub.owner.run,
                client: self.client.id,
                tracks_reads: self.caching.tracks_reads(),
                user: self.user.name.clone(),
            })
        });
        Batch {
            caller,
            database: self.database,
            protocol: self.protocol,
            is_untouching: !self.touches_keys,
            calls,
            ..Batch::default()
        }
    }

    /// Returns a reply for each call that is not postponed.
    pub(super) fn execute(&mut self, batch: &Arc<Batch>) -> BatchOutcome {
        match self.attempt(batch) {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => BatchOutcome::complete(vec![error; batch.calls.len()]),
            Err(error) => self.execute_rest(batch, error),
        }
    }

    /// Executes all calls, or none.
    pub(super) fn try_execute(&mut self, batch: &Arc<Batch>) -> Parsed<Vec<Frame>> {
        debug_assert!(!batch.may_postpone);
        let outcome = self.attempt(batch)??;
        ensure!(outcome.stop.is_none(), REPLIES_MISSING);
        Ok(outcome.replies)
    }

    /// The inner error replaces the replies of a batch that has run.
    #[inline]
    fn attempt(&mut self, batch: &Arc<Batch>) -> Result<Parsed<BatchOutcome>, BackendError> {
        let read =
            if batch.has(flag::LUA) { script_reads::try_as_read(self, batch)? } else { None };
        let read_only = read.is_some() || batch.calls.iter().all(Call::is_query);
        let outcome = match read {
            Some(outcome) => outcome,
            None => self.submit(batch.clone(), read_only)?,
        };
        if !read_only {
            self.settle(batch);
        } else if self.has_lost_login() {
            // The read has waited for a leader, and shows a state from after the deletion.
            return Ok(Err(NO_AUTH));
        }
        // Else every later request would get another one's reply.
        Ok(if outcome.fits(batch) { Ok(outcome) } else { Err(REPLIES_MISSING) })
    }

    #[inline]
    pub(super) fn submit(
        &mut self,
        batch: Arc<Batch>,
        read_only: bool,
    ) -> Result<BatchOutcome, BackendError> {
        if self.has_left {
            return Err(BackendError::NoLeader);
        }
        let parent = self.trace_parent.take();
        self.while_connected(|cluster, session, is_wanted| match parent {
            None => cluster.execute(session, batch, read_only, is_wanted),
            Some(parent) => cluster.execute_traced(session, batch, read_only, is_wanted, &parent),
        })
    }

    /// Runs a request that stops waiting for a leader when the client leaves. The connection then
    /// ends: its commands must not run after the election, when the client may have repeated them.
    #[inline]
    pub(super) fn while_connected<R>(
        &mut self,
        request: impl FnOnce(&dyn Cluster, &mut ClientSession, IsWanted) -> R,
    ) -> R {
        let (received, has_left) = (self.session.received, Cell::new(false));
        let is_wanted = || {
            has_left.set(
                received.elapsed() >= TRANSFER_WAIT
                    && !self.front.hub.is_stopping.load(Relaxed)
                    && self.client.has_stopped_sending(),
            );
            !has_left.get()
        };
        let result = request(&*self.front.cluster, &mut self.session, &is_wanted);
        self.has_left |= has_left.get();
        self.is_closing |= self.has_left;
        result
    }

    /// Executes a call of the connection's own in the store.
    pub(super) fn ask(&mut self, call: Call) -> Outcome {
        // Other calls are only steps of the client's command, and need no permission.
        self.confirm_access(if call.spec.has(flag::ADMIN) {
            std::slice::from_ref(&call)
        } else {
            &[]
        })?;
        let reply = self.try_execute(&Arc::new(self.batch(vec![call])))?.remove(0);
        if reply.is_error() { Err(reply) } else { Ok(reply) }
    }

    pub(super) fn run_local(&mut self, local: Local, call: &Call) -> Frame {
        if let Err(error) = self.confirm_local(call) {
            return self.recorded(call, error);
        }
        self.wait_for_own_writes(call);
        self.publish_state();
        // Messages precede the confirmation that ends their subscription, and invalidations a PONG.
        if (self.subscriptions.counts() != [0; 3] || self.receives_invalidations())
            && !self.transaction.is_running
        {
            self.deliver_messages();
        }
        let reply =
            super::local::dispatch::run(self, local, &call.args).unwrap_or_else(|error| error);
        if !call.spec.has(flag::FAST) {
            // A pipeline of such commands never waits otherwise.
            std::thread::yield_now();
        }
        self.recorded(call, reply)
    }

    pub(super) fn recorded(&mut self, call: &Call, reply: Frame) -> Frame {
        stats::record(self, std::slice::from_ref(call), std::slice::from_ref(&reply));
        reply
    }

    /// Writes a reply, unless the client has turned replies off.
    pub(super) fn send(&mut self, reply: Frame) {
        if self.replies.admits_next() || matches!(reply, Frame::Push(_)) {
            self.write(reply);
        }
    }

    fn write(&mut self, frame: Frame) {
        if let Some(meter) = self.meter.as_ref().filter(|_| self.user.limit(Limit::Bytes).is_some())
        {
            meter.charge_reply(frame.encoded_bytes_min());
        }
        if self.meter.is_none() {
            self.anonymous_reply_bytes += frame.encoded_bytes_min();
            self.is_closing |= self.anonymous_reply_bytes > ANONYMOUS_REPLY_BYTES_MAX;
        }
        let written = frame.write_to(self.protocol, &mut self.out);
        self.check(written);
        // Freeing millions of items takes long enough to delay consensus.
        let is_large = matches!(frame, Frame::Array(_))
            && command::is_large_message(frame.encoded_bytes_min() / 8);
        offload_if(is_large, || drop(frame));
    }

    pub(super) fn flush(&mut self) {
        let flushed = self.out.flush();
        self.check(flushed);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Ends the connection if a write has failed.
    pub(super) fn check(&mut self, written: io::Result<()>) {
        if let Err(error) = written {
            (self.failure, self.is_closing) = (Some(error), true);
        }
    }

    /// Updates what `CLIENT LIST` shows.
    pub(super) fn publish_state(&self) {
        let state = &mut *self.client.state();
        (state.protocol, state.database, state.queued) =
            (self.protocol, self.database, self.transaction.queued());
        state.subscriptions = self.subscriptions.counts();
        state.is_monitor = self.subscriptions.is_monitor;
        state.command = self.last_command.map_or("NULL", Spec::name);
        state.read_bytes = self.last_read_bytes;
        state.ignores_pushes = self.protocol == Protocol::Resp3 && !self.receives_pushes();
        state.active_at = Some(self.session.received);
        state.buffer_bytes = self.parser.buffered().1;
    }
}

impl From<BackendError> for Frame {
    #[cold]
    fn from(error: BackendError) -> Frame {
        error!("{error}")
    }
}
