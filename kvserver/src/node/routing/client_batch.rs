//! Runs the batch of a `KvClient` in a store with partitions. Any node does that, for
//! `execute_by_names` in `service/execute.rs`.
//!
//! The client numbers its requests and repeats them itself. Its session is open in every partition,
//! and each runs at most one entry for a number. That entry has placeholders in the positions of
//! the other partitions' calls. So the replies keep their positions, however a split divides the
//! calls between two attempts.

use squall_api::SessionError;
use squall_api::partitions::{DatabaseSet, Partition};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Footprint, Reach, SEVERAL_REVISIONS};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::{BackendError, ClientSession, IsWanted, Route};
use squall_resp::Frame;

use super::client_transaction::{RESERVED, Reservation};
use super::dispatch::{Dispatched, Dispatcher};
use super::fan_out::Scatter;
use super::merge::merge_replies;
use super::numbering::Numbering;
use super::part::Part;
use super::routes::{Routes, Target};
use super::send::{SendResult, Sent};
use crate::node::request::{Extent, NO_LEADER, Request, admit_rest, lost_bundle};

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

    /// Returns the target of the call that reaches furthest.
    fn widest(&self, routes: &Routes) -> Option<Target> {
        let targets = self.0.iter().map(|(call, index)| routes.target_of_call(call, *index));
        targets.max_by_key(|it| (matches!(it, Target::Refused(_)), matches!(it, Target::Each(..))))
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

    fn batch_for(&self, routes: &Routes, partition: &Partition) -> Batch {
        let call_for = |step: &(&Call, u8)| match role(routes, partition, *step) {
            Role::Runs => step.0.clone(),
            Role::MayHaveReply | Role::None => Call::placeholder(),
        };
        let mut calls = Vec::from_iter(self.0.iter().map(call_for));
        let merges = self.0.iter().any(|(call, _)| call.merge().is_some());
        calls.extend(merges.then(|| signature(partition)));
        Batch { calls, has_sought_scripts: true, ..Batch::default() }
    }

    fn batch_reserving(&self, reservation: &Reservation) -> Batch {
        let mut calls = vec![Call::placeholder(); self.0.len()];
        calls.push(reservation.call());
        Batch { calls, has_sought_scripts: true, ..Batch::default() }
    }

    /// Picks the replies that are a partition's own.
    fn own_replies(
        &self,
        mut outcome: BatchOutcome,
        routes: &Routes,
        partition: &Partition,
    ) -> Result<Replies, ExecuteFailure> {
        if outcome.replies.len() < self.0.len() {
            return Err(lost_bundle());
        }
        // A group that had all keys has run the batch without a signature.
        let author = outcome.replies.get(self.0.len()).cloned();
        let own = |(reply, step): (Option<Frame>, &(&Call, u8))| {
            reply.filter(|_| role(routes, partition, *step) != Role::None)
        };
        Ok(Replies { by_call: outcome.take_replies().zip(&self.0).map(own).collect(), author })
    }
}

/// A client's batch on its way to the partitions.
struct ClientBatch<'a> {
    dispatcher: &'a Dispatcher,
    request: &'a Request,
    steps: &'a Steps<'a>,
    extent: Extent,
    /// The partitions get it instead of the calls, if those are a transaction.
    reservation: Reservation,
}

impl ClientBatch<'_> {
    /// A split can make it one while it is on its way.
    fn is_transaction(&self, routes: &Routes) -> bool {
        self.steps
            .widest(routes)
            .is_some_and(|it| self.dispatcher.needs_reservation(self.request, it))
    }

    /// Sends each partition its calls, and returns their replies.
    fn run(&self) -> Result<Vec<Replies>, ExecuteFailure> {
        let Self { dispatcher: Dispatcher { table, .. }, request, steps, .. } = *self;
        let own = |(route, outcome): (Route, _)| {
            steps.own_replies(outcome, table.routes_of(route), &table.of(route.group).partition)
        };
        table
            .scatter(self, None, ALWAYS)
            .into_outcomes(request.kind)?
            .into_iter()
            .map(own)
            .collect()
    }
}

