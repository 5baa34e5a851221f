//! The snapshot of the state machine as a stream of bytes.
//!
//! ```text
//! magic      "SQUALLKV"
//! version    u32, little-endian: the feature level plus 1, up to 7
//! level      varint; not in version 2
//! log time   varint, milliseconds since the Unix epoch
//! records    see store/snapshot.rs
//! sessions   see sessions.rs
//! waiters    from version 5 on: varint length, then see waiters.rs
//! checksum   CRC-32C of all of the above, u32, little-endian
//! ```
//!
//! Equal states are equal bytes. The stream must end where the snapshot does.

use alloc::boxed::Box;
use alloc::vec::Vec;

use squall_api::features::{LEVEL_FIRST, TYPES};
use squall_raft_core::planted::{PlantedBug, planted};

use super::{KvStateMachine, MachineOptions, Waiters};
use crate::codec;
use crate::command::acl;
use crate::host::io::{self, BufRead, BufWriter, Read, Write};
use crate::state_machine::sessions::{Sessions, SessionsView};
use crate::store::{SnapshotError, Store, StoreView};

const MAGIC: [u8; 8] = *b"SQUALLKV";
const VERSION_FIRST_LEVEL: u32 = 2;
const VERSION: u32 = 7;
const BUFFER_BYTES: usize = 64 * 1024;

/// A point-in-time view of the state; see [`KvStateMachine::view`].
#[derive(Clone, Debug)]
pub struct MachineView {
    store: StoreView,
    sessions: SessionsView,
    waiters: Vec<u8>,
    log_time_ms: u64,
    level: u32,
}

impl MachineView {
    /// Writes the snapshot, and releases each bucket once it is written.
    ///
    /// # Errors
    /// Those of `out`.
    ///
    /// # Blocking
    /// As `out` does. Yields after each write of about 64 KiB.
    pub fn write_snapshot(self, out: &mut dyn Write) -> io::Result<()> {
        let mut buffered =
            BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter { out, checksum: 0 });
        buffered.write_all(&MAGIC)?;
        let mut header = version_at(self.level).to_le_bytes().to_vec();
        if self.level != LEVEL_FIRST {
            codec::put_varint(&mut header, self.level.into());
        }
        codec::put_varint(&mut header, self.log_time_ms);
        buffered.write_all(&header)?;
        self.store.write(&mut buffered)?;
        self.sessions.write(&mut buffered)?;
        if self.level >= TYPES {
            buffered.write_all(&codec::Varint::new(self.waiters.len() as u64))?;
            buffered.write_all(&self.waiters)?;
        }
        let ChecksumWriter { out, checksum } =
            buffered.into_inner().map_err(io::IntoInnerError::into_error)?;
        out.write_all(&checksum.to_le_bytes())
    }
}

impl squall_raft_core::SnapshotView for MachineView {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.write_snapshot(out)
    }
}

impl KvStateMachine {
    /// Returns a point-in-time view, which another task can write as a snapshot. Takes well under
    /// 1 ms for the store, plus time linear in the number of sessions.
    pub fn view(&self) -> MachineView {
        let Self { log_time_ms, level, .. } = *self;
        let (store, sessions) = (self.store.view(), self.sessions.view());
        MachineView { store, sessions, waiters: self.waiters.encode(), log_time_ms, level }
    }

