//! Converts a backup to an RDB file for `kvctl export`, and to single keys for
//! `kvctl restore`.

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use squall_client::kvctl::{BackupContent, Exported};
use squall_kvserver_core::store::export::{Caveats, Content, ExportView};
use squall_rdb::Format;

use crate::backup::{BackupError, Part, Parts};

/// Writes the keys and functions of a backup, whose values it reads one by one. The format is that
/// of Redis 7.0, or `newer` if a hash field expires. Returns the format and the number of keys.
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
    convert(file, newer, out).map(|exported| (exported.format, exported.keys))
}

/// As [`write_rdb`], and finds what only some servers load.
#[doc(hidden)]
pub fn convert(file: &Path, newer: Format, out: &mut dyn Write) -> Result<Exported, BackupError> {
    let view = load(file, &mut |_| ())?;
    let failed = |source| BackupError::Io { action: "convert", path: file.to_owned(), source };
    let (format, keys) = view.write_rdb(Content::Everything, newer, out).map_err(failed)?;
    let Caveats { valkey_libraries, disputed_streams, documents, filters } =
        view.caveats().map_err(failed)?;
    Ok(Exported { format, keys, valkey_libraries, disputed_streams, documents, filters })
}

/// Loads the keys of a backup. `progress` receives the bytes loaded so far.
#[doc(hidden)]
pub fn open(
    file: &Path,
    progress: &mut dyn FnMut(u64),
) -> Result<Box<dyn BackupContent>, BackupError> {
    Ok(Box::new(Loaded(load(file, progress)?)))
}

fn load(file: &Path, progress: &mut dyn FnMut(u64)) -> Result<ExportView, BackupError> {
    let parts = Parts::verified(file)?;
    let mut loaded_bytes = 0;
    let mut view_of = |part: &Part| {
        let state = parts.load(part, part.info.cluster_id, &mut |bytes| {
            loaded_bytes += bytes;
            progress(loaded_bytes);
        });
        state.map(|state| state.export_view())
    };
    let root = view_of(&parts.root)?;
    parts.partitions.iter().try_fold(root, |view, part| Ok(view.join(view_of(part)?)))
}

/// A reply of `DUMP`, and an expiry.
type Dumped = (Vec<u8>, Option<u64>);

struct Loaded(ExportView);

impl BackupContent for Loaded {
    fn keys(&self) -> Box<dyn Iterator<Item = (u64, &[u8])> + '_> {
        Box::new(self.0.keys())
    }

    fn store_bytes(&self, database: u64, key: &[u8], now_ms: u64) -> Option<u64> {
        self.0.bytes_at(database, key, now_ms)
    }

    fn dump(&self, database: u64, key: &[u8], now_ms: u64) -> Option<Dumped> {
        self.try_dump(database, key, now_ms).inspect_err(|error| log::error!("{error}")).ok()?
    }

    fn try_dump(&self, database: u64, key: &[u8], now_ms: u64) -> io::Result<Option<Dumped>> {
        Ok(self.0.dump_at(database, key, now_ms)?)
    }

    fn function_dump(&self) -> Bytes {
        self.0.function_dump()
    }
}
