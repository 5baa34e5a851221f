//! Finds the entries of one `FLUSHALL` or `FLUSHDB`, if each partition has a separate one.
//! That is so below feature level 7, and if a `KvClient` has sent it. Others are transactions.
//!
//! The entries carry no common name. But a node sends them together, so those that are nearest in
//! time belong together.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{Break, Continue};

use squall_api::partitions::GroupId;
use squall_archive::{Archive, ArchiveError, Lineage};
use squall_client::kvctl::replayer::{EntryName, LoggedCommand, Replayer};
use squall_raft_core::types::EntryKind;

/// The entries of one flush are at most this far apart, also if a partition elects a leader.
pub const SPREAD_MS_MAX: u64 = 5000;

#[derive(Clone, Copy, Debug)]
pub struct Flush {
    pub entry: EntryName,
    pub time_ms: u64,
    pub name: &'static str,
    /// `None` for all.
    pub database: Option<u64>,
}

impl Flush {
    pub fn of(entry: EntryName, time_ms: u64, command: &LoggedCommand) -> Option<Self> {
        let LoggedCommand { name, database, .. } = *command;
        let database = (name == "flushdb").then_some(database);
        matches!(name, "flushall" | "flushdb").then_some(Self { entry, time_ms, name, database })
    }

    /// Returns this one, and its entry in each other group, the earliest first.
    pub fn parts(self, near: &[Flush]) -> Vec<Flush> {
        let mut nearest = BTreeMap::<GroupId, Flush>::from([(self.entry.group, self)]);
        let distance = |other: &Flush| other.time_ms.abs_diff(self.time_ms);
        for other in near.iter().filter(|other| other.database == self.database) {
            let best = nearest.entry(other.entry.group).or_insert(*other);
            if distance(other) < distance(best) {
                *best = *other;
            }
        }
        let mut parts = Vec::from_iter(nearest.into_values());
        parts.sort_by_key(|part| part.time_ms);
        parts
    }
}

/// Returns the flushes of all partitions within [`SPREAD_MS_MAX`] of a time.
pub fn near(
    time_ms: u64,
    archive: &Archive,
    lineage: &Lineage,
    replayer: &dyn Replayer,
) -> Result<Vec<Flush>, ArchiveError> {
    let times_ms = time_ms.saturating_sub(SPREAD_MS_MAX)..=time_ms.saturating_add(SPREAD_MS_MAX);
    let cluster_id = lineage.root().cluster_id().unwrap_or_default();
    let mut names = Vec::new();
    let groups = [*times_ms.start(), time_ms, *times_ms.end()].map(|at| lineage.groups_at(at));
    for group in BTreeSet::from_iter(groups.concat()).into_iter().filter(|it| !it.is_root()) {
        let all = archive.of_group(group).log_names(cluster_id, 0)?;
        let later = &all[all.partition_point(|name| name.until_ms < *times_ms.start())..];
        let count = later.iter().take_while(|name| name.until_ms <= *times_ms.end()).count();
        names.extend(later.iter().take(count + 1).filter(|name| name.last > name.after));
    }
    let mut flushes = Vec::new();
    let ended = archive.read_log(&names, |name, object| {
        let object = match object {
            Ok(object) => object,
            // A replay reports it, if it matters.
            Err(error) if error.is_damage() => return Continue(()),
            Err(error) => return Break(error),
        };
        for entry in object.entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            let _ = replayer.commands(&entry.data, &mut |command| {
                let at_ms =
                    command.log_time_ms.saturating_add_signed(object.skew_ms.saturating_neg());
                let position = command.request.map_or(0, |nth| nth.get() - 1);
                let is_piece =
                    || replayer.pieces(&entry.data).iter().any(|it| it.position == position);
                let flush =
                    Flush::of(EntryName::of(name.group, entry.index, position), at_ms, &command);
                flushes.extend(flush.filter(|_| times_ms.contains(&at_ms) && !is_piece()));
            });
        }
        Continue(())
    });
    ended.break_value().map_or(Ok(flushes), Err)
}
