//! Runs a connection's batch at the group that has its keys, also while that group splits.
//!
//! A request that the parent has refused is routed again. One that is *in doubt* may have run
//! before the seal. The children have inherited its session, so it is repeated there with its
//! number: as it is if one child has all its keys, and else with placeholders, which only fetch its
//! replies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Partition};
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Call, Caller, Elsewhere, Footprint, Reach, Shortage};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::{ClientSession, IsWanted};
use squall_raft::bugs::{Bug, planted};

use super::routes::{Routes, Target};
use super::table::RoutingTable;
use crate::node::request::{GroupHandle, NO_LEADER, group_of_session};

/// How often a request checks whether a new cluster has made its first split.
const FIRST_SPLIT_POLL: Duration = Duration::from_millis(5);

pub(super) type Dispatched = Result<BatchOutcome, ExecuteFailure>;

/// Sends a batch to the partition of this slot, whatever its calls are.
#[derive(Clone, Copy)]
pub(super) struct Pin {
    pub database: u8,
    pub slot: u16,
}

impl Pin {
    pub fn first_of(partition: &Partition) -> Self {
        let scope = partition.scope;
        Self { database: scope.databases().first().unwrap_or(0), slot: scope.slots().0 }
    }
}

pub(crate) struct Dispatcher {
    pub table: Arc<RoutingTable>,
    /// The configuration has a new cluster start with partitions.
    pub starts_split: bool,
}

impl Dispatcher {
    /// As [`Cluster::execute`](squall_kvserver_frontend::Cluster::execute).
    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    pub fn execute(
        &self,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let root = self.table.root_handle();
        root.node().front_state.crossings.count_batch(&request.commands);
        if self.starts_split || self.table.routes().is_split() {
            return self.execute_split(session, request, is_wanted);
        }
        let result = self.attempt(root, session, request, is_wanted);
        if result.as_ref().is_ok_and(|outcome| outcome.stop != Some(Stop::Moved))
            && (request.read_only || !changes_shared(&request.commands))
        {
            return result;
        }
        self.finish_at_root(result, session, request, is_wanted)
    }

