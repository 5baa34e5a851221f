//! Writes a connection's replies, and charges them to its user.
//!
//! No function here fails. A failed write ends the connection after the current request.

use std::io::{self, Write};

use squall_fiber::offload_if;
use squall_kvserver_core::command::{self, Spec};
use squall_kvserver_core::store::users::Limit;
use squall_resp::Frame;

use super::Connection;

/// A client that has not logged in must not fill an output buffer with errors that it never reads.
const ANONYMOUS_REPLY_BYTES_MAX: usize = 128 * 1024;
/// Freeing a reply counts as the work for a message of this fraction of its size.
const FREEING_COST_DIVISOR: usize = 8;

/// The state of `CLIENT REPLY`.
pub(crate) enum Replies {
    On,
    Off,
    /// Skips this many replies, and then acts as `On`.
    Skip(u8),
}

impl Replies {
    /// Omits the reply to the current command.
    pub fn skip_next(&mut self) {
        if let Replies::On | Replies::Skip(0) = self {
            *self = Replies::Skip(1);
        }
    }

    /// Counts one reply, and returns whether to send it.
    fn admits_next(&mut self) -> bool {
        match self {
            Replies::On | Replies::Skip(0) => return true,
            Replies::Skip(left) => *left -= 1,
            Replies::Off => {}
        }
        false
    }
}

impl Connection<'_> {
    /// Writes a reply, unless the client has turned replies off.
    pub fn send(&mut self, reply: Frame) {
        if self.replies.admits_next() || matches!(reply, Frame::Push(_)) {
            self.write(reply);
        }
    }

    /// Writes the further replies of a local command.
    pub fn send_trailing(&mut self) {
        for frame in std::mem::take(&mut self.trailing) {
            self.write(frame);
        }
    }

    /// Replies to a request that does not run. `spec` is `None` if its command is not known.
    #[cold]
    pub fn refuse(&mut self, spec: Option<&Spec>, error: Frame) {
        self.drain_pipeline();
        let error = self.transaction.note_refusal(spec, error);
        self.front.shared.stats.count_refusal(spec, &error);
        self.send(error);
    }

    /// Writes a frame, whatever `CLIENT REPLY` says.
    fn write(&mut self, frame: Frame) {
        debug_assert!(self.pipeline.is_empty(), "it would overtake the pipeline's replies");
        self.charge(&frame);
        let written = frame.write_to(self.protocol, &mut self.out);
        self.close_on_error(written);
        // Freeing millions of items takes long enough to delay consensus.
        let is_large = matches!(frame, Frame::Array(_))
            && command::is_large_message(frame.encoded_bytes_min() / FREEING_COST_DIVISOR);
        offload_if(is_large, || drop(frame));
    }

    /// Writes bytes that no [`Frame`] represents.
    pub fn write_encoded(&mut self, bytes: &[u8]) {
        let written = self.out.write_all(bytes);
        self.close_on_error(written);
    }

    fn charge(&mut self, frame: &Frame) {
        match &self.identity.meter {
            Some(meter) => {
                if self.identity.user.limit(Limit::Bytes).is_some() {
                    meter.charge_reply(frame.encoded_bytes_min());
                }
            }
            None => {
                self.anonymous_reply_bytes += frame.encoded_bytes_min();
                self.is_closing |= self.anonymous_reply_bytes > ANONYMOUS_REPLY_BYTES_MAX;
            }
        }
    }

    /// Sends what was written to the client.
    pub fn flush(&mut self) {
        let flushed = self.out.flush();
        self.close_on_error(flushed);
    }

    /// Whether a write has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(super) fn close_on_error(&mut self, written: io::Result<()>) {
        if let Err(error) = written {
            self.failure = Some(error);
            self.is_closing = true;
        }
    }
}
