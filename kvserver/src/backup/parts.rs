//! Reads the files of a backup, and checks that they belong together and have all keys.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fs, iter};

use squall_api::limits::SessionLimits;
use squall_api::partitions::{DATABASES, GroupId, Partition, PartitionMap, SLOTS};
use squall_kvserver_core::cross::Participant;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions, SnapshotSummary};
use squall_kvserver_core::store::{Placement, SnapshotError};
use squall_raft::core::types::SnapshotMeta;
use squall_raft::snapshot::SnapshotReader;

use super::{BackupError, BackupInfo, at};
use crate::cold_load;
use crate::cut::{self, End, Trail};
use crate::node::files::part_path;

/// Why intact files are no backup.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Inconsistent(String);

fn inconsistent(path: &Path, problem: String) -> BackupError {
    at("use", path)(io::Error::new(io::ErrorKind::InvalidData, Inconsistent(problem)))
}

/// Whether `file` is a tar file, as the console sends for a store with partitions.
fn is_tar(file: &Path) -> bool {
    const MAGIC_OFFSET: u64 = 257;
    let mut magic = [0; 5];
    let read = fs::File::open(file).and_then(|file| file.read_exact_at(&mut magic, MAGIC_OFFSET));
    read.is_ok() && magic == *b"ustar"
}

/// One file.
pub(crate) struct Part {
    pub file: PathBuf,
    pub info: BackupInfo,
    pub placement: Placement,
    participant: Participant,
}

impl Part {
    /// Reads the beginning of a file, and returns the reader for the rest.
    fn open(file: &Path) -> Result<(Self, SnapshotReader), BackupError> {
        let bytes = fs::metadata(file).map_err(at("inspect", file))?.len();
        let mut reader = SnapshotReader::open(file)?;
        let writer = reader.writer();
        let SnapshotMeta { index, term } = reader.meta();
        let (content, placement, participant) = SnapshotSummary::read_of_partition(&mut reader)
            .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
        let group = u128::from(u8::from(placement.partition.group));
        let cluster_id = u128::from_be_bytes(writer.cluster_id) ^ group;
        let info = BackupInfo { cluster_id, node_id: writer.node_id, index, term, bytes, content };
        Ok((Self { file: file.to_owned(), info, placement, participant }, reader))
    }

    /// Reads a whole file, and verifies its checksums.
    pub fn verified(file: &Path) -> Result<Self, BackupError> {
        let (part, reader) = Self::open(file)?;
        reader.finish()?;
        Ok(part)
    }

    /// Loads the keys, in the order of `hash_key`. `progress` receives the size of each read.
    pub fn load(
        &self,
        hash_key: u128,
        progress: &mut dyn FnMut(u64),
    ) -> Result<KvStateMachine, BackupError> {
        let options = MachineOptions { hash_key, sessions: SessionLimits::DEFAULT };
        let input = SnapshotReader::open(&self.file)?;
        cold_load::load(options, input.state_file(), &mut Counted { input, progress })
            .map_err(|source| BackupError::Content { file: self.file.clone(), source })
    }
}

/// Reports how much is read.
struct Counted<'a> {
    input: SnapshotReader,
    progress: &'a mut dyn FnMut(u64),
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        (self.progress)(count as u64);
        Ok(count)
    }
}

/// A backup. Invariant: its files have each key exactly once.
pub(crate) struct Parts {
    /// It has all keys, unless there are partitions.
    pub root: Part,
    /// By group.
    pub partitions: Vec<Part>,
    /// The map of a restored cluster; see [`PartitionMap::of_parts`]. The root's own may be of
    /// another moment than the partitions.
    pub map: PartitionMap,
}

type Reading = fn(&Path) -> Result<Part, BackupError>;

impl Parts {
    /// Reads a file or a directory, and verifies all checksums.
    pub fn verified(backup: &Path) -> Result<Self, BackupError> {
        Self::read(backup, Part::verified)
    }

    /// Reads only the beginning of each file.
    pub fn unverified(backup: &Path) -> Result<Self, BackupError> {
        Self::read(backup, |file| Ok(Part::open(file)?.0))
    }

    fn read(backup: &Path, read: Reading) -> Result<Self, BackupError> {
        if backup.is_dir() {
            return Self::read_directory(backup, read);
        }
        let root = read(backup).map_err(|error| match is_tar(backup) {
            true => at("use", backup)(io::Error::other(
                "it is a tar file; unpack it with `tar -xf`, and name the directory that it holds",
            )),
            false => error,
        })?;
        if !root.placement.has_everything() {
            let Partition { group, scope, .. } = root.placement.partition;
            return Err(at("use", backup)(io::Error::other(format!(
                "it is only group {group} of a store with partitions, and has {scope}; name the \
                 directory with the files of all groups"
            ))));
        }
        Ok(Self { root, partitions: Vec::new(), map: PartitionMap::default() })
    }

