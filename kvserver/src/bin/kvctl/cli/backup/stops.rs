//! Decides which groups a restore needs, and where each stops.
//!
//! All groups stop at one time. An entry belongs to one group, so before an entry the other groups
//! stop at the millisecond before its time.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::ControlFlow::Break;

use anyhow::{Context, Result, bail, ensure};
use squall_api::partitions::{GroupId, SealPoint};
use squall_archive::{Archive, ArchiveError, Lineage, Point};
use squall_client::kvctl::replayer::Replayer;
use squall_raft_core::types::{EntryKind, Index};

/// The groups of a restore, the root first.
pub type Stops = Vec<(GroupId, Point)>;

/// A request in a group's log. It displays as `kvctl backup log` shows it: `4711`, `5:4711.2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryName {
    pub group: GroupId,
    pub index: Index,
    /// Its number from 1, if several share the entry.
    pub request: Option<NonZeroU32>,
}

impl EntryName {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const FORMS: &str = "write it as 4711 or 4711.2, or as 5:4711 in partition 5; a time \
                             belongs after --at";
        let (group, entry) = text.split_once(':').unwrap_or(("0", text));
        let group = group.parse().ok().and_then(GroupId::new).ok_or(FORMS)?;
        let (index, request) = entry.split_once('.').map_or((entry, None), |(a, b)| (a, Some(b)));
        let index = index.parse().map_err(|_| FORMS)?;
        let request = request.map(str::parse::<NonZeroU32>).transpose().map_err(|_| FORMS)?;
        // Before the first request is before the entry.
        Ok(Self { group, index, request: request.filter(|nth| nth.get() > 1) })
    }

    fn point(self) -> Point {
        Point::Before { index: self.index, request: self.request }
    }
}

impl fmt::Display for EntryName {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if !self.group.is_root() {
            write!(f, "{}:", self.group)?;
        }
        write!(f, "{}", self.index)?;
        self.request.map_or(Ok(()), |request| write!(f, ".{request}"))
    }
}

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
    let time_ms = time_of(entry, archive, lineage, replayer)?.saturating_sub(1).max(origin_ms);
    let has_happened =
        |seal: &SealPoint| seal.unix_ms <= time_ms && (seal.parent != group || is_after_split);
    let stop_of = |other| (other, if other == group { entry.point() } else { Point::At(time_ms) });
    let groups = lineage.groups_after(has_happened);
    ensure!(groups.contains(&group), "the cluster's clock was set back near that entry; use --at");
    Ok(groups.into_iter().map(stop_of).collect())
}

/// Returns the Unix time of the entry's first write.
fn time_of(
    entry: EntryName,
    archive: &Archive,
    lineage: &Lineage,
    replayer: &dyn Replayer,
) -> Result<u64> {
    let cluster_id = lineage.root().cluster_id().unwrap_or_default();
    let mut names =
        archive.of_group(entry.group).log_names(cluster_id, entry.index.saturating_sub(1))?;
    names.truncate(1);
    let mut time_ms = None;
    if let Break((name, object)) = archive.read_log(&names, |name, object| Break((*name, object))) {
        let object = object?;
        let found = object.entries.iter().find(|it| it.index == entry.index);
        if let Some(found) = found.filter(|it| it.kind == EntryKind::Command) {
            let listed = replayer.commands(&found.data, &mut |command| {
                let skew_ms = object.skew_ms.saturating_neg();
                time_ms.get_or_insert(command.log_time_ms.saturating_add_signed(skew_ms));
            });
            listed.map_err(|reason| ArchiveError::damaged(name, reason))?;
        }
    }
    time_ms.with_context(|| {
        format!("the archive has no write {entry}; write the entry as `kvctl backup log` shows it")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_parse_as_they_are_shown() {
        for text in ["4711", "4711.2", "5:4711", "5:4711.2"] {
            assert_eq!(EntryName::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(EntryName::parse("0:7.1"), EntryName::parse("7"));
        for text in ["", "5:", "200:1", "14:05:30", "1.0"] {
            assert!(EntryName::parse(text).is_err(), "{text}");
        }
    }
}
