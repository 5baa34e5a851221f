//! The content of a log object, inside its envelope. Numbers are little-endian.
//!
//! ```text
//! magic        "SQUALLOG"
//! version      u32    1
//! cluster id   u128   this and the next three repeat the name, which reveals a renamed object;
//!                     a partition has the id XOR its number
//! after        u64
//! last         u64
//! until        u64
//! skew         i64    log time minus Unix time when the entries were read, in milliseconds
//! fingerprint  u64    of entry `last`; 0 if it is unknown
//! disks        u64    8 times: the members' incarnations then; 0 for an unused place
//! records             one for each entry:
//!   kind       u8     1: a command; 2: a new leader's first entry; 3: members
//!   term       u64
//!   length     u64
//!   data              as in a node's log
//! ```
//!
//! Nodes send the records in this form, so the archiver does not decode them.

use std::num::NonZeroU64;

use bytes::{Buf, BufMut, Bytes};
use squall_raft_core::types::{Entry, EntryKind, Index};

use crate::ArchiveError;
use crate::name::LogName;

const MAGIC: [u8; 8] = *b"SQUALLOG";
const VERSION: u32 = 1;
pub(crate) const HEADER_BYTES: usize = 132;
const DISKS_MAX: usize = 8;
const RECORD_HEAD_BYTES: usize = 17;
/// The start of a command has its session and its time.
const FINGERPRINT_BYTES: usize = 256;

/// Identifies an entry among those of clusters that have had the same id.
pub type Fingerprint = NonZeroU64;

/// Computes an entry's fingerprint. Archives store it, so it never changes.
pub fn fingerprint(entry: &Entry) -> Fingerprint {
    let start = &entry.data[..entry.data.len().min(FINGERPRINT_BYTES)];
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&record_head(entry)), start);
    NonZeroU64::MIN.saturating_add(checksum.into())
}

/// Returns the bytes of an entry's record that precede its data.
pub fn record_head(entry: &Entry) -> [u8; RECORD_HEAD_BYTES] {
    let mut head = [0; RECORD_HEAD_BYTES];
    let mut out = &mut head[..];
    out.put_u8(match entry.kind {
        EntryKind::Command => 1,
        EntryKind::Noop => 2,
        EntryKind::Members => 3,
    });
    out.put_u64_le(entry.term);
    out.put_u64_le(entry.data.len() as u64);
    head
}

fn take_record(rest: &mut Bytes, index: Index) -> Option<Entry> {
    let kind = match rest.try_get_u8().ok()? {
        1 => EntryKind::Command,
        2 => EntryKind::Noop,
        3 => EntryKind::Members,
        _ => return None,
    };
    let term = rest.try_get_u64_le().ok()?;
    let length = usize::try_from(rest.try_get_u64_le().ok()?).ok()?;
    (length <= rest.len()).then(|| Entry { index, term, kind, data: rest.split_to(length) })
}

/// Decodes the records that a node has sent of the entries after `after`.
///
/// Returns `None` if they are malformed.
pub fn decode_records(after: Index, mut records: Bytes) -> Option<Vec<Entry>> {
    let next = |index| (!records.is_empty()).then(|| take_record(&mut records, index));
    (after + 1..).map_while(next).collect()
}

/// The fields before the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub name: LogName,
    pub skew_ms: i64,
    pub fingerprint: Option<Fingerprint>,
    pub disks: Disks,
}

/// The incarnations of some members. A cluster that was created again has none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Disks([Option<NonZeroU64>; DISKS_MAX]);

impl Disks {
    pub fn of(incarnations: &[u64]) -> Self {
        Self(std::array::from_fn(|at| incarnations.get(at).copied().and_then(NonZeroU64::new)))
    }

