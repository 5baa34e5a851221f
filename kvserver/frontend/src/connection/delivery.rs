//! Hands the elements that a blocking command has taken to its client. If the client has left, they
//! go back to the store (`command/put_back/`). If this node dies first, the cluster puts back those
//! whose delivery it has not settled.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::{Batch, Call, Settlement, Waiting};
use squall_kvserver_core::store::DeliveryMode;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::Connection;
use crate::cluster::ALWAYS_WANTED;
use crate::{BackendError, BatchKind, LeaderLoss, Part};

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

/// The reply to a blocking command that has taken elements.
pub(super) struct Taken<'a> {
    pub request: &'a Batch,
    pub reply: Frame,
    pub undo: Call,
    /// Present if the cluster keeps `undo` until this node has settled the delivery.
    pub mode: Option<DeliveryMode>,
    pub served: Served,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Done,
    /// The leader has taken this node for dead, and the elements have returned. The client has no
    /// reply yet.
    Returned,
}

impl Connection<'_> {
    /// Sends the reply. If no client receives it, ends the connection and puts the elements back.
    pub(super) fn deliver(&mut self, taken: Taken) -> Delivery {
        let Taken { request, reply, undo, mode, served } = taken;
        let mut is_unsettled = mode.is_some();
        if mode == Some(DeliveryMode::AtMostOnce) && !self.has_given_up(served) {
            match self.settle(request, Settlement::Deliver, &undo) {
                Ok(Frame::Integer(1)) => is_unsettled = false,
                Ok(_) => return Delivery::Returned,
                Err(failure) => {
                    self.warn_of_loss(&failure);
                    self.is_closing = true;
                    return Delivery::Done;
                }
            }
        }
        let reply = self.recorded(&request.calls[0], reply);
        let is_delivered = self.try_deliver(reply, served);
        self.is_closing |= !is_delivered;
        if is_delivered || planted(Bug::UnsentElementDropped) {
            if is_unsettled {
                // After a failure the elements return, which this mode allows.
                let _ = self.settle(request, Settlement::Deliver, &undo);
            }
            return Delivery::Done;
        }
        let put_back = match is_unsettled {
            true => self.settle(request, Settlement::PutBack, &undo),
            false => self.execute_exactly_once(undo, Waiting::Never),
        };
        if let Err(failure) = put_back {
            self.warn_of_loss(&failure);
        }
        Delivery::Done
    }

    /// As in Redis, the end of the input ends a wait. A node that stops ends the input itself.
    fn has_given_up(&self, served: Served) -> bool {
        served == Served::AfterWait
            && self.has_stopped_sending()
            && !self.front.shared.is_stopping()
    }

    fn has_stopped_sending(&self) -> bool {
        self.is_closing || self.client.has_stopped_sending()
    }

    /// Sends `reply`, and returns whether a client was there to receive it.
    fn try_deliver(&mut self, reply: Frame, served: Served) -> bool {
        let has_stopped_sending = self.has_stopped_sending();
        if has_stopped_sending && self.has_given_up(served) {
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

    fn settle(
        &mut self,
        request: &Batch,
        settlement: Settlement,
        undo: &Call,
    ) -> Result<Frame, String> {
        self.execute_exactly_once(settlement.call(undo), request.waiting.clone())
    }

    #[cold]
    fn warn_of_loss(&self, failure: &str) {
        log::warn!(
            "client {} has no reply to its blocking command, and what that took may be lost: \
             {failure}",
            self.session.peer,
        );
    }

    /// Executes a write, however long the cluster has no leader.
    fn execute_exactly_once(&mut self, call: Call, waiting: Waiting) -> Result<Frame, String> {
        // Without a caller: the user's permissions and limits concern its own commands.
        let (database, calls) = (self.database, vec![call]);
        let batch = &Arc::new(Batch { database, calls, waiting, ..Batch::default() });
        let cluster = &self.front.cluster;
        let mut may_have_run = false;
        loop {
            let session = &mut self.session;
            session.received = Instant::now();
            let result = if may_have_run {
                let result =
                    cluster.executor.repeat((session.client_id, session.seq), Arc::clone(batch));
                if result.is_ok() {
                    cluster.executor.release(session);
                }
                result
            } else {
                let part = Part { batch: Arc::clone(batch), kind: BatchKind::Write, route: None };
                cluster.executor.execute(session, &part, None, ALWAYS_WANTED).map(Some)
            };
            match result.map(|outcome| outcome?.replies.pop()) {
                Ok(Some(Frame::Error(text))) => return Err(text.into_owned()),
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => return Err("the outcome of the request is unknown".to_owned()),
                Err(BackendError::Refused(text)) => return Err(text),
                Err(error) if !self.may_retry(&error) => return Err(error.to_string()),
                Err(BackendError::Uncertain(_)) => may_have_run = true,
                Err(_) => {}
            }
            self.disconnect_if_stranded(batch);
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Sends the client away once the partition of `batch` has had no leader for long.
    pub(super) fn disconnect_if_stranded(&mut self, batch: &Batch) {
        if self.front.cluster.status.leader_loss_for(batch) == Some(LeaderLoss::Lasting) {
            self.front.clients().disconnect(&self.client);
            self.is_closing = true;
        }
    }

    /// Whether a repetition can succeed.
    pub(super) fn may_retry(&self, error: &BackendError) -> bool {
        *error != BackendError::Stopping && !self.front.shared.is_stopping()
    }
}
