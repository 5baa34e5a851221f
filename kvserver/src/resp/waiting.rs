//! How a connection waits for messages, the end of a pause, or the reply to a blocking command.
//!
//! A second fiber then reads the socket and puts the bytes into the client's mailbox, so the
//! connection waits in one place and notices a client that leaves. Only the connection writes.

use std::io::{ErrorKind, Read};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::clients::Client;
use super::local::pubsub;
use super::tracking::for_resp2;
use super::{BackendError, Connection};
use crate::command::prelude::*;
use crate::command::{Batch, Call, PENDING, Waiting};
use crate::lock;

const READ_BYTES: usize = 4096;
/// A waiter repeats its request this often: its node may be missing entries of the log.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Events from other fibers for a connection.
#[derive(Debug, Default)]
pub(super) struct Mail {
    pub messages: Vec<Arc<Frame>>,
    pub message_bytes: usize,
    /// The reply to the blocking command.
    pub reply: Option<Frame>,
    /// The connection must repeat the blocking command to get its result.
    pub must_repeat: bool,
    /// What the blocking command replies if `CLIENT UNBLOCK` is in time.
    pub unblocked: Option<Frame>,
    pub is_closed: bool,
    has_reader: bool,
    wants_input: bool,
    /// Empty at the end of the stream.
    input: Option<Result<Vec<u8>, ErrorKind>>,
}

#[derive(Debug, Default)]
pub(super) struct Mailbox {
    pub mail: Mutex<Mail>,
    changed: Condvar,
    /// For the reading fiber.
    input_wanted: Condvar,
}

impl Mailbox {
    pub fn post<R>(&self, change: impl FnOnce(&mut Mail) -> R) -> R {
        let result = change(&mut lock(&self.mail));
        self.changed.notify_one();
        result
    }

    /// Returns whether the reading fiber may be in a read.
    pub fn close(&self) -> bool {
        let is_reading = self.post(|mail| {
            mail.is_closed = true;
            mail.wants_input
        });
        self.input_wanted.notify_one();
        is_reading
    }
}

fn read_on_demand(client: &Client) {
    let mailbox = &client.mailbox;
    let is_idle = |mail: &mut Mail| !mail.wants_input && !mail.is_closed;
    let wait = || mailbox.input_wanted.wait_while(lock(&mailbox.mail), is_idle);
    while !wait().unwrap_or_else(PoisonError::into_inner).is_closed {
        let mut bytes = vec![0; READ_BYTES];
        let input = { client }
            .read(&mut bytes)
            .map(|count| bytes.truncate(count))
            .map_err(|error| error.kind());
        mailbox.post(|mail| (mail.wants_input, mail.input) = (false, Some(input.map(|()| bytes))));
    }
}

