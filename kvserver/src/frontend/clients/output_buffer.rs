//! The output buffer of a client that does not read its replies yet.
//!
//! Many clients write a whole pipeline before they read. If the server blocked on the full socket,
//! both sides would deadlock. So a write that times out goes to a backlog in memory, which another
//! task drains while the connection keeps reading. Other writes go directly to the socket.
//!
//! While the backlog is full, the connection executes nothing, but still receives requests; see
//! `read_ahead.rs`. `client_memory.rs` limits the memory of all clients together.

use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use squall_hook::Rounded;
use squall_rpc::tls::Stream;

use super::client_memory::{Account, CHUNK_BYTES, Chunks};
use super::clients::Client;
use crate::lock;

/// How long a direct write waits before the backlog takes over.
const TIMEOUT: Duration = Duration::from_millis(20);
/// The write timeout while the backlog drains.
const STALL_INTERVAL: Duration = Duration::from_secs(1);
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
    shared: Arc<Shared>,
    bytes_max: usize,
    /// `None` if the caller reads the socket itself.
    client: Option<Arc<Client>>,
    /// How long to wait for a client that reads nothing.
    stall_max: Option<Duration>,
}

#[derive(Debug)]
struct Shared {
    stream: Arc<Stream>,
    account: Arc<Account>,
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    chunks: Chunks,
    /// Invariant: the bytes of the chunks and of the one being written.
    bytes: usize,
    /// A task drains the backlog. If not, the backlog is empty.
    active: bool,
    failed: Option<io::ErrorKind>,
}

impl OutputBuffer {
    /// Creates a writer that buffers up to about `bytes_max`. Sets the socket's write timeout.
    ///
    /// # Errors
    /// If the timeout cannot be set.
    pub fn new(stream: Arc<Stream>, bytes_max: usize) -> io::Result<Self> {
        let shared = Shared::new(stream, Account::new(Arc::default()))?;
        Ok(Self { shared, bytes_max, client: None, stall_max: Some(UNLISTED_STALL_MAX) })
    }

    /// Creates the writer of a node's client, which may pause for as long as it may be idle.
    pub(super) fn of_client(
        stream: Arc<Stream>,
        client: &Arc<Client>,
        bytes_max: usize,
        idle_timeout: Option<Duration>,
    ) -> io::Result<Self> {
        let shared = Shared::new(stream, Arc::clone(&client.account))?;
        client.account.node.enter(client);
        Ok(Self { shared, bytes_max, client: Some(Arc::clone(client)), stall_max: idle_timeout })
    }

    /// Waits until the backlog is sent or the connection has failed.
    ///
    /// # Blocking
    /// As long as the client keeps reading, and a minute longer.
    pub fn finish(mut self) {
        self.stall_max = self.stall_max.or(Some(UNLISTED_STALL_MAX));
        // The connection ends either way.
        drop(self.wait_while(|backlog| backlog.active));
    }

    /// Waits for the client to read, and keeps it from blocking in a write meanwhile.
    fn wait_while(&self, waits: impl Fn(&Backlog) -> bool) -> io::Result<MutexGuard<'_, Backlog>> {
        let Shared { account, backlog, changed, .. } = &*self.shared;
        loop {
            let waited = changed.wait_timeout_while(lock(backlog), READ_AHEAD_DELAY, |backlog| {
                backlog.failed.is_none() && waits(backlog)
            });
            let (backlog, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            if !wait.timed_out() {
                return backlog.failed.map_or(Ok(backlog), |kind| Err(kind.into()));
            }
            drop(backlog);
            if let Some(client) = &self.client {
                client.read_ahead(self.stall_max, || account.stalled_for() >= READ_AHEAD_DELAY)?;
            }
            account.enforce_limit();
            self.check_stall()?;
        }
    }

    fn check_stall(&self) -> io::Result<()> {
        let Shared { stream, account, backlog, .. } = &*self.shared;
        let stalled_for = account.stalled_for();
        if self.stall_max.is_none_or(|stall_max| stalled_for < stall_max) {
            return Ok(());
        }
        if let Some(client) = &self.client {
            log::warn!(
                "{} is disconnected: it holds {} bytes and has read no reply for {} (timeout)",
                client.identity(),
                account.bytes(),
                Rounded(stalled_for)
            );
        }
        lock(backlog).failed = Some(io::ErrorKind::TimedOut);
        stream.socket().shutdown(Shutdown::Both).and(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Appends to the backlog, and starts the task that drains it.
    fn enqueue(&self, bytes: &[u8]) -> io::Result<usize> {
        let account = &self.shared.account;
        // One chunk is always allowed, so that other clients cannot starve one that reads.
        let mut backlog = self.wait_while(|backlog| {
            backlog.bytes >= self.bytes_max
                || (backlog.bytes >= CHUNK_BYTES && account.node.is_full())
        })?;
        let taken = backlog.chunks.push(bytes, account)?;
        backlog.bytes += taken;
        if !backlog.active {
            self.shared.stream.socket().set_write_timeout(Some(STALL_INTERVAL))?;
            account.note_progress();
            let shared = self.shared.clone();
            squall_hook::spawn_named("redis-backlog", move || shared.drain());
            backlog.active = true;
        }
        Ok(taken)
    }
}

impl Drop for OutputBuffer {
    fn drop(&mut self) {
        self.client.iter().for_each(|client| client.account.node.leave(client));
    }
}

impl Write for OutputBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if lock(&self.shared.backlog).active {
            return self.enqueue(bytes);
        }
        match (&*self.shared.stream).write(bytes) {
            Err(error) if is_timeout(&error) => self.enqueue(bytes),
            Ok(written) if self.shared.stream.has_unsent() => {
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

impl Shared {
    fn new(stream: Arc<Stream>, account: Arc<Account>) -> io::Result<Arc<Self>> {
        stream.socket().set_write_timeout(Some(TIMEOUT))?;
        Ok(Arc::new(Self { stream, account, backlog: Mutex::default(), changed: Condvar::new() }))
    }

    /// Drains the backlog until it is empty or the connection fails.
    fn drain(&self) {
        loop {
            let mut backlog = lock(&self.backlog);
            let Some(chunk) = backlog.chunks.pop() else {
                // If this fails the connection is gone, which the next write reports.
                let _ = self.stream.socket().set_write_timeout(Some(TIMEOUT));
                backlog.active = false;
                return self.changed.notify_all();
            };
            drop(backlog);
            let result = self.send(chunk.bytes());
            std::thread::yield_now();
            let mut backlog = lock(&self.backlog);
            backlog.bytes -= chunk.bytes().len();
            if let Err(error) = result {
                *backlog = Backlog { failed: Some(error.kind()), ..Backlog::default() };
                // Wakes the reader, which can no longer reply. An error means it is closed already.
                let _ = self.stream.socket().shutdown(Shutdown::Both);
                self.changed.notify_all();
                return;
            }
            self.changed.notify_all();
        }
    }

    /// Writes all of `bytes`, however long the client takes. A shutdown of the socket ends it.
    fn send(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() || self.stream.has_unsent() {
            let mut stream = &*self.stream;
            let result =
                if bytes.is_empty() { stream.flush().map(|()| 0) } else { stream.write(bytes) };
            match result {
                Ok(0) if !bytes.is_empty() => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    self.account.note_progress();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_timeout(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}
