//! Decides which groups a restore needs, and where each stops.
//!
//! All groups stop at one time. An entry belongs to one group, so before an entry the other groups
//! stop at the millisecond before its time.

use std::ops::ControlFlow::Break;

use anyhow::{Context, Result, bail, ensure};
use squall_api::partitions::{GroupId, SealPoint};
use squall_archive::{Archive, ArchiveError, Lineage, Point};
use squall_client::kvctl::replayer::{EntryName, LoggedPiece, Replayer};
use squall_raft_core::types::EntryKind;

use super::flushes::Flush;

/// The groups of a restore, the root first.
pub type Stops = Vec<(GroupId, Point)>;

pub fn at(lineage: &Lineage, time_ms: u64) -> Stops {
    lineage.groups_at(time_ms).into_iter().map(|group| (group, Point::At(time_ms))).collect()
}

/// Lets each group run to its own end.
pub fn uneven(lineage: &Lineage) -> Stops {
    lineage.groups_at(u64::MAX).into_iter().map(|group| (group, Point::Latest)).collect()
}

/// Stops at the latest time that all groups can restore.
pub fn latest(lineage: &Lineage) -> Result<Stops> {
    if !lineage.is_split() {
        return Ok(uneven(lineage));
    }
    // A lost object must not silently give an older state. A new partition has no object yet.
    for group in lineage.groups_at(u64::MAX) {
        if let Some(catalog) = lineage.catalog(group).filter(|it| it.cluster_id().is_some()) {
            catalog.locate(Point::Latest).map_err(|error| error.in_group(group))?;
        }
    }
    let time_ms = lineage.newest_ms().context(
        "the archive has no time that all groups can restore; `kvctl backup list` shows each \
         group's time ranges, and --uneven restores each to its own latest write",
    )?;
    Ok(at(lineage, time_ms))
}

pub fn before(
    entry: EntryName,
    archive: &Archive,
    lineage: &Lineage,
    replayer: &dyn Replayer,
) -> Result<Stops> {
    let EntryName { group, index, .. } = entry;
    let is_after_split = lineage.seal_of(group).is_some_and(|seal| seal.index < index);
    if group.is_root() && !is_after_split {
        return Ok(vec![(group, entry.point())]);
    }
    ensure!(lineage.catalog(group).is_some(), "the archive has no group {group}");
    if is_after_split && !group.is_root() {
        bail!("group {group} had split before entry {index}, which changed nothing");
    }
    // The group must exist at that time.
    let origin = if group.is_root() { lineage.seal_of(group) } else { lineage.origin_of(group) };
    let origin_ms = origin.map_or(0, |seal| seal.unix_ms);
    let request =
        Request::find(entry, archive, lineage, replayer)?.with_context(|| no_write(entry))?;
    let time_ms = request.time_ms.saturating_sub(1).max(origin_ms);
    let has_happened =
        |seal: &SealPoint| seal.unix_ms <= time_ms && (seal.parent != group || is_after_split);
    let stop_of = |other| (other, if other == group { entry.point() } else { Point::At(time_ms) });
    let groups = lineage.groups_after(has_happened);
    ensure!(groups.contains(&group), "the cluster's clock was set back near that entry; use --at");
    Ok(groups.into_iter().map(stop_of).collect())
}

/// The writes of one request in the archive.
pub struct Request {
    /// The Unix time of its entry's first write.
    pub time_ms: u64,
    pub names: Vec<&'static str>,
    pub flush: Option<Flush>,
    /// Present if it commits a transaction across partitions.
    pub commit: Option<LoggedPiece>,
}

impl Request {
    /// Fails unless the archive has that write.
    pub fn read(
        entry: EntryName,
        archive: &Archive,
        lineage: &Lineage,
        replayer: &dyn Replayer,
    ) -> Result<Self> {
        Self::find(entry, archive, lineage, replayer)?
            .filter(|it| !it.names.is_empty())
            .with_context(|| no_write(entry))
    }

    pub fn find(
        entry: EntryName,
        archive: &Archive,
        lineage: &Lineage,
        replayer: &dyn Replayer,
    ) -> Result<Option<Self>> {
        let cluster_id = lineage.root().cluster_id().unwrap_or_default();
        let mut names =
            archive.of_group(entry.group).log_names(cluster_id, entry.index.saturating_sub(1))?;
        names.truncate(1);
        let mut request = None;
        if let Break((name, object)) =
            archive.read_log(&names, |name, object| Break((*name, object)))
        {
            let object = object?;
            let found = object.entries.iter().find(|it| it.index == entry.index);
            if let Some(found) = found.filter(|it| it.kind == EntryKind::Command) {
                let listed = replayer.commands(&found.data, &mut |command| {
                    let time_ms =
                        command.log_time_ms.saturating_add_signed(object.skew_ms.saturating_neg());
                    let request = request.get_or_insert(Self {
                        time_ms,
                        names: Vec::new(),
                        flush: None,
                        commit: None,
                    });
                    if command.request.filter(|nth| nth.get() > 1) == entry.request {
                        request.names.push(command.name);
                        request.flush = request.flush.or(Flush::of(entry, time_ms, &command));
                    }
                });
                listed.map_err(|reason| ArchiveError::damaged(name, reason))?;
                if let Some(request) = &mut request {
                    let is_own = |it: &LoggedPiece| {
                        EntryName::of(entry.group, entry.index, it.position) == entry
                    };
                    request.commit = replayer.pieces(&found.data).into_iter().find(is_own);
                }
            }
        }
        Ok(request)
    }
}

fn no_write(entry: EntryName) -> String {
    format!("the archive has no write {entry}; write the entry as `kvctl backup log` shows it")
}
