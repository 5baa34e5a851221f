//! Hands the elements that a blocking command has taken to its client. If the client has left, they
//! go back to the store (`command/put_back/`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::{Batch, Call};
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::Connection;
use crate::cluster::ALWAYS_WANTED;
use crate::{BackendError, BatchKind};

/// The pause before a failed request is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a closed connection may take to respond to data with a reset.
const RESET_WAIT: Duration = Duration::from_millis(250);

/// When a blocking command got its reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Served {
    AtOnce,
    AfterWait,
}

impl Connection<'_> {
    /// Sends `reply`. If no client receives it, ends the connection and executes `undo`.
    pub(super) fn hand_over(&mut self, reply: Frame, undo: Call, served: Served) {
        if !self.try_deliver(reply, served) {
            self.is_closing = true;
            self.put_back(undo);
        }
    }

    /// Sends `reply`, and returns whether a client was there to receive it.
    fn try_deliver(&mut self, reply: Frame, served: Served) -> bool {
        let has_stopped_sending = self.is_closing || self.client.has_stopped_sending();
        // As in Redis, the end of the input ends a wait. A node that stops ends the input itself.
        if served == Served::AfterWait && has_stopped_sending && !self.front.shared.is_stopping() {
            return false;
        }
        self.send(reply);
        self.flush();
        !self.has_failed() && (!has_stopped_sending || self.still_reads())
    }

    /// Whether a client that has stopped sending has received what was just sent. Programs such as
    /// `nc` stop sending, and still read. Only a reset tells them from those that have left.
    fn still_reads(&mut self) -> bool {
        if !self.is_half_closed {
            self.is_half_closed = !self.client.is_reset_within(RESET_WAIT);
        }
        self.is_half_closed
    }

    #[cold]
    fn put_back(&mut self, undo: Call) {
        if planted(Bug::UnsentElementDropped) {
            return;
        }
        // Without a caller: the user's permissions and limits concern its own commands.
        let batch = Batch { database: self.database, calls: vec![undo], ..Batch::default() };
        if let Err(failure) = self.execute_exactly_once(&Arc::new(batch)) {
            log::warn!(
                "client {} left before its blocking command replied, and what that took may be \
                 lost: {failure}",
                self.session.peer,
            );
        }
    }

    /// Executes a write of one call, however long the cluster has no leader.
    fn execute_exactly_once(&mut self, batch: &Arc<Batch>) -> Result<(), String> {
        let cluster = &self.front.cluster;
        let mut may_have_run = false;
        loop {
            let session = &mut self.session;
            session.received = Instant::now();
            let result = if may_have_run {
                let result = cluster.repeat((session.client_id, session.seq), Arc::clone(batch));
                if result.is_ok() {
                    cluster.release(session);
                }
                result
            } else {
                cluster
                    .execute(session, Arc::clone(batch), BatchKind::Write, ALWAYS_WANTED)
                    .map(Some)
            };
            match result.map(|outcome| outcome?.replies.pop()) {
                Ok(Some(Frame::Error(text))) => return Err(text.into_owned()),
                Ok(Some(_)) => return Ok(()),
                Ok(None) => return Err("the cluster has forgotten the request".to_owned()),
                Err(BackendError::Refused(text)) => return Err(text),
                Err(error) if !self.may_retry(&error) => return Err(error.to_string()),
                Err(BackendError::Uncertain(_)) => may_have_run = true,
                Err(_) => {}
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Whether a repetition can succeed.
    pub(super) fn may_retry(&self, error: &BackendError) -> bool {
        *error != BackendError::Stopping && !self.front.shared.is_stopping()
    }
}
