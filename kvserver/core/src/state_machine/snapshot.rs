//! The snapshot of the state machine as a stream of bytes.
//!
//! ```text
//! magic      "SQUALLKV"
//! version    u32, little-endian: the feature level plus 1, up to 7; 8 with a placement;
//!            9 with a layout; 10 from feature level 7 on; 11 with a participant
//! level      varint; not in version 2
//! log time   varint, milliseconds since the Unix epoch
//! placement  from version 8 on: see store/placement.rs. From 10 on its layout may be empty
//! participant in version 11: varint length, then see cross/encoding.rs; then 1 if a waiter has met
//!            a lock, or else 0
//! records    see store/snapshot/
//! sessions   see sessions/snapshot.rs
//! waiters    from version 5 on: varint length, then see waiters/encoding.rs
//! deliveries from version 10 on: varint length, then see waiters/deliveries.rs
//! checksum   CRC-32C of all of the above, u32, little-endian
//! ```
//!
//! Equal states are equal bytes. The stream must end where the snapshot does.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use squall_api::features::{DELIVERIES, LAYOUT, LEVEL_FIRST, PARTITIONS, TYPES};
use squall_raft_core::bugs::{Bug, planted};

use super::checksum::{ChecksumReader, ChecksumWriter, Summer};
use super::sessions::{Sessions, SessionsView};
use super::{KvStateMachine, MachineOptions, Waiters};
use crate::codec;
use crate::command::acl;
use crate::cross::{Encoded, Participant};
use crate::host::io::{self, BufWriter, Read, Write};
use crate::store::{
    ColdLoad, ColdRule, ColdSource, Manifest, Placement, SnapshotError, SnapshotOutput, Store,
    StoreView,
};

const MAGIC: [u8; 8] = *b"SQUALLKV";
/// The version of releases without feature levels.
const VERSION_FIRST: u32 = 2;
const VERSION_UNSPLIT: u32 = 7;
const VERSION_SPLIT: u32 = 8;
const VERSION_LAYOUT: u32 = 9;
const VERSION_DELIVERIES: u32 = 10;
const VERSION: u32 = 11;
const BUFFER_BYTES: usize = 64 * 1024;

/// A point-in-time view of the state; see [`KvStateMachine::view`].
#[derive(Clone, Debug)]
pub struct MachineView {
    header: Header,
    store: StoreView,
    sessions: SessionsView,
    /// Encoded at once: there are few, and they share no memory with the state machine.
    waiters: Vec<u8>,
    deliveries: Vec<u8>,
}

impl MachineView {
    /// Returns the view for a backup of one moment, which has only whole transactions.
    #[doc(hidden)]
    #[must_use]
    pub fn settled(mut self) -> Self {
        debug_assert!(!self.header.participant.locks().has_writers());
        self.header.participant = Participant::default();
        self
    }

    /// Writes the snapshot, and releases each bucket once it is written.
    ///
    /// # Errors
    /// The errors of `out`, or a cold value is unreadable.
    ///
    /// # Blocking
    /// As `out` does. Yields after each write of about 64 KiB.
    pub fn write_snapshot(self, out: &mut dyn Write) -> io::Result<()> {
        self.write(out, None)
    }

    /// As [`Self::write_snapshot`], and returns where it has the values that can be cold.
    #[doc(hidden)]
    pub fn write_with_manifest(self, out: &mut dyn Write) -> io::Result<Manifest> {
        let mut manifest = Manifest::default();
        self.write(out, Some(&mut manifest)).map(|()| manifest)
    }

    /// Returns the checksum with which the snapshot would end, and its size. Reads no cold value.
    /// `pace` gets the work of each step, in bytes. Fails only if a command has lacked its value.
    #[doc(hidden)]
    pub fn checksum(self, pace: &mut dyn FnMut(usize)) -> io::Result<(u32, u64)> {
        let mut out = Summer::new(pace);
        self.write_content(&mut out, None)?;
        let digest = out.finish();
        Ok((digest.checksum, (digest.length + size_of::<u32>()) as u64))
    }

