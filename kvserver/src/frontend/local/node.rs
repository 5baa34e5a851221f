//! The commands with which Redis manages replication and persistence, as far as they have a
//! meaning in a Raft cluster, and the part of `DEBUG` that concerns a connection.

use super::prelude::*;
use super::pubsub::numbers;
use crate::frontend::front_end::ReplicaCount;

const WAIT_INTERVAL: Duration = Duration::from_millis(10);

/// Counts the nodes, except one, that have applied what the furthest had when the wait began.
pub fn wait(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let (wanted, timeout_ms, started) = (integer(&args[1])?, timeout_ms(&args[2])?, Instant::now());
    let mut target = None;
    loop {
        let applied = connection.front.broadcast([BroadcastRequest::AppliedIndex]).remove(0);
        let target = *target.get_or_insert(numbers(&applied).max());
        let replicas =
            (numbers(&applied).filter(|index| Some(*index) >= target).count() as i64 - 1).max(0);
        let is_late = timeout_ms > 0 && started.elapsed() >= Duration::from_millis(timeout_ms);
        if replicas >= wanted
            || is_late
            || connection.is_closing
            || connection.transaction.is_running
        {
            return Ok(replicas.into());
        }
        connection.wait_until(Instant::now() + WAIT_INTERVAL.min(started.elapsed()), |_| false);
    }
}

/// Refuses writes while fewer other nodes respond than `min-replicas-to-write` demands.
#[inline]
pub fn check_replicas(front: &FrontEnd, calls: &[Call]) -> Parsed<()> {
    let wanted = front.config.get(crate::frontend::settings::Tunable::ReplicasMin) as usize;
    let writes = |call: &Call| {
        call.spec.has(flag::WRITE)
            || (call.spec.has(flag::LUA) && call.spec.has(flag::MAY_REPLICATE))
    };
    ensure!(
        wanted == 0 || !calls.iter().any(writes) || replicas(front) >= wanted,
        "NOREPLICAS Not enough good replicas to write."
    );
    Ok(())
}

#[cold]
fn replicas(front: &FrontEnd) -> usize {
    let counted = &mut *front.replicas.lock();
    counted.take_if(|count| count.counted_at.elapsed() >= Duration::from_secs(1));
    let count = || ReplicaCount {
        counted_at: Instant::now(),
        replicas: front.cluster.broadcast(&Frame::EMPTY).len(),
    };
    counted.get_or_insert_with(count).replicas
}

pub fn role(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(array!["master", connection.front.cluster.info().raft_applied_index, Frame::EMPTY])
}

pub fn replicaof(_: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(
        is(&args[1], "NO") && is(&args[2], "ONE"),
        "ERR Raft replicates this store: add a node with `kvctl member add`"
    );
    Ok(Frame::OK)
}

fn snapshot(front: &FrontEnd) -> impl FnOnce() -> Outcome + use<> {
    let (cluster, shared) = (front.cluster.clone(), front.shared.clone());
    shared.stats.lock().saves_in_progress += 1;
    move || {
        let (revision, saved) = (cluster.store_stats().revision, cluster.save());
        let mut stats = shared.stats.lock();
        stats.saves_in_progress -= 1;
        stats.has_save_failed = saved.is_err();
        stats.saved_revision = saved.map(|()| revision).map_err(|cause| error!("ERR {cause}"))?;
        Ok(Frame::OK)
    }
}

pub fn save(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    snapshot(connection.front)()
}

pub fn bgsave(connection: &mut Connection, args: &[Bytes], status: &'static str) -> Outcome {
    ensure!(args.len() == 1 || (args.len() == 2 && is(&args[1], "SCHEDULE")), SYNTAX_ERROR);
    ensure!(
        connection.front.shared.stats.lock().saves_in_progress < 2,
        "ERR Background save already in progress"
    );
    let snapshot = snapshot(connection.front);
    squall_hook::spawn_named("bgsave", move || drop(snapshot()));
    Ok(Frame::status(status))
}

pub fn lastsave(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(unix_time().as_secs().into())
}

pub fn shutdown(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Err(Frame::error("ERR a client cannot stop a node: send SIGTERM to its process"))
}

pub fn lolwut(_: &mut Connection, _: &[Bytes]) -> Outcome {
    let (squall, redis) = (env!("CARGO_PKG_VERSION"), super::info::REDIS_VERSION);
    Ok(Frame::text(&format!("Squall {squall}, as Redis ver. {redis}\n")))
}

pub fn modules(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Ok(Frame::EMPTY)
}

pub fn no_cluster(_: &mut Connection, _: &[Bytes]) -> Outcome {
    Err(Frame::error("ERR This instance has cluster support disabled"))
}

pub fn keyslot(_: &mut Connection, args: &[Bytes]) -> Outcome {
    Ok(squall_kvserver_core::store::hash::key_slot(&args[2]).into())
}

pub fn sleep(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let received = connection.session.received;
    connection.wait_until(
        Instant::now() + Duration::from_secs_f64(double(&args[2])?.clamp(0.0, 86_400.0)),
        |_| false,
    );
    connection.session.received = received;
    Ok(Frame::OK)
}

pub fn error(_: &mut Connection, args: &[Bytes]) -> Outcome {
    Err(error!("{}", String::from_utf8_lossy(&args[2])))
}

pub fn log(_: &mut Connection, args: &[Bytes]) -> Outcome {
    log::info!("DEBUG LOG: \"{}\"", text(&args[2]).escape_debug());
    Ok(Frame::OK)
}

pub fn protocol(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let is_resp3 = connection.protocol == Protocol::Resp3;
    if is(&args[2], "PUSH") {
        ensure!(is_resp3, "ERR RESP2 is not supported by this command");
        connection.trailing.push(Frame::Push(vec!["server-cpu-usage".into(), Frame::Integer(42)]));
        return Ok("Some real reply following the push reply".into());
    } else if is(&args[2], "ATTRIB") && is_resp3 {
        connection.write_encoded(b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n");
    }
    squall_kvserver_core::command::example(&args[2])
}