    /// Creates a state machine from a snapshot. Reads `input` to its end.
    ///
    /// # Errors
    /// If `input` fails, or holds anything but one whole, undamaged snapshot.
    ///
    /// # Blocking
    /// As `input` does.
    pub fn read_snapshot(
        options: MachineOptions,
        input: &mut dyn Read,
    ) -> Result<Self, SnapshotError> {
        let buffer = vec![0; BUFFER_BYTES];
        let mut input = ChecksumReader { input, buffer, start: 0, end: 0, summed: 0, checksum: 0 };
        let (level, log_time_ms) = read_header(&mut input)?;
        let store = Store::read(options.hash_key, level, acl::find_commands, &mut input)?;
        let mut sessions = Sessions::read(options.sessions, &mut input)?;
        if planted(PlantedBug::SessionsLostInSnapshot) {
            sessions = Sessions::new(options.sessions);
        }
        let mut waiters = Waiters::default();
        if level >= TYPES {
            let decoded = Waiters::decode(&codec::read_bytes(&mut input, u64::MAX)?.into());
            waiters =
                decoded.ok_or(SnapshotError::Damaged("a blocked client cannot be understood"))?;
        }
        let computed = input.checksum();
        let stored = u32::from_le_bytes(codec::read_array(&mut input)?);
        if stored != computed {
            return Err(SnapshotError::ChecksumMismatch { computed, stored });
        }
        if input.read(&mut [0])? != 0 {
            return Err(SnapshotError::Damaged("bytes after the end"));
        }
        // The next snapshot of such a state could not be read.
        if sessions.is_ahead_of(log_time_ms) || i64::try_from(store.revision()).is_err() {
            return Err(SnapshotError::Damaged("a session's time or the revision is out of range"));
        }
        Ok(Self { store, sessions, waiters, log_time_ms, level, ..Self::new(options) })
    }
}

fn version_at(level: u32) -> u32 {
    level.saturating_add(1).min(VERSION)
}

/// Returns the feature level and the log time.
fn read_header(input: &mut impl Read) -> Result<(u32, u64), SnapshotError> {
    if codec::read_array(input)? != MAGIC {
        return Err(SnapshotError::NotASnapshot);
    }
    let found = u32::from_le_bytes(codec::read_array(input)?);
    let level = match found {
        VERSION_FIRST_LEVEL => LEVEL_FIRST,
        3..=VERSION => {
            let level = u32::try_from(codec::read_varint(input)?).ok();
            level
                .filter(|level| version_at(*level) == found)
                .ok_or(SnapshotError::Damaged("a level out of range"))?
        }
        _ => return Err(SnapshotError::UnknownVersion { found, known: VERSION }),
    };
    Ok((level, codec::read_varint(input)?))
}

/// The header of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The latest log time, in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// The revision of the last change.
    pub revision: u64,
    /// Includes expired keys that await a purge.
    pub keys: u64,
}

impl SnapshotSummary {
    /// Reads the beginning of a snapshot.
    ///
    /// # Errors
    /// If `input` fails or the header is malformed. The checksum is not verified.
    pub fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        let (_, log_time_ms) = read_header(input)?;
        let revision = codec::read_varint(input)?;
        Ok(Self { log_time_ms, revision, keys: codec::read_varint(input)? })
    }
}

struct ChecksumWriter<'a> {
    out: &'a mut dyn Write,
    checksum: u32,
}

impl Write for ChecksumWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.checksum = crc32c::crc32c_append(self.checksum, &bytes[..written]);
        // Otherwise the applier on this worker would stall until a write blocks.
        crate::host::thread::yield_now();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A buffered reader that checksums consumed bytes in bulk, because most reads are tiny.
struct ChecksumReader<'a> {
    input: &'a mut dyn Read,
    buffer: Vec<u8>,
    /// `buffer[start..end]` is unread.
    start: usize,
    end: usize,
    /// `buffer[summed..start]` is consumed, but not in the checksum yet.
    summed: usize,
    checksum: u32,
}

impl ChecksumReader<'_> {
    /// Returns the checksum of all consumed bytes.
    fn checksum(&mut self) -> u32 {
        self.checksum = crc32c::crc32c_append(self.checksum, &self.buffer[self.summed..self.start]);
        self.summed = self.start;
        self.checksum
    }
}

impl Read for ChecksumReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let taken = self.fill_buf()?.read(out)?;
        self.consume(taken);
        Ok(taken)
    }
}

impl BufRead for ChecksumReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.start == self.end {
            self.checksum();
            let end = self.input.read(&mut self.buffer)?;
            (self.start, self.end, self.summed) = (0, end, 0);
        }
        Ok(&self.buffer[self.start..self.end])
    }

    fn consume(&mut self, count: usize) {
        self.start += count;
    }
}
