//! Converts a backup to an RDB file, for `kvctl export`.

use std::io::{self, Write};
use std::path::Path;

use squall_api::limits::SessionLimits;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions};
use squall_kvserver_core::store::Store;
use squall_raft::snapshot::SnapshotReader;
use squall_rdb::{Format, Payload, Writer};
use squall_resp::Frame;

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
    write_store(state.store(), info.content.log_time_ms, newer, out)
        .map_err(|source| BackupError::Io { action: "convert", path: file.to_owned(), source })
}

pub(crate) fn write_store(
    store: &Store,
    now_ms: u64,
    newer: Format,
    out: &mut dyn Write,
) -> io::Result<(Format, u64)> {
    let records = || {
        store.used_databases().iter().zip(0..).flat_map(|(database, index)| {
            let records = database.records_from(0);
            records.filter_map(move |record| Some((index, database.get(record.key(), now_ms)?)))
        })
    };
    let needs_newer = records().any(|(_, record)| record.field_expiry_ms().is_some());
    let format = if needs_newer { newer } else { Format::Redis70 };
    let mut writer = Writer::new(out, format)?;
    let mut keys = 0;
    if let Frame::Bulk(bytes) = store.scripts().query(&["FUNCTION".into(), "DUMP".into()]) {
        let sources = Payload::new(&bytes, u64::MAX).and_then(|payload| payload.functions());
        for source in sources.map_err(io::Error::other)? {
            writer.write_function(&source)?;
        }
    }
    for (index, record) in records() {
        let expiry_ms = record.expires_at_ms().map(|at_ms| store.to_unix_ms(at_ms));
        let value = store.dump(record, now_ms).map_err(|_| io::ErrorKind::InvalidData)?;
        writer.write_key(index, record.key(), expiry_ms, value)?;
        keys += 1;
    }
    writer.finish()?;
    Ok((format, keys))
}