    fn write(self, out: &mut dyn Write, manifest: Option<&mut Manifest>) -> io::Result<()> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter::new(out));
        self.write_content(&mut out, manifest)?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.finish()
    }

    fn write_content(
        self,
        out: &mut impl SnapshotOutput,
        manifest: Option<&mut Manifest>,
    ) -> io::Result<()> {
        let header = self.header.encode();
        out.write_all(&header)?;
        self.store.write_listed(out, header.len() as u64, manifest)?;
        self.sessions.write(out)?;
        for (level, section) in [(TYPES, &self.waiters), (DELIVERIES, &self.deliveries)] {
            if self.header.level >= level {
                out.write_all(&codec::Varint::new(section.len() as u64))?;
                out.write_all(section)?;
            }
        }
        Ok(())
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
        let placement = self.store.placement.clone();
        MachineView {
            header: Header {
                level: self.level,
                log_time_ms: self.log_time_ms,
                placement,
                participant: self.store.participant.clone(),
                has_met_lock: self.waiters.has_met_lock,
            },
            store: self.store.view(),
            sessions: self.sessions.view(),
            waiters: self.waiters.encode(),
            deliveries: self.waiters.encode_deliveries(),
        }
    }

    /// Replaces the state by that of a snapshot. After an error the state is unchanged.
    ///
    /// # Errors
    /// As [`Self::read_snapshot`].
    ///
    /// # Blocking
    /// As `input` does, and until the former state is freed.
    pub fn restore(&mut self, input: &mut dyn Read) -> Result<(), SnapshotError> {
        *self = Self::read_snapshot(self.options, input)?;
        Ok(())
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
        Self::read(options, input, None)
    }

    /// As [`Self::read_snapshot`], with a tier. The values that `rule` admits stay in `source`,
    /// which has the same bytes as `input`.
    #[doc(hidden)]
    pub fn read_cold_snapshot(
        options: MachineOptions,
        input: &mut dyn Read,
        rule: ColdRule,
        source: Arc<dyn ColdSource>,
    ) -> Result<Self, SnapshotError> {
        Self::read(options, input, Some((rule, source)))
    }

    fn read(
        options: MachineOptions,
        input: &mut dyn Read,
        tier: Option<(ColdRule, Arc<dyn ColdSource>)>,
    ) -> Result<Self, SnapshotError> {
        let mut input = ChecksumReader::with_capacity(BUFFER_BYTES, input);
        let Header { level, log_time_ms, placement, participant, has_met_lock } =
            Header::read(&mut input)?;
        let offset = input.consumed_bytes();
        let cold = tier.map(|(rule, source)| ColdLoad { rule, source, offset });
        let mut store = Store::read(options.hash_key, level, acl::find_commands, cold, &mut input)?;
        let mut sessions = Sessions::read(options.sessions, &mut input)?;
        if planted(Bug::SessionsLostInSnapshot) {
            sessions = Sessions::new(options.sessions);
        }
        let mut waiters = read_waiters(level, &mut input)?;
        waiters.has_met_lock = has_met_lock;
        (store.placement, store.participant) = (placement, participant);
        read_end(&mut input)?;
        // The next snapshot of such a state could not be read.
        if sessions.is_ahead_of(log_time_ms) || i64::try_from(store.revision()).is_err() {
            return Err(SnapshotError::Damaged("a session's time or the revision is out of range"));
        }
        Ok(Self { store, sessions, waiters, log_time_ms, level, ..Self::new(options) })
    }
}

fn read_waiters(level: u32, input: &mut impl Read) -> Result<Waiters, SnapshotError> {
    const DAMAGED: SnapshotError = SnapshotError::Damaged("a blocked client cannot be understood");
    if level < TYPES {
        return Ok(Waiters::default());
    }
    let mut waiters =
        Waiters::decode(&codec::read_bytes(input, u64::MAX)?.into()).ok_or(DAMAGED)?;
    if level >= DELIVERIES {
        waiters.decode_deliveries(&codec::read_bytes(input, u64::MAX)?.into()).ok_or(DAMAGED)?;
    }
    Ok(waiters)
}

