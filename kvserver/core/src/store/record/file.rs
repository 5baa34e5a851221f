//! Reads cold values from a snapshot file, and verifies them. Any task may do that.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use squall_raft_core::bugs::{Bug, planted};

use super::Record;
use crate::host::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use crate::host::{io, offload_if};

/// A value counts as damaged after this many wrong reads: one may be a fault of the bus.
const ATTEMPTS: usize = 3;
/// Checking and decoding a longer value takes too long for a fiber.
const LONG_VALUE_BYTES: usize = 1 << 20;
/// The bounds of what a pass reads beyond a value, once it has shown that it goes forward.
const AHEAD_BYTES_MIN: usize = 16 << 10;
const AHEAD_BYTES_MAX: usize = 512 << 10;

/// The bytes of one snapshot of the state machine. The node supplies them.
pub trait ColdSource: Send + Sync {
    /// Reads one value. Returns fewer bytes at the end.
    ///
    /// # Errors
    /// The errors of the disk.
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// As [`Self::read_value`], for a pass over many values.
    ///
    /// # Errors
    /// The errors of the disk.
    fn read_ahead(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.read_value(offset, length)
    }

    /// Receives the failure to read a key's value. Without a `cause`, the bytes were wrong.
    fn report_damage(&self, _key: &[u8], _cause: Option<&io::Error>) {}
}

/// A cold value is damaged, or the disk cannot read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a value on disk is damaged or unreadable")]
pub struct Unreadable;

impl From<Unreadable> for io::Error {
    fn from(error: Unreadable) -> Self {
        io::Error::other(error)
    }
}

/// Where a value is on disk.
#[derive(Clone)]
pub(in crate::store) struct Place {
    pub file: Arc<ColdFile>,
    pub offset: u64,
}

/// The length and the CRC-32C of a value's encoding.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::store) struct Digest {
    pub length: usize,
    pub checksum: u32,
}

impl Digest {
    pub fn add(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }
}

/// A value that a task reads, or has read. Other tasks wait for that result.
type Loading = Arc<OnceLock<Result<Record, Unreadable>>>;

/// A snapshot that has values of a store. The last record that needs it closes it.
pub(in crate::store) struct ColdFile {
    source: Arc<dyn ColdSource>,
    /// The hash seed of the store's collections.
    seed: u64,
    /// By offset: the values that a [`Fetched`] holds, each with the number of its holders.
    fetched: Mutex<BTreeMap<u64, (Loading, usize)>>,
}

impl fmt::Debug for ColdFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ColdFile").finish_non_exhaustive()
    }
}

impl ColdFile {
    pub fn new(source: Arc<dyn ColdSource>, seed: u64) -> Arc<Self> {
        Arc::new(Self { source, seed, fetched: Mutex::default() })
    }

    fn fetched(&self) -> MutexGuard<'_, BTreeMap<u64, (Loading, usize)>> {
        self.fetched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the verified encoding of a value.
    fn read(&self, key: &[u8], offset: u64, saved: Digest) -> Result<Vec<u8>, Unreadable> {
        let mut cause = None;
        for _ in 0..ATTEMPTS {
            match self.source.read_value(offset, saved.length) {
                Ok(encoded) if is_intact(&encoded, saved) => return Ok(encoded),
                result => cause = result.err(),
            }
        }
        self.source.report_damage(key, cause.as_ref());
        Err(Unreadable)
    }

    fn decode(&self, record: &Record, encoded: &[u8]) -> Result<Record, Unreadable> {
        let is_long = encoded.len() >= LONG_VALUE_BYTES;
        offload_if(is_long, || record.with_encoded_value(encoded, self.seed)).ok_or(Unreadable)
    }
}

fn is_intact(encoded: &[u8], saved: Digest) -> bool {
    let checksum = offload_if(encoded.len() >= LONG_VALUE_BYTES, || crc32c::crc32c(encoded));
    encoded.len() == saved.length
        && (checksum == saved.checksum || planted(Bug::ColdValueUnverified))
}

impl Record {
    fn whereabouts(&self) -> (Place, Digest) {
        (self.place().clone(), self.saved().expect("it has a place").digest)
    }

    /// Whether using its value would wait for the disk.
    fn needs_disk(&self) -> bool {
        self.is_cold() && {
            let place = self.place().clone();
            let fetched = place.file.fetched();
            fetched.get(&place.offset).is_none_or(|(loading, _)| loading.get().is_none())
        }
    }

