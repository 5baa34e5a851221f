//! The format of a log entry.
//!
//! ```text
//! version           u8       1, and 2 from feature level 4 on
//! flags             u8       bit 0: a session follows; bit 1: a trace; bit 2: a level;
//!                            bit 3, in format 2: the store is beyond its memory limit;
//!                            bit 4, from feature level 6 on: a memory limit follows
//! client id         16 bytes, little-endian; only with a session
//! seq               varint, at least 1; only with a session
//! trace             u64, little-endian, not 0; only with a trace
//! level             varint   the cluster's from now on, at least 2; only with a level
//! now_ms            varint   the leader's time, below 2^62
//! value_bytes_max   varint   the leader's limit on what appending may make
//! memory_bytes_max  varint   the leader's; only with a memory limit
//! commands          varint   their number, then for each:
//!   arguments       varint   their number, then for each: varint length, bytes
//! ```
//!
//! Format 2 has a batch (`command/batch.rs`) in the place of the commands.
//!
//! The WAL checksums each entry. [`squall_api::features`] has the level that each flag requires.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::num::NonZeroU64;

use bytes::{Buf, BufMut, Bytes};
use squall_api::features::LEVEL_FIRST;

use self::ProposalError::Malformed;
use crate::codec;
use crate::command::Batch;

const VERSION_WITH_NAMES: u8 = 1;
const VERSION: u8 = 2;
const HAS_SESSION: u8 = 1;
const HAS_TRACE: u8 = 2;
const HAS_LEVEL: u8 = 4;
const IS_FULL: u8 = 8;
const HAS_MEMORY_LIMIT: u8 = 16;

/// The command that sets the skew of log time. It is not in the table, so no client can send it.
const SET_SKEW: &[u8] = b"\0skew";
/// Adding any relative time to this stays within `i64`.
const NOW_MS_MAX: u64 = 1 << 62;

/// A failure to decode a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum ProposalError {
    #[error("log entry format {found} is not known; this release reads format {VERSION}")]
    UnknownVersion { found: u8 },
    #[error("malformed log entry: {0}")]
    Malformed(&'static str),
}

/// The content of a log entry: commands that run together, in order. A caller that retries can keep
/// them in an `Arc`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal<Commands = Vec<Vec<Bytes>>> {
    /// The client id and the request number, from 1; `None` for a client that does not retry.
    pub session: Option<(u128, u64)>,
    /// The trace id, if the request is traced.
    pub trace: Option<NonZeroU64>,
    /// The cluster's new feature level, if it changes.
    pub level: Option<u32>,
    /// The leader's time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The leader's limit on the length that a string may grow to.
    pub value_bytes_max: u64,
    /// The commands with their arguments. They should have passed [`crate::command::validate`].
    pub commands: Commands,
}

impl Proposal {
    /// Creates an empty proposal, which advances log time and purges some expired keys.
    pub fn tick(now_ms: u64) -> Self {
        Self { now_ms, ..Self::default() }
    }

    /// Makes a proposal that sets by how many milliseconds log time is ahead of Unix time.
    pub fn set_skew(skew_ms: i64, now_ms: u64) -> Self {
        let command = vec![Bytes::from_static(SET_SKEW), Bytes::from(skew_ms.to_string())];
        Self { now_ms, commands: vec![command], ..Self::default() }
    }

    /// Creates a proposal that raises the cluster's feature level.
    pub fn raise(level: u32, now_ms: u64) -> Self {
        Self { level: Some(level), now_ms, ..Self::default() }
    }
}

impl<Commands: Borrow<Vec<Vec<Bytes>>>> Proposal<Commands> {
    /// Encodes an entry of format 1. The time is capped at 2^62.
    pub fn encode(&self) -> Bytes {
        let commands = self.commands.borrow();
        let arguments = commands.iter().flatten();
        let estimate =
            64 + 4 * commands.len() + arguments.map(|argument| argument.len() + 4).sum::<usize>();
        let mut out = self.encode_head(VERSION_WITH_NAMES, false, estimate);
        codec::put_varint(&mut out, commands.len() as u64);
        for arguments in commands {
            codec::put_varint(&mut out, arguments.len() as u64);
            arguments.iter().for_each(|argument| codec::put_bytes(&mut out, argument));
        }
        out.into()
    }
}

