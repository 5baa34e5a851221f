//! Runs a blocking command for a connection, and waits for its reply. `delivery.rs` makes sure
//! that the elements in that reply are not lost. `scattered.rs` takes over if no partition has all
//! its keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::{Batch, Call, Waiting, detach_delivery_mode, detach_receipt};
use squall_kvserver_core::state_machine::sessions::NOT_KEPT;
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_resp::Frame;

use super::Connection;
use super::delivery::{Delivery, RETRY_PAUSE, Served, Taken};
use super::replies::Replies;
use crate::clients::BlockedMail;
use crate::{BackendError, BatchKind, Part};

/// A waiter repeats its request this often: its node may be missing entries of the log.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long this node may take to apply an entry that the leader has applied.
const APPLY_WAIT: Duration = Duration::from_secs(2);

impl Connection<'_> {
    /// Executes a command that may wait for an element, and writes its reply.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub fn run_blocking(&mut self, call: Call) {
        let timeout = call.timeout_ms().map(Duration::from_millis);
        let deadline = timeout.and_then(|timeout| self.session.received.checked_add(timeout));
        while self.block_once(&call, deadline) == Delivery::Returned && !self.is_closing {}
    }

    fn block_once(&mut self, call: &Call, deadline: Option<Instant>) -> Delivery {
        let shared = &self.front.shared;
        let token = shared.blocked.insert(&self.client);
        let waiting = Waiting::Allowed { owner: shared.owner, token };
        let may_cross = call.may_cross() && self.may_cross();
        let batch = Batch { waiting, ..self.batch(vec![call.clone()]) };
        let batch = Arc::new(batch.with_may_cross(may_cross));
        let part = Part { batch: Arc::clone(&batch), kind: BatchKind::Write, route: None };
        let (reply, served) = match self.send_to_cluster(&part) {
            Ok(outcome) if outcome.stop == Some(Stop::Blocked) => {
                (self.wait_for_reply(&batch, deadline, REPEAT_INTERVAL), Served::AfterWait)
            }
            Ok(outcome) => (self.final_reply(outcome), Served::AtOnce),
            // It may be blocked. Only a repetition can tell.
            Err(BackendError::Uncertain(_)) => {
                (self.wait_for_reply(&batch, deadline, RETRY_PAUSE), Served::AfterWait)
            }
            Err(error) => (error.into(), Served::AtOnce),
        };
        shared.blocked.remove(token);
        self.note_partition_of(&part);
        self.client.mailbox.post(|mail| mail.blocked = BlockedMail::default());

        if let Some(call) = Call::of_scattered(&reply) {
            return self.run_scattered(call, deadline, served);
        }
        self.reply_after_wait(&batch, reply, served)
    }

    /// Writes the reply to the only call of `batch`, which may have a receipt.
    pub(super) fn reply_after_wait(
        &mut self,
        batch: &Batch,
        reply: Frame,
        served: Served,
    ) -> Delivery {
        let call = &batch.calls[0];
        let (reply, mode) = detach_delivery_mode(reply);
        let (reply, undo) = detach_receipt(reply);
        if let Some(undo) = undo {
            return self.deliver(Taken { request: batch, reply, undo, mode, served });
        }
        // The cluster checks the user when the client wakes. This adds a denial to `ACL LOG`.
        let denial = reply.is_error().then(|| self.recheck(&batch.calls).err()).flatten();
        let reply = self.recorded(call, denial.unwrap_or(reply));
        self.send_reply_to(call, reply);
        Delivery::Done
    }

    /// Waits for the reply to a blocked request, and repeats the request if none arrives. Returns
    /// only when the cluster has decided: giving up earlier could lose an element.
    fn wait_for_reply(
        &mut self,
        batch: &Arc<Batch>,
        deadline: Option<Instant>,
        mut repeat_after: Duration,
    ) -> Frame {
        let session = (self.session.client_id, self.session.seq);
        let cluster = &self.front.cluster;
        let reply = loop {
            let repeat_at = Instant::now() + repeat_after;
            let wake_at = deadline.map_or(repeat_at, |deadline| deadline.min(repeat_at));
            self.wait_until(wake_at, |mail| mail.blocked.has_event());
            let BlockedMail { reply, unblocked, .. } =
                self.client.mailbox.post(|mail| mail.blocked.take());
            if let Some(reply) = reply {
                break reply;
            }
            let must_cancel = self.is_closing
                || unblocked.is_some()
                || deadline.is_some_and(|deadline| deadline <= Instant::now());
            let request = if must_cancel {
                Arc::new(Batch { waiting: Waiting::Cancel, ..Batch::clone(batch) })
            } else {
                Arc::clone(batch)
            };
            match cluster.executor.repeat(session, request) {
                Ok(Some(outcome)) if outcome.stop == Some(Stop::Blocked) => {
                    repeat_after = REPEAT_INTERVAL;
                }
                Ok(Some(outcome)) if outcome.replies == [Frame::NilArray] => {
                    break unblocked.unwrap_or(Frame::NilArray);
                }
                Ok(Some(outcome)) => {
                    cluster.executor.release(&mut self.session);
                    return self.final_reply(outcome);
                }
                Err(error) if self.may_retry(&error) => {
                    self.disconnect_if_stranded(batch);
                    repeat_after = RETRY_PAUSE;
                    std::thread::sleep(RETRY_PAUSE);
                }
                Ok(None) | Err(_) => return self.abandon_wait(),
            }
        };
        cluster.executor.release(&mut self.session);
        if reply == Frame::NilArray && self.is_closing {
            // It has not timed out. If the node stops, the client sees the connection end.
            self.replies = Replies::Off;
        }
        reply
    }

    /// Ends a wait that the cluster has forgotten, or that outlasts this node.
    #[cold]
    fn abandon_wait(&mut self) -> Frame {
        // The session may still be blocked, so no other request may use it.
        self.session.forget();
        let reply = self.client.mailbox.post(|mail| mail.blocked.reply.take());
        reply.unwrap_or_else(|| {
            BackendError::Uncertain("the end of the wait is not known".into()).into()
        })
    }

    /// Returns the reply of a request that is no longer blocked.
    pub(super) fn final_reply(&self, mut outcome: BatchOutcome) -> Frame {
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
                "the reply to a blocking command of client {} is lost, and its elements may be: it \
                 was too long to keep, and this node lags behind the leader",
                self.session.peer
            );
            NOT_KEPT
        })
    }
}
