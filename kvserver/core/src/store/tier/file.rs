//! Reads cold values from a snapshot file, and verifies them. Any task may do that.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use squall_raft_core::bugs::{Bug, planted};

use crate::host::sync::{Mutex, MutexGuard, PoisonError};
use crate::host::{io, offload_if};
use crate::store::Record;
use crate::store::record::{Place, Saved};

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
    /// Those of the disk.
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// As [`Self::read_value`], for a pass over many values.
    ///
    /// # Errors
    /// Those of the disk.
    fn read_ahead(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.read_value(offset, length)
    }

    /// Receives the failure to read a value, which `cause` explains unless the bytes were wrong.
    fn report_damage(&self, _offset: u64, _cause: Option<&io::Error>) {}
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

/// A snapshot that has values of a store. The last record that needs it closes it.
pub(in crate::store) struct ColdFile {
    source: Arc<dyn ColdSource>,
    /// That of the store's collections.
    seed: u64,
    /// By offset: the records that a [`Fetched`] holds, each with the number of its holders.
    fetched: Mutex<BTreeMap<u64, (Record, usize)>>,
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

    fn fetched(&self) -> MutexGuard<'_, BTreeMap<u64, (Record, usize)>> {
        self.fetched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the verified encoding of a value.
    fn read(&self, offset: u64, saved: &Saved) -> Result<Vec<u8>, Unreadable> {
        let mut cause = None;
        for _ in 0..ATTEMPTS {
            match self.source.read_value(offset, saved.length) {
                Ok(encoded) if is_intact(&encoded, saved) => return Ok(encoded),
                result => cause = result.err(),
            }
        }
        self.source.report_damage(offset, cause.as_ref());
        Err(Unreadable)
    }

    fn decode(&self, record: &Record, encoded: &[u8]) -> Result<Record, Unreadable> {
        let is_long = encoded.len() >= LONG_VALUE_BYTES;
        offload_if(is_long, || record.with_encoded_value(encoded, self.seed)).ok_or(Unreadable)
    }
}

fn is_intact(encoded: &[u8], saved: &Saved) -> bool {
    let checksum = offload_if(encoded.len() >= LONG_VALUE_BYTES, || crc32c::crc32c(encoded));
    encoded.len() == saved.length
        && (checksum == saved.checksum || planted(Bug::ColdValueUnverified))
}

impl Record {
    fn whereabouts(&self) -> (Place, Saved) {
        (self.place().clone(), self.saved().expect("it has a place"))
    }

    /// Whether using its value would wait for the disk.
    pub(crate) fn needs_disk(&self) -> bool {
        self.is_cold() && {
            let place = self.place().clone();
            !place.file.fetched().contains_key(&place.offset)
        }
    }

    /// Returns the ordinary form of a cold record. Waits for the disk, unless it was fetched.
    pub(in crate::store) fn load(&self) -> Result<Record, Unreadable> {
        let (Place { file, offset }, saved) = self.whereabouts();
        let fetched = file.fetched().get(&offset).map(|(record, _)| record.clone());
        match fetched {
            Some(hot) if hot.version() == self.version() => Ok(hot.at(self.position())),
            // The expiry has changed since.
            Some(hot) => Ok(self.with_value(hot.stored_value())),
            None => file.decode(self, &file.read(offset, &saved)?),
        }
    }
}

/// A value that a request needs from the disk.
#[derive(Clone)]
pub struct ColdValue(pub(super) Record);

impl ColdValue {
    /// Reads the value. While the result lives, the store finds the value without the disk.
    ///
    /// # Errors
    /// The value is damaged or unreadable, which its [`ColdSource`] has learned.
    ///
    /// # Blocking
    /// For the disk.
    pub fn fetch(&self) -> Result<Fetched, Unreadable> {
        let hot = self.0.load()?;
        let place = self.0.place().clone();
        place.file.fetched().entry(place.offset).or_insert((hot, 0)).1 += 1;
        Ok(Fetched(place))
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
            let (record, _) = entry.remove();
            drop(fetched);
            record.free();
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
        if !self.window.get(at..at + saved.length).is_some_and(|value| is_intact(value, &saved)) {
            (self.window, at) = (place.file.read(place.offset, &saved)?, 0);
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
