//! Reads cold values from a replica's snapshots and spills.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Instant;

use squall_fiber::sync::{Semaphore, SemaphorePermit};
use squall_kvserver_core::store::{ColdSource, ColdValue, Fetched, LostValue, Unreadable};
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::snapshot::StateFile;

use super::Tier;
use crate::node::replica::TierGauges;

/// The reads that one request has in flight.
const READERS_MAX: usize = 32;
/// The reads that one snapshot or export has in flight.
const PASS_READERS_MAX: usize = 16;
/// The values that all requests of a node read at once. A larger request is alone.
const READ_BYTES_MAX: usize = 32 << 20;
/// The reads that those requests have in flight. The ring and the pool keep room for the log.
const READS_MAX: usize = 96;
/// A read counts as at least this.
const READER_BYTES: usize = READ_BYTES_MAX / READS_MAX;
/// A larger buffer is freed after its read.
const SPARE_BUFFER_BYTES_MAX: usize = 32 << 10;
/// The log shows this much of a key.
const LOGGED_KEY_BYTES_MAX: usize = 200;

/// The other nodes, as a source of values.
pub(crate) trait OtherReplicas: Send + Sync {
    /// Returns the value's encoding, if a node has it. Blocks for the network.
    fn get(&self, value: &LostValue<'_>) -> Option<Vec<u8>>;
}

/// The buffers of a node's finished reads. A direct read of a small value takes several blocks,
/// and that size is on the allocator's slow path.
pub(super) type SpareBuffers = Arc<StdMutex<Vec<Vec<u8>>>>;

pub(super) struct FileSource {
    /// `None` once it is closed for its space.
    file: StdMutex<Option<Arc<StateFile>>>,
    /// The store has moved on to a later file, so only views still need this one.
    pub is_superseded: AtomicBool,
    gauges: Arc<TierGauges>,
    others: Arc<dyn OtherReplicas>,
    buffers: SpareBuffers,
    /// Requests and snapshots meet the same damage again and again.
    logged_key: StdMutex<Option<Vec<u8>>>,
}

impl FileSource {
    pub fn new(file: StateFile, tier: &Tier) -> Self {
        Self {
            file: StdMutex::new(Some(Arc::new(file))),
            is_superseded: AtomicBool::new(false),
            gauges: tier.gauges.clone(),
            others: tier.others.clone(),
            buffers: tier.buffers.clone(),
            logged_key: StdMutex::default(),
        }
    }

    fn file(&self) -> io::Result<Arc<StateFile>> {
        self.file.lock().clone().ok_or_else(|| io::Error::other("the file is closed"))
    }

    pub fn is_damaged(&self) -> bool {
        self.logged_key.lock().is_some()
    }

    pub fn size_bytes(&self) -> u64 {
        self.file().and_then(|file| file.size_bytes()).unwrap_or(0)
    }

    /// Makes later reads fail, and returns the file.
    pub fn revoke(&self) -> Option<Arc<StateFile>> {
        self.file.lock().take()
    }
}

impl ColdSource for FileSource {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let started = Instant::now();
        let buffer = self.buffers.lock().pop().unwrap_or_default();
        let value = self.file()?.read_into(buffer, offset, length)?;
        self.gauges.record_read(started.elapsed());
        Ok(value)
    }

    fn recycle(&self, buffer: Vec<u8>) {
        let mut buffers = self.buffers.lock();
        if buffers.len() < READS_MAX && buffer.capacity() <= SPARE_BUFFER_BYTES_MAX {
            buffers.push(buffer);
        }
    }

    fn read_ranges(&self, ranges: &[Range<u64>]) -> Vec<Vec<u8>> {
        let Ok(file) = self.file() else { return Vec::new() };
        let read = move |range: &Range<u64>| {
            file.read_at(range.start, (range.end - range.start) as usize).unwrap_or_default()
        };
        in_tasks(ranges, PASS_READERS_MAX, read).unwrap_or_default()
    }

    fn report_damage(&self, key: &[u8], cause: Option<&io::Error>) {
        let Ok(file) = self.file() else { return };
        let key = &key[..key.len().min(LOGGED_KEY_BYTES_MAX)];
        if self.logged_key.lock().replace(key.to_vec()).as_deref() != Some(key) {
            let cause = cause.map_or("it does not match its checksum".into(), io::Error::to_string);
            log::error!(
                "cannot read the value of the key \"{}\" in {}: {cause}. Replace the disk if it is \
                 failing",
                key.escape_ascii(),
                file.path().display()
            );
        }
        // Last, because the appliers look for damaged files when this changes.
        self.gauges.failed_reads.fetch_add(1, Release);
    }

    fn recover(&self, value: &LostValue<'_>) -> Option<Vec<u8>> {
        // A file that was closed for its space would send a whole export to the peers.
        self.file().ok()?;
        let encoded = self.others.get(value)?;
        self.gauges.recovered_values.fetch_add(1, Relaxed);
        Some(encoded)
    }
}

/// Bounds the memory and the number of the reads that a node's requests have in flight.
pub(crate) struct ReadLimit(Semaphore);

impl Default for ReadLimit {
    fn default() -> Self {
        Self(Semaphore::new(READ_BYTES_MAX))
    }
}

impl ReadLimit {
    /// Waits for room to read `values`.
    pub fn acquire(&self, values: &[ColdValue]) -> Option<SemaphorePermit<'_>> {
        let bytes = values.iter().map(ColdValue::bytes).sum::<u64>() as usize;
        let readers_bytes = values.len().min(READERS_MAX) * READER_BYTES;
        self.0.acquire_many(bytes.max(readers_bytes).min(READ_BYTES_MAX)).ok()
    }
}

/// Reads values at once, in tasks of their own. They stay in memory while the result lives.
///
/// # Blocking
/// Until the disk has delivered all of them.
pub(crate) fn fetch_all(values: &[ColdValue]) -> Result<Vec<Fetched>, Unreadable> {
    in_tasks(values, READERS_MAX, ColdValue::fetch).ok_or(Unreadable)?.into_iter().collect()
}

/// Returns the results of `read` in the order of `items`; `None` if a task has panicked.
fn in_tasks<T: Clone + Send + 'static, R: Send + 'static>(
    items: &[T],
    tasks_max: usize,
    read: impl Fn(&T) -> R + Clone + Send + 'static,
) -> Option<Vec<R>> {
    let mut shares = items.chunks(items.len().div_ceil(tasks_max).max(1));
    let own = shares.next().unwrap_or_default();
    let tasks = Vec::from_iter(shares.map(|share| {
        let (share, read) = (share.to_vec(), read.clone());
        squall_hook::spawn(move || Vec::from_iter(share.iter().map(read)))
    }));
    let mut results = Vec::from_iter(own.iter().map(read));
    for task in tasks {
        results.extend(task.join().ok()?);
    }
    Some(results)
}
