//! Checks each request, and passes it to what executes it: the open transaction, the pipeline,
//! `blocking.rs`, or a function of `local/`.

use std::slice;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{ensure, is};
use squall_kvserver_core::command::{self, Call, Local, Spec, flag};
use squall_resp::{Frame, error};

use super::Connection;
use crate::frontend::Request;
use crate::frontend::local::{self, monitor, multi, pause, replication, scripts, stats};
use crate::frontend::shared::NO_AUTH;

impl Connection<'_> {
    /// Handles one request, and returns whether one had arrived.
    #[inline(never)] // Its frame would deepen the stack under `drain_pipeline`.
    pub(super) fn dispatch_next(&mut self) -> bool {
        match self.parser.next_request() {
            Ok(None) => return false,
            Ok(Some(Request::Command(args))) => {
                self.dispatch(args);
                self.end_caching_choice();
            }
            Ok(Some(Request::Refused(_))) if !self.is_authenticated() => self.refuse(None, NO_AUTH),
            Ok(Some(Request::Refused(refusal))) => {
                let error = command::refusal_reply(&refusal, &self.front.options().limits);
                self.refuse(None, error.into());
            }
            Err(error) => {
                log::debug!("Redis client {} violates the protocol: {error}", self.session.peer);
                self.refuse(None, error!("ERR {error}"));
                self.is_closing = true;
            }
        }
        true
    }

    fn dispatch(&mut self, args: Vec<Bytes>) {
        let spec = match Spec::of(&args) {
            Ok(spec) => spec,
            Err(_) if is(&args[0], "POST") || is(&args[0], "Host:") => return self.cut_off_http(),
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
        if !pause::wait_while_paused(self, &call) {
            return;
        }
        // `EXEC` shows itself after its commands.
        if !spec.is(Local::Exec) {
            self.observe(&call);
        }
        match spec.action.local {
            Some(local) => self.dispatch_local(local, &call),
            None => self.dispatch_to_store(call),
        }
    }

    /// Checks whether the client may run this command in its present state.
    fn admit(&mut self, spec: &'static Spec, args: Vec<Bytes>) -> Result<Call, Frame> {
        let call = Call::new(spec, args)?;
        self.authorize(&call)?;
        ensure!(
            !spec.has(flag::LOOPBACK) || self.client.is_on_this_host(),
            "ERR DEBUG command not allowed. Connect from the node's own host."
        );
        let name = spec.name;
        ensure!(
            !self.is_in_subscriber_mode() || spec.has(flag::SUBSCRIBED),
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        );
        scripts::check_busy(self.front, spec)?;
        replication::check_replicas(self.front, slice::from_ref(&call))?;
        call.check_limits(&self.front.options().limits)?;
        Ok(call)
    }

    fn dispatch_to_store(&mut self, call: Call) {
        let checked = call.check();
        if checked.is_ok() && !call.may_block() {
            return self.add_to_pipeline(call);
        }
        self.drain_pipeline();
        if self.has_left {
            return;
        }
        match checked.and_then(|()| self.confirm_access(slice::from_ref(&call))) {
            Ok(()) => self.run_blocking(call),
            Err(error) => {
                let error = self.recorded(&call, error);
                self.send(error);
            }
        }
    }

    fn dispatch_local(&mut self, local: Local, call: &Call) {
        self.drain_pipeline();
        if self.has_left {
            return;
        }
        let reply = self.run_local(local, call);
        self.send(reply);
        for frame in std::mem::take(&mut self.trailing) {
            self.write(frame);
        }
    }

    /// Executes a command about the connection, and returns its first reply.
    pub fn run_local(&mut self, command: Local, call: &Call) -> Frame {
        if let Err(error) = self.confirm_local(call) {
            return self.recorded(call, error);
        }
        self.wait_for_own_writes(call);
        self.update_client_state();
        // Messages precede the confirmation that ends their subscription, and invalidations a PONG.
        let may_have_mail =
            !self.subscriptions.counts().is_empty() || self.receives_invalidations();
        if may_have_mail && !self.transaction.is_running {
            self.deliver_messages();
        }
        let reply = local::dispatch::run(self, command, &call.args).unwrap_or_else(|error| error);
        if !call.spec.has(flag::FAST) {
            // A pipeline of such commands never waits otherwise.
            std::thread::yield_now();
        }
        self.recorded(call, reply)
    }

    /// Shows a call that is about to run to monitors, and to the idle times of its keys.
    pub fn observe(&self, call: &Call) {
        let shared = &self.front.shared;
        if self.touches_keys {
            shared.key_use.touch_requested(call, self.session.received);
        }
        if shared.is_monitored() {
            monitor::show(self, call);
        }
    }

    /// Counts a call that has ended in the statistics, and returns its reply.
    pub fn recorded(&mut self, call: &Call, reply: Frame) -> Frame {
        stats::record(self, slice::from_ref(call), slice::from_ref(&reply));
        reply
    }

    /// `CLIENT CACHING` applies to the next command or transaction, which so needs its own batch.
    fn end_caching_choice(&mut self) {
        if self.caching.is_opted
            && !self.transaction.is_queueing()
            && !self.last_command.is_some_and(|spec| spec.has(flag::KEEPS_CACHING))
        {
            self.drain_pipeline();
            self.caching.is_opted = false;
        }
    }

    /// Replies to a request that does not run. `spec` is `None` if its command is not known.
    #[cold]
    fn refuse(&mut self, spec: Option<&Spec>, error: Frame) {
        self.drain_pipeline();
        let error = self.transaction.note_refusal(spec, error);
        self.front.shared.stats.count_refusal(spec, &error);
        self.send(error);
    }

    /// A web page has made the browser send a request to this port. Its body must not run.
    #[cold]
    fn cut_off_http(&mut self) {
        log::warn!("client {} speaks HTTP to the Redis port; disconnected", self.session.peer);
        self.out.discard();
        self.pipeline.take();
        self.is_closing = true;
    }
}
