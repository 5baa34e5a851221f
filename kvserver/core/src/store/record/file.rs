//! Reads cold values from a snapshot or a spill, and verifies them. Any task may do that.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

use squall_raft_core::bugs::{Bug, planted};

use super::{Digest, Record};
use crate::host::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use crate::host::{io, offload_if};

/// A value counts as damaged after this many wrong reads: one may be a fault of the bus.
const ATTEMPTS: usize = 3;
/// Checking and decoding a longer value takes too long for a fiber.
const LONG_VALUE_BYTES: usize = 1 << 20;

/// The bytes of one snapshot of the state machine, or of a spill. The node supplies them.
pub trait ColdSource: Send + Sync {
    /// Reads one value. Returns fewer bytes at the end.
    ///
    /// # Errors
    /// The errors of the disk.
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// Takes a value back after its use, so that the next read needs no allocation.
    fn recycle(&self, _buffer: Vec<u8>) {}

    /// Reads several ranges for a pass over many values. A range that fails is empty.
    fn read_ranges(&self, ranges: &[Range<u64>]) -> Vec<Vec<u8>> {
        let read =
            |range: &Range<u64>| self.read_value(range.start, (range.end - range.start) as usize);
        ranges.iter().map(|range| read(range).unwrap_or_default()).collect()
    }

    /// Receives the failure to read a key's value. Without a `cause`, the bytes were wrong.
    fn report_damage(&self, _key: &[u8], _cause: Option<&io::Error>) {}

    /// Gets the encoding of a damaged value from another replica. The caller verifies it.
    fn recover(&self, _value: &LostValue<'_>) -> Option<Vec<u8>> {
        None
    }
}

/// Names a value to another replica.
#[derive(Clone, Copy, Debug)]
pub struct LostValue<'a> {
    pub key: &'a [u8],
    /// Of the record. Unlike that of the value, it is the same on all replicas.
    pub version: u64,
    /// The length and the CRC-32C of the value's encoding.
    pub length: usize,
    pub checksum: u32,
}

impl LostValue<'_> {
    /// Whether `encoded` is this value.
    pub fn is(&self, encoded: &[u8]) -> bool {
        let Self { length, checksum, .. } = *self;
        is_intact(encoded, Digest { length, checksum }) || planted(Bug::NewerValueFromPeer)
    }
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

/// A value that a task reads, or has read. Other tasks wait for that result.
type Loading = Arc<OnceLock<Result<Record, Unreadable>>>;

/// A file that has values of a store. The last record that needs it closes it.
pub struct ColdFile {
    pub(in crate::store) source: Arc<dyn ColdSource>,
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
    pub(in crate::store) fn new(source: Arc<dyn ColdSource>, seed: u64) -> Arc<Self> {
        Arc::new(Self { source, seed, fetched: Mutex::default() })
    }

    fn fetched(&self) -> MutexGuard<'_, BTreeMap<u64, (Loading, usize)>> {
        self.fetched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the verified encoding of a record's value: from the disk, or else from a peer.
    pub(in crate::store) fn read(
        &self,
        record: &Record,
        offset: u64,
        saved: Digest,
    ) -> Result<Vec<u8>, Unreadable> {
        self.read_own(record.key(), offset, saved).or_else(|error| {
            let Digest { length, checksum } = saved;
            let lost = LostValue { key: record.key(), version: record.version(), length, checksum };
            self.source.recover(&lost).filter(|encoded| lost.is(encoded)).ok_or(error)
        })
    }

    fn read_own(&self, key: &[u8], offset: u64, saved: Digest) -> Result<Vec<u8>, Unreadable> {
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

    pub(in crate::store) fn decode(
        &self,
        record: &Record,
        encoded: &[u8],
    ) -> Result<Record, Unreadable> {
        let is_long = encoded.len() >= LONG_VALUE_BYTES;
        offload_if(is_long, || record.with_encoded_value(encoded, self.seed)).ok_or(Unreadable)
    }
}

pub(in crate::store) fn is_intact(encoded: &[u8], saved: Digest) -> bool {
    let checksum = offload_if(encoded.len() >= LONG_VALUE_BYTES, || crc32c::crc32c(encoded));
    encoded.len() == saved.length
        && (checksum == saved.checksum || planted(Bug::ColdValueUnverified))
}

impl Record {
    pub(in crate::store) fn whereabouts(&self) -> (Place, Digest) {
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
        let encoded = file.read(self, *offset, saved)?;
        let record = file.decode(self, &encoded);
        file.source.recycle(encoded);
        record
    }

    /// Returns the encoding of its value for a peer. Waits for the disk, but never for another
    /// peer.
    #[doc(hidden)]
    pub fn encode_for_peer(&self) -> Result<Vec<u8>, Unreadable> {
        if self.is_cold() {
            let (Place { file, offset }, saved) = self.whereabouts();
            return file.read_own(self.key(), offset, saved);
        }
        let (mut encoded, is_long) = (Vec::new(), self.bytes() >= LONG_VALUE_BYTES as u64);
        offload_if(is_long, || self.encode_value(&mut |bytes| encoded.extend_from_slice(bytes)));
        Ok(encoded)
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
