//! Shortens the logs of a fenced node, so that a takeover tears no transaction across partitions.
//!
//! `kvctl` reads the needs of the best logs, and finds their stops as a restore does; see `cut.rs`.
//! Each survivor records those in files `rewind-<group>-<last entry>-<keeper>`, and restarts. No
//! group has a quorum meanwhile, so an interrupted takeover finds the same stops again.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use squall_api::partitions::{GroupId, LogNeed, LogNeeds, Rewind};
use squall_kvserver_core::cross::Position;
use squall_kvserver_core::state_machine::Entry;
use squall_raft::core::types::{EntryKind, Index, NodeId};
use squall_raft::group::Storage;

use crate::node::marker;
use crate::node::shared::Shared;

const READ_BYTES_MAX: usize = 4 << 20;
/// Bounds the response. A log cannot be rewound past more needs.
const NEEDS_MAX: usize = 100_000;

/// Reads a replica's needs from its snapshot on, also those of entries that it has not applied.
pub(super) fn read_needs(replica: &Shared) -> Option<LogNeeds> {
    let status = replica.group.status()?.raft;
    let mut floor = status.snapshot.index;
    // Read after the status: a newer snapshot has the needs of an older one.
    let saved = replica.gauges.saved_needs.lock().clone();
    let has_needs = replica.gauges.has_needs.load(Relaxed);

    let to_need = |at, Position { group, term, index }| LogNeed { at, group, term, index };
    let mut fixed = BTreeMap::from_iter(saved.into_iter().map(|it| (it.group, to_need(0, it))));
    let (mut latest, mut needs) = (fixed.clone(), VecDeque::new());
    let mut read = if has_needs { floor } else { status.applied.max(floor) };
    while read < status.last_index {
        let entries = replica.group.log_tail(Some(read), READ_BYTES_MAX)?.entries?;
        read = entries.last()?.index;
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            let requests = Entry::decode_all(&entry.data).unwrap_or_default();
            let steps = requests.iter().filter_map(|request| request.batch().step());
            for need in steps.flat_map(|step| step.into_needs()).map(|it| to_need(entry.index, it))
            {
                let is_later =
                    |known: &LogNeed| (known.term, known.index) < (need.term, need.index);
                if latest.get(&need.group).is_none_or(is_later) {
                    latest.insert(need.group, need);
                    needs.push_back(need);
                }
            }
        }
        for oldest in needs.drain(..needs.len().saturating_sub(NEEDS_MAX)) {
            floor = oldest.at;
            fixed.insert(oldest.group, LogNeed { at: 0, ..oldest });
        }
    }
    // Earlier members may lack this node, or have a quorum.
    floor = floor.max(status.membership_index);
    let ancestors = replica.gauges.placement().seals.iter().map(|seal| seal.parent).collect();
    Some(LogNeeds { floor, ancestors, needs: fixed.into_values().chain(needs).collect() })
}

fn prefix(group: GroupId) -> String {
    format!("rewind-{group}-")
}

/// Records an order durably.
pub(super) fn order(dir: &Path, group: GroupId, rewind: Rewind) -> io::Result<()> {
    marker::create(dir, &format!("{}{}-{}", prefix(group), rewind.last, rewind.keeper))
}

/// Carries out the orders for a group that has not started. Returns whether there were any, after
/// which the storage must be opened again.
pub(super) fn obey(
    dir: &Path,
    own: NodeId,
    group: GroupId,
    storage: &mut Storage,
) -> io::Result<bool> {
    let prefix = prefix(group);
    let names = marker::list(dir, &prefix)?;
    let parse = |name: &String| -> Option<(Index, NodeId)> {
        let (last, keeper) = name[prefix.len()..].split_once('-')?;
        last.parse().ok().zip(keeper.parse().ok())
    };
    if let Some((last, keeper)) = names.iter().filter_map(parse).min() {
        if storage.rewind(last).map_err(io::Error::other)? {
            log::warn!("group {group} drops its entries after {last}, to keep transactions whole");
        } else if own == keeper {
            log::error!("group {group} cannot end at entry {last}: it has just taken a snapshot");
        } else {
            log::warn!("the snapshot of group {group} is too new; node {keeper} sends another");
            storage.forget().map_err(io::Error::other)?;
        }
    }
    names.iter().try_for_each(|name| marker::remove(dir, name))?;
    Ok(!names.is_empty())
}