impl Proposal<&Batch> {
    /// Encodes an entry of format 2.
    pub fn encode_batch(&self, is_full: bool) -> Bytes {
        self.encode_limited(is_full, 0)
    }

    /// The same with the leader's `memory_bytes_max`; 0 for none.
    pub fn encode_limited(&self, is_full: bool, memory_bytes_max: u64) -> Bytes {
        let mut out = self.encode_head(VERSION, is_full, 64 + self.commands.bytes());
        if memory_bytes_max > 0 {
            out[1] |= HAS_MEMORY_LIMIT;
            codec::put_varint(&mut out, memory_bytes_max);
        }
        self.commands.encode(&mut out);
        out.into()
    }
}

/// A log entry of either format, ready to be applied.
pub struct Entry {
    pub proposal: Proposal<Batch>,
    pub is_full: bool,
    /// The leader's; 0 for none.
    pub memory_bytes_max: u64,
}

impl Entry {
    pub fn decode(entry: &Bytes) -> Result<Self, ProposalError> {
        if entry.first() != Some(&VERSION) {
            let proposal = Proposal::decode(entry)?.map(Batch::from);
            return Ok(Self { proposal, is_full: false, memory_bytes_max: 0 });
        }
        let mut rest = &entry[..];
        let head = Proposal::take_head(&mut rest)?;
        let memory_bytes_max = take_memory_limit(entry[1], &mut rest)?;
        let batch = Batch::decode(entry, rest).ok_or(Malformed("a malformed batch"))?;
        Ok(Self {
            proposal: head.map(|_| batch),
            is_full: entry[1] & IS_FULL != 0,
            memory_bytes_max,
        })
    }

    pub(super) fn skew_ms(&self) -> Option<i64> {
        match self.proposal.commands.calls.first()?.args.as_slice() {
            [name, skew_ms] if name == SET_SKEW => squall_resp::parse_integer(skew_ms),
            _ => None,
        }
    }

    /// Returns the database of an encoded entry, and its commands from their number on.
    pub(super) fn peek(entry: &[u8]) -> Option<(u8, &[u8])> {
        let mut rest = entry;
        Proposal::take_head(&mut rest).ok()?;
        take_memory_limit(entry[1], &mut rest).ok()?;
        Some((if entry[0] == VERSION { Batch::take_head(&mut rest)?.database } else { 0 }, rest))
    }
}

impl<Commands> Proposal<Commands> {
    pub fn map<Other>(self, convert: impl FnOnce(Commands) -> Other) -> Proposal<Other> {
        let Self { session, trace, level, now_ms, value_bytes_max, commands } = self;
        Proposal { session, trace, level, now_ms, value_bytes_max, commands: convert(commands) }
    }

    fn encode_head(&self, version: u8, is_full: bool, capacity: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(capacity);
        out.put_u8(version);
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.put_u8(
            flag(self.session.is_some(), HAS_SESSION)
                | flag(self.trace.is_some(), HAS_TRACE)
                | flag(self.level.is_some(), HAS_LEVEL)
                | flag(is_full, IS_FULL),
        );
        if let Some((client_id, seq)) = self.session {
            out.put_u128_le(client_id);
            codec::put_varint(&mut out, seq);
        }
        if let Some(trace) = self.trace {
            out.put_u64_le(trace.get());
        }
        if let Some(level) = self.level {
            codec::put_varint(&mut out, level.into());
        }
        codec::put_varint(&mut out, self.now_ms.min(NOW_MS_MAX));
        codec::put_varint(&mut out, self.value_bytes_max);
        out
    }
}

