//! The formats of a log entry.
//!
//! ```text
//! version           u8       1; 2 from feature level 4 on; also 3 from feature level 6 on
//! flags             u8       bit 0: a session follows; bit 1: a trace; bit 2: a level;
//!                            bit 3, in format 2: the store is beyond its memory limit;
//!                            bit 4, from feature level 6 on: a memory limit follows;
//!                            bit 5, from feature level 7 on: an admitted size follows
//! client id         16 bytes, little-endian; only with a session
//! seq               varint, at least 1; only with a session
//! trace             u64, little-endian, not 0; only with a trace
//! level             varint   the cluster's from now on, at least 2; only with a level
//! now_ms            varint   the leader's time, below 2^62
//! value_bytes_max   varint   the leader's limit on what appending may make
//! memory_bytes_max  varint   the leader's; only with a memory limit
//! admitted_bytes    varint   the size up to which the admission holds; only with such a size
//! commands          varint   their number, then for each:
//!   arguments       varint   their number, then for each: varint length, bytes
//! ```
//!
//! Format 2 has a batch (`command/batch/encoding.rs`) in the place of the commands.
//! Format 3 has the requests of several clients; see `bundle.rs`.
//!
//! The WAL checksums each entry. [`squall_api::features`] has the level that each flag requires.

mod bundle;

use alloc::string::ToString;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::num::NonZeroU64;

use bytes::{Buf, BufMut, Bytes};
use squall_api::features::LEVEL_FIRST;

use self::ProposalError::Malformed;
pub use self::bundle::EncodedBundle;
pub(super) use self::bundle::prefetched_keys;
use super::Proposal;
use crate::codec;
use crate::command::{Batch, Spec, flag};

/// Format 1, which has the name of each command.
const VERSION_WITH_NAMES: u8 = 1;
/// Format 2, which has a batch.
const VERSION: u8 = 2;
/// Format 3, which has several requests.
const VERSION_BUNDLE: u8 = 3;

const HAS_SESSION: u8 = 1 << 0;
const HAS_TRACE: u8 = 1 << 1;
const HAS_LEVEL: u8 = 1 << 2;
const IS_FULL: u8 = 1 << 3;
const HAS_MEMORY_LIMIT: u8 = 1 << 4;
const HAS_ADMITTED_SIZE: u8 = 1 << 5;
const MEMORY_FLAGS: u8 = IS_FULL | HAS_MEMORY_LIMIT | HAS_ADMITTED_SIZE;

/// Stands for a skew in the place of a command. It is not in the table, so no client can send it.
const SET_SKEW: &[u8] = b"\0skew";
/// Adding any relative time to this stays within `i64`.
pub(super) const NOW_MS_MAX: u64 = 1 << 62;

/// Estimates for an entry's buffer: the fields before the commands, and a count or a length.
const HEAD_BYTES: usize = 64;
const LENGTH_BYTES: usize = 4;
/// Counts are untrusted: beyond this one, memory grows only with the commands that are present.
const RESERVED_COMMANDS_MAX: u64 = 16;

/// A failure to decode a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum ProposalError {
    #[error("log entry format {found} is not known; this release reads format {VERSION_BUNDLE}")]
    UnknownVersion { found: u8 },
    #[error("malformed log entry: {0}")]
    Malformed(&'static str),
}

/// A log entry, or one request of a bundle, ready to be applied.
#[non_exhaustive]
pub struct Entry<Commands = Batch> {
    pub proposal: Proposal<Commands>,
    pub memory: LeaderMemory,
    /// See [`Admission::bytes_max`].
    admitted_bytes: Option<NonZeroU64>,
    /// Its position in its bundle, from 0.
    pub position: u32,
}

/// The state of memory when the leader admitted an entry. Replicas may be configured with other
/// limits, and must decide alike. Format 1 has the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderMemory {
    /// The store was beyond its limit.
    pub is_full: bool,
    /// The leader's `memory_bytes_max`. `None` without a limit, and below feature level 6.
    pub bytes_max: Option<NonZeroU64>,
}

/// The terms on which the leader has admitted an entry.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Admission {
    pub memory: LeaderMemory,
    /// The admission holds while the group's counted size is at most this. The leader cannot see
    /// how much a short command such as `SETRANGE` will take. `None` without a limit, and below
    /// feature level 7.
    pub bytes_max: Option<NonZeroU64>,
}

impl From<LeaderMemory> for Admission {
    fn from(memory: LeaderMemory) -> Self {
        Self { memory, bytes_max: None }
    }
}

