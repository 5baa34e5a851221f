//! Redis's commands about replication, as far as they have a meaning in a Raft cluster.
//!
//! Every node takes writes, so each presents itself as a master, and the others as its replicas.
//! One without a leader presents itself as a replica that has lost its master.

use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure, integer, is, timeout_ms};
use squall_kvserver_core::command::{Call, flag};
use squall_resp::{Frame, array};

use crate::frontend::front_end::ReplicaCount;
use crate::frontend::settings::Tunable;
use crate::frontend::shared::integers;
use crate::frontend::{BroadcastRequest, Connection, FrontEnd};

const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// How long a count of the responding nodes is used.
const REPLICA_COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// `WAIT replicas milliseconds`
///
/// Counts the nodes, except one, that have applied what the furthest had when the wait began.
pub fn wait(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let wanted = integer(&args[1])?;
    let timeout = Duration::from_millis(timeout_ms(&args[2])?);
    let started = Instant::now();
    let mut goal = None;
    loop {
        let applied = connection.front.broadcast([BroadcastRequest::AppliedIndex]).remove(0);
        let goal = *goal.get_or_insert_with(|| integers(&applied).max().unwrap_or(0));
        let nodes = integers(&applied).filter(|index| *index >= goal).count();
        let replicas = nodes.saturating_sub(1) as i64;
        let is_late = !timeout.is_zero() && started.elapsed() >= timeout;
        let may_wait = !is_late && !connection.is_closing && !connection.transaction.is_running;
        if replicas >= wanted || !may_wait {
            return Ok(replicas.into());
        }
        // The first pauses are shorter, since followers usually catch up within a round trip.
        let next_poll = Instant::now() + POLL_INTERVAL_MAX.min(started.elapsed());
        connection.wait_until(next_poll, |_| false);
    }
}

/// Refuses writes while fewer other nodes respond than `min-replicas-to-write` demands.
#[inline]
pub fn check_replicas(front: &FrontEnd, calls: &[Call]) -> Parsed<()> {
    let wanted = front.config.get(Tunable::ReplicasMin) as usize;
    if wanted > 0 && calls.iter().any(may_write) && responding_replicas(front) < wanted {
        return Err(Frame::error("NOREPLICAS Not enough good replicas to write."));
    }
    Ok(())
}

fn may_write(call: &Call) -> bool {
    let is_writing_script = call.spec.has(flag::LUA) && call.spec.has(flag::MAY_REPLICATE);
    call.spec.has(flag::WRITE) || is_writing_script
}

/// Holds the lock during the broadcast, so that concurrent writes share one count.
#[cold]
fn responding_replicas(front: &FrontEnd) -> usize {
    let mut cached = front.replicas.lock();
    if let Some(count) = &*cached
        && count.counted_at.elapsed() < REPLICA_COUNT_LIFETIME
    {
        return count.replicas;
    }
    let counted_at = Instant::now();
    let replicas = front.cluster.broadcast(&Frame::EMPTY).len();
    *cached = Some(ReplicaCount { counted_at, replicas });
    replicas
}

/// `ROLE`
pub fn role(connection: &mut Connection) -> Outcome {
    let offset = connection.front.cluster.info().raft_applied_index;
    if !connection.front.is_available() {
        return Ok(array!["slave", "?", 0_i64, "connect", offset]);
    }
    let replicas = Frame::EMPTY;
    Ok(array!["master", offset, replicas])
}

/// `REPLICAOF host port`, of which only `REPLICAOF NO ONE` is accepted.
pub fn replicaof(args: &[Bytes]) -> Outcome {
    ensure!(
        is(&args[1], "NO") && is(&args[2], "ONE"),
        "ERR Raft replicates this store: add a node with `kvctl member add`"
    );
    Ok(Frame::OK)
}
