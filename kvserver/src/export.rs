//! Converts a backup to an RDB file for `kvctl export`, and to single keys for
//! `kvctl backup bring-back`.

use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;
use squall_api::limits::SessionLimits;
use squall_client::kvctl::BackupContent;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions};
use squall_kvserver_core::store::export::{Content, ExportView};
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
    load(file, &mut |_| ())?
        .write_rdb(Content::Everything, newer, out)
        .map_err(|source| BackupError::Io { action: "convert", path: file.to_owned(), source })
}

/// Loads a backup into memory. `progress` receives the bytes loaded so far.
#[doc(hidden)]
pub fn open(
    file: &Path,
    progress: &mut dyn FnMut(u64),
) -> Result<Box<dyn BackupContent>, BackupError> {
    Ok(Box::new(Loaded(load(file, progress)?)))
}

fn load(file: &Path, progress: &mut dyn FnMut(u64)) -> Result<ExportView, BackupError> {
    let info = backup::verify(file)?;
    let options = MachineOptions { hash_key: info.cluster_id, sessions: SessionLimits::DEFAULT };
    let mut input = Counted { input: SnapshotReader::open(file)?, bytes: 0, progress };
    let state = KvStateMachine::read_snapshot(options, &mut input)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    Ok(state.export_view())
}

/// Reports how much is read.
struct Counted<'a, R> {
    input: R,
    bytes: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes += count as u64;
        (self.progress)(self.bytes);
        Ok(count)
    }
}

struct Loaded(ExportView);

impl BackupContent for Loaded {
    fn keys(&self) -> Box<dyn Iterator<Item = (u64, &[u8])> + '_> {
        Box::new(self.0.keys())
    }

    fn store_bytes(&self, database: u64, key: &[u8], now_ms: u64) -> Option<u64> {
        self.0.bytes_at(database, key, now_ms)
    }

    fn dump(&self, database: u64, key: &[u8], now_ms: u64) -> Option<(Vec<u8>, Option<u64>)> {
        self.0.dump_at(database, key, now_ms)
    }

    fn function_dump(&self) -> Bytes {
        self.0.function_dump()
    }
}
