//! Finds the requests that an undo omits.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use squall_api::partitions::{GroupId, Partition};
use squall_archive::{Archive, Lineage, Utc};
use squall_client::kvctl::replayer::{EntryName, LoggedPiece, Omission, Replayer};
use squall_raft_core::types::Entry;

use super::Undo;
use crate::cli::backup::flushes::{self, Flush, SPREAD_MS_MAX};
use crate::cli::backup::stops::Request;
use crate::cli::output::Progress;

/// How long the archive may take to get the rest of a flush.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Lists the archive again if it has to wait for it.
pub fn find(
    options: &Undo,
    partitions: &[Partition],
    archive: &Archive,
    lineage: &mut Lineage,
    replayer: &dyn Replayer,
    line: &Progress,
) -> Result<Vec<Omission>> {
    let chosen = options.command.iter().map(|name| name.trim().to_lowercase().replace(' ', "|"));
    let chosen = Vec::from_iter(chosen);
    let mut omissions = Vec::new();
    for &entry in &options.entries {
        let Request { time_ms, mut names, flush, commit } =
            Request::read(entry, archive, lineage, replayer)?;
        let flush =
            flush.filter(|it| chosen.is_empty() || chosen.iter().any(|name| name == it.name));
        let commands = match flush {
            Some(flush) if chosen.is_empty() => vec![flush.name.to_owned()],
            _ => chosen.clone(),
        };
        names.retain(|name| commands.is_empty() || commands.iter().any(|it| it == name));
        ensure!(!names.is_empty(), "entry {entry} has no such command");
        omissions.push(Omission { entry, commands: commands.clone() });
        let mut extent = String::new();
        if let Some(LoggedPiece { transaction, other_locks, .. }) = commit {
            extent = format!(", in {} partitions", other_locks.len() + 1);
            for lock in other_locks {
                let entry = wait_for_piece(transaction, lock, archive, lineage, replayer, line)?;
                omissions.push(Omission { entry, commands: commands.clone() });
            }
        } else if let Some(flush) = flush.filter(|_| !entry.group.is_root() && !options.only) {
            let others = other_parts(flush, archive, lineage, replayer, line)?;
            let unflushed = unflushed(flush, &others, lineage, partitions);
            let is_named = |group: &&GroupId| options.entries.iter().any(|it| it.group == **group);
            if let Some(group) = unflushed.iter().find(|group| !is_named(group)) {
                bail!(
                    "partition {group} has no entry of that flush within {} s. If `kvctl backup \
                     log --command {}` shows one, name it too; otherwise name all entries, and add \
                     --only",
                    SPREAD_MS_MAX / 1000,
                    flush.name
                );
            }
            extent = format!(", in {} partitions", others.len() + 1);
            let omit =
                |part: Flush| Omission { entry: part.entry, commands: vec![part.name.into()] };
            omissions.extend(others.into_iter().map(omit));
        }
        let (count, first) = (names.len(), names[0].to_uppercase());
        let what = if count == 1 { first } else { format!("{count} writes, from {first} on,") };
        line.warn(format_args!("entry {entry} is {what} of {}{extent}", Utc(time_ms)));
    }
    Ok(omissions)
}

/// Returns the request that has run a transaction's piece under the lock at `group` and `index`.
fn wait_for_piece(
    transaction: u128,
    (group, index): (GroupId, u64),
    archive: &Archive,
    lineage: &mut Lineage,
    replayer: &dyn Replayer,
    line: &Progress,
) -> Result<EntryName> {
    let (started, cluster_id) = (Instant::now(), lineage.root().cluster_id());
    let piece_in = |entry: &Entry| {
        let piece =
            replayer.pieces(&entry.data).into_iter().find(|it| it.transaction == transaction)?;
        Some(EntryName::of(group, entry.index, piece.position))
    };
    loop {
        let names = archive.of_group(group).log_names(cluster_id.unwrap_or_default(), index)?;
        let found = archive.read_log(&names, |_, object| {
            let found = object.map(|object| object.entries.iter().find_map(piece_in));
            found.transpose().map_or(Continue(()), Break)
        });
        if let Break(entry) = found {
            *lineage = archive.lineage(cluster_id)?;
            return Ok(entry?);
        }
        ensure!(
            started.elapsed() < ARCHIVE_TIMEOUT,
            "the archive of partition {group} lacks its part of that transaction; start `kvctl \
             backup run`, or name the later entry if `kvctl backup log` shows the write twice"
        );
        line.show(format_args!("waiting for the archive of partition {group}"))?;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns those of today's `partitions` that should have an entry of the flush, and have none.
fn unflushed(
    flush: Flush,
    others: &[Flush],
    lineage: &Lineage,
    partitions: &[Partition],
) -> Vec<GroupId> {
    let parent_of = |group: &GroupId| Some(lineage.origin_of(*group)?.parent);
    let has_entry = |group| others.iter().chain([&flush]).any(|part| part.entry.group == group);
    let is_concerned = |it: &&Partition| {
        flush.database.is_none_or(|db| it.scope.databases().iter().any(|own| db == u64::from(own)))
    };
    let groups = partitions.iter().filter(is_concerned).map(|partition| partition.group);
    groups.filter(|it| !std::iter::successors(Some(*it), parent_of).any(has_entry)).collect()
}

/// Each partition's log reaches the archive on its own, so this waits for the last one.
fn other_parts(
    flush: Flush,
    archive: &Archive,
    lineage: &mut Lineage,
    replayer: &dyn Replayer,
    line: &Progress,
) -> Result<Vec<Flush>> {
    let started = Instant::now();
    loop {
        let mut parts = flush.parts(&flushes::near(flush.time_ms, archive, lineage, replayer)?);
        let is_unknown = |group: &GroupId| {
            let newest_ms = lineage.catalog(*group).and_then(|catalog| catalog.newest_ms());
            !group.is_root()
                && lineage.seal_of(*group).is_none()
                && newest_ms < Some(flush.time_ms + SPREAD_MS_MAX)
                && parts.iter().all(|part| part.entry.group != *group)
        };
        let Some(group) = lineage.groups_at(flush.time_ms).into_iter().find(is_unknown) else {
            parts.retain(|part| part.entry != flush.entry);
            return Ok(parts);
        };
        if started.elapsed() >= ARCHIVE_TIMEOUT {
            bail!(
                "the archive of partition {group} ends before that flush; start `kvctl backup \
                 run`, or name the entries of the other partitions, and add --only"
            );
        }
        line.show(format_args!("waiting for the archive of partition {group}"))?;
        std::thread::sleep(POLL_INTERVAL);
        *lineage = archive.lineage(lineage.root().cluster_id())?;
    }
}

/// Returns the first omitted entry of each group that has no ancestor with one.
pub fn starts(omissions: &[Omission], lineage: &Lineage) -> BTreeMap<GroupId, u64> {
    let mut starts = BTreeMap::<GroupId, u64>::new();
    for Omission { entry, .. } in omissions {
        let first = starts.entry(entry.group).or_insert(entry.index);
        *first = entry.index.min(*first);
    }
    let parent_of = |group: &GroupId| Some(lineage.origin_of(*group)?.parent);
    let precedes_split = |group: &GroupId| {
        starts
            .get(group)
            .is_some_and(|first| lineage.seal_of(*group).is_some_and(|it| *first < it.index))
    };
    let is_first = |(group, _): &(GroupId, u64)| {
        !std::iter::successors(parent_of(group), parent_of).any(|it| precedes_split(&it))
    };
    starts.clone().into_iter().filter(is_first).collect()
}
