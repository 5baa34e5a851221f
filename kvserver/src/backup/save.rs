//! Fetches the snapshots of a running cluster, verifies them, and publishes them atomically.
//!
//! The nodes hold views of all partitions at one moment. Where they cannot, because a partition has
//! no leader or a member lacks the feature, each partition takes a snapshot at its own moment. That
//! stays valid if the partition splits later. One that has split before its turn is replaced by its
//! children, which the root's next snapshot names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Partition, PartitionMap, Stage, Survey};
use squall_archive::Utc;
use squall_client::kvctl::INCOMPLETE_NAME;
use squall_raft::core::types::NodeId;

use super::parts::{Part, Parts};
use super::rebuild_state::State;
use super::{BackupError, BackupInfo, at};
use crate::admin_client::{AdminClient, AdminError, BackupProgress};
use crate::node::files::part_path;

/// A node that fails while it sends its views makes the backup begin again.
const MOMENT_TRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a save waits for a group while a split is in progress. A parent takes no snapshot until
/// its children have written theirs.
const SPLIT_WAIT: Duration = Duration::from_secs(600);

/// Saves a running cluster's state with [`AdminClient::backup`]. Replaces `file` atomically, by a
/// file that only its owner can read.
///
/// # Errors
/// [`BackupError`]; an existing `file` is unchanged. A store with partitions needs [`save_all`].
///
/// # Blocking
/// Until the backup is verified and durable.
pub fn save(
    admin: &mut AdminClient,
    node: Option<NodeId>,
    file: &Path,
    progress: impl FnMut(BackupProgress) -> bool,
) -> Result<BackupInfo, BackupError> {
    let parent = parent_of(file);
    // The name is unique, so that calls for the same file cannot write into each other's.
    let part = tempfile::Builder::new().suffix(".part").tempfile_in(parent);
    let part = part.map_err(at("create a file in", parent))?;
    fill(part.as_file(), part.path(), |out| admin.backup(node, out, progress))?;
    let info = super::verify(part.path())?;
    part.persist(file).map_err(|failed| at("replace", file)(failed.error))?;
    sync_dir(parent)?;
    Ok(info)
}

/// As [`save`], but if the store has partitions, `backup` becomes a directory. It has every write
/// that was acknowledged before this call, and each transaction wholly or not at all.
///
/// # Errors
/// [`BackupError`], also if a directory would replace a file, or a directory that is not empty.
///
/// # Blocking
/// Until the backup is verified and durable.
pub fn save_all(
    admin: &mut AdminClient,
    node: Option<NodeId>,
    backup: &Path,
    mut progress: impl FnMut(BackupProgress) -> bool,
) -> Result<BackupInfo, BackupError> {
    save_groups(admin, node, backup, IfDown::Fail, &mut progress)
}

/// As [`save_all`], but a partition that stays without a quorum for the timeout gets the state of
/// its best replica, or no keys. The backup then says so in [`INCOMPLETE_NAME`].
pub fn save_available(
    admin: &mut AdminClient,
    node: Option<NodeId>,
    backup: &Path,
    progress: &mut dyn FnMut(BackupProgress) -> bool,
) -> Result<BackupInfo, BackupError> {
    save_groups(admin, node, backup, IfDown::TakeBestReplica, progress)
}

/// What a backup does about a partition without a quorum.
#[derive(Clone, Copy, PartialEq)]
enum IfDown {
    Fail,
    TakeBestReplica,
}