impl Connection<'_> {
    fn delegate_read(&mut self) {
        let is_full =
            self.parser.buffered().0 as u64 > self.front.options().limits.request_bytes_max;
        if self.is_read_delegated || self.client.stream.is_none() || is_full {
            return;
        }
        let (mut mail, client) = (lock(&self.client.mailbox.mail), Arc::clone(&self.client));
        (self.is_read_delegated, mail.wants_input) = (true, true);
        if !std::mem::replace(&mut mail.has_reader, true) {
            let name = format!("redis-reader-{}", client.peer);
            squall_hook::spawn_named(name, move || read_on_demand(&client));
        }
        self.client.mailbox.input_wanted.notify_one();
    }

    pub(super) fn deliver_messages(&mut self) {
        let mut mail = lock(&self.client.mailbox.mail);
        let messages = std::mem::take(&mut mail.messages);
        mail.message_bytes = 0;
        drop(mail);
        // In RESP2 a late message would pass for a reply.
        if self.protocol == Protocol::Resp3 || self.subscriptions.is_listening() {
            let is_resp3 = self.protocol == Protocol::Resp3;
            let written = messages
                .into_iter()
                .filter_map(|push| if is_resp3 { Some(push) } else { for_resp2(push) })
                .try_for_each(|message| message.write_to(self.protocol, &mut self.out));
            self.check(written);
        }
    }

    /// Waits for one event, and handles messages and input.
    fn wait_once(&mut self, timeout: Duration, is_done: &impl Fn(&Mail) -> bool) {
        self.delegate_read();
        let mailbox = &self.client.mailbox;
        let is_idle = |mail: &mut Mail| {
            mail.messages.is_empty() && mail.input.is_none() && !mail.is_closed && !is_done(mail)
        };
        let waited = mailbox.changed.wait_timeout_while(lock(&mailbox.mail), timeout, is_idle);
        let (mut mail, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let input = mail.input.take();
        self.is_closing |= mail.is_closed;
        self.is_read_delegated &= input.is_none();
        // A blocking command's reply precedes the invalidations that it has caused.
        let is_done = is_done(&mail);
        drop(mail);
        if !is_done {
            self.deliver_messages();
        }
        match input {
            Some(Ok(bytes)) if !bytes.is_empty() => self.parser.feed(&bytes),
            // A client that waits is not idle.
            Some(Err(ErrorKind::WouldBlock | ErrorKind::Interrupted)) | None => {}
            Some(_) => self.is_closing = true,
        }
    }

    /// Waits for input or messages. After a timeout the loop's own read decides whether the client
    /// is idle for too long.
    #[inline(never)]
    pub(super) fn wait_for_input(&mut self) {
        let timeout =
            pubsub::join_log(self).or(pubsub::renew_monitor(self)).unwrap_or(REPEAT_INTERVAL);
        self.wait_once(timeout, &|_| false);
    }

    /// Waits until `is_done`, the deadline, or the end of the connection.
    pub(super) fn wait_until(&mut self, deadline: Instant, is_done: impl Fn(&Mail) -> bool) {
        self.publish_state();
        self.client.state().is_blocked = true;
        while let Some(left) =
            deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
        {
            self.flush();
            if self.is_closing || is_done(&lock(&self.client.mailbox.mail)) {
                break;
            }
            self.wait_once(left, &is_done);
        }
        self.client.state().is_blocked = false;
        // The wait does not make a request slow.
        self.session.received = Instant::now();
    }

    /// Executes a command that may wait for an element.
    #[inline(never)]
    pub(super) fn run_blocking(&mut self, call: Call) -> Frame {
        let hub = &self.front.hub;
        let token = hub.expect_wakeup(&self.client);
        let waiting = Waiting::Allowed { owner: hub.owner, token };
        let batch = Arc::new(Batch { waiting, ..self.batch(vec![call]) });
        let reply = match self.submit(Arc::clone(&batch), false) {
            Ok(mut replies) if replies != [PENDING] => replies.pop().unwrap_or(Frame::NilArray),
            Ok(_) => self.wait_for_reply(&batch, REPEAT_INTERVAL),
            Err(BackendError::Uncertain(_)) => self.wait_for_reply(&batch, RETRY_PAUSE),
            Err(error) => error.into(),
        };
        hub.forget_wakeup(token);
        self.client
            .mailbox
            .post(|mail| (mail.reply, mail.must_repeat, mail.unblocked) = (None, false, None));
        self.recorded(&batch.calls[0], reply)
    }

    /// Returns only when the cluster has decided: giving up earlier could lose an element.
    fn wait_for_reply(&mut self, batch: &Arc<Batch>, mut repeat_after: Duration) -> Frame {
        let timeout =
            Some(batch.calls[0].timeout_ms()).filter(|ms| *ms > 0).map(Duration::from_millis);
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
                Ok(Some(reply)) if reply == PENDING => repeat_after = REPEAT_INTERVAL,
                Ok(Some(Frame::NilArray)) => break unblocked.unwrap_or(Frame::NilArray),
                // The session does not keep a very long reply.
                Ok(Some(reply)) => {
                    break self.client.mailbox.post(|mail| mail.reply.take()).unwrap_or(reply);
                }
                Err(error)
                    if error != BackendError::Stopping
                        && !self.front.hub.is_stopping.load(Relaxed) =>
                {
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
            self.replies = super::local::client::Replies::Off;
        }
        reply
    }
}
