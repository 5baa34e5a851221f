//! How a connection waits for messages, the end of a pause, or the reply to a blocking command.
//!
//! A second fiber then reads the socket and puts the bytes into the client's mailbox, so the
//! connection waits in one place and notices a client that leaves. Only the connection writes.

use std::io::{ErrorKind, Read};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use squall_kvserver_core::command::prelude::*;

use super::Connection;
use super::clients::Client;
use super::local::pubsub;
use super::tracking::for_resp2;
use crate::lock;

const READ_BYTES: usize = 4096;
/// How long a subscriber waits for input if it has nothing to renew.
const IDLE_WAIT: Duration = Duration::from_secs(60);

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

    /// Takes the reply to the blocking command, also after the connection has closed.
    pub fn take_reply_within(&self, timeout: Duration) -> Option<Frame> {
        let is_absent = |mail: &mut Mail| mail.reply.is_none();
        let waited = self.changed.wait_timeout_while(lock(&self.mail), timeout, is_absent);
        waited.unwrap_or_else(PoisonError::into_inner).0.reply.take()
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
        let timeout = pubsub::join_log(self).or(pubsub::renew_monitor(self)).unwrap_or(IDLE_WAIT);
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
}
