//! Runs a blocking command for a connection: waits for its reply, and hands it to the client. If
//! the client has left, what the command took goes back (`command/put_back.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Batch, Call, Waiting, detach_receipt};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_raft::planted::{PlantedBug, planted};

use super::local::client::Replies;
use super::{BackendError, Connection};

/// A waiter repeats its request this often: its node may be missing entries of the log.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long this node may take to apply an entry that the leader has applied.
const APPLY_WAIT: Duration = Duration::from_secs(2);
/// How long a closed connection may take to respond to data with a reset.
const RESET_WAIT: Duration = Duration::from_millis(250);

impl Connection<'_> {
    /// Executes a command that may wait for an element, and writes its reply.
    #[inline(never)]
    pub(super) fn run_blocking(&mut self, call: Call) {
        let hub = &self.front.hub;
        let token = hub.expect_wakeup(&self.client);
        let waiting = Waiting::Allowed { owner: hub.owner, token };
        let batch = Arc::new(Batch { waiting, ..self.batch(vec![call]) });
        let (reply, has_waited) = match self.submit(Arc::clone(&batch), false) {
            Ok(outcome) if outcome.stop == Some(Stop::Blocked) => {
                (self.wait_for_reply(&batch, REPEAT_INTERVAL), true)
            }
            Ok(outcome) => (self.final_reply(outcome), false),
            Err(BackendError::Uncertain(_)) => (self.wait_for_reply(&batch, RETRY_PAUSE), true),
            Err(error) => (error.into(), false),
        };
        hub.forget_wakeup(token);
        self.client
            .mailbox
            .post(|mail| (mail.reply, mail.must_repeat, mail.unblocked) = (None, false, None));
        let (reply, undo) = detach_receipt(reply);
        let reply = self.recorded(&batch.calls[0], reply);
        let Some(undo) = undo else { return self.send(reply) };
        if !self.hand_over(reply, has_waited) {
            self.is_closing = true;
            self.put_back(undo);
        }
    }

    /// Returns the reply of a blocking command that does not wait.
    fn final_reply(&self, mut outcome: BatchOutcome) -> Frame {
        if outcome.stop == Some(Stop::ReplyNotKept) {
            return self.wait_for_long_reply();
        }
        outcome.replies.pop().unwrap_or(Frame::NilArray)
    }

    /// The session does not keep a very long reply, but this node applies its entry, too.
    #[cold]
    fn wait_for_long_reply(&self) -> Frame {
        self.client.mailbox.take_reply_within(APPLY_WAIT).unwrap_or_else(|| {
            log::warn!(
                "the reply to a blocking command of client {} is lost with its elements: it was \
                 too long to keep, and this node lags behind the leader",
                self.session.peer
            );
            Stop::NOT_KEPT_REPLY
        })
    }

    /// Writes a reply that has elements, and returns whether a client was there to receive it.
    fn hand_over(&mut self, reply: Frame, has_waited: bool) -> bool {
        let has_stopped_sending = self.is_closing || self.client.has_stopped_sending();
        // As in Redis, the end of the input ends a wait. A node that stops ends the input itself.
        if has_waited && has_stopped_sending && !self.front.hub.is_stopping.load(Relaxed) {
            return false;
        }
        self.send(reply);
        self.flush();
        if self.has_failed() {
            return false;
        }
        // Programs such as `nc` stop sending, and still read. Only a reset tells them apart.
        if has_stopped_sending && !self.is_half_closed {
            self.is_half_closed = !self.client.is_reset_within(RESET_WAIT);
            return self.is_half_closed;
        }
        true
    }

    /// Executes `undo` once, however long the cluster has no leader.
    #[cold]
    fn put_back(&mut self, undo: Call) {
        if planted(PlantedBug::UnsentElementDropped) {
            return;
        }
        // Without a caller: the user's permissions and limits concern its own commands.
        let batch = Batch { database: self.database, calls: vec![undo], ..Batch::default() };
        let (batch, cluster) = (Arc::new(batch), &self.front.cluster);
        let mut is_in_doubt = false;
        let failure = loop {
            let session = (self.session.client_id, self.session.seq);
            self.session.received = Instant::now();
            let result = if is_in_doubt {
                let result = cluster.repeat(session, Arc::clone(&batch));
                result.inspect(|_| cluster.release(&mut self.session))
            } else {
                let result =
                    cluster.execute(&mut self.session, Arc::clone(&batch), false, &|| true);
                result.map(Some)
            };
            match result.map(|outcome| outcome?.replies.pop()) {
                Ok(Some(Frame::Error(text))) => break text.into_owned(),
                Ok(Some(_)) => return,
                Ok(None) => break "the cluster has forgotten the request".to_owned(),
                Err(BackendError::Refused(text)) => break text,
                Err(error) if !self.may_retry(&error) => break error.to_string(),
                Err(error) => is_in_doubt |= matches!(error, BackendError::Uncertain(_)),
            }
            std::thread::sleep(RETRY_PAUSE);
        };
        log::warn!(
            "client {} left before its blocking command replied, and what that took may be lost: \
             {failure}",
            self.session.peer,
        );
    }

    fn may_retry(&self, error: &BackendError) -> bool {
        *error != BackendError::Stopping && !self.front.hub.is_stopping.load(Relaxed)
    }

    /// Returns only when the cluster has decided: giving up earlier could lose an element.
    fn wait_for_reply(&mut self, batch: &Arc<Batch>, mut repeat_after: Duration) -> Frame {
        let timeout = batch.calls[0].timeout_ms().map(Duration::from_millis);
        let deadline = timeout.and_then(|timeout| self.session.received.checked_add(timeout));
        let (session, cluster) = ((self.session.client_id, self.session.seq), &self.front.cluster);
        let reply = loop {
            let repeat_at = Instant::now() + repeat_after;
            self.wait_until(
                deadline.map_or(repeat_at, |deadline| deadline.min(repeat_at)),
                |mail| mail.reply.is_some() || mail.must_repeat || mail.unblocked.is_some(),
            );
            let (reply, unblocked, _) = self.client.mailbox.post(|mail| {
                (mail.reply.take(), mail.unblocked.clone(), std::mem::take(&mut mail.must_repeat))
            });
            if let Some(reply) = reply {
                break reply;
            }
            let ends = self.is_closing
                || unblocked.is_some()
                || deadline.is_some_and(|deadline| deadline <= Instant::now());
            let request = if ends {
                Arc::new(Batch { waiting: Waiting::Cancel, ..Batch::clone(batch) })
            } else {
                Arc::clone(batch)
            };
            match cluster.repeat(session, request) {
                Ok(Some(outcome)) if outcome.stop == Some(Stop::Blocked) => {
                    repeat_after = REPEAT_INTERVAL;
                }
                Ok(Some(outcome)) if outcome.replies == [Frame::NilArray] => {
                    break unblocked.unwrap_or(Frame::NilArray);
                }
                Ok(Some(outcome)) => {
                    cluster.release(&mut self.session);
                    return self.final_reply(outcome);
                }
                Err(error) if self.may_retry(&error) => {
                    repeat_after = RETRY_PAUSE;
                    std::thread::sleep(RETRY_PAUSE);
                }
                _ => {
                    self.session.client_id = 0;
                    let lost = BackendError::Uncertain("the end of the wait is not known".into());
                    let reply = self.client.mailbox.post(|mail| mail.reply.take());
                    return reply.unwrap_or_else(|| lost.into());
                }
            }
        };
        cluster.release(&mut self.session);
        if reply == Frame::NilArray && self.is_closing {
            // It has not timed out. If the node stops, the client sees the connection end.
            self.replies = Replies::Off;
        }
        reply
    }
}
