//! Finds the last entry that a group has committed, for those who must see all up to there.

use squall_api::features;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_frontend::{BatchKind, EntryId};

use crate::node::request::{Attempt, GroupHandle, Request};

/// Returns a group's last committed entry; `None` without a leader, or if it may have split.
pub(super) fn committed_entry(handle: &GroupHandle) -> Option<EntryId> {
    let index = handle.committed_index()?;
    (!may_have_split(handle, index)).then(|| EntryId { group: handle.group_id(), index })
}

/// As [`committed_entry`], but waits for a leader.
pub(super) fn await_committed_entry(
    handle: &GroupHandle,
    is_wanted: &dyn Fn() -> bool,
) -> Option<EntryId> {
    loop {
        let leadership = handle.leadership();
        let entry = committed_entry(handle);
        if entry.is_some() || !is_wanted() {
            return entry;
        }
        handle.wait_for_election(leadership);
    }
}

/// Whether a group may have split at or before `index`, so that its children have later
/// entries.
fn may_have_split(handle: &GroupHandle, index: u64) -> bool {
    let gauges = handle.gauges().current();
    if handle.applied() >= index || !handle.node().may_have_partitions() {
        return gauges.placement().is_sealed();
    }
    // Any database would do but 0. A new node would send that read by names, and the leader
    // would pass it on to the children.
    let calls = vec![Call::of("revision", &[])];
    let batch = Batch { database: 1, calls, ..Batch::default() };
    debug_assert!(batch.level() >= features::TYPES);
    !matches!(handle.attempt(None, &Request::new(BatchKind::Read, batch)), Attempt::Done(_))
}
