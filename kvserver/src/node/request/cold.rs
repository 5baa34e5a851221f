//! The steps of a request on a node with `hot_bytes_max`: it reads cold values in its own task, so
//! that the applier does not wait for the disk, and a write waits while the disk lags.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Shortage, flag};
use squall_kvserver_core::store::{ColdValue, Fetched, LARGE_VALUE_BYTES, Unreadable};

use super::admission::check_disk_space;
use super::failure::{NO_LEADER, from_read_error};
use crate::node::oneshot;
use crate::node::replica::{Admitted, ColdRead, Query, Served, Tier, Unserved, fetch_all, visit};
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
    let Some(tier) = shared.node.tier.get() else { return Ok(served) };
    let (mut served, mut fetched) = (served, Vec::new());
    for round in 1..=ROUNDS_MAX {
        let Err(Unserved::Cold(read)) = served else { break };
        let ColdRead { values, now_ms, value_bytes_max } = *read;
        // After a failure the applier decides whether the store's own value is damaged.
        let has_failed = fetch(tier, &values).map(|more| fetched.extend(more)).is_err();
        // A pipeline stops by itself before the first call whose values are missing.
        let may_stop = batch.may_postpone && !batch.has(flag::LUA);
        let waits_for_disk = has_failed || may_stop || round == ROUNDS_MAX;
        let batches = vec![Arc::clone(batch)];
        let query = Query { now_ms, value_bytes_max, batches, waits_for_disk, ..Query::barrier() };
        let (sender, receiver) = oneshot::pair();
        shared.group.read_at(0, query, move |output| sender.send(output));
        let output = receiver.wait().ok_or(ExecuteFailure::Stopped)?.map_err(from_read_error)?;
        served = output.results.into_iter().next().expect("a read has a result for each batch");
    }
    Ok(served)
}

fn fetch(tier: &Tier, values: &[ColdValue]) -> Result<Vec<Fetched>, Unreadable> {
    let _permit = (!values.is_empty()).then(|| tier.reads.acquire(values));
    fetch_all(values)
}

/// Returns the failure of a request that needs a damaged value at the leader.
pub(super) fn unreadable(shared: &Shared) -> ExecuteFailure {
    if shared.has_other_voter() {
        // This node is about to hand over, and the next leader has the value.
        return NO_LEADER;
    }
    ExecuteFailure::Refused(format!(
        "{Unreadable}, and no other node has it. If the log names a spill file, restart the node. \
         Otherwise delete the key that it names and run `kvctl compact` before any restart, or \
         restore a backup"
    ))
}

/// What writes hold until they are applied.
pub(super) struct Prepared<'a> {
    _admitted: Option<Admitted<'a>>,
    _fetched: Vec<Fetched>,
}

/// Waits for the turn of writes, and reads their cold values.
#[inline(never)] // Its frame would deepen the stack of every connection.
pub(super) fn prepare_writes<'a, 't>(
    shared: &Shared,
    tier: &'t Tier,
    batches: impl Iterator<Item = &'a Arc<Batch>> + Clone,
) -> Result<Prepared<'t>, ExecuteFailure> {
    let state = *shared.gauges.tier.lock();
    let reading = batches.clone().filter(|batch| batch.calls.iter().any(Call::uses_values));
    let reading = Vec::from_iter(reading.filter(|_| state.sizes.cold_bytes > 0).cloned());
    let values = find_cold_values(shared, &reading)?;
    // Without snapshots no room returns, and a deletion may be what lets one succeed.
    let paced_flags = match state.is_damaged || tier.is_disk_full.load(Relaxed) {
        true => Shortage::Disk.refused_flags(),
        false => flag::WRITE | flag::MAY_REPLICATE | flag::LUA,
    };
    // The Lock of a piece has waited in its place.
    let mut paced = batches.filter(|batch| batch.has(paced_flags) && !batch.has_piece()).peekable();
    let mut admitted = None;
    if let Some(first) = paced.peek().copied() {
        // A write makes its whole value unsaved. A large one is then outside the limit.
        let own_bytes: u64 = paced.map(|batch| REQUEST_BYTES + 2 * batch.bytes() as u64).sum();
        let bytes =
            own_bytes + values.iter().map(|it| it.bytes().min(LARGE_VALUE_BYTES)).sum::<u64>();
        admitted = wait_for_turn(shared, tier, first, bytes)?;
    }
    let fetched = match fetch(tier, &values) {
        Ok(fetched) => fetched,
        // The key may have changed during the wait, and its old file may be closed.
        Err(Unreadable) => fetch(tier, &find_cold_values(shared, &reading)?).map_err(|_| {
            shared.group.read_at(0, Query { reports_damage: true, ..Query::barrier() }, drop);
            unreadable(shared)
        })?,
    };
    Ok(Prepared { _admitted: admitted, _fetched: fetched })
}

fn find_cold_values(
    shared: &Shared,
    writes: &[Arc<Batch>],
) -> Result<Vec<ColdValue>, ExecuteFailure> {
    if writes.is_empty() {
        return Ok(Vec::new());
    }
    let writes = writes.to_vec();
    visit(&shared.group, move |machine| {
        machine.cold_values_of_writes(writes.iter().map(Arc::as_ref))
    })
    .ok_or(ExecuteFailure::Stopped)
}

/// Returns `None` if a disk is full, so that the admission decides about each write.
fn wait_for_turn<'t>(
    shared: &Shared,
    tier: &'t Tier,
    batch: &Batch,
    bytes: u64,
) -> Result<Option<Admitted<'t>>, ExecuteFailure> {
    let turn = tier.pace.take_turn(bytes);
    if let Some(admitted) = tier.pace.try_pass(turn) {
        return Ok(Some(admitted));
    }
    let started = Instant::now();
    let result = loop {
        std::thread::sleep(WRITE_POLL_INTERVAL);
        if let Some(admitted) = tier.pace.try_pass(turn) {
            break Ok(Some(admitted));
        } else if !shared.is_leader() {
            break Err(ExecuteFailure::NotLeader { leader: shared.leader() });
        } else if check_disk_space(shared, batch).is_err() || frees_space(tier, batch) {
            break Ok(None);
        } else if started.elapsed() >= WRITE_DELAY_MAX {
            let reason = match shared.gauges.tier.lock().is_damaged {
                true => "snapshots fail for a damaged value; see the node's log",
                false => "spills or snapshots lag behind the writes; see hot_bytes_max",
            };
            break Err(ExecuteFailure::Overloaded(reason.into()));
        }
    };
    tier.gauges.delayed_writes.fetch_add(1, Relaxed);
    tier.gauges.write_delay_us.fetch_add(started.elapsed().as_micros() as u64, Relaxed);
    result
}

/// Whether the disk has become full while a deletion waits.
fn frees_space(tier: &Tier, batch: &Batch) -> bool {
    tier.is_disk_full.load(Relaxed) && !batch.has(Shortage::Disk.refused_flags())
}
