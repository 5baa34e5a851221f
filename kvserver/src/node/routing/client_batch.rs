//! Runs the batch of a `KvClient` in a store with partitions. Any node does that.
//!
//! The client numbers its requests and repeats them itself. Its session is open in every partition,
//! and each gets at most one entry for a number. That entry has placeholders in the positions of
//! the other partitions' calls. So the replies keep their positions, however a split divides the
//! calls between two attempts.

use std::sync::Arc;

use squall_api::partitions::{DatabaseSet, Partition};
use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_kvserver_core::command::{
    Batch, Call, Footprint, Reach, SEVERAL_REVISIONS, Shortage, flag,
};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::{BackendError, ClientSession, IsWanted};
use squall_resp::Frame;

use super::dispatch::Dispatcher;
use super::merge::merge_replies;
use super::routes::{Routes, Target};
use crate::node::request::{ExecuteResult, NO_LEADER, lost_bundle, opens_session};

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

/// The replies of one partition.
struct Part {
    /// One reply for each call; `None` where the call is another partition's.
    replies: Vec<Option<Frame>>,
    /// The reply to the [`signature`], which a batch has if it merges replies.
    author: Option<Frame>,
}

/// Returns a call whose reply shows which group has run a batch. All children of a split repeat
/// their parent's replies to a retry, and a merge must count those once.
fn signature(partition: &Partition) -> Call {
    Call::of("echo", &[partition.group.to_string().into()])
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
        let is_new = || self.table.root().shared.gauges.store_stats().revision == 0;
        self.table.routes().is_split() || (self.starts_split && is_new())
    }

    /// Runs a client's batch. `connection` stands for the client in this node's own requests.
    pub fn execute_for_client(
        &self,
        connection: &mut ClientSession,
        request: &Request<Batch>,
    ) -> ExecuteResult {
        // This node may not be a member yet, and the client can try the others.
        if self.is_before_first_split() && self.table.root().shared.leader().is_none() {
            return Err(NO_LEADER);
        }
        self.wait_for_first_split(request.received, ALWAYS)?;
        let mut request = request.clone();
        if request.commands.all_calls().any(|call| call.script_digest().is_some()) {
            request.commands = Arc::new(self.with_sought_scripts(&request.commands, ALWAYS)?);
        }
        let steps = Steps::of(&request.commands);
        let routes = self.table.routes();
        let partitions = routes.groups().map(|group| &self.table.of(group).partition);
        let is_divided =
            partitions.filter(|partition| steps.concern(routes, partition)).count() > 1;
        if is_divided {
            self.check_sessions(&request, &steps)?;
        }
        // Later calls may use what these load.
        let leading = steps.0.iter().take_while(|(call, _)| is_shared(call));
        let mut replies =
            Vec::from_iter(leading.map(|(call, _)| self.change_shared(connection, call)));
        let merges = steps.0.iter().any(|(call, _)| call.merge().is_some());
        let run = |routes: &Routes, partition: &Partition, _: IsWanted| {
            let mut calls = steps.calls_for(routes, partition);
            calls.extend(merges.then(|| signature(partition)));
            let Some(replies) = self.send_admitted(partition, &request, calls, is_divided)? else {
                return Ok(None);
            };
            let own = |(reply, step): (Frame, &(&Call, u8))| {
                let is_own = role(routes, partition, *step) != Role::None;
                (is_own && !Shortage::is_placeholder_reply(&reply)).then_some(reply)
            };
            let author = replies.get(steps.0.len()).cloned();
            Ok(Some(Part { replies: replies.into_iter().zip(&steps.0).map(own).collect(), author }))
        };
        // When a lost partition returns, it refuses the session, and the client opens another.
        let skips_lost = opens_session(&request) && self.table.nearest().has_leader();
        let is_needed = |routes: &Routes, partition: &Partition| {
            steps.concern(routes, partition)
                && !(skips_lost && self.table.of(partition.group).leader_loss().is_some())
        };
        let mut parts = self.on_each(&request, ALWAYS, is_needed, run)?;
        self.check_root(&request.commands, ALWAYS)?;

        for (at, (call, database)) in steps.0.iter().enumerate().skip(replies.len()) {
            let mut given = take_replies(&mut parts, at);
            replies.push(match (call.merge(), given.pop()) {
                (_, Some(_)) if call.is_bare_revision() && !given.is_empty() => SEVERAL_REVISIONS,
                (Some(merge), Some(last)) => {
                    merge_replies(merge, call, [given, vec![last]].concat())
                }
                (None, Some(reply)) => reply,
                (_, None) if is_shared(call) => self.change_shared(connection, call),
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

    /// As [`Self::send`]. A lack of memory or disk space fails only the calls that need it.
    ///
    /// The partition refuses before it looks at the session, so only an entry without those calls
    /// shows whether an earlier attempt has run them.
    fn send_admitted(
        &self,
        partition: &Partition,
        request: &Request<Batch>,
        calls: Vec<Call>,
        is_divided: bool,
    ) -> Result<Option<Vec<Frame>>, ExecuteFailure> {
        let (shortage, refusal) =
            match self.send(partition, request, request.session, calls.clone()) {
                Err(refusal @ ExecuteFailure::OutOfMemory(_)) => (Shortage::Memory, refusal),
                Err(refusal @ ExecuteFailure::DiskFull(_)) => (Shortage::Disk, refusal),
                result => return result,
            };
        // The later steps of an import would publish a key that lacks a part.
        let is_import = request.commands.has(flag::IMPORT);
        if !is_divided && (is_import || !shortage.divides(&calls)) {
            return Err(refusal);
        }
        let placeholder = Shortage::placeholder();
        let is_refused = |call: &Call| {
            shortage.refuses(call) || (is_import && call.spec.number != placeholder.spec.number)
        };
        let admitted = calls.iter().map(|call| if is_refused(call) { &placeholder } else { call });
        let mut replies =
            self.send(partition, request, request.session, admitted.cloned().collect())?;
        for (reply, call) in replies.iter_mut().flatten().zip(&calls) {
            if is_refused(call) && Shortage::is_placeholder_reply(reply) {
                *reply = BackendError::from(refusal.clone()).into();
            }
        }
        Ok(replies)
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
        let handle = self.table.of(partition.group);
        // A group that had all keys has run the batch without a signature.
        let replies_min = calls.len().min(request.commands.calls.len());
        let batch = Batch { calls, has_sought_scripts: true, ..Batch::default() };
        let part = Request { session, commands: Arc::new(batch), ..request.clone() };
        match handle.route(&part, ALWAYS) {
            Ok(executed) if BatchOutcome::is_moved(&executed.replies) => Ok(None),
            Ok(executed) if executed.replies.len() < replies_min => Err(lost_bundle()),
            Ok(executed) => Ok(Some(executed.replies)),
            Err(NotLeader { .. } | Unreachable(_) | Stopped)
                if handle.has_passed_on(&part.commands) =>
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

fn is_shared(call: &Call) -> bool {
    call.spec.action.reach == Reach::Shared
}

/// Takes the replies to the call at position `at`, one of each author.
fn take_replies(parts: &mut [Part], at: usize) -> Vec<Frame> {
    let (mut replies, mut authors) = (Vec::new(), Vec::new());
    for Part { replies: own, author } in parts {
        if let Some(reply) = own.get_mut(at).and_then(Option::take)
            && !authors.contains(&&*author)
        {
            replies.push(reply);
            authors.push(&*author);
        }
    }
    replies
}
