//! The output buffer of a client that does not read its replies yet.
//!
//! Many clients write a whole pipeline before they read. If the server blocked on the full socket,
//! both sides would deadlock. So a write that times out goes to a backlog in memory, which another
//! task drains while the connection keeps reading. Other writes go directly to the socket.
//!
//! While the backlog is full, the connection executes nothing, but still receives requests; see
//! `input.rs`. `memory.rs` limits the memory of all clients together.

use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;

use squall_hook::Rounded;
use squall_rpc::tls::Stream;

use super::memory::{Account, CHUNK_BYTES, Chunks};
use super::stalled::BufferedClient;
use crate::sync::{Condvar, StdMutex, StdMutexGuard};

/// How long a direct write waits before the backlog takes over.
const DIRECT_WRITE_TIMEOUT: Duration = Duration::from_millis(20);
/// The write timeout while the backlog drains. The task then tries again.
const DRAIN_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// A client that reads nothing for this long may be blocked in a write.
const READ_AHEAD_DELAY: Duration = Duration::from_millis(250);
/// Ends a client that never reads if no operator can: without a node, or after its last request.
const UNLISTED_STALL_MAX: Duration = Duration::from_secs(60);

/// Writes to a socket, or to a backlog while the client does not keep up.
///
/// # Blocking
/// Up to 20 ms. With a full backlog: until the client reads, or is disconnected after a minute.
#[derive(Debug)]
pub struct OutputBuffer {
    sink: Arc<Sink>,
    /// A write waits while the backlog has this size. So the backlog exceeds it by at most a chunk.
    bytes_max: usize,
    /// `None` if the caller reads the socket itself.
    client: Option<BufferedClient>,
    /// How long to wait for a client that reads nothing; `None` for ever.
    stall_max: Option<Duration>,
}

/// What the connection shares with the task that drains the backlog.
#[derive(Debug)]
struct Sink {
    stream: Arc<Stream>,
    account: Arc<Account>,
    backlog: StdMutex<Backlog>,
    backlog_changed: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    chunks: Chunks,
    /// Invariant: the bytes of `chunks`, and of the chunk that is being written.
    bytes: usize,
    /// A task drains the backlog, and only that task writes to the socket. Invariant: otherwise the
    /// backlog is empty, so a direct write overtakes nothing.
    is_draining: bool,
    /// Why the client receives no further bytes. Never reset.
    failure: Option<io::ErrorKind>,
}

impl OutputBuffer {
    /// Creates a writer that buffers up to about `bytes_max`. Sets the socket's write timeout.
    ///
    /// # Errors
    /// If the timeout cannot be set.
    pub fn new(stream: Arc<Stream>, bytes_max: usize) -> io::Result<Self> {
        let sink = Sink::new(stream, Account::new(Arc::default()))?;
        Ok(Self { sink, bytes_max, client: None, stall_max: Some(UNLISTED_STALL_MAX) })
    }

    pub(super) fn of_client(
        stream: Arc<Stream>,
        buffered: BufferedClient,
        bytes_max: usize,
        stall_max: Option<Duration>,
    ) -> io::Result<Self> {
        let sink = Sink::new(stream, Arc::clone(&buffered.client.account))?;
        Ok(Self { sink, bytes_max, client: Some(buffered), stall_max })
    }

    /// Waits until the backlog is sent or the connection has failed.
    ///
    /// # Blocking
    /// As long as the client keeps reading, and a minute longer.
    pub fn finish(mut self) {
        self.stall_max = self.stall_max.or(Some(UNLISTED_STALL_MAX));
        // The connection ends either way.
        drop(self.wait_while(|backlog| backlog.is_draining));
    }

