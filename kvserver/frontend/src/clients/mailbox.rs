//! Carries events from other tasks to a connection: messages, the end of a blocking command, and
//! input.
//!
//! While a connection waits for such events, a second fiber reads its socket (`input.rs`) and
//! posts the bytes here. So the connection waits in one place, and notices a client that leaves.
//! Only the connection writes to the socket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use squall_resp::Frame;

use crate::sync::{Condvar, StdMutex, StdMutexGuard};

/// What a queued message counts besides its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

#[derive(Debug, Default)]
pub struct Mailbox {
    mail: StdMutex<Mail>,
    /// The connection waits here.
    posted: Condvar,
    /// The reader fiber waits here.
    input_requested: Condvar,
}

#[derive(Debug, Default)]
pub struct Mail {
    messages: Vec<Arc<Frame>>,
    /// Invariant: the size of `messages`, with their overhead.
    message_bytes: usize,
    /// Shard channels whose subscriptions the connection must end.
    pub moved_channels: BTreeSet<Bytes>,
    pub blocked: BlockedMail,
    /// The connection must end. Never reset.
    pub is_closed: bool,
    /// The reader fiber has been started. It runs until the mailbox closes.
    has_reader: bool,
    /// A read is requested or in progress. Invariant: `input` is then `None`.
    wants_input: bool,
    pub input: Option<Input>,
}

/// The events for a blocking command.
#[derive(Debug, Default)]
pub struct BlockedMail {
    /// The reply, from the applier.
    pub reply: Option<Frame>,
    /// The connection must repeat the command to get its result.
    pub must_repeat: bool,
    /// What the command replies if `CLIENT UNBLOCK` is in time.
    pub unblocked: Option<Frame>,
}

/// The result of one read of the reader fiber.
#[derive(Debug)]
pub enum Input {
    /// At least one byte.
    Received(Vec<u8>),
    /// The socket's timeout or a signal has ended the read.
    Nothing,
    /// The stream has ended or failed.
    Closed,
}

/// What became of a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pushed {
    Queued,
    /// The mailbox was closed already.
    TooLate,
    /// The unread messages have exceeded their limit, which has closed the mailbox.
    Overflow,
}

impl Mail {
    pub fn message_count(&self) -> usize {
        self.messages.len()
    }

    pub fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    /// Whether every waiting connection must wake up, whatever it waits for.
    fn needs_attention(&self) -> bool {
        !self.messages.is_empty()
            || !self.moved_channels.is_empty()
            || self.input.is_some()
            || self.is_closed
    }
}

impl BlockedMail {
    pub fn has_event(&self) -> bool {
        self.reply.is_some() || self.must_repeat || self.unblocked.is_some()
    }

    /// Takes the events. `unblocked` also stays, because the cancellation may need several tries.
    pub fn take(&mut self) -> Self {
        let rest = Self { unblocked: self.unblocked.clone(), ..Self::default() };
        std::mem::replace(self, rest)
    }
}

impl Mailbox {
    /// Locks the mail for the connection. Other tasks change it with [`Self::post`].
    pub fn lock(&self) -> StdMutexGuard<'_, Mail> {
        self.mail.lock()
    }

    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Changes the mail, and wakes the connection.
    pub fn post<R>(&self, change: impl FnOnce(&mut Mail) -> R) -> R {
        let result = change(&mut self.lock());
        self.posted.notify_one();
        result
    }

    /// Makes a waiting connection check its condition again. The lock keeps it from missing this.
    pub fn wake(&self) {
        self.post(|_| ());
    }

    /// Queues a message, unless more than `bytes_max` are unread.
    pub(super) fn push(&self, message: &Arc<Frame>, bytes_max: usize) -> Pushed {
        self.post(|mail| {
            if mail.is_closed {
                Pushed::TooLate
            } else if mail.message_bytes <= bytes_max {
                mail.message_bytes += message.encoded_bytes_min() + MESSAGE_OVERHEAD_BYTES;
                mail.messages.push(Arc::clone(message));
                Pushed::Queued
            } else {
                mail.is_closed = true;
                Pushed::Overflow
            }
        })
    }

    /// Takes the messages, and the channels that have moved.
    pub fn take_messages(&self) -> (Vec<Arc<Frame>>, BTreeSet<Bytes>) {
        let mut mail = self.lock();
        mail.message_bytes = 0;
        (std::mem::take(&mut mail.messages), std::mem::take(&mut mail.moved_channels))
    }

    /// Waits for messages, input or the close, or until `is_done`.
    pub fn wait(
        &self,
        timeout: Duration,
        is_done: impl Fn(&Mail) -> bool,
    ) -> StdMutexGuard<'_, Mail> {
        let is_idle = |mail: &mut Mail| !mail.needs_attention() && !is_done(mail);
        let (mail, _) = self.posted.wait_timeout_while(self.lock(), timeout, is_idle);
        mail
    }

    /// Takes the reply to the blocking command, also after the mailbox has closed.
    pub fn take_reply_within(&self, timeout: Duration) -> Option<Frame> {
        let is_absent = |mail: &mut Mail| mail.blocked.reply.is_none();
        let (mut mail, _) = self.posted.wait_timeout_while(self.lock(), timeout, is_absent);
        mail.blocked.reply.take()
    }

    /// Ends all waits. Returns whether the reader fiber may be in a read, which this does not end.
    pub(super) fn close(&self) -> bool {
        let is_reading = self.post(|mail| {
            mail.is_closed = true;
            mail.wants_input
        });
        self.input_requested.notify_one();
        is_reading
    }

    /// Makes the reader fiber read once, and calls `start_reader` if there is none yet.
    pub(super) fn request_input(&self, start_reader: impl FnOnce()) {
        let mut mail = self.lock();
        debug_assert!(!mail.wants_input && mail.input.is_none());
        mail.wants_input = true;
        if !mail.has_reader {
            mail.has_reader = true;
            start_reader();
        }
        self.input_requested.notify_one();
    }

    /// The loop of the reader fiber: posts the result of `read` for each request, until the close.
    pub(super) fn serve_input_requests(&self, read: impl Fn() -> Input) {
        let is_idle = |mail: &mut Mail| !mail.wants_input && !mail.is_closed;
        while !self.input_requested.wait_while(self.lock(), is_idle).is_closed {
            let input = read();
            self.post(|mail| {
                mail.wants_input = false;
                mail.input = Some(input);
            });
        }
    }
}