impl Proposal {
    /// Decodes a log entry. The arguments share its memory.
    ///
    /// # Errors
    /// [`ProposalError`] for anything that [`Proposal::encode`] does not produce.
    pub fn decode(entry: &Bytes) -> Result<Self, ProposalError> {
        if entry.first() == Some(&VERSION) {
            return Entry::decode(entry).map(|entry| entry.proposal.map(|batch| batch.flatten()));
        }
        let mut rest = &entry[..];
        let proposal = Self::take_head(&mut rest)?;
        // Counts are untrusted: memory grows only with the items that are present.
        let count = number(&mut rest)?;
        let mut commands = Vec::with_capacity(count.min(16) as usize);
        for _ in 0..count {
            let mut arguments = Vec::new();
            for _ in 0..number(&mut rest)? {
                let argument =
                    codec::take_slice(&mut rest).ok_or(Malformed("a truncated argument"))?;
                arguments.push(entry.slice_ref(argument));
            }
            commands.push(arguments);
        }
        if !rest.is_empty() {
            return Err(Malformed("bytes after the end"));
        }
        Ok(Self { commands, ..proposal })
    }

    /// Returns each command's first argument, usually a key. Stops at malformed bytes.
    pub fn keys(entry: &[u8]) -> impl Iterator<Item = &[u8]> {
        let (_, mut rest) = Entry::peek(entry).unwrap_or_default();
        (0..number(&mut rest).unwrap_or(0)).map_while(move |_| {
            let (mut key, mut first) = (None, 0);
            if entry[0] == VERSION {
                // The commands within a transaction are not searched.
                crate::command::Spec::numbered(codec::take_varint(&mut rest)?)
                    .filter(|spec| spec.name != "transaction")?;
                first = 1;
            }
            for argument in first..codec::take_varint(&mut rest)?.saturating_add(first) {
                let bytes = codec::take_slice(&mut rest)?;
                key = if argument == 1 { Some(bytes) } else { key };
            }
            Some(key.unwrap_or_default())
        })
    }

    /// Decodes the fields before the commands.
    fn take_head(rest: &mut impl Buf) -> Result<Self, ProposalError> {
        if rest.remaining() < 2 {
            return Err(Malformed("too short"));
        }
        let found = rest.get_u8();
        if found != VERSION && found != VERSION_WITH_NAMES {
            return Err(ProposalError::UnknownVersion { found });
        }
        let flags = rest.get_u8();
        let of_version = if found == VERSION { IS_FULL | HAS_MEMORY_LIMIT } else { 0 };
        let known = HAS_SESSION | HAS_TRACE | HAS_LEVEL | of_version;
        if flags & !known != 0 {
            return Err(Malformed("unknown flags"));
        }
        let too_short = |_| Malformed("too short");
        let mut session = None;
        if flags & HAS_SESSION != 0 {
            let client_id = rest.try_get_u128_le().map_err(too_short)?;
            let seq = number(rest)?;
            if seq == 0 {
                return Err(Malformed("a request numbered 0"));
            }
            session = Some((client_id, seq));
        }
        let mut trace = None;
        if flags & HAS_TRACE != 0 {
            trace = NonZeroU64::new(rest.try_get_u64_le().map_err(too_short)?);
            trace.ok_or(Malformed("a trace numbered 0"))?;
        }
        let mut level = None;
        if flags & HAS_LEVEL != 0 {
            let raised = u32::try_from(number(rest)?).ok().filter(|level| *level > LEVEL_FIRST);
            level = Some(raised.ok_or(Malformed("a level out of range"))?);
        }
        let now_ms = number(rest)?;
        if now_ms > NOW_MS_MAX {
            return Err(Malformed("a time out of range"));
        }
        let value_bytes_max = number(rest)?;
        Ok(Self { session, trace, level, now_ms, value_bytes_max, commands: Vec::new() })
    }
}

fn take_memory_limit(flags: u8, rest: &mut impl Buf) -> Result<u64, ProposalError> {
    if flags & HAS_MEMORY_LIMIT == 0 { Ok(0) } else { number(rest) }
}

fn number(rest: &mut impl Buf) -> Result<u64, ProposalError> {
    codec::take_varint(rest).ok_or(Malformed("a malformed number"))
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
            Proposal::decode(&Bytes::from_static(&[3, 0])),
            Err(ProposalError::UnknownVersion { found: 3 })
        );
    }
}
