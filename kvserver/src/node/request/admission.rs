//! Refuses a write that too few disks can store, or that some member could not apply.

use std::time::Duration;

use squall_api::features;
use squall_api::limits::Limits;
use squall_client::execute::{ExecuteFailure, needs_upgrade};
use squall_kvserver_core::command::Batch;

use super::types::Request;
use crate::node::shared::Shared;

/// How long a command waits for its feature level: the members of a new cluster connect in turn.
/// A `KvClient` ends its first attempt after 2 s, and would then report an unknown outcome.
const LEVEL_WAIT: Duration = Duration::from_millis(1500);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// What members below [`features::TYPES`] accept in one entry with their default limits.
const RELEASED_ENTRY_BYTES_MAX: usize = 67 << 20;

/// Refuses a write that needs disk space if this node leads and too few disks have any.
pub(super) fn check_disk_space(shared: &Shared, batch: &Batch) -> Result<(), ExecuteFailure> {
    match shared.disks.check(batch) {
        Err(refusal) if shared.is_leader() => {
            // A quiesced group would not learn that there is space again.
            shared.group.unquiesce();
            Err(refusal)
        }
        _ => Ok(()),
    }
}

/// Waits until every member can apply a write. Returns the level that its entry raises the cluster
/// to, if any: the first writes of a new cluster come before the first round of upkeep.
pub(super) fn wait_for_level(
    shared: &Shared,
    request: &Request,
    value_bytes_max: u64,
) -> Result<Option<u32>, ExecuteFailure> {
    if shared.gauges.level() >= features::LEVEL {
        return Ok(None);
    }
    let needed = level_needed(&request.batch, value_bytes_max);
    loop {
        let may_wait = request.received.elapsed() < LEVEL_WAIT || shared.node.levels.is_starting();
        let raised = shared.level_to_raise();
        if raised.unwrap_or(shared.gauges.level()) >= needed {
            return Ok(raised);
        }
        if !may_wait {
            return Err(level_refusal(shared, needed));
        }
        std::thread::sleep(LEVEL_POLL_INTERVAL);
    }
}

fn level_needed(batch: &Batch, value_bytes_max: u64) -> u32 {
    let has_default_limits = value_bytes_max == Limits::DEFAULT.value_bytes_max;
    if has_default_limits && batch.bytes() > RELEASED_ENTRY_BYTES_MAX {
        batch.level().max(features::TYPES)
    } else {
        batch.level()
    }
}

/// Refuses a request that needs `level`, and names the members that keep the cluster below it.
fn level_refusal(shared: &Shared, level: u32) -> ExecuteFailure {
    let members = shared.members.get();
    let mut reason = needs_upgrade(level);
    for id in members.ids() {
        if shared.node.levels.of_member(&members, id).is_none_or(|of_member| of_member < level) {
            reason += &format!("; it waits for {}", shared.peers.describe(id));
        }
    }
    ExecuteFailure::Refused(reason)
}
