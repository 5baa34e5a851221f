//! Makes a new cluster from the directories of stopped nodes. `kvserver recover` calls it.
//!
//! A node's snapshot and log become a backup, and [`crate::backup`] restores that. So the result
//! is a restored cluster in every respect, and the old nodes cannot join it. This file never writes
//! to an old directory, which may be the only copy.
//!
//! The whole log is applied, as it would be if the node had won an election: a follower learns of
//! a commit only after the client does.
//!
//! With partitions, `group.rs` rebuilds each group up to the end of the best log that a survivor
//! has. Parents come first, because a child without a snapshot gets its state from the seal. Each
//! state goes to disk before the next is loaded. `coverage.rs` checks that they have all keys.
//! If those ends would tear a transaction, the replay runs again with earlier ones.

mod coverage;
mod group;
mod transactions;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::num::NonZeroU32;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

use squall_api::partitions::{GroupId, Scope};
use squall_kvserver_core::state_machine::ProposalError;
use squall_raft::RaftError;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_raft::wal::Identity;

pub use self::group::RecoveredGroup;
use self::group::{Replayed, StoppedGroup};
use self::transactions::Implied;
use crate::backup::{self, BackupError};
use crate::config::{ConfigFile, data_dir};
use crate::cut;
use crate::features::LEVEL;
use crate::node::files::{self, Marker};

/// The backup that a recovery leaves in the new data directory, for the nodes on other hosts. It
/// is a directory if the store has partitions.
pub const BACKUP_NAME: &str = "recovered.snap";

/// Why a recovery failed. The old directories are unchanged.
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
        "{0}; use another node, or give a file in its snapshots/ to `kvctl restore`, \
         which loses the writes after that snapshot"
    )]
    Unreadable(RaftError),
    #[error("group {group}: {source}; use another node or a backup")]
    UnreadableGroup { group: GroupId, source: RaftError },
    #[error("{} is of another cluster than the first directory", .0.display())]
    OtherCluster(PathBuf),
    #[error(
        "a recovery needs the state of every partition, and no directory has:\n{0}\nadd the \
         directories of other nodes, or use a backup. If the root group still has a quorum, start \
         the nodes, and see `kvctl partition recover --help`"
    )]
    NoPartition(String),
    #[error("the node has no log of group {0}; --dry-run names its groups")]
    NoSuchGroup(GroupId),
    #[error("the node has no intact snapshot that its log continues; use another node or a backup")]
    NoState,
    #[error("entry {0} is already part of the node's snapshots; use another node or a backup")]
    Compacted(Place),
    #[error(
        "the snapshots of partition {0} have parts of transactions that other partitions lack; add \
         the directories of other nodes, use a backup, or accept those parts with --uneven"
    )]
    Torn(GroupId),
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
    /// No log stops early to keep transactions whole.
    pub is_uneven: bool,
}

impl Omissions {
    fn places(&self) -> impl Iterator<Item = Place> {
        self.skip.iter().chain(&self.from).copied()
    }
}

/// Where a recovery creates nodes.
pub struct Target<'a> {
    pub file: &'a ConfigFile,
    pub nodes: &'a [NodeId],
    pub data: &'a Path,
}

impl Target<'_> {
    /// Lists the directories that [`Survivors::replay`] and [`Recovered::install`] write.
    pub fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        self.nodes.iter().map(|id| data_dir(self.data, *id)).chain([self.work_dir()])
    }

    fn work_dir(&self) -> PathBuf {
        self.data.join(format!("recover-{}.tmp", std::process::id()))
    }
}

/// The directory in which a recovery prepares its backup. Dropping it removes it.
struct WorkDir(PathBuf);

impl Drop for WorkDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The stopped nodes of one cluster.
pub struct Survivors {
    /// The identity of the first directory.
    identity: Identity,
    /// Invariant: it has the root, and each group's logs descend by the term and index of their
    /// ends. The first then has every committed entry that another has.
    logs: BTreeMap<GroupId, Vec<StoppedGroup>>,
    /// Why the files of partitions are left out, which is allowed with several directories.
    pub unusable: Vec<RecoverError>,
}

/// Receives the place and a description of a request.
pub type Announce<'a> = &'a mut dyn FnMut(Place, &str);

/// The rebuilt state.
pub struct Recovered {
    /// The root comes first. Invariant: they have each key exactly once; a parent has none.
    pub groups: Vec<RecoveredGroup>,
    /// Describes the torn transactions of an uneven recovery.
    pub tear: Option<String>,
    /// It has their files; `None` after a dry run.
    work: Option<WorkDir>,
}

