//! Converts a backup to an RDB file, for `kvctl export`.

use std::io::Write;
use std::path::Path;

use squall_api::limits::SessionLimits;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions};
use squall_kvserver_core::store::export::Content;
use squall_raft::snapshot::SnapshotReader;
use squall_rdb::Format;

use crate::backup::{self, BackupError};

/// Writes the keys and functions of a backup, which it loads into memory. The format is that of
/// Redis 7.0, or `newer` if a hash field expires. Returns the format and the number of keys.
///
/// # Errors
/// [`BackupError`] if the backup is unreadable or damaged, or if `out` fails.
///
/// # Blocking
/// For disk I/O.
///
/// # Examples
///
/// ```no_run
/// use squall_kvserver::export::write_rdb;
///
/// let mut rdb = Vec::new();
/// write_rdb("monday.snap".as_ref(), squall_rdb::Format::Redis74, &mut rdb)?;
/// # Ok::<(), squall_kvserver::backup::BackupError>(())
/// ```
pub fn write_rdb(
    file: &Path,
    newer: Format,
    out: &mut dyn Write,
) -> Result<(Format, u64), BackupError> {
    let info = backup::verify(file)?;
    let options = MachineOptions { hash_key: info.cluster_id, sessions: SessionLimits::DEFAULT };
    let state = KvStateMachine::read_snapshot(options, &mut SnapshotReader::open(file)?)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    state
        .export_view()
        .write_rdb(Content::Everything, newer, out)
        .map_err(|source| BackupError::Io { action: "convert", path: file.to_owned(), source })
}
