//! Makes a new cluster from the directory of a stopped node. `kvserver recover` calls it.
//!
//! The node's snapshot and log become a backup, and [`crate::backup`] restores that. So the result
//! is a restored cluster in every respect, and the old nodes cannot join it. This file never writes
//! to the old directory, which may be the only copy.
//!
//! The whole log is applied, as it would be if the node had won an election: a follower learns of
//! a commit only after the client does.
//!
//! With partitions, `group.rs` rebuilds each group up to the end of its own log. Parents come
//! first, because a child without a snapshot gets its state from the seal.

mod group;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::num::NonZeroU32;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

use squall_api::partitions::{GroupId, Partition, PartitionMap, Scope};
use squall_kvserver_core::state_machine::ProposalError;
use squall_raft::RaftError;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_raft::wal::Identity;

pub use self::group::RecoveredGroup;
use self::group::StoppedGroup;
use crate::backup::{self, BackupError};
use crate::config::{ClusterConfig, data_dir};
use crate::features::LEVEL;
use crate::node::files::{self, Marker};

/// The backup that a recovery leaves in the new data directory, for the nodes on other hosts. It
/// is a directory if the store has partitions.
pub const BACKUP_NAME: &str = "recovered.snap";

/// Why a recovery failed. The old directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{} has no log; name a node's own directory, such as node-1", .0.display())]
    NotANode(PathBuf),
    #[error("that directory has only group {0}; name the node's own, such as node-1")]
    OnlyAGroup(GroupId),
    #[error("the node of {} is running; stop it first", .0.display())]
    Running(PathBuf),
    #[error("the data in {} differ from those of the majority; use another node", .0.display())]
    Diverged(PathBuf),
    #[error(
        "{0}; use another node, or give a file in its snapshots/ to `kvctl snapshot restore`, \
         which loses the writes after that snapshot"
    )]
    Unreadable(RaftError),
    #[error("group {group}: {source}; use another node or a backup")]
    UnreadableGroup { group: GroupId, source: RaftError },
    #[error("the node has not received the state of every partition; use another node or a backup")]
    NoPartition,
    #[error("the node has no log of group {0}; --dry-run names its groups")]
    NoSuchGroup(GroupId),
    #[error("the node has no intact snapshot that its log continues; use another node or a backup")]
    NoState,
    #[error("entry {0} is already part of the node's snapshots; use another node or a backup")]
    Compacted(Place),
    #[error("the log ends with entry {last}, so there is no entry {place} to leave out")]
    NoSuchEntry { place: Place, last: Index },
    #[error("there is no {place} to leave out: the requests of that entry end with {count}")]
    NoSuchRequest { place: Place, count: usize },
    #[error("entry {place}: {source}; use the release that wrote it, or leave it out")]
    Malformed { place: Place, source: ProposalError },
    #[error("the data have feature level {0}, and this release has {LEVEL}; use a newer one")]
    NewerLevel(u32),
    #[error(
        "the new cluster needs an id of its own, so that it rejects the old nodes; put \
         cluster_id={0:032x} into the configuration file of every new node"
    )]
    NeedsId(u128),
    #[error("{} is never overwritten; move it, or use another --data-dir", .0.display())]
    Occupied(PathBuf),
    #[error("cannot draw a cluster id: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// An entry of the log, written `7`, or one of the requests that share it, written `7.2`. The
/// group of a partition precedes them: `3:7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub group: GroupId,
    pub index: Index,
    pub request: Option<NonZeroU32>,
}

impl Place {
    fn entry(self) -> Self {
        Self { request: None, ..self }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if !self.group.is_root() {
            write!(f, "{}:", self.group)?;
        }
        write!(f, "{}", self.index)?;
        self.request.map_or(Ok(()), |request| write!(f, ".{request}"))
    }
}

impl FromStr for Place {
    type Err = Box<dyn std::error::Error>;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (group, text) = text.split_once(':').unwrap_or(("0", text));
        let group = group.parse::<u8>()?.try_into()?;
        Ok(match text.split_once('.') {
            Some((index, nth)) => {
                Self { group, index: index.parse()?, request: Some(nth.parse()?) }
            }
            None => Self { group, index: text.parse()?, request: None },
        })
    }
}

/// The entries that a recovery leaves out.
#[derive(Default)]
pub struct Omissions {
    /// These entries, and later attempts of their requests.
    pub skip: BTreeSet<Place>,
    /// These entries, and all after them in their groups.
    pub from: BTreeSet<Place>,
}

