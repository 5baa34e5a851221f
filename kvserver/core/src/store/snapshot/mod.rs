//! The store's part of a snapshot: its revision, the number of records, then each record as
//!
//! ```text
//! version  varint   the revision of the last change to it
//! expiry   varint   log time in milliseconds plus one; 0 for none
//! key      varint length, bytes
//! value    varint length, bytes
//! ```
//!
//! in the store's order. The reader accepts any order, so a snapshot can seed a cluster with
//! another hash key. The state machine adds the version, the sessions and the checksum.
//!
//! From format 4 on a trailer follows the records: the skew of log time (i64, little-endian) and
//! the versions of removed keys (`removed.rs`).
//!
//! In format 5 the total is followed by 16 databases, each the number of its records and these.
//! A version has the number of the type in three more, lowest bits, and the value of a collection
//! is its encoding (`types/`). The trailer has the removed versions of each database with the
//! revision of its last swap, then the settings, and the scripts after their length.
//!
//! Format 6 adds, after the settings, the users (`users/`) after their length, and `ids.rs`.
//! Format 7 adds `put_backs.rs` after these.

mod restore;

use alloc::vec::Vec;

use squall_api::features::{REMOVED_VERSIONS, TYPES};
use squall_script::Catalog;

use super::ids::Ids;
use super::put_backs::PutBacks;
use super::removed::RemovedVersions;
use super::users::{FindCommands, Users};
use super::{DATABASES, Record, Settings, SnapshotError, Store, StoreView};
use crate::codec::{self, Varint};
use crate::host::io::{self, BufRead, Write};

/// The lowest bits of a stored version, which hold the record's type.
const TYPE_BITS: u32 = 3;
/// The protocol's limit for a bulk string.
const KEY_BYTES_MAX: u64 = 512 * 1024 * 1024;

impl StoreView {
    pub(crate) fn write(self, out: &mut impl Write) -> io::Result<()> {
        let has_types = self.level >= TYPES;
        let mut buffer = Vec::with_capacity(64);
        codec::put_varint(&mut buffer, self.revision);
        codec::put_varint(&mut buffer, self.len() as u64);
        out.write_all(&buffer)?;
        for database in self.databases {
            if has_types {
                out.write_all(&Varint::new(database.len as u64))?;
            }
            // Each is dropped when it is written: freeing all at the end would take a while.
            for bucket in database.buckets {
                for record in bucket.prefetched() {
                    write_record(record, has_types, &mut buffer, out)?;
                }
            }
        }
        out.write_all(&self.trailer)?;
        if has_types {
            buffer.clear();
            self.scripts.encode(&mut buffer);
            out.write_all(&Varint::new(buffer.len() as u64))?;
            out.write_all(&buffer)?;
        }
        Ok(())
    }
}

/// `header` saves an allocation; its content does not matter.
fn write_record(
    record: &Record,
    has_types: bool,
    header: &mut Vec<u8>,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut version = record.version();
    if has_types {
        version = version << TYPE_BITS | record.value_type() as u64;
    }
    // A collection is encoded twice, first for its length, so that it needs no buffer.
    let mut value_bytes = 0;
    record.encode_value(&mut |bytes| value_bytes += bytes.len());

    header.clear();
    codec::put_varint(header, version);
    codec::put_optional(header, record.expires_at_ms());
    codec::put_bytes(header, record.key());
    codec::put_varint(header, value_bytes as u64);
    let mut result = out.write_all(header);
    record.encode_value(&mut |bytes| {
        if result.is_ok() {
            result = out.write_all(bytes);
        }
    });
    result
}

impl Store {
    /// Returns how many databases a snapshot has.
    pub(super) fn snapshot_databases(&self) -> usize {
        if self.has_types() { DATABASES } else { 1 }
    }