    /// Returns the ordinary form of a cold record. Waits for the disk, unless it was fetched.
    pub(in crate::store) fn load(&self) -> Result<Record, Unreadable> {
        let (place, saved) = self.whereabouts();
        let loading = place.file.fetched().get(&place.offset).map(|(loading, _)| loading.clone());
        let hot = match loading {
            Some(loading) => loading.get_or_init(|| self.read(&place, saved)).clone()?,
            None => self.read(&place, saved)?,
        };
        // The expiry may have changed since another task has read it.
        let is_current = hot.version() == self.version();
        Ok(if is_current { hot.at(self.position()) } else { self.with_value(hot.stored_value()) })
    }

    fn read(&self, Place { file, offset }: &Place, saved: Digest) -> Result<Record, Unreadable> {
        file.decode(self, &file.read(self.key(), *offset, saved)?)
    }

    /// Returns what must be fetched, so that using its value does not wait for the disk.
    pub(crate) fn cold_value(&self) -> Option<ColdValue> {
        self.needs_disk().then(|| ColdValue(self.clone()))
    }
}

/// A value that a request needs from the disk.
#[derive(Clone)]
pub struct ColdValue(Record);

impl ColdValue {
    /// Returns the memory accounted to it and its key.
    pub fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    /// Identifies it among the values of its store.
    pub(crate) fn id(&self) -> u64 {
        self.0.value_version()
    }

    /// Reads the value. While the result lives, the store finds the value without the disk.
    ///
    /// # Errors
    /// The value is damaged or unreadable, which its [`ColdSource`] has learned.
    ///
    /// # Blocking
    /// For the disk.
    pub fn fetch(&self) -> Result<Fetched, Unreadable> {
        let (place, saved) = self.0.whereabouts();
        let mut all = place.file.fetched();
        let (loading, holders) = all.entry(place.offset).or_default();
        *holders += 1;
        let loading = loading.clone();
        drop(all);
        let fetched = Fetched(place);
        loading.get_or_init(|| self.0.read(&fetched.0, saved)).as_ref().map_err(|error| *error)?;
        Ok(fetched)
    }
}

/// Keeps a cold value in memory; see [`ColdValue::fetch`].
pub struct Fetched(Place);

impl Drop for Fetched {
    fn drop(&mut self) {
        let mut fetched = self.0.file.fetched();
        let Entry::Occupied(mut entry) = fetched.entry(self.0.offset) else { return };
        entry.get_mut().1 -= 1;
        if entry.get().1 == 0 {
            let (loading, _) = entry.remove();
            drop(fetched);
            if let Some(Ok(record)) = Arc::into_inner(loading).and_then(OnceLock::into_inner) {
                record.free();
            }
        }
    }
}

/// Reads cold values in about the order of the store, and so of the file. None stays in memory.
#[derive(Default)]
pub(crate) struct Pass {
    /// Where `window` begins.
    start: Option<Place>,
    window: Vec<u8>,
    /// How far the last read went beyond its value.
    ahead_bytes: usize,
}

impl Pass {
    /// Returns the verified encoding of a cold record's value.
    pub(crate) fn encoded(&mut self, record: &Record) -> Result<&[u8], Unreadable> {
        let (place, saved) = record.whereabouts();
        let same_file = self.start.as_ref().filter(|start| Arc::ptr_eq(&start.file, &place.file));
        let distance = same_file.and_then(|start| place.offset.checked_sub(start.offset));
        let mut at = distance.map_or(usize::MAX, |distance| distance as usize);
        if at.saturating_add(saved.length) > self.window.len() {
            let goes_forward = at <= self.window.len() + self.ahead_bytes.max(AHEAD_BYTES_MIN);
            self.ahead_bytes = match goes_forward {
                true => (2 * self.ahead_bytes).clamp(AHEAD_BYTES_MIN, AHEAD_BYTES_MAX),
                false => 0,
            };
            // The damage may be in another value, which this pass does not need.
            let read = place.file.source.read_ahead(place.offset, saved.length + self.ahead_bytes);
            (self.start, self.window, at) = (Some(place.clone()), read.unwrap_or_default(), 0);
        }
        if !self.window.get(at..at + saved.length).is_some_and(|value| is_intact(value, saved)) {
            (self.window, at) = (place.file.read(record.key(), place.offset, saved)?, 0);
            self.start = Some(place);
        }
        Ok(&self.window[at..at + saved.length])
    }

    /// Returns a record whose value is in memory.
    pub(crate) fn load<'a>(&mut self, record: &'a Record) -> Result<Cow<'a, Record>, Unreadable> {
        if !record.is_cold() {
            return Ok(Cow::Borrowed(record));
        }
        let file = Arc::clone(&record.place().file);
        file.decode(record, self.encoded(record)?).map(Cow::Owned)
    }
}