impl Survivors {
    /// Reads the logs in the nodes' directories, and keeps the nodes from starting.
    pub fn open(first: &Path, others: &[PathBuf]) -> Result<Self, RecoverError> {
        let root = open_root(first)?;
        let identity = root.identity();
        let mut roots = vec![(first, root)];
        for dir in others {
            let root = open_root(dir)?;
            if root.identity().cluster_id != identity.cluster_id {
                return Err(RecoverError::OtherCluster(dir.clone()));
            }
            roots.push((dir, root));
        }
        let (mut logs, mut unusable) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (dir, root) in roots {
            logs.entry(GroupId::ROOT).or_default().push(root);
            for group in partitions_in(dir).map_err(at("list", dir.to_owned()))? {
                match StoppedGroup::open(dir, group) {
                    // It has just joined, or has only what its parent's seal gives it.
                    Ok(stopped) if stopped.end().is_none() => {}
                    Ok(stopped) => logs.entry(group).or_default().push(stopped),
                    Err(error) if others.is_empty() => return Err(error),
                    Err(error) => unusable.push(error),
                }
            }
        }
        for of_group in logs.values_mut() {
            of_group.sort_by_key(|stopped| Reverse(stopped.end().map(|end| (end.term, end.index))));
        }
        Ok(Self { identity, logs, unusable })
    }

    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the nodes of `file` that the best log of the root does not list as members.
    pub fn strangers(&self, file: &ConfigFile) -> Vec<NodeId> {
        let Some(members) = self.logs[&GroupId::ROOT][0].members() else { return Vec::new() };
        file.cluster.nodes.iter().map(|node| node.id).filter(|id| !members.contains(*id)).collect()
    }

    /// Returns the owner and the last entry of each group's best log: that with the highest term,
    /// then index.
    pub fn ends(&self) -> impl Iterator<Item = (GroupId, Identity, SnapshotMeta)> {
        self.logs
            .iter()
            .filter_map(|(group, logs)| Some((*group, logs[0].identity(), logs[0].end()?)))
    }