    fn read_directory(dir: &Path, read: Reading) -> Result<Self, BackupError> {
        let mut all = Vec::new();
        for group in (0..).map_while(GroupId::new) {
            let file = part_path(dir, group);
            if !file.try_exists().map_err(at("inspect", &file))? {
                continue;
            }
            let part = read(&file)?;
            let found = part.placement.partition.group;
            if found != group {
                return Err(inconsistent(&file, format!("it is the file of group {found}")));
            }
            all.push(part);
        }
        if all.is_empty() {
            let problem = "it is a directory without files such as group-0.snap, and so no backup";
            return Err(at("use", dir)(io::Error::other(problem)));
        }
        let (root, partitions) = (all.remove(0), all);
        if !root.placement.partition.group.is_root() {
            return Err(inconsistent(dir, "group-0.snap is missing".into()));
        }
        if let Some(part) =
            partitions.iter().find(|part| part.info.cluster_id != root.info.cluster_id)
        {
            return Err(inconsistent(&part.file, "it is of another cluster than group 0".into()));
        }
        let mut parts = Self { root, partitions, map: PartitionMap::default() };
        parts.check_keys().map_err(|problem| inconsistent(dir, problem))?;
        if !parts.partitions.is_empty() {
            let all = Vec::from_iter(parts.partitions.iter().map(|part| part.placement.partition));
            let problem = || inconsistent(dir, "no series of splits gives its partitions".into());
            parts.map = PartitionMap::of_parts(&all).ok_or_else(problem)?;
        }
        Ok(parts)
    }

    /// Describes the first slot that is not in exactly one file.
    fn check_keys(&self) -> Result<(), String> {
        let groups = || self.all().map(|part| part.placement.partition);
        // The holders of a slot differ from those of the one before only at these.
        let bounds = groups().map(|partition| partition.scope.slots());
        let mut slots = Vec::from_iter(bounds.flat_map(|(first, last)| [first, last + 1]));
        slots.sort_unstable();
        for database in 0..DATABASES {
            for &slot in slots.iter().filter(|slot| **slot < SLOTS) {
                let holders = groups().filter(|partition| partition.scope.has(database, slot));
                let problem = match Vec::from_iter(holders.map(|holder| holder.group))[..] {
                    [_] => continue,
                    [] => "a file is missing: none has".into(),
                    [first, second, ..] => format!("groups {first} and {second} both have"),
                };
                return Err(format!("{problem} slot {slot} of database {database}"));
            }
        }
        Ok(())
    }

    /// As [`Part::load`], and ends the transactions that were in progress.
    pub fn load(
        &self,
        part: &Part,
        hash_key: u128,
        progress: &mut dyn FnMut(u64),
    ) -> Result<KvStateMachine, BackupError> {
        let mut machine = part.load(hash_key, progress)?;
        let settled = machine.settle(self.all().flat_map(|home| home.participant.outboxes()));
        let source = SnapshotError::Damaged("a transaction cannot be understood");
        settled.map(|()| machine).ok_or(BackupError::Content { file: part.file.clone(), source })
    }

    /// Describes where the backup may have only a part of a transaction.
    pub fn tear(&self) -> Option<String> {
        let end_of = |Part { info, placement, participant, .. }: &Part| End {
            placement: placement.clone(),
            last: SnapshotMeta { index: info.index, term: info.term },
            trail: Trail::starting_at(info.index, participant),
        };
        cut::describe_tear(&cut::retreats(Vec::from_iter(self.all().map(end_of)).iter()))
    }

    /// Returns the root, and then the partitions.
    pub fn all(&self) -> impl Iterator<Item = &Part> {
        iter::once(&self.root).chain(&self.partitions)
    }

    pub fn info(&self) -> BackupInfo {
        let mut sum = self.root.info;
        if !self.partitions.is_empty() {
            sum.content.revision = 0;
        }
        for BackupInfo { bytes, content, .. } in self.partitions.iter().map(|part| part.info) {
            sum.bytes += bytes;
            sum.content = SnapshotSummary {
                log_time_ms: sum.content.log_time_ms.max(content.log_time_ms),
                revision: sum.content.revision.saturating_add(content.revision),
                keys: sum.content.keys.saturating_add(content.keys),
            };
        }
        sum
    }
}