    /// Waits for the client to read, and keeps it from blocking in a write meanwhile.
    fn wait_while(
        &self,
        must_wait: impl Fn(&Backlog) -> bool,
    ) -> io::Result<StdMutexGuard<'_, Backlog>> {
        let Sink { account, backlog, backlog_changed, .. } = &*self.sink;
        let is_pending = |backlog: &mut Backlog| backlog.failure.is_none() && must_wait(backlog);
        loop {
            let (backlog, wait) =
                backlog_changed.wait_timeout_while(backlog.lock(), READ_AHEAD_DELAY, is_pending);
            if let Some(failure) = backlog.failure {
                return Err(failure.into());
            }
            if !wait.timed_out() {
                return Ok(backlog);
            }
            drop(backlog);
            if let Some(buffered) = &self.client {
                let is_stalled = || account.stalled_for() >= READ_AHEAD_DELAY;
                buffered.client.read_ahead(self.stall_max, is_stalled)?;
                buffered.enforce_limit();
            }
            self.disconnect_if_stalled()?;
        }
    }

    fn disconnect_if_stalled(&self) -> io::Result<()> {
        let Sink { stream, account, backlog, .. } = &*self.sink;
        let stalled_for = account.stalled_for();
        if self.stall_max.is_none_or(|stall_max| stalled_for < stall_max) {
            return Ok(());
        }
        if let Some(BufferedClient { client, .. }) = &self.client {
            log::warn!(
                "{} is disconnected: it holds {} bytes and has read no reply for {} (timeout)",
                client.identity(),
                account.bytes(),
                Rounded(stalled_for)
            );
        }
        backlog.lock().failure = Some(io::ErrorKind::TimedOut);
        stream.socket().shutdown(Shutdown::Both)?;
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Appends a part of `bytes` to the backlog, and starts the task that drains it.
    fn enqueue(&self, bytes: &[u8]) -> io::Result<usize> {
        let Sink { stream, account, .. } = &*self.sink;
        // One chunk is always allowed, so that other clients cannot starve one that reads.
        let mut backlog = self.wait_while(|backlog| {
            backlog.bytes >= self.bytes_max
                || (backlog.bytes >= CHUNK_BYTES && account.node.is_full())
        })?;
        let taken = backlog.chunks.push(bytes, account)?;
        backlog.bytes += taken;
        if !backlog.is_draining {
            stream.socket().set_write_timeout(Some(DRAIN_WRITE_TIMEOUT))?;
            account.record_progress();
            let sink = Arc::clone(&self.sink);
            squall_hook::spawn_named("redis-backlog", move || sink.drain());
            backlog.is_draining = true;
        }
        Ok(taken)
    }
}

impl Write for OutputBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.sink.backlog.lock().is_draining {
            return self.enqueue(bytes);
        }
        let mut stream = &*self.sink.stream;
        match stream.write(bytes) {
            Err(error) if is_timeout(&error) => self.enqueue(bytes),
            Ok(written) if stream.has_unsent() => {
                // TLS has buffered bytes that the backlog's task must flush.
                self.enqueue(&[])?;
                Ok(written)
            }
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink {
    fn new(stream: Arc<Stream>, account: Arc<Account>) -> io::Result<Arc<Self>> {
        stream.socket().set_write_timeout(Some(DIRECT_WRITE_TIMEOUT))?;
        Ok(Arc::new(Self {
            stream,
            account,
            backlog: StdMutex::default(),
            backlog_changed: Condvar::default(),
        }))
    }

    /// Drains the backlog until it is empty or the connection fails.
    fn drain(&self) {
        loop {
            let mut backlog = self.backlog.lock();
            debug_assert!(backlog.is_draining);
            let Some(chunk) = backlog.chunks.pop() else {
                debug_assert_eq!(backlog.bytes, 0);
                // If this fails the connection is gone, which the next write reports.
                _ = self.stream.socket().set_write_timeout(Some(DIRECT_WRITE_TIMEOUT));
                backlog.is_draining = false;
                self.backlog_changed.notify_all();
                return;
            };
            drop(backlog);
            let sent = self.send(chunk.bytes());
            std::thread::yield_now();
            let mut backlog = self.backlog.lock();
            backlog.bytes -= chunk.bytes().len();
            if let Err(error) = sent {
                *backlog = Backlog { failure: Some(error.kind()), ..Backlog::default() };
                // Wakes the reader, which can no longer reply. An error means it is closed already.
                _ = self.stream.socket().shutdown(Shutdown::Both);
                self.backlog_changed.notify_all();
                return;
            }
            self.backlog_changed.notify_all();
        }
    }

    /// Writes all of `bytes`, however long the client takes. A shutdown of the socket ends it.
    fn send(&self, mut bytes: &[u8]) -> io::Result<()> {
        let mut stream = &*self.stream;
        while !bytes.is_empty() || stream.has_unsent() {
            let result =
                if bytes.is_empty() { stream.flush().map(|()| 0) } else { stream.write(bytes) };
            match result {
                Ok(0) if !bytes.is_empty() => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    self.account.record_progress();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted || is_timeout(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}