    /// Encodes the trailer up to the scripts; empty before the feature level that has it.
    pub(super) fn encode_trailer(&self) -> Vec<u8> {
        if self.level < REMOVED_VERSIONS {
            return Vec::new();
        }
        let mut trailer = self.skew_ms.to_le_bytes().to_vec();
        for database in &self.databases[..self.snapshot_databases()] {
            let removed = database.removed.as_ref().expect("the migration has started them");
            removed.encode(&mut trailer);
            if self.has_types() {
                codec::put_varint(&mut trailer, removed.swap_revision);
            }
        }
        if self.has_types() {
            self.settings.encode(self.level, &mut trailer);
        }
        if self.has_users() {
            codec::put_bytes(&mut trailer, &self.users.encode());
            self.ids.encode(&mut trailer);
        }
        if self.has_safeguards() {
            self.put_backs.encode(&mut trailer);
        }
        trailer
    }

    /// Reads what [`StoreView::write`] has written at a feature level.
    pub(crate) fn read(
        hash_key: u128,
        level: u32,
        find_commands: FindCommands,
        input: &mut impl BufRead,
    ) -> Result<Self, SnapshotError> {
        // No later level changes the encoding of records.
        let mut store = Self::at_level(hash_key, level.min(TYPES));
        store.read_records(input)?;
        // The trailer then replaces what the migrations have started, such as a generation of ids.
        store.raise_level(level);
        if level >= REMOVED_VERSIONS {
            store.read_trailer(find_commands, input)?;
        }
        Ok(store)
    }

    fn read_records(&mut self, input: &mut impl BufRead) -> Result<(), SnapshotError> {
        self.revision = codec::read_varint(input)?;
        let total = codec::read_varint(input)?;
        let format = restore::Format::of(self);
        for index in 0..self.snapshot_databases() {
            let count = if self.has_types() { codec::read_varint(input)? } else { total };
            restore::read(&mut self.databases[index], format, count, input)?;
            if count > 0 {
                self.used = index + 1;
            }
        }
        // The next snapshot needs room for a type beside each version.
        let revision_fits = self.revision.leading_zeros() > TYPE_BITS;
        if self.stored_len() as u64 != total || !revision_fits {
            return Err(SnapshotError::Damaged(
                "the number of records or the revision is out of range",
            ));
        }
        Ok(())
    }

    fn read_trailer(
        &mut self,
        find_commands: FindCommands,
        input: &mut impl BufRead,
    ) -> Result<(), SnapshotError> {
        self.skew_ms = i64::from_le_bytes(codec::read_array(input)?);
        for index in 0..self.snapshot_databases() {
            let mut removed = RemovedVersions::read(input)?;
            if self.has_types() {
                removed.swap_revision = codec::read_varint(input)?;
            }
            self.databases[index].removed = Some(removed);
        }
        if !self.has_types() {
            return Ok(());
        }
        self.settings = Settings::read(input)?;
        if self.has_users() {
            self.users = Users::decode(&codec::read_bytes(input, u64::MAX)?, find_commands)
                .ok_or(SnapshotError::Damaged("the users cannot be understood"))?;
            self.ids = Ids::read(input)?;
            self.update_accounts();
        }
        if self.has_safeguards() {
            self.put_backs = PutBacks::read(input)?;
        }
        self.scripts = Catalog::decode(&codec::read_bytes(input, u64::MAX)?)
            .ok_or(SnapshotError::Damaged("the scripts cannot be understood"))?;
        Ok(())
    }

    /// Writes the store to memory and reads it back, which must change nothing.
    pub(crate) fn reload(&mut self, find_commands: FindCommands) -> Result<(), SnapshotError> {
        let mut bytes = Vec::new();
        self.view().write(&mut bytes)?;
        let copy = Self::read(self.hash_key(), self.level, find_commands, &mut &bytes[..])?;
        // The copy has packed strings, which a store of the other layout cannot take.
        if self.string_layout == copy.string_layout {
            self.databases = copy.databases;
            self.settings = copy.settings;
            self.scripts = copy.scripts;
        }
        Ok(())
    }
}