impl Scatter for ClientBatch<'_> {
    fn request_for(&self, routes: &Routes, partition: &Partition) -> Option<Request> {
        // When a lost partition returns, it refuses the session, and the client opens another.
        let is_skipped = self.request.opens_session()
            && !routes.is_parent(partition)
            && self.dispatcher.table.of(partition.group).leader_loss().is_some()
            && self.dispatcher.table.nearest().has_leader();
        let batch = || match self.is_transaction(routes) {
            true => self.steps.batch_reserving(&self.reservation),
            false => self.steps.batch_for(routes, partition),
        };
        (self.steps.concern(routes, partition) && !is_skipped)
            .then(|| self.request.with_batch(batch()))
    }

    /// A lack of memory or disk space fails only the calls that need it.
    fn finish(&self, part: &Part, sent: SendResult) -> SendResult {
        let send = |rest: &Request| {
            let rest = Part { request: rest.clone(), ..*part };
            self.dispatcher.table.send(&rest, &mut Numbering::AsGiven, ALWAYS)
        };
        let level = self.dispatcher.table.node.level();
        let (mut sent, refusal) = admit_rest(&part.request, sent, self.extent, level, send)?;
        if let Sent::Done(executed) = &mut sent {
            refusal.explain(&mut executed.outcome, &part.request.batch);
        }
        Ok(sent)
    }
}

/// The replies of one partition.
struct Replies {
    /// One reply for each call; `None` where the call is another partition's.
    by_call: Vec<Option<Frame>>,
    /// The reply to the [`signature`], which a batch has if it merges replies, or to a reservation.
    author: Option<Frame>,
}

/// Returns a call whose reply shows which group has run a batch. All children of a split repeat
/// their parent's replies to a retry, and a merge must count those once.
fn signature(partition: &Partition) -> Call {
    Call::of("echo", &[partition.group.to_string().into()])
}

/// What a partition does with a call.
#[derive(Debug, PartialEq, Eq)]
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
    // The call needs that partition anyway.
    let keeper = |footprint: &Footprint| {
        let first_key = call.inner.iter().chain([call]).flat_map(Call::keys).next();
        match footprint.databases.first().zip(first_key) {
            Some((database, key)) => routes.group_of_key(database, key),
            None => routes.home(footprint, database).group,
        }
    };
    match routes.target_of_call(call, database) {
        _ if call.spec.action.reach == Reach::Select => Role::Runs,
        // Each group compares its own replicas.
        _ if call.spec.action.reach == Reach::Group => Role::Runs,
        Target::One(group) if group == partition.group => Role::Runs,
        Target::Each(databases, _) if has_any(databases) => Role::Runs,
        Target::Refused(footprint) if keeper(&footprint) == partition.group => Role::MayHaveReply,
        _ => Role::None,
    }
}

impl Dispatcher {
    /// Whether a client's batch needs [`Self::execute_for_client`].
    pub fn routes_clients(&self) -> bool {
        self.is_before_first_split() || self.table.routes().is_split()
    }

