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
//! Format 7 adds `put_backs.rs` after these. From feature level 7 on, the type 7 stands for the
//! number with which the value begins.

mod restore;
mod write;

use alloc::sync::Arc;
use alloc::vec::Vec;

use squall_api::features::{REMOVED_VERSIONS, TYPES};
use squall_script::Catalog;

pub(crate) use self::write::SnapshotOutput;
use super::ids::Ids;
use super::put_backs::PutBacks;
use super::record::ColdFile;
use super::removed::RemovedVersions;
use super::users::{FindCommands, Users};
use super::{ColdRule, ColdSource, DATABASES, Settings, SnapshotError, Store};
use crate::codec::{self, Varint};
use crate::host::io::BufRead;

/// The lowest bits of a stored version, which hold the record's type.
const TYPE_BITS: u32 = 3;
/// The protocol's limit for a bulk string.
const KEY_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// Makes a store that is read from a snapshot leave its values there.
pub(crate) struct ColdLoad {
    pub rule: ColdRule,
    pub source: Arc<dyn ColdSource>,
    /// Where the store's part begins in `source`.
    pub offset: u64,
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

    /// Reads what [`StoreView::write`](super::StoreView::write) has written at a feature level.
    pub(crate) fn read(
        hash_key: u128,
        level: u32,
        find_commands: FindCommands,
        cold: Option<ColdLoad>,
        input: &mut impl BufRead,
    ) -> Result<Self, SnapshotError> {
        // No later level changes the encoding of records.
        let mut store = Self::at_level(hash_key, level.min(TYPES));
        store.read_records(cold, input)?;
        // The trailer then replaces what the migrations have started, such as a generation of ids.
        store.raise_level(level);
        if level >= REMOVED_VERSIONS {
            store.read_trailer(find_commands, input)?;
        }
        Ok(store)
    }

    fn read_records(
        &mut self,
        cold: Option<ColdLoad>,
        input: &mut impl BufRead,
    ) -> Result<(), SnapshotError> {
        let mut offset = cold.as_ref().map_or(0, |cold| cold.offset);
        let file = cold.map(|cold| {
            self.enable_tier(cold.rule);
            ColdFile::new(cold.source, self.seed())
        });
        // A number has only one encoding.
        let read_number = |input: &mut _, offset: &mut u64| {
            codec::read_varint(input).inspect(|number| *offset += Varint::new(*number).len() as u64)
        };
        self.revision = read_number(input, &mut offset)?;
        let total = read_number(input, &mut offset)?;
        let format = restore::Format::of(self, file.as_ref());
        for index in 0..self.snapshot_databases() {
            let count = if self.has_types() { read_number(input, &mut offset)? } else { total };
            restore::read(&mut self.databases[index], format, count, &mut offset, input)?;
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
        // Its values may not fit, and each snapshot passes them through that encoding anyway.
        if self.has_tier() {
            return Ok(());
        }
        let mut bytes = Vec::new();
        self.view().write(&mut bytes)?;
        let copy = Self::read(self.hash_key(), self.level, find_commands, None, &mut &bytes[..])?;
        // The copy has packed strings, which a store of the other layout cannot take.
        if self.string_layout == copy.string_layout {
            self.databases = copy.databases;
            self.settings = copy.settings;
            self.scripts = copy.scripts;
        }
        Ok(())
    }
}