fn save_groups(
    admin: &mut AdminClient,
    node: Option<NodeId>,
    backup: &Path,
    if_down: IfDown,
    progress: &mut dyn FnMut(BackupProgress) -> bool,
) -> Result<BackupInfo, BackupError> {
    let parent = parent_of(backup);
    let private = fs::Permissions::from_mode(0o700);
    let work = tempfile::Builder::new().suffix(".part").permissions(private).tempdir_in(parent);
    let work = work.map_err(at("create a directory in", parent))?;
    let mut download = Download {
        admin,
        node,
        dir: work.path(),
        progress,
        saved: BTreeSet::new(),
        sealed: BTreeSet::new(),
    };
    let no_moment = download.fetch_one_moment()?;
    let root = match download.run() {
        Err(error @ BackupError::Operator(AdminError::NotNow(_)))
            if if_down == IfDown::TakeBestReplica =>
        {
            if download.take_best_replica()? {
                download.run()?
            } else {
                return Err(error);
            }
        }
        result => result?,
    };
    let (staged, info) = if root.placement.has_everything() {
        (root.file.as_path(), root.info)
    } else {
        let parts = Parts::unverified(work.path())?;
        if let Some(cause) = &no_moment {
            log::warn!("each partition is saved at its own moment: {cause}");
        }
        match (parts.tear(), if_down) {
            (None, _) => {}
            (Some(tear), IfDown::TakeBestReplica) => note_lacks(work.path(), &format!("{tear}\n"))?,
            (Some(tear), IfDown::Fail) => {
                return Err(no_moment.unwrap_or(AdminError::NotNow(tear)).into());
            }
        }
        sync_dir(work.path())?;
        (work.path(), parts.info())
    };
    fs::rename(staged, backup).map_err(at("replace", backup))?;
    sync_dir(parent)?;
    Ok(info)
}

struct Download<'a> {
    admin: &'a mut AdminClient,
    node: Option<NodeId>,
    dir: &'a Path,
    progress: &'a mut dyn FnMut(BackupProgress) -> bool,
    /// The partitions whose verified files are in `dir`.
    saved: BTreeSet<GroupId>,
    /// The groups whose snapshots had no keys. The root may not have recorded that yet.
    sealed: BTreeSet<GroupId>,
}

