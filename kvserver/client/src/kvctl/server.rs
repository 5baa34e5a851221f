//! What `kvctl` needs of the server's crate: the command table, and the store for backups and
//! imports.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Error, Result};
use bytes::Bytes;
use squall_api::partitions::{GroupId, LogEnd, LogNeeds, Partition};
use squall_rdb::Format;

use super::replayer::Replayer;
use crate::admin_client::BackupProgress;
use crate::config::ConfigFile;
use crate::limits::Limits;
use crate::{AdminClient, ClusterConfig, Reply};

/// The file in a backup's directory that says what the backup lacks.
#[doc(hidden)]
pub const INCOMPLETE_NAME: &str = "incomplete.txt";

/// The functions of `squall-kvserver` that `kvctl` calls.
pub trait Server {
    /// Returns a command's name and kind, or the error reply for a wrong name or arity.
    fn find_command(&self, command: &[Bytes]) -> Result<(&'static str, CommandKind), Reply>;
    /// Returns the names of all commands.
    fn command_names(&self) -> Vec<&'static str>;
    /// Splits an inline command into words; `None` if its quotes are unbalanced.
    fn split_inline(&self, line: &[u8]) -> Option<Vec<Bytes>> {
        squall_resp::split_inline(line)
    }
    /// Saves a verified backup to `file`, which becomes a directory if the store has partitions.
    fn save(
        &self,
        admin: &mut AdminClient,
        node: Option<u64>,
        file: &Path,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<Backup>;
    /// As [`Self::save`], but a partition without a quorum does not make it fail. The backup then
    /// has a file `incomplete.txt`, with a line for each.
    #[doc(hidden)]
    fn save_available(
        &self,
        admin: &mut AdminClient,
        node: Option<u64>,
        file: &Path,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<Backup> {
        self.save(admin, node, file, progress)
    }
    /// Makes the state with which a partition without a quorum starts again, in a file below `dir`.
    /// Returns `None` if it is to come from a replica, and none responds.
    #[doc(hidden)]
    fn rebuild_state(
        &self,
        _: &mut AdminClient,
        _: Partition,
        _: RebuildSource,
        _dir: &Path,
    ) -> Result<Option<RebuildState>> {
        anyhow::bail!("this program has no store to recover a partition in")
    }
    /// Returns the first entry that each log must drop, so that no transaction is torn. What the
    /// logs need of the `complete` groups counts as present.
    #[doc(hidden)]
    fn retreats(
        &self,
        logs: &BTreeMap<GroupId, (LogEnd, LogNeeds)>,
        _complete: BTreeSet<GroupId>,
    ) -> Result<BTreeMap<GroupId, u64>> {
        let are_independent = logs.values().all(|(_, own)| own.needs.is_empty());
        anyhow::ensure!(are_independent, "this program has no store to compare logs with");
        Ok(BTreeMap::new())
    }
    /// Verifies a backup.
    fn verify(&self, file: &Path) -> Result<Backup>;
    /// Describes the partitions of a backup. A single file has none.
    #[doc(hidden)]
    fn partitions(&self, _backup: &Path) -> Result<Vec<(Partition, Backup)>> {
        Ok(Vec::new())
    }
    /// Fails for a destination that [`Self::restore`] would refuse.
    #[doc(hidden)]
    fn check_destination(&self, _ids: &[u64], _dir: &Path) -> Result<()> {
        Ok(())
    }
    /// Creates the data of the nodes `ids` below `dir` from a backup.
    fn restore(&self, file: &Path, new: &ClusterConfig, ids: &[u64], dir: &Path) -> Result<Backup>;
    /// As [`Self::restore`], with all that the new cluster's file says about its nodes.
    #[doc(hidden)]
    fn restore_as(&self, file: &Path, new: &ConfigFile, ids: &[u64], dir: &Path) -> Result<Backup> {
        self.restore(file, &new.without_standby(), ids, dir)
    }
    /// Returns whether `error` reports a damaged backup.
    fn is_damage(&self, error: &Error) -> bool;
    /// Converts a backup to RDB, in `newer` if fields expire. Returns format and number of keys.
    fn export(&self, backup: &Path, newer: Format, out: &mut dyn Write) -> Result<(Format, u64)>;
    /// As [`Self::export`], and finds what only some servers load.
    #[doc(hidden)]
    fn convert(&self, backup: &Path, newer: Format, out: &mut dyn Write) -> Result<Exported> {
        let (format, keys) = self.export(backup, newer, out)?;
        let (valkey_libraries, disputed_streams, documents, filters) = Default::default();
        Ok(Exported { format, keys, valkey_libraries, disputed_streams, documents, filters })
    }
    /// Returns an empty store at a feature level, whose time stays at a Unix time.
    fn scratch_store(&self, _level: u32, _: Limits, _now_ms: u64) -> Result<Box<dyn ScratchStore>> {
        anyhow::bail!("this program has no store to verify an import in")
    }
    /// Returns what runs the log of an archive.
    #[doc(hidden)]
    fn replayer(&self) -> Result<&'static dyn Replayer> {
        anyhow::bail!("this program has no store to replay an archive in")
    }
    /// Verifies a backup and loads its keys. `progress` receives the bytes read so far.
    fn open_backup(
        &self,
        _file: &Path,
        _progress: &mut dyn FnMut(u64),
    ) -> Result<Box<dyn BackupContent>> {
        anyhow::bail!("this program has no store to load a backup into")
    }
}

/// What an RDB file has.
#[derive(Debug)]
#[doc(hidden)]
pub struct Exported {
    pub format: Format,
    pub keys: u64,
    /// The names of the libraries that Redis does not load.
    pub valkey_libraries: Vec<Vec<u8>>,
    /// The keys of the streams that the latest servers cannot read.
    pub disputed_streams: Vec<Vec<u8>>,
    /// How many of the keys are JSON documents, and how many Bloom filters.
    pub documents: u64,
    pub filters: u64,
}

/// Where the state of a recovered partition comes from.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum RebuildSource<'a> {
    /// The replica with the best log among those that respond.
    Replica,
    /// A snapshot file of the partition.
    File(&'a Path),
    Empty,
}

/// The state with which a partition is to start again.
#[derive(Debug)]
#[doc(hidden)]
pub struct RebuildState {
    pub file: PathBuf,
    /// The entry after which its log begins.
    pub index: u64,
    /// The node whose replica it is.
    pub node: Option<u64>,
    pub keys: u64,
    /// As a Unix time.
    pub last_write_ms: Option<u64>,
}

/// The keys and functions of a backup. Times are Unix times, and a key that has expired at `now_ms`
/// gives `None`.
pub trait BackupContent {
    /// Returns the database and the name of each key, in the order of the databases.
    fn keys(&self) -> Box<dyn Iterator<Item = (u64, &[u8])> + '_>;
    /// Returns the memory of a key that counts towards the limits of a cluster.
    fn store_bytes(&self, database: u64, key: &[u8], now_ms: u64) -> Option<u64>;
    /// Returns a key's reply to `DUMP`, and its expiry.
    fn dump(&self, database: u64, key: &[u8], now_ms: u64) -> Option<(Vec<u8>, Option<u64>)>;
    /// As [`Self::dump`], for content that stays on disk.
    ///
    /// # Errors
    /// The value can no longer be read.
    fn try_dump(
        &self,
        database: u64,
        key: &[u8],
        now_ms: u64,
    ) -> io::Result<Option<(Vec<u8>, Option<u64>)>> {
        Ok(self.dump(database, key, now_ms))
    }
    /// Returns the reply to `FUNCTION DUMP`.
    fn function_dump(&self) -> Bytes;
}

/// A store in this process, which no node shares.
pub trait ScratchStore {
    /// Runs a command in a database, and returns the text of an error reply.
    fn execute(&mut self, database: u64, command: &[Bytes]) -> Result<(), String>;
    /// Returns the memory that counts towards the limits of a cluster.
    fn bytes(&self) -> u64;
    /// Releases the expiries that are held back, and writes keys and functions as an RDB file.
    fn export(&mut self, out: &mut dyn Write) -> io::Result<()>;
}

/// Whether a command reads the store, writes it, or concerns only a Redis connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names suffice")]
pub enum CommandKind {
    Read,
    Write,
    Connection,
}

/// What `kvctl` prints about a backup.
#[derive(Debug)]
#[allow(missing_docs, reason = "as in `squall_kvserver::backup::BackupInfo`")]
pub struct Backup {
    pub cluster_id: u128,
    pub node_id: u64,
    pub index: u64,
    pub term: u64,
    pub bytes: u64,
    pub keys: u64,
    pub revision: u64,
    pub log_time_ms: u64,
}