/// Verifies the checksum, and that nothing follows it.
fn read_end(input: &mut ChecksumReader) -> Result<(), SnapshotError> {
    let computed = input.checksum();
    let stored = u32::from_le_bytes(codec::read_array(input)?);
    if stored != computed {
        return Err(SnapshotError::ChecksumMismatch { computed, stored });
    }
    if input.read(&mut [0])? != 0 {
        return Err(SnapshotError::Damaged("bytes after the end"));
    }
    Ok(())
}

/// The fields before the records.
#[derive(Clone, Debug)]
struct Header {
    level: u32,
    log_time_ms: u64,
    placement: Placement,
    /// It precedes the records, so that a restore finds all outboxes before it loads any.
    participant: Participant,
    has_met_lock: bool,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let version = match &self.placement {
            _ if self.participant != Participant::default() => VERSION,
            _ if self.level >= DELIVERIES => VERSION_DELIVERIES,
            placement if placement.is_default() => version_at(self.level),
            placement if placement.layout_version == 0 => VERSION_SPLIT,
            _ => VERSION_LAYOUT,
        };
        out.extend(version.to_le_bytes());
        if self.level != LEVEL_FIRST {
            codec::put_varint(&mut out, self.level.into());
        }
        codec::put_varint(&mut out, self.log_time_ms);
        if version >= VERSION_SPLIT {
            out.extend(self.placement.encode());
        }
        if version >= VERSION_LAYOUT {
            self.placement.encode_layout(&mut out);
        }
        if version == VERSION {
            codec::put_bytes(&mut out, &self.participant.encode());
            out.push(self.has_met_lock.into());
        }
        out
    }

    fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        if codec::read_array(input)? != MAGIC {
            return Err(SnapshotError::NotASnapshot);
        }
        let found = u32::from_le_bytes(codec::read_array(input)?);
        if !(VERSION_FIRST..=VERSION).contains(&found) {
            return Err(SnapshotError::UnknownVersion { found, known: VERSION });
        }
        let level = if found == VERSION_FIRST {
            LEVEL_FIRST
        } else {
            match u32::try_from(codec::read_varint(input)?) {
                Ok(level @ ..DELIVERIES) if version_at(level) == found => level,
                Ok(level @ PARTITIONS..DELIVERIES) if found == VERSION_SPLIT => level,
                Ok(level @ LAYOUT..DELIVERIES) if found == VERSION_LAYOUT => level,
                Ok(level @ DELIVERIES..) if found >= VERSION_DELIVERIES => level,
                _ => return Err(SnapshotError::Damaged("a level out of range")),
            }
        };
        let log_time_ms = codec::read_varint(input)?;
        let mut placement =
            if found >= VERSION_SPLIT { Placement::read(input)? } else { Placement::default() };
        if found >= VERSION_LAYOUT {
            placement.read_layout(input)?;
        }
        let (mut participant, mut has_met_lock) = (Participant::default(), false);
        if found == VERSION {
            participant = Participant::decode(&codec::read_bytes(input, u64::MAX)?.into())
                .ok_or(SnapshotError::Damaged("a transaction cannot be understood"))?;
            has_met_lock = codec::read_array(input)? != [0];
        }
        Ok(Self { level, log_time_ms, placement, participant, has_met_lock })
    }
}

fn version_at(level: u32) -> u32 {
    level.saturating_add(1).min(VERSION_UNSPLIT)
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
        Ok(Self::read_with_placement(input)?.0)
    }

    /// As [`Self::read`], and returns which keys the snapshot has.
    #[doc(hidden)]
    pub fn read_with_placement(input: &mut impl Read) -> Result<(Self, Placement), SnapshotError> {
        Self::read_of_partition(input).map(|(summary, placement, _)| (summary, placement))
    }

    /// As [`Self::read_with_placement`], with the transactions that are in progress.
    #[doc(hidden)]
    pub fn read_of_partition(
        input: &mut impl Read,
    ) -> Result<(Self, Placement, Participant), SnapshotError> {
        let Header { log_time_ms, placement, participant, .. } = Header::read(input)?;
        let revision = codec::read_varint(input)?;
        Ok((
            Self { log_time_ms, revision, keys: codec::read_varint(input)? },
            placement,
            participant,
        ))
    }
}
