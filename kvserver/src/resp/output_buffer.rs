//! The output buffer of a client that does not read its replies yet.
//!
//! Many clients write a whole pipeline before they read. If the server blocked on the full socket,
//! both sides would deadlock. So a write that times out goes to a backlog in memory, which another
//! task drains while the connection keeps reading. Other writes go directly to the socket.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use memmap2::MmapMut;
use squall_rpc::tls::Stream;

use crate::lock;

/// How long a direct write waits before the backlog takes over.
const TIMEOUT: Duration = Duration::from_millis(20);
/// A client that reads nothing for this long is disconnected.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The write timeout while the backlog drains.
const STALL_INTERVAL: Duration = Duration::from_secs(1);
const CHUNK_BYTES: usize = 256 * 1024;

/// A part of the backlog in its own mapping: the allocator would retain freed memory.
#[derive(Debug)]
struct Chunk {
    pages: MmapMut,
    used: usize,
}

/// Writes to a socket, or to a backlog while the client does not keep up.
///
/// # Blocking
/// Up to 20 ms. With a full backlog: until the client reads, or is disconnected after a minute.
#[derive(Debug)]
pub struct OutputBuffer {
    shared: Arc<Shared>,
    bytes_max: usize,
}

#[derive(Debug)]
struct Shared {
    stream: Arc<Stream>,
    backlog: Mutex<Backlog>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Backlog {
    chunks: VecDeque<Chunk>,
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
        stream.socket().set_write_timeout(Some(TIMEOUT))?;
        let shared =
            Shared { stream, backlog: Mutex::new(Backlog::default()), changed: Condvar::new() };
        Ok(Self { shared: Arc::new(shared), bytes_max })
    }

    /// Waits until the backlog is sent or the connection has failed.
    ///
    /// # Blocking
    /// As long as the client keeps reading, and a minute longer.
    pub fn finish(self) {
        let backlog = lock(&self.shared.backlog);
        let wait = self.shared.changed.wait_while(backlog, |backlog| backlog.active);
        drop(wait.unwrap_or_else(PoisonError::into_inner));
    }

    /// Appends to the backlog, and starts the task that drains it.
    fn enqueue(&self, bytes: &[u8]) -> io::Result<usize> {
        let full =
            |backlog: &mut Backlog| backlog.bytes >= self.bytes_max && backlog.failed.is_none();
        let backlog = lock(&self.shared.backlog);
        let mut backlog =
            self.shared.changed.wait_while(backlog, full).unwrap_or_else(PoisonError::into_inner);
        if let Some(kind) = backlog.failed {
            return Err(kind.into());
        }
        if backlog.chunks.back().is_none_or(|chunk| chunk.used == CHUNK_BYTES) {
            backlog.chunks.push_back(Chunk { pages: MmapMut::map_anon(CHUNK_BYTES)?, used: 0 });
        }
        let chunk = backlog.chunks.back_mut().expect("there is one with free space");
        let taken = (&mut chunk.pages[chunk.used..]).write(bytes)?;
        chunk.used += taken;
        backlog.bytes += taken;
        if !backlog.active {
            self.shared.stream.socket().set_write_timeout(Some(STALL_INTERVAL))?;
            let shared = self.shared.clone();
            squall_hook::spawn_named("redis-backlog", move || shared.drain());
            backlog.active = true;
        }
        Ok(taken)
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
    /// Drains the backlog until it is empty or the connection fails.
    fn drain(&self) {
        loop {
            let mut backlog = lock(&self.backlog);
            let Some(chunk) = backlog.chunks.pop_front() else {
                // If this fails the connection is gone, which the next write reports.
                let _ = self.stream.socket().set_write_timeout(Some(TIMEOUT));
                backlog.active = false;
                return self.changed.notify_all();
            };
            drop(backlog);
            let result = self.write_until_stalled(&chunk.pages[..chunk.used]);
            std::thread::yield_now();
            let mut backlog = lock(&self.backlog);
            backlog.bytes -= chunk.used;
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

    /// Writes all of `bytes`, unless the client stalls for [`STALL_MAX`].
    fn write_until_stalled(&self, mut bytes: &[u8]) -> io::Result<()> {
        let mut progress_at = Instant::now();
        while !bytes.is_empty() || self.stream.has_unsent() {
            let mut stream = &*self.stream;
            let result =
                if bytes.is_empty() { stream.flush().map(|()| 0) } else { stream.write(bytes) };
            match result {
                Ok(0) if !bytes.is_empty() => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    progress_at = Instant::now();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_timeout(&error) && progress_at.elapsed() < STALL_MAX => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}
