//! The store's part of a snapshot: its revision, the number of records, then each record as
//!
//! ```text
//! version  varint   the revision of the last change to it
//! expiry   varint   milliseconds since the Unix epoch plus one; 0 for none
//! key      varint length, bytes
//! value    varint length, bytes
//! ```
//!
//! in the store's order. The reader accepts any order, so a snapshot can seed a cluster with
//! another hash key. [`crate::state_machine`] adds the version, the sessions and the checksum.
//!
//! From format 4 on a trailer follows the records: the skew of log time (i64, little-endian) and
//! the versions of removed keys (`removed.rs`).
//!
//! In format 5 the total is followed by 16 databases, each the number of its records and these.
//! A version has the number of the type in three more, lowest bits, and the value of a collection
//! is its encoding (`types/`). The trailer has the removed versions of each database with the
//! revision of its last swap, then the settings, and the scripts after their length.
//!
//! Format 6 adds, after the settings, the users (`acl/`) after their length, and `ids.rs`.
//! Format 7 adds `returns.rs` after these.

use alloc::vec::Vec;

use squall_script::Catalog;

use super::hash::HASH_BITS;
use super::ids::Ids;
use super::returns::Returns;
use super::{Record, RemovedVersions, Settings, Store, StoreView, restore};
use crate::acl::Users;
use crate::codec;
use crate::host::io::{self, BufRead, Write};

pub(super) const TYPE_BITS: u32 = 3;
/// The longest key: the protocol's limit for a bulk string.
pub(super) const BYTES_MAX: u64 = 512 * 1024 * 1024;

/// A failure to read a snapshot. Except for `Io`, the bytes are damaged or of an unknown format.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum SnapshotError {
    #[error("reading the snapshot: {0}")]
    Io(#[from] io::Error),
    #[error("not a snapshot of a Squall store")]
    NotASnapshot,
    #[error("snapshot format {found} is not known; this release reads format {known}")]
    UnknownVersion { found: u32, known: u32 },
    #[error("damaged snapshot: {0}")]
    Damaged(&'static str),
    #[error("damaged snapshot: its checksum is {computed:#010x}, and {stored:#010x} was stored")]
    ChecksumMismatch { computed: u32, stored: u32 },
}

impl StoreView {
    pub(crate) fn write_records(self, out: &mut impl Write) -> io::Result<()> {
        let (mut header, has_types) = (Vec::with_capacity(64), self.scripts.is_some());
        codec::put_varint(&mut header, self.revision);
        codec::put_varint(&mut header, self.len() as u64);
        out.write_all(&header)?;
        for (len, buckets) in self.databases {
            if has_types {
                out.write_all(&codec::Varint::new(len as u64))?;
            }
            // Each is dropped when it is written: freeing all at the end would take a while.
            for bucket in buckets {
                bucket
                    .records_from(0, HASH_BITS)
                    .try_for_each(|record| write_record(record, has_types, &mut header, out))?;
            }
        }
        out.write_all(&self.trailer)?;
        let Some(scripts) = self.scripts else { return Ok(()) };
        header.clear();
        scripts.encode(&mut header);
        out.write_all(&codec::Varint::new(header.len() as u64))?;
        out.write_all(&header)
    }
}

fn write_record(
    record: &Record,
    has_types: bool,
    header: &mut Vec<u8>,
    out: &mut impl Write,
) -> io::Result<()> {
    let (version, mut length) = (record.version(), 0);
    header.clear();
    let tagged = version << TYPE_BITS | record.value_type() as u64;
    codec::put_varint(header, if has_types { tagged } else { version });
    codec::put_varint(header, codec::optional(record.expires_at_ms()));
    codec::put_bytes(header, record.key());
    record.encode_value(&mut |bytes| length += bytes.len());
    codec::put_varint(header, length as u64);
    let mut result = out.write_all(header);
    record.encode_value(&mut |bytes| {
        if result.is_ok() {
            result = out.write_all(bytes);
        }
    });
    result
}

impl Store {
    /// Encodes the trailer up to the scripts; empty before the feature level that has it.
    pub(super) fn encode_trailer(&self) -> Vec<u8> {
        let mut trailer = self.skew_ms.to_le_bytes().to_vec();
        for database in &self.databases[..self.stored_databases()] {
            let Some(removed) = &database.removed else { return Vec::new() };
            removed.encode(&mut trailer);
            if self.has_types() {
                codec::put_varint(&mut trailer, removed.arrival);
            }
        }
        if self.has_types() {
            self.settings.encode(self.has_users, &mut trailer);
        }
        if self.has_users {
            codec::put_bytes(&mut trailer, &self.users.encode());
            self.ids.encode(&mut trailer);
        }
        if self.has_safeguards {
            self.returns.encode(&mut trailer);
        }
        trailer
    }

    pub(crate) fn read_trailer(&mut self, input: &mut impl BufRead) -> Result<(), SnapshotError> {
        if self.has_safeguards {
            self.count_names();
        }
        self.skew_ms = i64::from_le_bytes(codec::read_array(input)?);
        for index in 0..self.stored_databases() {
            let mut removed = RemovedVersions::read(input)?;
            if self.has_types() {
                removed.arrival = codec::read_varint(input)?;
            }
            self.databases[index].removed = Some(removed);
        }
        if self.has_types() {
            self.settings = Settings::read(input)?;
            if self.has_users {
                let users = Users::decode(&codec::read_bytes(input, u64::MAX)?);
                self.users =
                    users.ok_or(SnapshotError::Damaged("the users cannot be understood"))?;
                self.ids = Ids::read(input)?;
                self.update_accounts();
            }
            if self.has_safeguards {
                self.returns = Returns::read(input)?;
            }
            let scripts = Catalog::decode(&codec::read_bytes(input, u64::MAX)?);
            self.scripts =
                scripts.ok_or(SnapshotError::Damaged("the scripts cannot be understood"))?;
        }
        Ok(())
    }

    /// Writes the store to memory and reads it back, which must change nothing.
    pub(crate) fn reload(&mut self) -> Result<(), SnapshotError> {
        let mut bytes = Vec::new();
        self.view().write_records(&mut bytes)?;
        let input = &mut &bytes[..];
        let mut copy =
            Self::read_records(self.databases[0].order.hash_key, self.has_types(), input)?;
        (copy.has_users, copy.has_safeguards) = (self.has_users, self.has_safeguards);
        copy.read_trailer(input)?;
        if self.packs {
            (self.databases, self.settings, self.scripts) =
                (copy.databases, copy.settings, copy.scripts);
        }
        Ok(())
    }

    /// Reads records into a new store.
    pub(crate) fn read_records(
        hash_key: u128,
        has_types: bool,
        input: &mut impl BufRead,
    ) -> Result<Self, SnapshotError> {
        let mut store = Self::packed(hash_key, has_types);
        store.revision = codec::read_varint(input)?;
        let total = codec::read_varint(input)?;
        for index in 0..store.stored_databases() {
            let count = if has_types { codec::read_varint(input)? } else { total };
            restore::read(&mut store.databases[index], store.revision, count, input)?;
            store.used = if count > 0 { index + 1 } else { store.used };
        }
        if store.stored_len() as u64 != total || store.revision.leading_zeros() <= TYPE_BITS {
            return Err(SnapshotError::Damaged(
                "the number of records or the revision is out of range",
            ));
        }
        Ok(store)
    }
}
