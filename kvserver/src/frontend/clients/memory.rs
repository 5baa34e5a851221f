//! The memory that a node holds for clients that read late, and its limit (`maxmemory-clients`).
//!
//! At the limit, clients that read only slow down. The node disconnects those that have stalled,
//! the largest first. Used by `output_buffer.rs` and `read_ahead.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use memmap2::MmapMut;
use squall_hook::Rounded;

use super::clients::Client;
use crate::lock;

pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// A client has stalled when it has read nothing for this long.
const STALL_MIN: Duration = Duration::from_secs(3);
/// The default limit holds this many full output buffers, and at least `DEFAULT_BYTES_MIN`.
const DEFAULT_BUFFERS: usize = 16;
const DEFAULT_BYTES_MIN: usize = 256 << 20;

#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    /// 0 for no limit.
    pub bytes_max: AtomicUsize,
    bytes: AtomicUsize,
    /// Also clients that have left the node's list, and whose last replies are not sent yet.
    holders: Mutex<BTreeMap<u64, Arc<Client>>>,
}

/// One client's part of the [`ClientMemory`].
#[derive(Debug)]
pub(super) struct Account {
    pub node: Arc<ClientMemory>,
    bytes: AtomicUsize,
    progress_at: Mutex<Instant>,
}

/// Bytes in their own mapping: the allocator would retain freed memory.
#[derive(Debug)]
pub(super) struct Chunk {
    pages: MmapMut,
    used: usize,
    account: Arc<Account>,
}

/// A queue of bytes.
#[derive(Debug, Default)]
pub(super) struct Chunks(VecDeque<Chunk>);

impl ClientMemory {
    pub fn set_default_limit(&self, output_bytes_max: usize) {
        let bytes_max = output_bytes_max.saturating_mul(DEFAULT_BUFFERS).max(DEFAULT_BYTES_MIN);
        self.bytes_max.store(bytes_max, Relaxed);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub fn is_full(&self) -> bool {
        (1..=self.bytes()).contains(&self.bytes_max.load(Relaxed))
    }

    pub fn enter(&self, client: &Arc<Client>) {
        lock(&self.holders).insert(client.id, Arc::clone(client));
    }

    pub fn leave(&self, client: &Client) {
        lock(&self.holders).remove(&client.id);
    }

    /// Disconnects the largest stalled client, if the limit requires it.
    fn make_room(&self) {
        let (mut holders, bytes_max) = (lock(&self.holders), self.bytes_max.load(Relaxed));
        // Without the clients that are disconnected already: they are about to free their memory.
        let bytes: usize = holders.values().map(|client| client.account.bytes()).sum();
        let stalled = holders.values().filter(|client| client.account.has_stalled());
        let largest = stalled.max_by_key(|client| client.account.bytes()).cloned();
        let Some(client) = largest.filter(|_| (1..=bytes).contains(&bytes_max)) else { return };
        holders.remove(&client.id);
        drop(holders);
        log::warn!(
            "{} is disconnected: it holds {} bytes and has read no reply for {}; all clients hold \
             {bytes} bytes, the limit is {bytes_max} (maxmemory-clients)",
            client.identity(),
            client.account.bytes(),
            Rounded(client.account.stalled_for()),
        );
        client.shut_down(Shutdown::Both);
    }
}

impl Account {
    pub fn new(node: Arc<ClientMemory>) -> Arc<Self> {
        Arc::new(Self { node, bytes: 0.into(), progress_at: Instant::now().into() })
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub fn note_progress(&self) {
        *lock(&self.progress_at) = Instant::now();
    }

    pub fn stalled_for(&self) -> Duration {
        lock(&self.progress_at).elapsed()
    }

    fn has_stalled(&self) -> bool {
        self.bytes() > 0 && self.stalled_for() >= STALL_MIN
    }

    /// Enforces the node's limit for a client that waits for memory. It must have stalled itself,
    /// so that a burst of large replies does not end a smaller client that has paused earlier.
    pub fn enforce_limit(&self) {
        if self.node.is_full() && self.has_stalled() {
            self.node.make_room();
        }
    }
}

impl Chunk {
    pub fn bytes(&self) -> &[u8] {
        &self.pages[..self.used]
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.account.bytes.fetch_sub(self.used, Relaxed);
        self.account.node.bytes.fetch_sub(self.used, Relaxed);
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
        if self.0.back().is_none_or(|chunk| chunk.used == CHUNK_BYTES) {
            let (pages, account) = (MmapMut::map_anon(CHUNK_BYTES)?, Arc::clone(account));
            self.0.push_back(Chunk { pages, used: 0, account });
        }
        let chunk = self.0.back_mut().expect("there is one with free space");
        let added = source(&mut chunk.pages[chunk.used..])?;
        chunk.used += added;
        account.bytes.fetch_add(added, Relaxed);
        account.node.bytes.fetch_add(added, Relaxed);
        Ok(added)
    }

    pub fn front(&self) -> Option<&Chunk> {
        self.0.front()
    }

    pub fn pop(&mut self) -> Option<Chunk> {
        self.0.pop_front()
    }
}