    /// Runs a client's batch. `connection` stands for the client in this node's own requests.
    pub fn execute_for_client(
        &self,
        request: &Request,
        connection: &mut ClientSession,
    ) -> Dispatched {
        // This node may not be a member yet, and the client can try the others.
        if self.is_before_first_split() && self.table.root().shared.leader().is_none() {
            return Err(NO_LEADER);
        }
        self.wait_for_first_split(request.received, ALWAYS)?;
        let request = match request.batch.all_calls().any(|call| call.script_digest().is_some()) {
            true => &self.with_sought_scripts(request, ALWAYS)?,
            false => request,
        };
        let steps = Steps::of(&request.batch);
        let routes = self.table.routes();
        let reads_across = |routes| {
            request.is_read() && steps.widest(routes).is_some_and(|it| self.must_cross(it, request))
        };
        if reads_across(routes) {
            return self.read_across(request, connection);
        }
        let partitions = routes.groups().map(|group| &self.table.of(group).partition);
        let extent = match partitions.filter(|partition| steps.concern(routes, partition)).count() {
            0 | 1 => Extent::OneGroup,
            _ => Extent::SeveralGroups,
        };
        // Later calls may use what these load.
        let leading = steps.0.iter().take_while(|(call, _)| is_shared(call));
        if extent == Extent::SeveralGroups || leading.clone().next().is_some() {
            self.check_sessions(request, &steps)?;
        }
        let mut replies =
            Vec::from_iter(leading.map(|(call, _)| self.change_shared(connection, call)));
        let reservation = Reservation::new(&self.table);
        let batch = ClientBatch { dispatcher: self, request, steps: &steps, extent, reservation };
        let mut parts = match batch.run() {
            Ok(parts) => parts,
            Err(failure) => return after_shared_changes(replies, failure, steps.0.len()),
        };
        // A split may have divided its keys on the way.
        let latest = self.table.routes();
        if latest.version() != routes.version() && reads_across(latest) {
            return self.read_across(request, connection);
        }
        let mut authors = parts.iter().map(|part| part.author.as_ref().unwrap_or(&Frame::Nil));
        if !parts.is_empty() && authors.clone().all(|it| batch.reservation.is_echoed_by(it)) {
            return Ok(BatchOutcome::complete(self.run_client_transaction(request, connection)));
        }
        // An error stands for replies that a session has dropped.
        let is_dropped = |it: &Frame| it.is_error() && batch.is_transaction(self.table.routes());
        if authors.any(|it| Reservation::is_any(it) || is_dropped(it)) {
            return Ok(BatchOutcome::complete(vec![RESERVED; steps.0.len()]));
        }
        self.check_root(&request.batch, ALWAYS)?;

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
        Ok(BatchOutcome::complete(replies))
    }

    fn read_across(&self, request: &Request, connection: &mut ClientSession) -> Dispatched {
        let mut replies = self.execute_across(request, connection, ALWAYS)?.replies;
        // A refusal concerns each call.
        replies.resize(request.batch.calls.len(), replies.first().cloned().unwrap_or(Frame::Nil));
        Ok(BatchOutcome::complete(replies))
    }

    /// Fails if a partition has forgotten the session, before any other group runs a write.
    /// It sends a placeholder with the number of the previous request, which has ended.
    fn check_sessions(&self, request: &Request, steps: &Steps) -> Result<(), ExecuteFailure> {
        // Number 1 would open a session. After it, all partitions have the session.
        let Some((id, seq @ 3..)) = request.session else { return Ok(()) };
        let calls = vec![Call::placeholder()];
        let batch = Batch { calls, has_sought_scripts: true, ..Batch::default() };
        let previous = Request { session: Some((id, seq - 1)), ..request.with_batch(batch) };
        let request_for = |routes: &Routes, partition: &Partition| {
            steps.concern(routes, partition).then(|| previous.clone())
        };
        let mut gathered = self.table.scatter(&request_for, None, ALWAYS);
        // A session that is ahead of that number has run this request. The wire has no other form
        // for that than a refusal.
        gathered.failures.retain(|failure| {
            use ExecuteFailure::{Refused, Session};
            !matches!(failure, Refused(_) | Session(SessionError::Stale { .. }))
        });
        gathered.failure().cloned().map_or(Ok(()), Err)
    }

    /// The client has no session in the root, so its retry repeats the change.
    fn change_shared(&self, connection: &mut ClientSession, call: &Call) -> Frame {
        match self.execute(Request::write(call.clone()), None, connection, ALWAYS) {
            Ok(mut outcome) => outcome.replies.pop().unwrap_or(Frame::Nil),
            Err(failure) => BackendError::from(failure).into(),
        }
    }
}

fn is_shared(call: &Call) -> bool {
    call.spec.action.reach == Reach::Shared
}