    /// Fails if [`Recovered::install`] would. A replay can take minutes, so call this first.
    pub fn check(&self, target: &Target) -> Result<(), RecoverError> {
        let settings = &target.file.cluster.settings;
        // Nodes replace a derived id by that of any old node that responds.
        if settings.cluster_id_is_derived || settings.cluster_id == cluster_id(self.identity) {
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

    /// Rebuilds the state, and without a `target` writes nothing. Calls `announce` before each
    /// entry runs, since it may end the process. Scripts need a stack of twice
    /// [`squall_script::STACK_BYTES_MIN`].
    pub fn replay(
        &self,
        omissions: &Omissions,
        mut announce: Option<Announce>,
        target: Option<&Target>,
    ) -> Result<Recovered, RecoverError> {
        if let Some(place) = omissions.places().find(|place| !self.logs.contains_key(&place.group))
        {
            return Err(RecoverError::NoSuchGroup(place.group));
        }
        let mut implied = Implied::default();
        loop {
            let mut state = match self.replay_once((omissions, &implied), announce.take(), target) {
                Err(RecoverError::Compacted(place)) if implied.from.contains(&place) => {
                    return Err(RecoverError::Torn(place.group));
                }
                state => state?,
            };
            let ends = Vec::from_iter(state.groups.iter_mut().map(RecoveredGroup::take_end));
            let mut retreats = cut::retreats(ends.iter());
            if omissions.is_uneven {
                state.tear = cut::describe_tear(&std::mem::take(&mut retreats));
            }
            let mut next = implied.clone();
            state.groups.iter().for_each(|group| next.add(&group.implied));
            next.from.extend(retreats.iter().map(|(&group, &index)| Place {
                group,
                index,
                request: None,
            }));
            if next == implied {
                // A group without a log of its own has only its parent's whole state.
                return retreats.keys().next().map_or(Ok(state), |it| Err(RecoverError::Torn(*it)));
            }
            implied = next;
        }
    }

    fn replay_once(
        &self,
        omissions: (&Omissions, &Implied),
        mut announce: Option<Announce>,
        target: Option<&Target>,
    ) -> Result<Recovered, RecoverError> {
        let work = target.map(|target| WorkDir(target.work_dir()));
        let finish = |state: Replayed| {
            let is_needed =
                state.partition().group.is_root() || state.partition().scope != Scope::NOTHING;
            let file = target.filter(|_| is_needed).map(|target| self.write(&state, target));
            file.transpose().map(|file| state.finish(file))
        };
        // The new data will be on that disk, whereas the temporary directory may be in memory.
        let temp_dir = std::env::temp_dir();
        let beside_data =
            target.and_then(|target| target.data.ancestors().find(|dir| dir.is_dir()));
        let spill_dir = beside_data.unwrap_or(&temp_dir);
        let mut root =
            self.replay_group(GroupId::ROOT, None, omissions, &mut announce, spill_dir)?;
        if !root.partition().group.is_root() {
            return Err(RecoverError::OnlyAGroup(root.partition().group));
        }
        let by_group = |child: Replayed| (child.partition().group, child);
        let mut inherited = BTreeMap::from_iter(root.take_children().into_iter().map(by_group));
        let mut groups = vec![finish(root)?];
        if groups[0].placement.has_everything() {
            return Ok(Recovered { groups, tear: None, work });
        }
        let mut failure = None;
        for &group in self.logs.keys().filter(|group| !group.is_root()) {
            match self.replay_group(
                group,
                inherited.remove(&group),
                omissions,
                &mut announce,
                spill_dir,
            ) {
                Ok(mut state) => {
                    inherited.extend(state.take_children().into_iter().map(by_group));
                    groups.push(finish(state)?);
                }
                // Its parent or its children may have its keys.
                Err(RecoverError::NoState) => {}
                Err(RecoverError::Backup(error)) if error.is_damage() => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        let nodes =
            Vec::from_iter(self.logs[&GroupId::ROOT].iter().map(|it| it.identity().node_id));
        for (group, state) in inherited {
            if coverage::may_begin_at_seal(&groups[0].placement, group, &nodes) {
                groups.push(finish(state)?);
            }
        }
        coverage::remove_overlaps(&mut groups);
        match coverage::check_complete(&groups) {
            Ok(()) => Ok(Recovered { groups, tear: None, work }),
            Err(missing) => Err(failure.map_or(missing, RecoverError::from)),
        }
    }

    /// Replays the best log of a group with which a replay can begin.
    fn replay_group(
        &self,
        group: GroupId,
        mut inherited: Option<Replayed>,
        omissions: (&Omissions, &Implied),
        announce: &mut Option<Announce>,
        spill_dir: &Path,
    ) -> Result<Replayed, RecoverError> {
        let mut failures = Vec::new();
        for stopped in &self.logs[&group] {
            let failure = match stopped.replay(
                cluster_id(self.identity),
                &mut inherited,
                omissions,
                announce,
                spill_dir,
            ) {
                Ok(mut state) => {
                    let note =
                        |(node, error)| format!("the log of node {node} is not used: {error}");
                    state.report.damage.extend(failures.into_iter().map(note));
                    return Ok(state);
                }
                Err(error @ (RecoverError::NoState | RecoverError::Compacted(_))) => error,
                Err(RecoverError::Backup(error)) if error.is_damage() => error.into(),
                Err(error) => return Err(error),
            };
            failures.push((stopped.identity().node_id, failure));
        }
        Err(failures.into_iter().next().map_or(RecoverError::NoState, |(_, error)| error))
    }

    /// Writes a group's snapshot in the target's work directory, and returns its file.
    fn write(&self, state: &Replayed, target: &Target) -> Result<PathBuf, BackupError> {
        let (work, group) = (target.work_dir(), state.partition().group);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&work);
        created.map_err(at("create", work.clone()))?;
        let members = Membership::bootstrap(target.file.without_standby().initial_members());
        let dir = files::group_dir(&work.join("groups"), group);
        let owner = files::identity(cluster_id(self.identity), group, state.report.node);
        let snapshots = SnapshotStore::open(&dir, owner, SnapshotOptions::default())?;
        let mut out = snapshots.create(state.report.last, &members)?;
        state.machine.view().write_snapshot(&mut out).map_err(at("write a snapshot in", dir))?;
        Ok(out.finish()?)
    }
}

fn open_root(dir: &Path) -> Result<StoppedGroup, RecoverError> {
    if !dir.join("wal").try_exists().unwrap_or(true) {
        return Err(RecoverError::NotANode(dir.to_owned()));
    }
    StoppedGroup::open(dir, GroupId::ROOT)
}

/// Lists the partitions of a node, without those that it has begun to delete.
fn partitions_in(dir: &Path) -> io::Result<Vec<GroupId>> {
    let retired = files::retired_groups(dir)?;
    let vacated = files::vacated_assignments(dir)?;
    let is_seated = |own: &Marker| vacated.get(&own.partition.group) < Some(&own.epoch);
    let groups = Marker::list(dir)?.into_iter().filter(is_seated).map(|own| own.partition.group);
    Ok(groups.filter(|group| !retired.contains(group)).collect())
}

impl Recovered {
    /// Creates the nodes' directories and [`BACKUP_NAME`]. Call [`Survivors::check`] first.
    ///
    /// # Panics
    /// If the replay had no target.
    pub fn install(self, target: &Target) -> Result<(), RecoverError> {
        let backup = self.gather()?;
        backup::restore_as(&backup, target.file, target.nodes, target.data)?;
        let path = target.data.join(BACKUP_NAME);
        let kept = fs::rename(&backup, &path).and_then(|()| File::open(target.data)?.sync_all());
        Ok(kept.map_err(at("create", path))?)
    }

    /// Returns the only file, or moves the files of all groups into one directory.
    fn gather(&self) -> Result<PathBuf, BackupError> {
        let WorkDir(work) = self.work.as_ref().expect("the replay had a target");
        if let [RecoveredGroup { file: Some(whole), .. }] = &self.groups[..] {
            return Ok(whole.clone());
        }
        let backup = work.join("backup");
        DirBuilder::new().mode(0o700).create(&backup).map_err(at("create", backup.clone()))?;
        for state in &self.groups {
            let Some(file) = &state.file else { continue };
            let path = files::part_path(&backup, state.partition().group);
            fs::rename(file, path).map_err(at("move", file.clone()))?;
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
