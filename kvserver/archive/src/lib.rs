//! Continuous backups of a Squall cluster: snapshots and the log, in S3 or in a directory.
//!
//! The crate is a part of `kvctl backup`. It neither calls nodes nor runs commands:
//! `squall-client` implements its [`Source`], and `squall-kvserver` replays what it reads.
//!
//! | module | job |
//! |---|---|
//! | `archiver/` | The backup process. |
//! | `archive.rs` | Lists, reads and writes objects. |
//! | `catalog.rs` | Derives the periods that can be restored. |
//! | `lineage.rs` | Joins the periods of a cluster's partitions. |
//! | `name.rs`, `log_object.rs` | The formats of names and of the log. |
//! | `envelope/` | Compresses and encrypts an object. |
//! | `bucket/` | Stores objects. |

#![forbid(unsafe_code)]

mod archive;
mod archiver;
pub mod bucket;
mod catalog;
pub mod envelope;
mod error;
mod lineage;
mod log_object;
mod name;
mod text;
mod time;

pub use archive::Archive;
pub use archiver::{
    Archiver, LogPiece, LogRequest, Retention, Schedule, Snapshot, Source, Status, Stored,
};
pub use catalog::{Catalog, Period, Point, StoredSnapshot};
pub use error::ArchiveError;
pub use lineage::Lineage;
pub use log_object::{Fingerprint, LogObject, decode_records, fingerprint, record_head};
pub use name::{LogName, SnapshotName};
pub use time::Utc;
