//! Reads a client's input: first the requests that were read ahead, and then its socket.
//!
//! A connection with a full output buffer executes nothing. Its client may be blocked in a write,
//! and would then never read. So the output buffer reads ahead while it waits.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use super::client::Client;
use super::mailbox::Input;

/// Reading ahead ends when no request arrives for this long.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// The size of one read of the reader fiber.
const READ_BYTES: usize = 4096;

impl Read for &Client {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut ahead = self.read_ahead.lock();
        if let Some(count) = ahead.consume(into, &self.account) {
            return Ok(count);
        }
        match self.stream.as_deref() {
            Some(mut stream) => stream.read(into),
            None => Ok(0),
        }
    }
}

impl Client {
    /// Stores the requests that arrive, while the node has memory and `is_stalled` holds.
    /// `idle_timeout` is the socket's read timeout, which this restores.
    pub(super) fn read_ahead(
        &self,
        idle_timeout: Option<Duration>,
        is_stalled: impl Fn() -> bool,
    ) -> io::Result<()> {
        let Some(mut stream) = self.stream.as_deref() else { return Ok(()) };
        // A fiber that holds the lock waits for the socket, so the client is not blocked.
        let Some(mut ahead) = self.read_ahead.try_lock() else { return Ok(()) };
        stream.socket().set_read_timeout(Some(PAUSE_MAX))?;
        while is_stalled() && !self.account.node.is_full() {
            match ahead.fill(&self.account, |free| stream.read(free)) {
                // The connection's own read meets the end of the stream, or a lasting error, again.
                Ok(0) | Err(_) => break,
                Ok(_) => std::thread::yield_now(),
            }
        }
        stream.socket().set_read_timeout(idle_timeout)
    }

    /// Makes the reader fiber read once, and post the result to the mailbox. The caller must take
    /// that result before it requests the next.
    pub fn request_input(self: &Arc<Self>) {
        self.mailbox.request_input(|| {
            let client = Arc::clone(self);
            let name = format!("redis-reader id={} addr={}", self.id, self.show(self.peer));
            squall_hook::spawn_named(name, move || {
                client.mailbox.serve_input_requests(|| read_once(&*client));
            });
        });
    }
}

fn read_once(mut source: impl Read) -> Input {
    let mut bytes = vec![0; READ_BYTES];
    match source.read(&mut bytes).map_err(|error| error.kind()) {
        Ok(count @ 1..) => {
            bytes.truncate(count);
            Input::Received(bytes)
        }
        Err(ErrorKind::WouldBlock | ErrorKind::Interrupted) => Input::Nothing,
        Ok(0) | Err(_) => Input::Closed,
    }
}