impl Omissions {
    fn places(&self) -> impl Iterator<Item = Place> {
        self.skip.iter().chain(&self.from).copied()
    }
}

/// Where a recovery creates nodes.
pub struct Target<'a> {
    pub config: &'a ClusterConfig,
    pub nodes: &'a [NodeId],
    pub data: &'a Path,
}

impl Target<'_> {
    /// Lists the directories that [`Recovered::install`] writes.
    pub fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        self.nodes.iter().map(|id| data_dir(self.data, *id)).chain([self.work_dir()])
    }

    fn work_dir(&self) -> PathBuf {
        self.data.join(format!("recover-{}.tmp", std::process::id()))
    }
}

/// A stopped node.
pub struct Survivor {
    root: StoppedGroup,
    partitions: BTreeMap<GroupId, StoppedGroup>,
}

/// Receives the place and a description of a request.
pub type Announce<'a> = &'a mut dyn FnMut(Place, &str);

/// The rebuilt state.
pub struct Recovered {
    identity: Identity,
    /// The root comes first. Invariant: they have each key exactly once; a parent has none.
    pub groups: Vec<RecoveredGroup>,
}

impl Survivor {
    /// Reads the logs in a node's directory, and keeps the node from starting.
    pub fn open(dir: &Path) -> Result<Self, RecoverError> {
        if !dir.join("wal").try_exists().unwrap_or(true) {
            return Err(RecoverError::NotANode(dir.to_owned()));
        }
        let root = StoppedGroup::open(dir, GroupId::ROOT)?;
        let retired = files::retired_groups(dir).map_err(at("list", dir.to_owned()))?;
        let mut partitions = BTreeMap::new();
        for Marker { partition, .. } in Marker::list(dir).map_err(at("list", dir.to_owned()))? {
            if !retired.contains(&partition.group) {
                partitions.insert(partition.group, StoppedGroup::open(dir, partition.group)?);
            }
        }
        Ok(Self { root, partitions })
    }

    pub fn identity(&self) -> Identity {
        self.root.identity()
    }

    /// Returns the last entry of each group. The node with the highest term, then index, has the
    /// most writes.
    pub fn ends(&self) -> impl Iterator<Item = (GroupId, SnapshotMeta)> {
        let groups = [(&GroupId::ROOT, &self.root)].into_iter().chain(&self.partitions);
        groups.filter_map(|(group, stopped)| Some((*group, stopped.end()?)))
    }

    /// Fails if [`Recovered::install`] would. A replay can take minutes, so call this first.
    pub fn check(&self, target: &Target) -> Result<(), RecoverError> {
        let settings = &target.config.settings;
        // Nodes replace a derived id by that of any old node that responds.
        if settings.cluster_id_is_derived || settings.cluster_id == cluster_id(self.identity()) {
            let mut proposal = [0; 16];
            getrandom::fill(&mut proposal).map_err(RecoverError::Random)?;
            return Err(RecoverError::NeedsId(u128::from_be_bytes(proposal)));
        }
        let is_used = |path: &PathBuf| {
            path.is_file() || path.read_dir().is_ok_and(|mut entries| entries.next().is_some())
        };
        let dirs = target.nodes.iter().map(|id| data_dir(target.data, *id));
        let used = dirs.chain([target.data.join(BACKUP_NAME)]).find(is_used);
        used.map_or(Ok(()), |path| Err(RecoverError::Occupied(path)))
    }