/// Ends a batch of `length` calls that the partitions have failed. Its first calls, which change
/// the shared state, had `replies`.
fn after_shared_changes(
    mut replies: Vec<Frame>,
    failure: ExecuteFailure,
    length: usize,
) -> Dispatched {
    use ExecuteFailure::{DiskFull, Indefinite, OutOfMemory, Refused, Session};
    let is_refusal = |it: &Frame| matches!(it, Frame::Error(it) if !it.starts_with("UNCERTAIN"));
    if replies.iter().all(is_refusal) {
        return Err(failure);
    }
    match failure {
        // After a session's failure, the client repeats the batch in a new session.
        Indefinite(_) | Session(_) => Err(failure),
        // A retry would only repeat the changes. An earlier attempt may have run the other calls.
        Refused(_) | OutOfMemory(_) | DiskFull(_) => {
            replies.resize(length, BackendError::Uncertain(failure.to_string()).into());
            Ok(BatchOutcome::complete(replies))
        }
        _ => Err(Indefinite(format!("only its first commands may have run: {failure}"))),
    }
}

/// Takes the replies to the call at position `at`, one of each author.
fn take_replies(parts: &mut [Replies], at: usize) -> Vec<Frame> {
    let (mut replies, mut authors) = (Vec::new(), Vec::new());
    for Replies { by_call: own, author } in parts {
        if let Some(reply) = own.get_mut(at).and_then(Option::take)
            && !authors.contains(&&*author)
        {
            replies.push(reply);
            authors.push(&*author);
        }
    }
    replies
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::routing::routes::tests::{after_split, children, pipeline};

    /// Returns the partitions that get a part, each with its calls.
    fn division(steps: &Steps, routes: &Routes) -> Vec<(Partition, Vec<Role>)> {
        let all = [Partition::UNSPLIT].into_iter().chain(children());
        let serving = all.filter(|it| routes.groups().any(|group| group == it.group));
        let roles = |it: &Partition| steps.0.iter().map(|step| role(routes, it, *step)).collect();
        serving.filter(|it| steps.concern(routes, it)).map(|it| (it, roles(&it))).collect()
    }

    #[test]
    fn failure_is_definite_only_before_a_change_of_the_shared_state() {
        let failure_after = |replies| after_shared_changes(replies, NO_LEADER, 2).unwrap_err();
        assert_eq!(failure_after(Vec::new()), NO_LEADER);
        assert_eq!(failure_after(vec![BackendError::NoLeader.into()]), NO_LEADER);
        for reply in [Frame::OK, BackendError::Uncertain("lost".into()).into()] {
            assert!(matches!(failure_after(vec![reply]), ExecuteFailure::Indefinite(_)));
        }
    }

    /// `scatter` sends nothing while a request concerns a parent.
    #[test]
    fn batch_waits_for_the_missing_children_or_is_divided_as_with_all() {
        let (last, mut sent) = (after_split(), 0);
        for lines in [
            "MSET a 1 b 1",
            "MSET b 1 a 1",
            "MSET a 1 d 1",
            "SET a 1",
            "MOVE a 1",
            "FLUSHDB",
            "DBSIZE",
            "SET a 1; MSET b 1 c 1",
            "SELECT 1; SET x 1; SELECT 0; MSET b 1 c 1",
        ] {
            let batch = pipeline(lines);
            let steps = Steps::of(&batch);
            let pairs =
                (0..3).map(|missing| [&children()[..missing], &children()[missing + 1..]].concat());
            for started in pairs.chain(children().into_iter().map(|child| vec![child])) {
                let early = Routes::new(1, &[&[Partition::UNSPLIT], &started[..]].concat());
                let parts = division(&steps, &early);
                if !parts.iter().any(|(partition, _)| early.is_parent(partition)) {
                    assert_eq!(parts, division(&steps, &last), "{lines}, after {started:?}");
                    sent += 1;
                }
            }
        }
        assert!(sent > 0, "a batch for a child that has started does not wait");
    }
}