impl Entry {
    /// Decodes a log entry that is no bundle. The arguments share its memory.
    pub fn decode(entry: &Bytes) -> Result<Self, ProposalError> {
        let mut rest = &entry[..];
        let Head { version, proposal, admission } = Head::take(&mut rest)?;
        let batch = match version {
            VERSION_BUNDLE => return Err(Malformed("several requests")),
            VERSION => Batch::decode(entry, rest).ok_or(MALFORMED_BATCH)?,
            _ => decode_commands(entry, rest)?.into(),
        };
        Ok(Self::admitted(proposal.map(|()| batch), admission, 0))
    }
}

impl<Commands: Borrow<Batch>> Entry<Commands> {
    pub fn new(proposal: Proposal<Commands>, memory: LeaderMemory, position: u32) -> Self {
        Self::admitted(proposal, memory.into(), position)
    }

    #[doc(hidden)]
    pub fn admitted(proposal: Proposal<Commands>, admission: Admission, position: u32) -> Self {
        Self { proposal, memory: admission.memory, admitted_bytes: admission.bytes_max, position }
    }

    pub(super) fn admission(&self) -> Admission {
        Admission { memory: self.memory, bytes_max: self.admitted_bytes }
    }

    pub fn batch(&self) -> &Batch {
        self.proposal.commands.borrow()
    }

    /// Returns the same with a reference to the batch.
    pub(super) fn borrowed(&self) -> Entry<&Batch> {
        let Proposal { session, trace, level, now_ms, value_bytes_max, .. } = self.proposal;
        let commands = self.batch();
        let proposal = Proposal { session, trace, level, now_ms, value_bytes_max, commands };
        Entry::admitted(proposal, self.admission(), self.position)
    }

    /// Returns the skew, if this is an entry of [`Proposal::set_skew`].
    pub fn skew_ms(&self) -> Option<i64> {
        match self.batch().calls.first()?.args.as_slice() {
            [name, skew_ms] if name == SET_SKEW => squall_resp::parse_integer(skew_ms),
            _ => None,
        }
    }
}

impl Proposal {
    /// Creates a proposal that sets by how many milliseconds log time is ahead of Unix time.
    #[doc(hidden)]
    pub fn set_skew(skew_ms: i64, now_ms: u64) -> Self {
        let command = vec![Bytes::from_static(SET_SKEW), Bytes::from(skew_ms.to_string())];
        Self { now_ms, commands: vec![command], ..Self::default() }
    }

    /// Decodes a log entry. The arguments share its memory. An entry with the requests of several
    /// clients gives all their commands, and no session.
    ///
    /// # Errors
    /// [`ProposalError`] for anything that [`Proposal::encode`] does not produce.
    pub fn decode(entry: &Bytes) -> Result<Self, ProposalError> {
        if entry.first() == Some(&VERSION) {
            return Ok(Entry::decode(entry)?.proposal.map(|batch| batch.flatten()));
        }
        let mut rest = &entry[..];
        let head = Head::take(&mut rest)?;
        let commands = if head.version == VERSION_BUNDLE {
            Entry::decode_all(entry)?.iter().flat_map(|request| request.batch().flatten()).collect()
        } else {
            decode_commands(entry, rest)?
        };
        Ok(head.proposal.map(|()| commands))
    }

    /// Returns the leader's time in an entry, without decoding its commands.
    #[doc(hidden)]
    pub fn time_ms(mut entry: &[u8]) -> Option<u64> {
        Some(Head::take(&mut entry).ok()?.proposal.now_ms)
    }

    /// Returns each command's first argument, usually a key. Stops at malformed bytes, and finds
    /// none in an entry with the requests of several clients.
    pub fn keys(entry: &[u8]) -> impl Iterator<Item = &[u8]> {
        let (_, mut rest) = skip_to_commands(entry).unwrap_or_default();
        let commands = codec::take_varint(&mut rest).unwrap_or(0);
        (0..commands).map_while(move |_| take_key(entry[0], &mut rest))
    }
}

impl<Commands: Borrow<Vec<Vec<Bytes>>>> Proposal<Commands> {
    /// Encodes an entry of format 1. The time is capped at 2^62.
    pub fn encode(&self) -> Bytes {
        let commands = self.commands.borrow();
        let argument_bytes: usize =
            commands.iter().flatten().map(|argument| LENGTH_BYTES + argument.len()).sum();
        let mut out =
            Vec::with_capacity(HEAD_BYTES + LENGTH_BYTES * commands.len() + argument_bytes);
        self.put_head(VERSION_WITH_NAMES, Admission::default(), &mut out);
        codec::put_varint(&mut out, commands.len() as u64);
        for arguments in commands {
            codec::put_varint(&mut out, arguments.len() as u64);
            for argument in arguments {
                codec::put_bytes(&mut out, argument);
            }
        }
        out.into()
    }
}

