//! `/livez` and `/readyz`, in the form of etcd's and Kubernetes' probes. They need no password, so
//! their responses must show nothing but the result.

use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::http::{Response, Status};
use super::query::Query;
use crate::node::directory::Directory;
use crate::node::parallel::in_parallel;
use crate::node::replica::WakeUp;
use crate::node::request::{GroupHandle, Stale};
use crate::node::routing::RoutingTable;
use crate::node::shared::Shared;

/// The time for all checks of one request.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a read is repeated during an election.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The part of [`TIMEOUT`] in which a node compares a replica that lags with its leader.
const COMPARISON_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
enum Check {
    RaftLoop,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Shutdown,
}

/// These depend on no other node: a restart does not bring a majority back.
const LIVE: &[Check] = &[Check::RaftLoop, Check::SerializableRead];
const READY: &[Check] =
    &[Check::SerializableRead, Check::LinearizableRead, Check::NonLearner, Check::Shutdown];

/// Returns the response if `path` names a probe. Blocks for up to [`TIMEOUT`].
pub(super) fn get(table: &RoutingTable, directory: &Directory, path: &str) -> Option<Response> {
    let (page, query) = Query::split(path);
    let page = page.strip_prefix('/')?;
    let (probe, name) = page.split_once('/').unwrap_or((page, ""));
    let all = match probe {
        "livez" => LIVE,
        "readyz" => READY,
        _ => return None,
    };
    let is_selected = |check: &&Check| name.is_empty() || name == check.name();
    if !all.iter().any(|check| is_selected(&check)) {
        let names = Vec::from_iter(all.iter().map(|check| check.name())).join(", ");
        return Some(Response::text(
            Status::NotFound,
            format!("/{probe} has the checks {names}\n"),
        ));
    }
    let deadline = Instant::now() + TIMEOUT;
    let (mut lines, mut has_failed) = (String::new(), false);
    for check in all.iter().filter(is_selected) {
        let name = check.name();
        // Writing to a string cannot fail.
        let _ = if query.list("exclude").any(|excluded| excluded == name) {
            writeln!(lines, "[+]{name} excluded: ok")
        } else if let Err(reason) = check.run(table, directory, deadline) {
            has_failed = true;
            writeln!(lines, "[-]{name} failed: {reason}")
        } else {
            writeln!(lines, "[+]{name} ok")
        };
    }
    if query.list("exclude").any(|excluded| all.iter().all(|check| check.name() != excluded)) {
        lines += "warn: `exclude` names a check that this probe does not have\n";
    }
    Some(if has_failed {
        Response::text(Status::Unavailable, lines)
    } else if query.has("verbose") {
        Response::text(Status::Ok, lines + "ok\n")
    } else {
        Response::text(Status::Ok, "ok\n")
    })
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::RaftLoop => "raft_loop",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::Shutdown => "shutdown",
        }
    }

    /// Fails with the reason.
    fn run(
        self,
        table: &RoutingTable,
        directory: &Directory,
        deadline: Instant,
    ) -> Result<(), String> {
        let root = &table.root().shared;
        // A replica that joins or leaves does not serve, and may take long or have stopped.
        let partitions = table.serving().filter(|handle| !handle.group_id().is_root());
        let serving = partitions.filter_map(GroupHandle::serving).map(|own| own.shared.clone());
        let mut groups = std::iter::once(root.clone()).chain(serving);
        let (passes, reason) = match self {
            Self::RaftLoop => {
                let time_left = || deadline.saturating_duration_since(Instant::now());
                let responds = groups.all(|own| own.group.responds_within(time_left()));
                (responds, "Raft has stopped or does not respond")
            }
            Self::SerializableRead => {
                // One busy partition is as busy at its other nodes.
                let partitions = Vec::from_iter(groups.skip(1));
                let responds = reads_own_state(std::slice::from_ref(root), deadline)
                    && (partitions.is_empty() || reads_own_state(&partitions, deadline));
                (responds, "the store is busy")
            }
            Self::LinearizableRead => {
                return read_partitions(table, directory, deadline).map_err(|why| why.to_string());
            }
            Self::NonLearner => {
                // With a layout, each member that votes nowhere yet serves as well as the others.
                let serves = root.gauges.layout().exists()
                    && root.members.get().contains(root.id)
                    && !table.node.sites.is_standby(root.id);
                let votes = groups.all(|own| own.members.get().is_voter(own.id));
                (serves || votes, "the node does not vote")
            }
            Self::Shutdown => (!table.node.is_stopping(), "the node is stopping"),
        };
        if passes { Ok(()) } else { Err(reason.to_owned()) }
    }
}

/// Returns whether any of `groups` responds.
fn reads_own_state(groups: &[Arc<Shared>], deadline: Instant) -> bool {
    let jobs = Vec::from_iter(groups.iter().map(|own| own.barriers.wake(&own.group)));
    WakeUp::wait_for_any(&jobs, deadline)
}

/// Reads from each group that has keys. Clients do not need the root's leader.
fn read_partitions(
    table: &RoutingTable,
    directory: &Directory,
    deadline: Instant,
) -> Result<(), Stale> {
    if directory.leader_loss().is_some() {
        return Err(Stale::NoLeader);
    }
    loop {
        let serving = Vec::from_iter(table.serving());
        let read = |handle| match serving.len() {
            1 => read_linearizably(handle, deadline),
            _ => read_partition(handle, directory, deadline),
        };
        let results = in_parallel(serving.clone(), &|| true, |handle, _| read(handle));
        // A group that has split has no keys, and this node has yet to start its children.
        if !serving.iter().any(|handle| handle.gauges().current().placement().is_sealed()) {
            return judge(results);
        }
        if Instant::now() + 2 * RETRY_PAUSE >= deadline {
            return Err(Stale::Lagging);
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Reads one of several partitions. It lags only if its leader is further.
fn read_partition(
    handle: &GroupHandle,
    directory: &Directory,
    deadline: Instant,
) -> Result<(), Stale> {
    match read_linearizably(handle, deadline - COMPARISON_TIMEOUT) {
        Err(Stale::Lagging) if directory.is_level_with_leader(handle, COMPARISON_TIMEOUT) => {
            Err(Stale::Unconfirmed)
        }
        result => result,
    }
}

/// A partition that confirms no read may be down for all nodes, and the directory compares them. A
/// replica that lags is this node's own fault.
fn judge(mut results: Vec<Result<(), Stale>>) -> Result<(), Stale> {
    if results.iter().any(Result::is_ok) {
        results.retain(|result| *result == Err(Stale::Lagging));
    }
    results.into_iter().collect()
}

/// Waits for an ordinary election, as a client's read does.
fn read_linearizably(handle: &GroupHandle, deadline: Instant) -> Result<(), Stale> {
    while handle.leader_loss().is_none() {
        let Err(stale) = handle.wait_until_current(deadline) else { return Ok(()) };
        handle.unquiesce();
        if Instant::now() + 2 * RETRY_PAUSE >= deadline {
            return Err(stale);
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Err(Stale::NoLeader)
}