impl Download<'_> {
    /// Fetches all partitions at one moment, or none. Returns why the nodes have failed to.
    fn fetch_one_moment(&mut self) -> Result<Option<AdminError>, BackupError> {
        let mut cause = None;
        for _ in 0..MOMENT_TRIES {
            let mut views = match self.admin.take_views(self.node) {
                Ok(Some(views)) => views,
                Ok(None) => return Ok(None),
                // The node has waited for the leaders.
                Err(error @ AdminError::Node { .. }) => return Ok(Some(error)),
                Err(error) => return Err(error.into()),
            };
            let paths = views.groups().into_iter().map(|it| (it, part_path(self.dir, it)));
            let paths = BTreeMap::from_iter(paths);
            let fetched = paths.iter().try_for_each(|(group, path)| {
                let fetch = |out: &mut dyn Write| {
                    self.admin.backup_view(&mut views, *group, out, self.progress)
                };
                fill(&create(path)?, path, fetch)
            });
            match fetched {
                Ok(()) => {
                    paths.values().try_for_each(|path| Part::verified(path).map(drop))?;
                    self.saved.extend(paths.keys());
                    return Ok(None);
                }
                Err(BackupError::Operator(error @ AdminError::Node { .. })) => cause = Some(error),
                Err(error) => return Err(error),
            }
            for path in paths.values().filter(|path| path.exists()) {
                fs::remove_file(path).map_err(at("remove", path))?;
            }
        }
        Ok(cause)
    }

    /// Returns the root's file once the directory has all keys.
    fn run(&mut self) -> Result<Part, BackupError> {
        let mut failing_since = None;
        // A split may have caused an error and ended since. So one more round follows its end.
        let mut is_last_round = false;
        loop {
            let saved_before = self.saved.len();
            let outcome = self.run_round();
            let has_advanced = self.saved.len() > saved_before;
            if has_advanced {
                (failing_since, is_last_round) = (None, false);
            }
            let error = match outcome {
                Ok(Some(root)) => return Ok(root),
                Ok(None) if has_advanced => continue,
                Ok(None) => AdminError::NotNow("a split does not advance".into()).into(),
                Err(error @ BackupError::Operator(AdminError::NotNow(_))) => error,
                Err(error) => return Err(error),
            };
            if is_last_round {
                return Err(error);
            }
            let waited = failing_since.get_or_insert_with(Instant::now).elapsed();
            is_last_round = waited >= self.admin.timeout()
                && (waited >= SPLIT_WAIT || !self.admin.is_splitting());
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Fetches the root, and the partitions that its map names. Returns the root if it names no
    /// new ones, so its shared state is as new as theirs.
    fn run_round(&mut self) -> Result<Option<Part>, BackupError> {
        let root = self.fetch(GroupId::ROOT)?;
        let missing = self.missing(&root.placement.map, GroupId::ROOT);
        if root.placement.has_everything() || missing.is_empty() {
            return Ok(Some(root));
        }
        for group in missing.into_iter().filter(|group| !group.is_root()) {
            self.fetch(group)?;
        }
        Ok(None)
    }

    /// Fills in the partitions that have no quorum. Returns whether there are any.
    fn take_best_replica(&mut self) -> Result<bool, BackupError> {
        let reports = self.admin.partition_reports()?;
        let survey = Survey::of(reports.values());
        let mut down = survey.partitions();
        down.retain(|it| !self.saved.contains(&it.group) && survey.redundancy(*it).is_down());
        if down.is_empty() {
            return Ok(false);
        }
        let (root, mut notes) = (self.fetch(GroupId::ROOT)?, String::new());
        for partition @ Partition { group, scope, .. } in down {
            let work =
                tempfile::tempdir_in(self.dir).map_err(at("create a directory in", self.dir))?;
            let replica = State::of_best_replica(self.admin, group, work.path())?;
            let lack = match replica.as_ref().and_then(State::last_write_ms) {
                Some(time_ms) => format!("may lack its writes after {}", Utc(time_ms)),
                None => "lacks all its keys".into(),
            };
            notes += &format!("partition {group} ({scope}) had no quorum: the backup {lack}\n");
            let state = replica.map_or_else(|| State::empty(&root, partition), Ok)?;
            let (file, path) =
                (state.write(&work.path().join("state"))?, part_path(self.dir, group));
            fs::rename(file, &path).map_err(at("create", &path))?;
            self.saved.insert(group);
        }
        note_lacks(self.dir, &notes).map(|()| true)
    }

    /// Returns the groups to fetch for the keys that `group` was created with.
    fn missing(&self, map: &PartitionMap, group: GroupId) -> Vec<GroupId> {
        match map.splits.iter().find(|split| split.parent == group) {
            _ if self.saved.contains(&group) => Vec::new(),
            Some(split) if split.stage > Stage::Planned || self.sealed.contains(&group) => {
                split.children.iter().flat_map(|child| self.missing(map, child.group)).collect()
            }
            _ => vec![group],
        }
    }

    fn fetch(&mut self, group: GroupId) -> Result<Part, BackupError> {
        let path = part_path(self.dir, group);
        let file = create(&path)?;
        let fetched =
            fill(&file, &path, |out| self.admin.backup_group(group, self.node, out, self.progress))
                .and_then(|()| Part::verified(&path))
                .and_then(|part| check_group(part, group));
        let has_keys = fetched.as_ref().is_ok_and(|part| !part.placement.is_sealed());
        if fetched.is_ok() && !has_keys {
            self.sealed.insert(group);
        }
        match (group.is_root(), has_keys) {
            (true, _) => {}
            (false, true) => drop(self.saved.insert(group)),
            (false, false) => fs::remove_file(&path).map_err(at("remove", &path))?,
        }
        fetched
    }
}

/// A replica that has not received its data has the state of an empty root.
fn check_group(part: Part, group: GroupId) -> Result<Part, BackupError> {
    if part.placement.partition.group == group {
        return Ok(part);
    }
    let node = part.info.node_id;
    Err(AdminError::NotNow(format!("node {node} has no data of group {group} yet")).into())
}

fn create(path: &Path) -> Result<File, BackupError> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.map_err(at("create", path))
}

/// Adds lines to the backup's [`INCOMPLETE_NAME`].
fn note_lacks(dir: &Path, lines: &str) -> Result<(), BackupError> {
    let path = dir.join(INCOMPLETE_NAME);
    let file = File::options().append(true).create(true).open(&path);
    let written = file.and_then(|mut file| file.write_all(lines.as_bytes()).and(file.sync_all()));
    written.map_err(at("write", &path))
}

/// Writes what `fetch` supplies to a file, durably.
fn fill(
    file: &File,
    path: &Path,
    fetch: impl FnOnce(&mut dyn Write) -> Result<BackupProgress, AdminError>,
) -> Result<(), BackupError> {
    let mut out = BufWriter::new(file);
    fetch(&mut out)?;
    out.flush().and_then(|()| file.sync_all()).map_err(at("write", path))
}

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync_dir(dir: &Path) -> Result<(), BackupError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at("sync the directory", dir))
}