impl Proposal<&Batch> {
    /// Encodes an entry of format 2.
    #[doc(hidden)]
    pub fn encode_batch(&self, memory: LeaderMemory) -> Bytes {
        self.encode_admitted(memory.into())
    }

    /// As [`Self::encode_batch`], with an admitted size.
    #[doc(hidden)]
    pub fn encode_admitted(&self, admission: Admission) -> Bytes {
        let mut out = Vec::with_capacity(HEAD_BYTES + self.commands.bytes());
        self.put_head(VERSION, admission, &mut out);
        self.commands.encode(&mut out);
        out.into()
    }
}

impl<Commands> Proposal<Commands> {
    fn put_head(&self, version: u8, admission: Admission, out: &mut Vec<u8>) {
        let Admission { memory, bytes_max: admitted_bytes } = admission;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.put_u8(version);
        out.put_u8(
            flag(self.session.is_some(), HAS_SESSION)
                | flag(self.trace.is_some(), HAS_TRACE)
                | flag(self.level.is_some(), HAS_LEVEL)
                | flag(memory.is_full, IS_FULL)
                | flag(memory.bytes_max.is_some(), HAS_MEMORY_LIMIT)
                | flag(admitted_bytes.is_some(), HAS_ADMITTED_SIZE),
        );
        if let Some(session) = self.session {
            put_session(session, out);
        }
        if let Some(trace) = self.trace {
            out.put_u64_le(trace.get());
        }
        if let Some(level) = self.level {
            codec::put_varint(out, level.into());
        }
        codec::put_varint(out, self.now_ms.min(NOW_MS_MAX));
        codec::put_varint(out, self.value_bytes_max);
        for bytes in [memory.bytes_max, admitted_bytes].into_iter().flatten() {
            codec::put_varint(out, bytes.get());
        }
    }
}

fn put_session((client_id, seq): (u128, u64), out: &mut Vec<u8>) {
    out.put_u128_le(client_id);
    codec::put_varint(out, seq);
}

/// The fields before the commands.
struct Head {
    version: u8,
    proposal: Proposal<()>,
    admission: Admission,
}

impl Head {
    fn take(rest: &mut &[u8]) -> Result<Self, ProposalError> {
        let Some(&[version, flags]) = rest.split_off(..2) else { return Err(TOO_SHORT) };
        let known_flags = match version {
            VERSION_WITH_NAMES => HAS_SESSION | HAS_TRACE | HAS_LEVEL,
            VERSION => HAS_SESSION | HAS_TRACE | HAS_LEVEL | MEMORY_FLAGS,
            VERSION_BUNDLE => MEMORY_FLAGS,
            found => return Err(ProposalError::UnknownVersion { found }),
        };
        if flags & !known_flags != 0 {
            return Err(Malformed("unknown flags"));
        }
        let has = |flag: u8| flags & flag != 0;
        let proposal = Proposal {
            session: if has(HAS_SESSION) { Some(take_session(rest)?) } else { None },
            trace: if has(HAS_TRACE) { Some(take_trace(rest)?) } else { None },
            level: if has(HAS_LEVEL) { Some(take_level(rest)?) } else { None },
            now_ms: take_time(rest)?,
            value_bytes_max: take_number(rest)?,
            commands: (),
        };
        let bytes_max =
            if has(HAS_MEMORY_LIMIT) { NonZeroU64::new(take_number(rest)?) } else { None };
        let admitted_bytes =
            if has(HAS_ADMITTED_SIZE) { NonZeroU64::new(take_number(rest)?) } else { None };
        let memory = LeaderMemory { is_full: has(IS_FULL), bytes_max };
        Ok(Self { version, proposal, admission: Admission { memory, bytes_max: admitted_bytes } })
    }
}

const TOO_SHORT: ProposalError = Malformed("too short");
const MALFORMED_BATCH: ProposalError = Malformed("a malformed batch");

fn take_number(rest: &mut &[u8]) -> Result<u64, ProposalError> {
    codec::take_varint(rest).ok_or(Malformed("a malformed number"))
}

fn take_session(rest: &mut &[u8]) -> Result<(u128, u64), ProposalError> {
    let client_id = rest.try_get_u128_le().map_err(|_| TOO_SHORT)?;
    match take_number(rest)? {
        0 => Err(Malformed("a request numbered 0")),
        seq => Ok((client_id, seq)),
    }
}

fn take_trace(rest: &mut &[u8]) -> Result<NonZeroU64, ProposalError> {
    let trace = rest.try_get_u64_le().map_err(|_| TOO_SHORT)?;
    NonZeroU64::new(trace).ok_or(Malformed("a trace numbered 0"))
}

