//! What the backup process reports to the nodes about its archive.
//!
//! The nodes have no access to the archive, so all that they show of it comes from these reports.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The state of one archive, as the process that writes it knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchiveReport {
    /// The archive's URL, without secrets. It identifies the archive, and appears in metrics.
    pub location: String,
    /// How often the process uploads the log, and so how often a report is due.
    pub log_every: Duration,
    /// The cluster's time up to which the archive can restore. It advances in an idle cluster too.
    /// `None` before the first snapshot is complete, or while the process cannot read the archive;
    /// the nodes then keep the time that they have.
    pub newest_unix_ms: Option<u64>,
    /// Why the process makes no progress now. The nodes shorten a long text.
    pub failure: Option<String>,
}

impl ArchiveReport {
    /// Creates the report of an archive that has no snapshot yet, and no failure.
    #[must_use]
    pub fn new(location: String, log_every: Duration) -> Self {
        Self { location, log_every, newest_unix_ms: None, failure: None }
    }
}

/// The request of the RPC `KV_ARCHIVE`. The response lists the locations that the node has
/// forgotten.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveRequest {
    Report(ArchiveReport),
    /// Forgets one location, or all.
    Forget(Option<String>),
}
