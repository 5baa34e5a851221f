//! Redis's commands about replication, as far as they have a meaning in a Raft cluster.

use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_client::config::MemberAddress;
use squall_kvserver_core::command::prelude::{
    Options, Outcome, Parsed, SYNTAX_ERROR, at_least, ensure, integer, is, timeout_ms,
};
use squall_kvserver_core::command::{Call, flag};
use squall_resp::{Frame, array};

use crate::connection::{Goal, has_groups};
use crate::front_end::ReplicaCount;
use crate::settings::Tunable;
use crate::{Connection, EntryId, FrontEnd, SyncedCopies, unix_time};

const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);
/// How long a count of the responding nodes is used.
const REPLICA_COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// `WAIT replicas milliseconds`
///
/// Counts the nodes, except one, that have applied what the furthest had when the wait began.
/// Where nodes lack partitions, it counts the replicas of the client's partition that has the
/// fewest.
pub fn wait(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let wanted = integer(&args[1])?;
    let (mut applied, mut committed) = (Goal::default(), None);
    poll(connection, &args[2], |connection| {
        let front = connection.front;
        let replicas = if front.cluster.replication.is_spread() {
            let SyncedCopies { is_local, others } = synced_copies(connection, &mut committed);
            (others + usize::from(is_local)).saturating_sub(1)
        } else {
            let nodes = applied.poll(front, &[]);
            let nodes = nodes.iter().filter(|node| node.has_reached_goal).count();
            nodes.saturating_sub(1) + front.cluster.replication.standby_copies(applied.entries())
        } as i64;
        (replicas.into(), replicas >= wanted)
    })
}

/// `WAITAOF local replicas milliseconds`
///
/// Counts this node and the others, as far as they have synced what was committed when the wait
/// began. A majority has, but this node need not be part of it.
pub fn wait_aof(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let local = integer(&args[1])?;
    ensure!((0..=1).contains(&local), "ERR value is out of range, value must between 0 and 1");
    let replicas = at_least(0, &args[2], "ERR value is out of range, must be positive")?;
    let mut goal = None;
    poll(connection, &args[3], |connection| {
        let SyncedCopies { is_local, others } = synced_copies(connection, &mut goal);
        let own = i64::from(is_local);
        (array![own, others], own >= local && others >= replicas)
    })
}

/// Counts the copies of the entries `goal`. The first call sets it to the last committed ones.
fn synced_copies(connection: &Connection, goal: &mut Option<Vec<EntryId>>) -> SyncedCopies {
    let (cluster, groups) = (&connection.front.cluster, connection.groups_to_wait_for());
    // A group that has split retires, and its children have all its writes.
    goal.take_if(|goal| !has_groups(goal, &groups));
    *goal = goal.take().or_else(|| cluster.replication.committed_indexes(&groups));
    goal.as_ref().map(|goal| cluster.replication.synced_copies(goal)).unwrap_or_default()
}

/// Repeats `count` until it reports that its reply is enough, or until the timeout.
fn poll(
    connection: &mut Connection,
    timeout: &[u8],
    mut count: impl FnMut(&Connection) -> (Frame, bool),
) -> Outcome {
    let timeout = Duration::from_millis(timeout_ms(timeout)?);
    ensure!((unix_time() + timeout).as_millis() <= i64::MAX as u128, "ERR timeout is out of range");
    connection.note_wait();
    let started = Instant::now();
    loop {
        let (reply, is_enough) = count(connection);
        let is_late = !timeout.is_zero() && started.elapsed() >= timeout;
        if is_enough || is_late || connection.is_closing || connection.transaction.is_running {
            return Ok(reply);
        }
        // The first pauses are shorter, since followers usually catch up within a round trip.
        let next_poll = Instant::now() + POLL_INTERVAL_MAX.min(started.elapsed());
        connection.wait_until(next_poll, |_| false);
    }
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`
///
/// Transfers the leadership, and replies when that has ended. So there is never one to abort. Raft
/// limits its time, and never elects a node that lacks writes, so the options have no effect.
/// With partitions it moves the root, whose leader the Sentinel port names.
pub fn failover(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    if let [_, word] = args {
        ensure!(!is(word, "ABORT"), "ERR No failover in progress.");
    }
    let mut options = Options(&args[1..]);
    let (mut target, mut has_timeout, mut is_forced) = (None, false, false);
    while let Some(option) = options.keyword() {
        match &*option {
            "TO" if target.is_none() => target = Some((options.value()?, options.integer()?)),
            "TIMEOUT" if !has_timeout => {
                ensure!(options.integer()? > 0, "ERR FAILOVER timeout must be greater than 0");
                has_timeout = true;
            }
            "FORCE" if !is_forced => is_forced = true,
            _ => return Err(SYNTAX_ERROR),
        }
    }
    let cluster = &connection.front.cluster;
    let members = cluster.replication.member_addresses();
    ensure!(members.len() > 1, "ERR FAILOVER requires connected replicas.");
    ensure!(
        !is_forced || (has_timeout && target.is_some()),
        "ERR FAILOVER with force option requires both a timeout and target HOST and IP."
    );
    let find = |(host, port): (&Bytes, i64)| {
        let found = members.iter().find(|MemberAddress { node, name }| {
            let is_named = name.as_ref().is_some_and(|name| is(host, name));
            (is_named || node.ip.to_string() == *host) && i64::from(node.redis_port) == port
        });
        let unknown = Frame::error("ERR FAILOVER target HOST and PORT is not a replica.");
        found.map(|member| member.node.id).ok_or(unknown)
    };
    cluster.replication.transfer_leadership(target.map(find).transpose()?)?;
    Ok(Frame::OK)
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
    let replicas = front.cluster.broadcaster.broadcast(&Frame::EMPTY).len();
    *cached = Some(ReplicaCount { counted_at, replicas });
    replicas
}

/// `REPLICAOF host port`, of which only `REPLICAOF NO ONE` is accepted.
pub fn replicaof(args: &[Bytes]) -> Outcome {
    let is_port = matches!(integer(&args[2]), Ok(0..=65_535));
    ensure!(is_port || (is(&args[1], "NO") && is(&args[2], "ONE")), "ERR Invalid master port");
    ensure!(!is_port, "ERR Raft replicates this store: add a node with `kvctl node add`");
    Ok(Frame::OK)
}