    /// Rebuilds the state. Calls `announce` before each entry runs, since it may end the process.
    /// Scripts need a stack of twice [`squall_script::STACK_BYTES_MIN`].
    pub fn replay(
        &self,
        omissions: &Omissions,
        mut announce: Option<Announce>,
    ) -> Result<Recovered, RecoverError> {
        let has_log = |group: GroupId| group.is_root() || self.partitions.contains_key(&group);
        if let Some(place) = omissions.places().find(|place| !has_log(place.group)) {
            return Err(RecoverError::NoSuchGroup(place.group));
        }
        let identity = self.identity();
        let mut root = self.root.replay(cluster_id(identity), None, omissions, &mut announce)?;
        if !root.partition().group.is_root() {
            return Err(RecoverError::OnlyAGroup(root.partition().group));
        }
        if root.partition().scope == Scope::EVERYTHING {
            return Ok(Recovered { identity, groups: vec![root] });
        }
        let by_group = |child: RecoveredGroup| (child.partition().group, child);
        let mut inherited = BTreeMap::from_iter(root.take_children().into_iter().map(by_group));
        let mut groups = vec![root];
        let mut failure = None;
        for (group, stopped) in &self.partitions {
            let state = inherited.remove(group);
            match stopped.replay(cluster_id(identity), state, omissions, &mut announce) {
                Ok(mut state) => {
                    inherited.extend(state.take_children().into_iter().map(by_group));
                    groups.push(state);
                }
                // Its parent or its children may have its keys.
                Err(RecoverError::NoState) => {}
                Err(RecoverError::Backup(error)) if error.is_damage() => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        // The node has stopped before it created their files.
        groups.extend(inherited.into_values());
        remove_overlaps(&mut groups);
        let serving = groups.iter().map(RecoveredGroup::partition).filter(has_keys);
        match PartitionMap::of_parts(&Vec::from_iter(serving)) {
            Some(_) => Ok(Recovered { identity, groups }),
            None => Err(failure.map_or(RecoverError::NoPartition, RecoverError::from)),
        }
    }
}

fn has_keys(partition: &Partition) -> bool {
    partition.scope != Scope::NOTHING
}

/// Chooses between a parent that has not reached its seal, and descendants that their leaders have
/// sent snapshots. These are newer, but may not have all keys, or have what is to be left out.
fn remove_overlaps(groups: &mut Vec<RecoveredGroup>) {
    let size = |scope: Scope| {
        let (first, last) = scope.slots();
        scope.databases().count() * u32::from(last - first + 1)
    };
    groups.sort_by_key(|state| state.partition().group);
    for at in (0..groups.len()).rev() {
        let scope = groups[at].partition().scope;
        let later = groups.split_off(at + 1).into_iter();
        let (descendants, others): (Vec<_>, Vec<_>) = later.partition(|state| {
            has_keys(&state.partition()) && scope.includes(state.partition().scope)
        });
        let covered: u32 = descendants.iter().map(|state| size(state.partition().scope)).sum();
        if covered > 0 && covered == size(scope) && !groups[at].has_omissions() {
            groups.pop();
            groups.extend(descendants);
        }
        groups.extend(others);
    }
    groups.sort_by_key(|state| state.partition().group);
}

impl Recovered {
    /// Creates the nodes' directories and [`BACKUP_NAME`]. Call [`Survivor::check`] first.
    pub fn install(self, target: &Target) -> Result<(), RecoverError> {
        let Target { config, nodes, data } = *target;
        let work = target.work_dir();
        let installed = self.write_backup(config, &work).and_then(|file| {
            backup::restore(&file, config, nodes, data)?;
            let path = data.join(BACKUP_NAME);
            let kept = fs::rename(&file, &path).and_then(|()| File::open(data)?.sync_all());
            kept.map_err(at("create", path))
        });
        let _ = fs::remove_dir_all(work);
        Ok(installed?)
    }

    /// Consumes the state, so that it is not in memory twice during the restore.
    fn write_backup(self, config: &ClusterConfig, work: &Path) -> Result<PathBuf, BackupError> {
        let members = Membership::bootstrap(config.initial_members());
        let backup = work.join("backup");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&backup);
        created.map_err(at("create", backup.clone()))?;
        for state in self.groups {
            let partition @ Partition { group, scope, .. } = state.partition();
            if !has_keys(&partition) && !group.is_root() {
                continue;
            }
            let dir = files::group_dir(&work.join("groups"), group);
            let owner = files::identity(cluster_id(self.identity), group, self.identity.node_id);
            let snapshots = SnapshotStore::open(&dir, owner, SnapshotOptions::default())?;
            let mut out = snapshots.create(state.last, &members)?;
            let written = state.machine.view().write_snapshot(&mut out);
            written.map_err(at("write a snapshot in", dir))?;
            let file = out.finish()?;
            if scope == Scope::EVERYTHING {
                return Ok(file);
            }
            fs::rename(&file, files::part_path(&backup, group)).map_err(at("move", file))?;
        }
        File::open(&backup).and_then(|dir| dir.sync_all()).map_err(at("sync", backup.clone()))?;
        Ok(backup)
    }
}

fn at(action: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::Io { action, path, source }
}

fn cluster_id(identity: Identity) -> u128 {
    u128::from_be_bytes(identity.cluster_id)
}
