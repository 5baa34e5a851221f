//! Runs the batch of a `KvClient` in a store with partitions. Any node does that.
//!
//! The client numbers its requests and repeats them itself. Its session is open in every partition,
//! and each gets at most one entry for a number. That entry has placeholders in the positions of the
//! other partitions' calls. So the replies keep their positions, however a split divides the calls
//! between two attempts.

use std::sync::Arc;

use squall_api::partitions::{DatabaseSet, Partition};
use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_kvserver_core::command::{Batch, Call, Footprint, Reach, SEVERAL_REVISIONS, Shortage};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_resp::Frame;

use super::dispatch::Dispatcher;
use super::merge::merge_replies;
use super::routes::{Routes, Target};
use crate::frontend::{BackendError, ClientSession, IsWanted};
use crate::node::request::{ExecuteResult, lost_bundle};

/// The client repeats a request itself, and does not tell when it leaves.
const ALWAYS: IsWanted = &|| true;

/// The calls of a batch, each with the database that is selected when it runs.
struct Steps<'a>(Vec<(&'a Call, u8)>);

impl<'a> Steps<'a> {
    fn of(batch: &'a Batch) -> Self {
        let mut selected = batch.database;
        let step = |call: &'a Call| {
            let database = selected;
            if call.spec.action.reach == Reach::Select {
                Footprint::default().add(call, &mut selected);
            }
            (call, database)
        };
        Self(batch.calls.iter().map(step).collect())
    }

    /// Whether `partition` has the reply to any call.
    fn concern(&self, routes: &Routes, partition: &Partition) -> bool {
        let selects = |call: &Call| call.spec.action.reach == Reach::Select;
        let is_empty = self.0.iter().all(|(call, _)| selects(call));
        is_empty
            || self
                .0
                .iter()
                .any(|step| !selects(step.0) && role(routes, partition, *step) != Role::None)
    }

    fn calls_for(&self, routes: &Routes, partition: &Partition) -> Vec<Call> {
        let call_for = |step: &(&Call, u8)| match role(routes, partition, *step) {
            Role::Runs => step.0.clone(),
            Role::MayHaveReply | Role::None => Shortage::placeholder(),
        };
        self.0.iter().map(call_for).collect()
    }
}

/// What a partition does with a call.
#[derive(PartialEq, Eq)]
enum Role {
    Runs,
    /// No partition can run it now, but an earlier attempt may have run before a split.
    MayHaveReply,
    None,
}

fn role(routes: &Routes, partition: &Partition, (call, database): (&Call, u8)) -> Role {
    let has_any = |databases: DatabaseSet| {
        databases.iter().any(|index| partition.scope.databases().includes(DatabaseSet::of(index)))
    };
    match routes.target_of_call(call, database) {
        _ if call.spec.action.reach == Reach::Select => Role::Runs,
        // Each group compares its own replicas.
        _ if call.spec.action.reach == Reach::Group => Role::Runs,
        Target::One(group) if group == partition.group => Role::Runs,
        Target::Each(databases, _) if has_any(databases) => Role::Runs,
        Target::Refused(footprint) if routes.home(&footprint, database) == partition => {
            Role::MayHaveReply
        }
        _ => Role::None,
    }
}

impl Dispatcher {
    /// Whether a client's batch needs [`Self::execute_for_client`].
    pub fn routes_clients(&self) -> bool {
        let is_new = || self.replicas.root().shared.gauges.store_stats().revision == 0;
        self.replicas.routes().is_split() || (self.starts_split && is_new())
    }