    /// False if either side knows no disk.
    pub fn are_all_gone(&self, incarnations: &[u64]) -> bool {
        let mut known = self.0.iter().flatten().peekable();
        known.peek().is_some()
            && !incarnations.is_empty()
            && known.all(|disk| !incarnations.contains(&disk.get()))
    }
}

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Self::fixed_part(&self.name);
        out.put_i64_le(self.skew_ms);
        for number in [self.fingerprint].into_iter().chain(self.disks.0) {
            out.put_u64_le(number.map_or(0, NonZeroU64::get));
        }
        debug_assert_eq!(out.len(), HEADER_BYTES);
        out
    }

    fn fixed_part(name: &LogName) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u32_le(VERSION);
        out.put_u128_le(name.cluster_id ^ u128::from(u8::from(name.group)));
        for number in [name.after, name.last, name.until_ms] {
            out.put_u64_le(number);
        }
        out
    }

    pub fn decode(name: LogName, content: &[u8]) -> Result<Self, ArchiveError> {
        let Some(mut rest) = content.get(..HEADER_BYTES).and_then(|all| all.strip_prefix(&MAGIC))
        else {
            return Err(ArchiveError::damaged(name, "it does not start as a log object does"));
        };
        let version = rest.get_u32_le();
        if version != VERSION {
            return Err(ArchiveError::NewerFormat { object: name.to_string(), version });
        }
        let Some(mut rest) = content.strip_prefix(&Self::fixed_part(&name)[..]) else {
            return Err(ArchiveError::damaged(name, "it has the content of another object"));
        };
        let skew_ms = rest.get_i64_le();
        let fingerprint = NonZeroU64::new(rest.get_u64_le());
        let disks = Disks(std::array::from_fn(|_| NonZeroU64::new(rest.get_u64_le())));
        Ok(Self { name, skew_ms, fingerprint, disks })
    }
}

/// A log object that was read whole, and verified.
#[non_exhaustive]
pub struct LogObject {
    /// Log time minus Unix time at about the last entry, in milliseconds.
    pub skew_ms: i64,
    /// All entries that the object's name lists.
    pub entries: Vec<Entry>,
}

impl LogObject {
    pub(crate) fn decode(name: LogName, mut content: Bytes) -> Result<Self, ArchiveError> {
        let Header { skew_ms, .. } = Header::decode(name, &content)?;
        content.advance(HEADER_BYTES);
        let entries = (name.after + 1..=name.last).map(|index| take_record(&mut content, index));
        match entries.collect() {
            Some(entries) if content.is_empty() => Ok(Self { skew_ms, entries }),
            _ => Err(ArchiveError::damaged(name, "it does not have the entries of its name")),
        }
    }
}

#[cfg(test)]
mod tests {
    use squall_api::partitions::GroupId;

    use super::*;

    const NAME: LogName = LogName {
        cluster_id: 1,
        group: GroupId::ROOT,
        after: 4,
        last: 6,
        until_ms: 9,
        is_first: false,
    };

    #[test]
    fn object_round_trips_and_no_cut_addition_or_other_name_passes() {
        let entries = [
            Entry { index: 5, term: 2, kind: EntryKind::Noop, data: Bytes::new() },
            Entry { index: 6, term: 2, kind: EntryKind::Command, data: "abc".into() },
        ];
        let header = Header {
            name: NAME,
            skew_ms: -3,
            fingerprint: Some(fingerprint(&entries[1])),
            disks: Disks::of(&[7, 8]),
        };
        let mut content = header.encode();
        for entry in &entries {
            content.extend(record_head(entry));
            content.extend(&entry.data);
        }
        let decode = |name, content: &[u8]| LogObject::decode(name, content.to_vec().into());
        assert_eq!(Header::decode(NAME, &content).unwrap(), header);
        assert_eq!(decode(NAME, &content).unwrap().entries, entries);

        for length in 0..content.len() {
            assert!(decode(NAME, &content[..length]).is_err(), "cut at {length}");
        }
        assert!(decode(NAME, &[&content[..], b"\0"].concat()).is_err());
        assert!(decode(LogName { after: 6, last: 8, ..NAME }, &content).is_err());
        assert!(decode(LogName { group: GroupId::new(1).unwrap(), ..NAME }, &content).is_err());
        content[MAGIC.len()] = 2;
        assert!(matches!(decode(NAME, &content), Err(ArchiveError::NewerFormat { .. })));
    }
}
