//! The steps of a request on a node with `hot_bytes_max`: it reads cold values in its own task, so
//! that the applier does not wait for the disk, and a write waits while snapshots lag.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_core::store::{Fetched, Unreadable};

use super::failure::{NO_LEADER, from_read_error};
use crate::node::oneshot;
use crate::node::replica::{ColdRead, Query, Served, Tier, Unserved, fetch_all, visit};
use crate::node::shared::Shared;

/// Values may move to a new snapshot, or go cold, while others are read. After this many rounds the
/// applier reads the rest.
const ROUNDS_MAX: usize = 3;
/// Below the timeout of a follower that has forwarded the write.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(20);
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// What a request adds to the log and the store, besides its arguments in each.
const REQUEST_BYTES: u64 = 128;

/// Completes a read if it has met cold values. It needs no new read index: the state that it sees
/// now is committed, and no older.
#[cold]
pub(super) fn finish_read(
    shared: &Shared,
    batch: &Arc<Batch>,
    served: Served,
) -> Result<Served, ExecuteFailure> {
    let Err(Unserved::Cold(mut read)) = served else { return Ok(served) };
    let mut fetched = Vec::new();
    for round in 1.. {
        let ColdRead { values, is_strict, now_ms, value_bytes_max } = *read;
        match fetch_all(&values) {
            Ok(more) => fetched.extend(more),
            Err(Unreadable) => break,
        }
        let (batches, waits_for_disk) = (vec![Arc::clone(batch)], round == ROUNDS_MAX);
        let query = Query {
            is_strict,
            now_ms,
            value_bytes_max,
            batches,
            waits_for_disk,
            ..Query::barrier()
        };
        let (sender, receiver) = oneshot::pair();
        shared.group.read_at(0, query, move |output| sender.send(output));
        let output = receiver.wait().ok_or(ExecuteFailure::Stopped)?.map_err(from_read_error)?;
        match output.results.into_iter().next().expect("a read has a result for each batch") {
            Err(Unserved::Cold(next)) => read = next,
            served => return Ok(served),
        }
    }
    Ok(Err(Unserved::Unreadable))
}

/// Returns the failure of a request that needs a damaged value at the leader.
pub(super) fn unreadable(shared: &Shared) -> ExecuteFailure {
    if shared.has_other_voter() {
        // This node is about to hand over and restart, and the next leader has the value.
        return NO_LEADER;
    }
    ExecuteFailure::Refused(format!(
        "{Unreadable}, and no other node has it: delete or overwrite the key, or restore a backup"
    ))
}

/// Waits for the turn of writes, and reads their cold values. Keep those until they are applied.
#[inline(never)] // Its frame would deepen the stack of every connection.
pub(super) fn prepare_writes<'a>(
    shared: &Shared,
    tier: &Tier,
    batches: impl Iterator<Item = &'a Arc<Batch>> + Clone,
) -> Result<Vec<Fetched>, ExecuteFailure> {
    if tier.pace.is_on() {
        let growing = batches.clone().filter(|batch| batch.calls.iter().any(adds_unsaved_bytes));
        let bytes = growing.map(|batch| REQUEST_BYTES + 2 * batch.bytes() as u64).sum();
        if bytes > 0 {
            wait_for_turn(shared, tier, bytes)?;
        }
    }
    let reading = batches.filter(|batch| batch.calls.iter().any(Call::uses_values));
    let reading = Vec::from_iter(reading.cloned());
    if reading.is_empty() || shared.gauges.tier.lock().sizes.cold_bytes == 0 {
        return Ok(Vec::new());
    }
    let values =
        visit(&shared.group, move |state| state.cold_values(reading.iter().map(Arc::as_ref)));
    fetch_all(&values.ok_or(ExecuteFailure::Stopped)?).map_err(|Unreadable| unreadable(shared))
}

/// A deletion does not, so it can remove a damaged value that keeps snapshots from succeeding.
fn adds_unsaved_bytes(call: &Call) -> bool {
    call.has(flag::DENYOOM | flag::LUA) || call.uses_values()
}

fn wait_for_turn(shared: &Shared, tier: &Tier, bytes: u64) -> Result<(), ExecuteFailure> {
    let (turn, started) = (tier.pace.take_turn(bytes), Instant::now());
    if tier.pace.has_come(turn) {
        return Ok(());
    }
    let result = loop {
        // No snapshot may fit on a full disk, and the admission then has its own rules.
        if tier.pace.has_come(turn) || shared.disks.is_own_short() {
            break Ok(());
        } else if !shared.is_leader() {
            break Err(ExecuteFailure::NotLeader { leader: shared.leader() });
        } else if started.elapsed() >= WRITE_DELAY_MAX {
            let reason = "snapshots lag behind the writes, which have filled hot_bytes_max";
            break Err(ExecuteFailure::Overloaded(reason.into()));
        }
        std::thread::sleep(WRITE_POLL_INTERVAL);
    };
    tier.gauges.delayed_writes.fetch_add(1, Relaxed);
    tier.gauges.write_delay_us.fetch_add(started.elapsed().as_micros() as u64, Relaxed);
    result
}