    /// Continues a request to a root that had all keys, as far as this node knew.
    #[cold]
    #[inline(never)]
    fn finish_at_root(
        &self,
        result: Dispatched,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let (root, since) = (self.table.root_handle(), request.received);
        match self.settle(result, root, session, request, None, is_wanted)? {
            // A script in doubt was repeated at a child, which lacks its text or its first key.
            Some(outcome)
                if (outcome.stop == Some(Stop::UnknownScript) && outcome.replies.is_empty())
                    || pin_of_script(&request.commands, &outcome).is_some() =>
            {
                self.execute_split(session, request, is_wanted)
            }
            Some(outcome) => self.share_changes(outcome, session, request, is_wanted),
            None if self.table.wait_for_routes(self.table.first_routes(), since, is_wanted) => {
                self.execute_split(session, request, is_wanted)
            }
            None => Err(NO_LEADER),
        }
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn execute_split(
        &self,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let since = request.received;
        self.wait_for_first_split(since, is_wanted)?;
        if planted(Bug::KeysNeedRoot) && self.table.root().shared.leader().is_none() {
            return Err(NO_LEADER);
        }
        let (detour, mut of_script) = (self.detour(&request.commands), None);
        loop {
            let pin = of_script.or(detour);
            let routes = self.table.routes();
            let batch = Arc::clone(&request.commands);
            let group = match target(routes, &batch, pin) {
                Target::One(group) => group,
                Target::Shared => GroupId::ROOT,
                Target::Refused(footprint) => return Ok(refusal(&footprint, &batch)),
                Target::Divided if !routes.is_split() => GroupId::ROOT,
                Target::Divided => return Ok(BatchOutcome::stopped(Vec::new(), Stop::Moved)),
                Target::Each(databases, merge) => {
                    return self.execute_merged(databases, merge, session, request, is_wanted);
                }
            };
            let Some(mut outcome) = self.execute_at(group, session, request, pin, is_wanted)?
            else {
                if self.table.wait_for_routes(routes, since, is_wanted) {
                    continue;
                }
                return Err(NO_LEADER);
            };
            match (outcome.stop, &outcome.replies[..]) {
                (Some(Stop::UnknownScript), []) => {
                    request.commands = Arc::new(self.with_sought_scripts(&batch, is_wanted)?);
                }
                (Some(Stop::UnknownScript), _) => {
                    // The connection sends the rest again, and the script comes first then.
                    outcome.stop = Some(Stop::Moved);
                    return Ok(outcome);
                }
                _ if of_script.is_none() && pin_of_script(&batch, &outcome).is_some() => {
                    of_script = pin_of_script(&batch, &outcome);
                }
                _ if group.is_root() => {
                    return self.share_changes(outcome, session, request, is_wanted);
                }
                _ => return Ok(outcome),
            }
        }
    }

    /// Returns another partition for a batch without keys, if its usual one is lost.
    #[inline]
    fn detour(&self, batch: &Batch) -> Option<Pin> {
        let routes = self.table.routes();
        let is_led = |group| self.table.of(group).leader_loss().is_none();
        let (at, (slot, _)) = routes
            .ranges(batch.database)
            .iter()
            .enumerate()
            .find(|(_, (_, it))| is_led(it.group))?;
        let runs_anywhere = || {
            Footprint::of(&batch.calls, batch.database) == Footprint::default()
                && matches!(routes.target(batch), Target::One(_))
        };
        (at > 0 && runs_anywhere()).then_some(Pin { database: batch.database, slot: *slot })
    }

    #[inline]
    pub(super) fn is_before_first_split(&self) -> bool {
        self.starts_split
            && !self.table.routes().is_split()
            && self.table.root().shared.gauges.store_stats().revision == 0
    }

    /// Holds a request back until a new cluster has the partitions of its configuration. Otherwise
    /// its first commands would follow other rules than all later ones.
    #[inline]
    pub(super) fn wait_for_first_split(
        &self,
        since: Instant,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        while self.is_before_first_split() {
            if since.elapsed() >= self.table.root_handle().leader_wait_timeout || !is_wanted() {
                return Err(NO_LEADER);
            }
            std::thread::sleep(FIRST_SPLIT_POLL);
        }
        Ok(())
    }

    /// Runs a batch at one group. Returns `None` if it has not run, and must be routed again.
    pub(super) fn execute_at(
        &self,
        group: GroupId,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        pin: Option<Pin>,
        is_wanted: IsWanted,
    ) -> Result<Option<BatchOutcome>, ExecuteFailure> {
        let handle = self.table.of(group);
        if !request.read_only {
            count_bytes_elsewhere(handle, request);
        }
        let result = self.attempt(handle, session, request, is_wanted);
        self.settle(result, handle, session, request, pin, is_wanted)
    }

    /// Routes a read as it is, and a write within a session.
    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn attempt(
        &self,
        handle: &GroupHandle,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        if !request.read_only {
            if group_of_session(session).is_some_and(|group| group != handle.group_id()) {
                self.reserve(session);
            }
            return handle.write(session, request, is_wanted);
        }
        let executed = handle.route(request, is_wanted)?;
        session.times = executed.times;
        Ok(BatchOutcome::decode_read(executed.replies, &request.commands))
    }

    /// Decides what the result of an attempt means if the group has split; see
    /// [`Self::execute_at`].
    fn settle(
        &self,
        result: Dispatched,
        handle: &GroupHandle,
        session: &mut ClientSession,
        request: &Request<Batch>,
        pin: Option<Pin>,
        is_wanted: IsWanted,
    ) -> Result<Option<BatchOutcome>, ExecuteFailure> {
        use ExecuteFailure::{Indefinite, NotLeader, Stopped, Unreachable};
        match result {
            Ok(outcome) => Ok((outcome.stop != Some(Stop::Moved)).then_some(outcome)),
            Err(failure) if !handle.has_passed_on(&request.commands) => Err(failure),
            Err(NotLeader { .. } | Unreachable(_) | Stopped) => Ok(None),
            Err(doubt @ Indefinite(_)) => {
                let outcome = self.repeat_pinned(request, pin, is_wanted).map_err(|_| doubt)?;
                if outcome.as_ref().is_none_or(|outcome| outcome.stop != Some(Stop::Blocked)) {
                    self.release(session);
                }
                Ok(outcome)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Repeats a request that is blocked or in doubt, at the group that has its session's state
    /// now.
    pub fn repeat(&self, request: &Request<Batch>) -> Dispatched {
        let batch = &request.commands;
        let outcome = self.repeat_pinned(request, None, &|| true)?;
        Ok(outcome.unwrap_or_else(|| refusal(&Footprint::of(&batch.calls, batch.database), batch)))
    }

    /// Returns `None` if the request has not run, and no longer fits one group. It then never runs.
    fn repeat_pinned(
        &self,
        request: &Request<Batch>,
        pin: Option<Pin>,
        is_wanted: IsWanted,
    ) -> Result<Option<BatchOutcome>, ExecuteFailure> {
        let batch = &request.commands;
        let is_part = pin.is_some() && batch.calls.iter().any(|call| call.merge().is_some());
        let since = Instant::now();
        let mut doubt = None;
        loop {
            let routes = self.table.routes();
            let (group, commands) = match target(routes, batch, pin) {
                Target::One(group) if !is_part => (group, Arc::clone(batch)),
                Target::One(group) => (group, placeholders(batch)),
                _ => {
                    let first = Footprint::of(batch.calls.first(), batch.database);
                    (routes.home(&first, batch.database).group, placeholders(batch))
                }
            };
            let handle = self.table.of(group);
            let repetition = Request { commands, received: since, ..request.clone() };
            match handle.route(&repetition, is_wanted) {
                Ok(executed) if BatchOutcome::is_moved(&executed.replies) => {}
                Ok(executed)
                    if executed.replies.first().is_some_and(Shortage::is_placeholder_reply) =>
                {
                    return Ok(None);
                }
                Ok(executed) => return Ok(Some(BatchOutcome::decode(executed.replies, batch))),
                Err(failure) if handle.has_passed_on(&repetition.commands) => doubt = Some(failure),
                Err(failure) => return Err(failure),
            }
            if !self.table.wait_for_routes(routes, since, is_wanted) {
                return Err(doubt.unwrap_or(NO_LEADER));
            }
        }
    }

    /// Returns the connection's session to the pool that it came from.
    pub fn release(&self, session: &mut ClientSession) {
        if let Some(handle) = group_of_session(session).and_then(|group| self.table.handle(group)) {
            handle.sessions.release(session);
        }
    }

    /// Keeps the session of a failed write for this connection, which goes to another group.
    #[cold]
    pub(super) fn reserve(&self, session: &mut ClientSession) {
        if let Some(handle) = group_of_session(session).and_then(|group| self.table.handle(group)) {
            handle.sessions.reserve(session);
        }
    }
}

#[inline]
pub(super) fn changes_shared(batch: &Batch) -> bool {
    batch.all_calls().any(|call| call.spec.action.reach == Reach::Shared)
}

#[inline]
fn target(routes: &Routes, batch: &Batch, pin: Option<Pin>) -> Target {
    match pin {
        Some(Pin { database, slot }) => Target::One(routes.partition(database, slot).group),
        None => routes.target(batch),
    }
}

/// Returns where a script without declared keys must run again, if its reply says so.
fn pin_of_script(batch: &Batch, outcome: &BatchOutcome) -> Option<Pin> {
    let (None, [call], [reply]) = (outcome.stop, &batch.calls[..], &outcome.replies[..]) else {
        return None;
    };
    let Elsewhere { database, slot } = Elsewhere::decode(reply)?;
    (call.runs_script() && call.keys().next().is_none()).then_some(Pin { database, slot })
}

fn refusal(footprint: &Footprint, batch: &Batch) -> BatchOutcome {
    let replies = vec![footprint.refusal()];
    if batch.calls.len() == 1 {
        BatchOutcome::complete(replies)
    } else {
        BatchOutcome::stopped(replies, Stop::Refused)
    }
}

/// Returns a batch that changes nothing, and whose replies have the form of those to `batch`.
fn placeholders(batch: &Batch) -> Arc<Batch> {
    let calls: Vec<Call> = vec![Shortage::placeholder(); batch.calls.len()];
    Arc::new(Batch { calls, caller: None, waiting: batch.waiting.clone(), ..*batch })
}

/// Tells a partition what the user of a write has in the others, if that has a limit.
#[inline]
fn count_bytes_elsewhere(handle: &GroupHandle, request: &mut Request<Batch>) {
    let Some(caller) = &request.commands.caller else { return };
    let others = handle.node().gauges.except(handle.group_id());
    let bytes_elsewhere = others.map(|(_, gauges)| gauges.user_bytes(&caller.user)).sum();
    if bytes_elsewhere != caller.bytes_elsewhere {
        let caller = Arc::new(Caller { bytes_elsewhere, ..Caller::clone(caller) });
        Arc::make_mut(&mut request.commands).caller = Some(caller);
    }
}
