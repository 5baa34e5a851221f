//! A client's input: the requests that were read ahead, and then its socket.
//!
//! A connection with a full output buffer executes nothing. Its client may be blocked in a write,
//! and would then never read. So the output buffer stores the requests here while it waits.

use std::io::{self, Read};
use std::time::Duration;

use super::client_memory::Chunks;
use super::clients::Client;
use crate::lock;

/// Reading ahead ends when no request arrives for this long.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Its lock covers the reads of the socket too, which keeps the bytes in order.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    chunks: Chunks,
    /// The bytes of the first chunk that were consumed.
    consumed: usize,
}

impl Client {
    /// Stores the requests that arrive, while the node has memory and `is_stalled` holds.
    /// `idle_timeout` is the socket's read timeout.
    pub fn read_ahead(
        &self,
        idle_timeout: Option<Duration>,
        is_stalled: impl Fn() -> bool,
    ) -> io::Result<()> {
        // A fiber that holds the lock waits for the socket, so the client is not blocked.
        let (Some(stream), Ok(mut ahead)) = (&self.stream, self.ahead.try_lock()) else {
            return Ok(());
        };
        stream.socket().set_read_timeout(Some(PAUSE_MAX))?;
        // The connection's own read meets the end of the stream, or a lasting error, again.
        while is_stalled()
            && !self.account.node.is_full()
            && let Ok(1..) = ahead.chunks.fill(&self.account, |free| (&**stream).read(free))
        {
            std::thread::yield_now();
        }
        stream.socket().set_read_timeout(idle_timeout)
    }
}

impl Read for &Client {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let ReadAhead { chunks, consumed } = &mut *lock(&self.ahead);
        while let Some(chunk) = chunks.front() {
            if let mut rest @ [_, ..] = &chunk.bytes()[*consumed..] {
                return rest.read(into).inspect(|count| *consumed += count);
            }
            chunks.pop();
            *consumed = 0;
            self.account.note_progress();
        }
        self.stream.as_ref().map_or(Ok(0), |stream| (&**stream).read(into))
    }
}
