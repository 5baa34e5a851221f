//! How a connection waits for messages, the end of a pause, or the reply to a blocking command.
//!
//! It waits at its mailbox, and delegates the reads of its socket to the mailbox's reader fiber. So
//! it delivers messages, stores further requests, and notices a client that leaves meanwhile.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_resp::{Frame, Protocol};

use super::Connection;
use crate::Request;
use crate::clients::{Input, Mail};
use crate::shared::for_resp2;

/// How long a subscriber waits for input if it has nothing to renew.
const IDLE_WAIT: Duration = Duration::from_secs(60);

impl Connection<'_> {
    /// Waits for input or messages. After a timeout the loop's own read decides whether the client
    /// is idle for too long.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn wait_for_input(&mut self) {
        let timeout = self.renew_monitor_lease().unwrap_or(IDLE_WAIT);
        self.wait_once(timeout, &|_| false);
    }

    /// Waits until `is_done`, the deadline, or the end of the connection.
    pub fn wait_until(&mut self, deadline: Instant, is_done: impl Fn(&Mail) -> bool) {
        self.update_client_state();
        self.client.state().is_blocked = true;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            self.flush();
            if self.is_closing || is_done(&self.client.mailbox.lock()) {
                break;
            }
            self.wait_once(left, &is_done);
        }
        self.client.state().is_blocked = false;
        // The wait does not make a request slow.
        self.session.received = Instant::now();
    }

    /// Waits for one event, and handles messages and input.
    fn wait_once(&mut self, timeout: Duration, is_done: &impl Fn(&Mail) -> bool) {
        self.delegate_read();
        let mut mail = self.client.mailbox.wait(timeout, is_done);
        self.is_closing |= mail.is_closed;
        let input = mail.input.take();
        let is_done = is_done(&mail);
        drop(mail);
        // A blocking command's reply precedes the invalidations that it has caused.
        if !is_done {
            self.deliver_messages();
        }
        self.take_input(input);
    }

    /// Returns the next request if it has arrived, and keeps it for [`Self::next_request`].
    pub(super) fn peek_request(&mut self) -> Option<&Request> {
        if !self.parse_ahead() && !self.is_closing {
            self.delegate_read();
            let input = self.client.mailbox.lock().input.take();
            self.take_input(input);
            self.parse_ahead();
        }
        self.peeked.as_deref()?.as_ref().ok()
    }

    /// Returns whether there is a request, or a violation of the protocol.
    fn parse_ahead(&mut self) -> bool {
        if self.peeked.is_none() {
            self.peeked = self.parser.next_request().transpose().map(Box::new);
        }
        self.peeked.is_some()
    }

    fn take_input(&mut self, input: Option<Input>) {
        let Some(input) = input else { return };
        self.is_read_delegated = false;
        match input {
            Input::Received(bytes) => {
                self.traffic.count_read(bytes.len());
                self.parser.feed(&bytes);
            }
            // A client that waits is not idle.
            Input::Nothing => {}
            Input::Closed => self.is_closing = true,
        }
    }

    /// Requests the next input, unless the client has sent too much that cannot run yet.
    fn delegate_read(&mut self) {
        let request_bytes_max = self.front.options().limits.request_bytes_max;
        let has_room = self.parser.buffered_bytes() as u64 <= request_bytes_max;
        if !self.is_read_delegated && self.client.stream.is_some() && has_room {
            self.is_read_delegated = true;
            self.client.request_input();
        }
    }

    /// Writes the messages and invalidations that have arrived.
    pub(super) fn deliver_messages(&mut self) {
        let (mut messages, moved_channels) = self.client.mailbox.take_messages();
        // In RESP2 a late message would pass for a reply.
        if self.protocol == Protocol::Resp3 || self.subscriptions.is_listening() {
            messages
                .extend(moved_channels.iter().filter_map(|name| self.leave_shard_channel(name)));
            let written = self.write_messages(messages);
            self.close_on_error(written);
        }
    }

    fn write_messages(&mut self, messages: Vec<Arc<Frame>>) -> io::Result<()> {
        for message in messages {
            let message = match self.protocol {
                Protocol::Resp3 => Some(message),
                Protocol::Resp2 => for_resp2(message),
            };
            if let Some(message) = message {
                message.write_to(self.protocol, &mut self.out)?;
            }
        }
        Ok(())
    }
}