    /// Runs a client's batch. `connection` stands for the client in this node's own requests.
    pub fn execute_for_client(
        &self,
        connection: &mut ClientSession,
        request: &Request<Batch>,
    ) -> ExecuteResult {
        self.wait_for_first_split(request.received, ALWAYS)?;
        let mut request = request.clone();
        if request.commands.all_calls().any(|call| call.script_digest().is_some()) {
            request.commands = Arc::new(self.with_sought_scripts(&request.commands));
        }
        let steps = Steps::of(&request.commands);
        let routes = self.replicas.routes();
        let partitions = routes.groups().map(|group| &self.replicas.of(group).shared.partition);
        let is_divided =
            partitions.filter(|partition| steps.concern(routes, partition)).count() > 1;
        if is_divided {
            self.check_sessions(&request, &steps)?;
        }
        let run = |routes: &Routes, partition: &Partition, _: IsWanted| {
            let calls = steps.calls_for(routes, partition);
            let is_own = Vec::from_iter(
                steps.0.iter().map(|step| role(routes, partition, *step) != Role::None),
            );
            let replies = match self.send(partition, &request, request.session, calls) {
                Err(refusal) if is_divided && is_refusal(&refusal) => {
                    Some(vec![BackendError::from(refusal).into(); is_own.len()])
                }
                result => result?,
            };
            let own = |(reply, is_own): (Frame, bool)| {
                (is_own && !Shortage::is_placeholder_reply(&reply)).then_some(reply)
            };
            Ok(replies.map(|replies| Vec::from_iter(replies.into_iter().zip(is_own).map(own))))
        };
        let mut parts = self.on_each(
            &request,
            ALWAYS,
            |routes, partition| steps.concern(routes, partition),
            run,
        )?;
        self.check_root(&request.commands, ALWAYS)?;

        let mut replies = Vec::new();
        for (at, (call, database)) in steps.0.iter().enumerate() {
            let mut given =
                Vec::from_iter(parts.iter_mut().filter_map(|part| part.get_mut(at)?.take()));
            replies.push(match (call.merge(), given.pop()) {
                (_, Some(_)) if call.is_bare_revision() && !given.is_empty() => SEVERAL_REVISIONS,
                (Some(merge), Some(last)) => {
                    merge_replies(merge, call, [given, vec![last]].concat())
                }
                (None, Some(reply)) => reply,
                (_, None) if call.spec.action.reach == Reach::Shared => {
                    self.change_shared(connection, call)
                }
                (_, None) => Footprint::of([*call], *database).refusal(),
            });
        }
        Ok(Executed { replies, times: None })
    }

    /// Fails if a partition has forgotten the session, before any other runs its part of a write.
    /// The number of the previous request runs nothing.
    fn check_sessions(
        &self,
        request: &Request<Batch>,
        steps: &Steps,
    ) -> Result<(), ExecuteFailure> {
        // Number 1 would open a session. After it, all partitions have the session.
        let Some((id, seq @ 3..)) = request.session else { return Ok(()) };
        let touch = |_: &Routes, partition: &Partition, _: IsWanted| {
            match self.send(partition, request, Some((id, seq - 1)), vec![Shortage::placeholder()])
            {
                // The session is ahead of that number: this request has run there.
                Err(
                    ExecuteFailure::Refused(_)
                    | ExecuteFailure::Session(squall_api::SessionError::Stale { .. }),
                ) => Ok(Some(())),
                result => Ok(result?.map(drop)),
            }
        };
        let without_effect = Request { read_only: true, ..request.clone() };
        let is_needed = |routes: &Routes, partition: &Partition| steps.concern(routes, partition);
        self.on_each(&without_effect, ALWAYS, is_needed, touch).map(drop)
    }

    /// Returns `None` if the partition has split, and nothing has run.
    fn send(
        &self,
        partition: &Partition,
        request: &Request<Batch>,
        session: Option<(u128, u64)>,
        calls: Vec<Call>,
    ) -> Result<Option<Vec<Frame>>, ExecuteFailure> {
        use ExecuteFailure::{NotLeader, Stopped, Unreachable};
        let replica = self.replicas.of(partition.group);
        let batch = Batch { calls, has_sought_scripts: true, ..Batch::default() };
        let part = Request { session, commands: Arc::new(batch), ..request.clone() };
        match replica.router.route(&part, ALWAYS) {
            Ok(executed) if BatchOutcome::is_moved(&executed.replies) => Ok(None),
            Ok(executed) if executed.replies.len() < part.commands.calls.len() => {
                Err(lost_bundle())
            }
            Ok(executed) => Ok(Some(executed.replies)),
            Err(NotLeader { .. } | Unreachable(_) | Stopped)
                if replica.shared.has_passed_on(&part.commands) =>
            {
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    /// The client has no session in the root, so its retry repeats the change.
    fn change_shared(&self, connection: &mut ClientSession, call: &Call) -> Frame {
        let mut request =
            Request::of(None, Batch { calls: vec![call.clone()], ..Batch::default() });
        match self.execute_split(connection, &mut request, ALWAYS) {
            Ok(mut outcome) => outcome.replies.pop().unwrap_or(Frame::Nil),
            Err(failure) => BackendError::from(failure).into(),
        }
    }
}

/// Whether a repetition would fail in the same way.
fn is_refusal(failure: &ExecuteFailure) -> bool {
    matches!(
        failure,
        ExecuteFailure::Refused(_) | ExecuteFailure::OutOfMemory(_) | ExecuteFailure::DiskFull(_)
    )
}