fn take_level(rest: &mut &[u8]) -> Result<u32, ProposalError> {
    match u32::try_from(take_number(rest)?) {
        Ok(level) if level > LEVEL_FIRST => Ok(level),
        _ => Err(Malformed("a level out of range")),
    }
}

fn take_time(rest: &mut &[u8]) -> Result<u64, ProposalError> {
    match take_number(rest)? {
        now_ms @ ..=NOW_MS_MAX => Ok(now_ms),
        _ => Err(Malformed("a time out of range")),
    }
}

/// Decodes the commands of format 1 from `rest`, which is the end of `entry`.
fn decode_commands(entry: &Bytes, mut rest: &[u8]) -> Result<Vec<Vec<Bytes>>, ProposalError> {
    let count = take_number(&mut rest)?;
    let mut commands = Vec::with_capacity(count.min(RESERVED_COMMANDS_MAX) as usize);
    for _ in 0..count {
        let mut arguments = Vec::new();
        for _ in 0..take_number(&mut rest)? {
            let argument = codec::take_slice(&mut rest).ok_or(Malformed("a truncated argument"))?;
            arguments.push(entry.slice_ref(argument));
        }
        commands.push(arguments);
    }
    if !rest.is_empty() {
        return Err(Malformed("bytes after the end"));
    }
    Ok(commands)
}

/// Returns the database of an encoded entry, without decoding its commands.
pub(super) fn peek_database(entry: &[u8]) -> Option<u8> {
    skip_to_commands(entry).map(|(database, _)| database)
}

/// Returns the database of an encoded entry, and its commands from their number on.
fn skip_to_commands(mut entry: &[u8]) -> Option<(u8, &[u8])> {
    let database = match Head::take(&mut entry).ok()?.version {
        VERSION_BUNDLE => return None,
        VERSION => Batch::take_head(&mut entry)?.database,
        _ => 0,
    };
    Some((database, entry))
}

/// Skips one command, and returns its first argument after the name; an empty one if it has none.
/// `None` for malformed bytes and for a transaction, whose commands are not searched.
#[inline]
fn take_key<'a>(version: u8, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    if version == VERSION && Spec::numbered(codec::take_varint(rest)?)?.has(flag::TRANSACTION) {
        return None;
    }
    let key_at = if version == VERSION_WITH_NAMES { 1 } else { 0 };
    let mut key: &[u8] = &[];
    for at in 0..codec::take_varint(rest)? {
        let argument = codec::take_slice(rest)?;
        if at == key_at {
            key = argument;
        }
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;

    fn proposals() -> impl Strategy<Value = Proposal> {
        let words = prop::collection::vec(
            prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from),
            0..4,
        );
        let session = prop::option::of((any::<u128>(), 1_u64..));
        let commands = prop::collection::vec(words, 0..4);
        let trace = any::<u64>().prop_map(NonZeroU64::new);
        let level = prop::option::of(2_u32..);
        (session, trace, level, 0..=NOW_MS_MAX, any::<u64>(), commands).prop_map(
            |(session, trace, level, now_ms, value_bytes_max, commands)| Proposal {
                session,
                trace,
                level,
                now_ms,
                value_bytes_max,
                commands,
            },
        )
    }

    proptest! {
        #[test]
        fn entries_round_trip(proposal in proposals()) {
            let entry = proposal.encode();
            let keys = proposal
                .commands
                .iter()
                .map(|arguments| arguments.get(1).cloned().unwrap_or_default());
            prop_assert!(Proposal::keys(&entry).eq(keys));
            prop_assert_eq!(Proposal::decode(&entry), Ok(proposal));
        }

        #[test]
        fn encoding_is_canonical(
            proposal in proposals(),
            at in any::<prop::sample::Index>(),
            flip in 1_u8..,
        ) {
            let mut bytes = proposal.encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let bytes = Bytes::from(bytes);
            if let Ok(changed) = Proposal::decode(&bytes) {
                prop_assert_ne!(&changed, &proposal);
                prop_assert_eq!(changed.encode(), bytes);
            }
        }
    }

    #[test]
    fn a_hostile_count_is_refused_without_an_allocation() {
        let mut entry = BytesMut::from(&[VERSION_WITH_NAMES, 0, 0, 0][..]);
        codec::put_varint(&mut entry, u64::MAX);
        assert_eq!(Proposal::decode(&entry.freeze()), Err(Malformed("a malformed number")));
        assert_eq!(
            Proposal::decode(&Bytes::from_static(&[4, 0])),
            Err(ProposalError::UnknownVersion { found: 4 })
        );
    }
}
