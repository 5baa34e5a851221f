//! The memory that a node holds for clients that read late, and its limit (`maxmemory-clients`).
//!
//! At the limit, clients that read only slow down, and `stalled.rs` disconnects those that do not.
//! The memory is the [`Chunks`] of `output_buffer.rs` and of `input.rs`.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use memmap2::MmapMut;
use parking_lot::Mutex;

use super::counters::Dismissals;

pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// The default limit holds this many full output buffers, and at least `DEFAULT_BYTES_MIN`.
const DEFAULT_BUFFERS: usize = 16;
const DEFAULT_BYTES_MIN: usize = 256 << 20;

/// The memory of all clients of a node.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// As in `CONFIG SET`, 0 means no limit.
    pub bytes_max: AtomicUsize,
    /// A client is disconnected when its unread messages exceed this size.
    pub message_bytes_max: AtomicUsize,
    pub(super) dismissals: Dismissals,
    /// Invariant: the sum of the accounts.
    bytes: AtomicUsize,
}

/// One client's part of the [`ClientMemory`].
#[derive(Debug)]
pub(super) struct Account {
    pub node: Arc<ClientMemory>,
    /// Invariant: the used bytes of the client's chunks.
    bytes: AtomicUsize,
    /// When the client last read replies, or the connection consumed stored requests.
    progress_at: Mutex<Instant>,
}

/// Bytes in their own mapping: the allocator would retain freed memory.
#[derive(Debug)]
pub(super) struct Chunk {
    pages: MmapMut,
    /// Invariant: at most [`CHUNK_BYTES`], and charged to `account`.
    used: usize,
    account: Arc<Account>,
}

/// A queue of bytes. Its reader uses either [`Self::pop`] or [`Self::consume`].
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// Invariant: only the last has free space.
    chunks: VecDeque<Chunk>,
    /// The bytes of the first chunk that were consumed. Invariant: 0 if there is none.
    consumed: usize,
}

impl ClientMemory {
    pub fn set_default_limit(&self, output_bytes_max: usize) {
        let bytes_max = output_bytes_max.saturating_mul(DEFAULT_BUFFERS).max(DEFAULT_BYTES_MIN);
        self.bytes_max.store(bytes_max, Relaxed);
        self.message_bytes_max.store(output_bytes_max, Relaxed);
    }

    pub(super) fn limit(&self) -> Option<usize> {
        Some(self.bytes_max.load(Relaxed)).filter(|bytes_max| *bytes_max > 0)
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn is_full(&self) -> bool {
        self.limit().is_some_and(|bytes_max| self.bytes() >= bytes_max)
    }
}

impl Account {
    pub fn new(node: Arc<ClientMemory>) -> Arc<Self> {
        Arc::new(Self { node, bytes: AtomicUsize::new(0), progress_at: Mutex::new(Instant::now()) })
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn charge(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.node.bytes.fetch_add(bytes, Relaxed);
    }

    fn release(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Relaxed);
        debug_assert!(before >= bytes);
        self.node.bytes.fetch_sub(bytes, Relaxed);
    }

    pub fn record_progress(&self) {
        *self.progress_at.lock() = Instant::now();
    }

    pub fn stalled_for(&self) -> Duration {
        self.progress_at.lock().elapsed()
    }
}

impl Chunk {
    pub fn bytes(&self) -> &[u8] {
        &self.pages[..self.used]
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.account.release(self.used);
    }
}

impl Chunks {
    /// Appends as many of `bytes` as fit into the last chunk or a new one, and returns how many.
    pub fn push(&mut self, bytes: &[u8], account: &Arc<Account>) -> io::Result<usize> {
        self.fill(account, |mut free| free.write(bytes))
    }

    /// Appends the bytes that `source` writes into the free space, and returns their number.
    pub fn fill(
        &mut self,
        account: &Arc<Account>,
        source: impl FnOnce(&mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.chunks.back().is_none_or(|chunk| chunk.used == CHUNK_BYTES) {
            let pages = MmapMut::map_anon(CHUNK_BYTES)?;
            self.chunks.push_back(Chunk { pages, used: 0, account: Arc::clone(account) });
        }
        let chunk = self.chunks.back_mut().expect("a chunk was added if there was none");
        let added = source(&mut chunk.pages[chunk.used..])?;
        chunk.used += added;
        debug_assert!(chunk.used <= CHUNK_BYTES);
        account.charge(added);
        Ok(added)
    }

    /// Takes the first chunk.
    pub fn pop(&mut self) -> Option<Chunk> {
        debug_assert_eq!(self.consumed, 0);
        self.chunks.pop_front()
    }

    /// Moves the first bytes to `into`, and returns their number; `None` if the queue is empty.
    #[inline]
    pub fn consume(&mut self, into: &mut [u8], account: &Account) -> Option<usize> {
        while self.chunks.front()?.used == self.consumed {
            self.chunks.pop_front();
            self.consumed = 0;
            account.record_progress();
        }
        let unread = &self.chunks.front()?.bytes()[self.consumed..];
        let count = unread.len().min(into.len());
        into[..count].copy_from_slice(&unread[..count]);
        self.consumed += count;
        Some(count)
    }
}
