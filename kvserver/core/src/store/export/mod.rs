//! The keys and functions of one moment, in the forms that Redis takes. `SYNC` and `EXPORT` use it.
//!
//! A view shares its memory with the store. So does the next one, and a comparison of pointers
//! finds what has changed between them: whatever caused it, and without a log of the changes.
//! Nothing here runs in the applier or changes the store.
//!
//! | file | job |
//! |---|---|
//! | `file.rs` | Writes a view as an RDB file. |
//! | `caveats.rs` | Finds what only some servers load. |
//! | `keys.rs` | Finds the keys in which two views differ; writes commands or checks for them. |
//! | `values.rs`, `lists.rs`, `streams.rs` | The commands that turn one value into another. |
//! | `payloads.rs` | Offers single keys as `DUMP` does. |
//! | `join.rs` | Makes one view of those of all partitions. |
//! | `commands.rs` | Forms those commands. |

mod caveats;
mod commands;
mod file;
mod join;
mod keys;
mod lists;
mod payloads;
mod streams;
mod values;

use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::partitions::Partition;
use squall_resp::Frame;
use squall_script::Catalog;

#[doc(hidden)]
pub use self::caveats::Caveats;
pub use self::commands::Output;
pub use self::file::Content;
use super::database::{BEFORE_EXPIRIES_MS, DatabaseView};
use super::rdb::Dumper;
use super::{Database, Record, Store};
use crate::host::{io, offload_if};

/// Encoding a value of this size takes too long for a fiber.
const LONG_VALUE_BYTES: u64 = 64 << 10;

/// The keys and functions of one moment; see [`Store::export_view`].
#[derive(Clone, Debug)]
pub struct ExportView {
    /// All of them. They include the expired records that await a purge.
    databases: Vec<DatabaseView>,
    scripts: Catalog,
    dumper: Dumper,
    /// The groups whose keys it has, each with its revision.
    revisions: Vec<(Partition, u64)>,
    /// The version of `scripts` and `dumper`.
    shared_version: u64,
    /// In log time.
    now_ms: u64,
}

impl Store {
    /// Returns a view for another task, at a log time. Copies one pointer per bucket.
    pub fn export_view(&self, now_ms: u64) -> ExportView {
        ExportView {
            databases: self.databases.iter().map(Database::view).collect(),
            scripts: self.scripts.clone(),
            dumper: self.dumper(),
            revisions: alloc::vec![(self.placement.partition, self.revision)],
            shared_version: self.placement.shared_version,
            now_ms,
        }
    }
}

impl ExportView {
    /// Returns the revision of the last change; with partitions, the sum of theirs.
    pub fn revision(&self) -> u64 {
        self.revisions.iter().fold(0, |sum, (_, revision)| sum.saturating_add(*revision))
    }

    /// Returns the groups whose keys it has, each with its revision.
    #[doc(hidden)]
    pub fn revisions(&self) -> &[(Partition, u64)] {
        &self.revisions
    }

    /// Counts the records of each database, expired ones included.
    pub fn lens(&self) -> impl Iterator<Item = usize> {
        self.databases.iter().map(|database| database.len)
    }

    /// Returns the reply of `FUNCTION DUMP`.
    pub fn function_dump(&self) -> Bytes {
        match self.scripts.query(&["FUNCTION".into(), "DUMP".into()]) {
            Frame::Bulk(payload) => payload,
            _ => Bytes::new(),
        }
    }

    /// Returns the reply of `DUMP`, with the fields that await a purge.
    fn payload(&self, record: &Record) -> io::Result<Vec<u8>> {
        let dumper = self.dumper;
        offload_if(record.bytes() >= LONG_VALUE_BYTES, || {
            let value = dumper.dump(record, BEFORE_EXPIRIES_MS);
            Ok(value.map_err(|_| io::ErrorKind::InvalidData)?.take_payload())
        })
    }
}

impl Drop for ExportView {
    fn drop(&mut self) {
        // It may be the last owner of all records.
        let databases = core::mem::take(&mut self.databases);
        offload_if(true, || drop(databases));
    }
}
