//! Commits a transaction over several partitions: Lock, Commit at the home, and Finish in the
//! others. The client gets its reply after that, so feeds, caches and `WAIT` have the whole write.

use std::time::{Duration, Instant};

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Place, Setup, Waiting, flag};
use squall_kvserver_core::cross::{Ack, Claim, Mode, Runner, Step, Verdict};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_core::store::users::Limit;
use squall_kvserver_frontend::Route;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::drafts::{Drafts, Found, Run};
use super::driver::{CLOCK_DIFFERENCE_MAX, Driver, Held, LeaderWait, Setback, claims_of};
use super::piece::guards_by_group;
use super::plan::Plan;
use super::script::{Halt, add_script};
use super::spread::{add_keys, commands_of};
use crate::node::request::Request;
use crate::node::routing::dispatch::Dispatched;
use crate::node::routing::part::Successor;
use crate::node::routing::routes::Routes;
use crate::node::routing::turns::Turn;

/// Before a Finish goes to an overloaded leader again.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(10);
/// A transaction that writes more asks for its locks again, with its size.
const UNEXPECTED_BYTES_MAX: u64 = 1 << 20;

/// The transaction has taken place, so no other error is true.
fn committed_but(problem: &str) -> Setback {
    ExecuteFailure::Indefinite(format!("it has committed, but {problem}")).into()
}

/// Makes the pieces, in a run that has the locks of all its keys.
fn plan<'r>(
    drafts: &mut Drafts<'_, 'r>,
    request: &'r Request,
    setup: &mut Setup,
) -> Result<Plan<'r>, Halt> {
    loop {
        drafts.begin_run()?;
        setup.time_ms = drafts.run.time_ms;
        let result = run_commands(drafts, request, setup);
        // A rehearsal may have seen a state that never existed, so not even its refusal counts.
        let has_reply = matches!(result, Ok(_) | Err(Halt::Setback(Setback::Refused(_))));
        if !(has_reply && drafts.run.is_rehearsal) || planted(Bug::ScriptKeepsUnlockedRun) {
            return result;
        }
    }
}

/// Tests the watched keys, and runs in the drafts what the pieces depend on.
fn run_commands<'r>(
    drafts: &mut Drafts<'_, 'r>,
    request: &'r Request,
    setup: &Setup,
) -> Result<Plan<'r>, Halt> {
    let (routes, batch) = (drafts.routes, &*request.batch);
    // One partition whose time is far ahead must not make the keys of all others expire.
    let own_ms = drafts.driver.table.node.clock.now_ms().unwrap_or(setup.time_ms);
    if Duration::from_millis(setup.time_ms.saturating_sub(own_ms)) > CLOCK_DIFFERENCE_MAX {
        return Err(Setback::clocks_differ().into());
    }
    if drafts.send(guards_by_group(routes, batch))?.contains(&(0, Frame::Nil)) {
        return Err(Setback::Refused(Frame::Nil).into());
    }
    let mut plan = Plan::new(routes, batch, drafts.held.attempt.home);
    for command @ (_, call) in commands_of(batch) {
        match call.runs_script() {
            true => add_script(&mut plan, drafts, request, command, setup)?,
            false => plan.add_command(command, setup, &mut |it| drafts.send(it))?,
        }
    }
    plan.complete(setup, &mut |it| drafts.send(it))?;
    // A single command may exceed a limit on memory, as in a whole database.
    let is_limited = batch.has(flag::TRANSACTION | flag::LUA) && batch.waiting == Waiting::Never;
    let access = &drafts.driver.table.node.front_state.access;
    let quota =
        batch.caller.as_ref().and_then(|it| access.users().resolve(&it.user).limit(Limit::Memory));
    let unexpected_bytes_max = quota.unwrap_or(u64::MAX).min(UNEXPECTED_BYTES_MAX);
    if is_limited && plan.written_bytes() > unexpected_bytes_max && plan.may_grow() {
        drafts.driver.expected_bytes = plan.written_bytes();
        drafts.renew()?;
    }
    plan.include(drafts.held.routes.iter().map(|route| route.group));
    Ok(plan)
}

impl<'a> Driver<'a> {
    /// Runs a client's request under write locks. A script needs the partition of `place`.
    pub fn write(
        &mut self,
        request: &'a Request,
        place: Option<Place>,
        mut setup: Setup,
    ) -> Dispatched {
        let batch = &*request.batch;
        // No limit refuses a read.
        let admitted = if request.is_read() { &Batch::default() } else { batch };
        self.trace = request.trace;
        let _turn = self.wait_for_turn(batch);
        let found = &mut Found::of(batch);
        let result = self.retry(|driver, routes| {
            let claims = claims_of(routes, batch, Mode::Write, |all| {
                add_keys(routes, all, &found.keys);
                if let Some(place) = place {
                    all.entry(routes.route_of(place).group).or_default();
                }
            })?;
            let mut held = driver.lock(&claims, admitted)?;
            let drafts = &mut Drafts {
                driver,
                held: &mut held,
                routes,
                admitted,
                found,
                started: Instant::now(),
                run: Run::default(),
            };
            let halt = match plan(drafts, request, &mut setup) {
                Ok(plan) => return driver.run_plan(held, routes, &plan, &setup),
                Err(halt) => halt,
            };
            driver.release(held, None);
            match halt {
                Halt::Stop(stop) => Ok(BatchOutcome::stopped(Vec::new(), stop)),
                Halt::Setback(setback) => Err(setback),
            }
        });
        Ok(result?.unwrap_or_else(|error| BatchOutcome::refused(error, batch)))
    }

    /// For an operator, that is a wait for a lock like those at the leaders.
    fn wait_for_turn(&self, request: &Batch) -> Option<Turn<'a>> {
        let table = self.table;
        let mut turn = table.turns.join(request)?;
        if turn.must_wait() {
            self.note(format_args!("waits for this node's earlier requests with the same keys"));
            let started = Instant::now();
            table.node.gauges.cross.lock_waits.measure(|| turn.wait());
            if let Some(key) = Claim::of(&request.calls, request.database).keys.names().next() {
                table.root().shared.gauges.contention.lock().add(key, started);
            }
        }
        Some(turn)
    }

    fn run_plan(
        &mut self,
        held: Held,
        routes: &Routes,
        plan: &Plan,
        setup: &Setup,
    ) -> Result<BatchOutcome, Setback> {
        let pieces = plan.pieces().map(|(group, it)| (routes.route_to(group), it)).collect();
        let items = |reply| if let Some(Frame::Array(items)) = reply { Some(items) } else { None };
        let replies: Option<_> =
            self.commit(held, setup.time_ms, pieces)?.into_iter().map(items).collect();
        let replies = plan.join(replies.ok_or_else(|| committed_but("its reply is lost"))?, setup);
        replies
            .map(BatchOutcome::complete)
            .ok_or_else(|| committed_but("a part has run unlike its draft"))
    }

    /// Runs the piece of each partition that has a lock, and returns their replies.
    fn commit(
        &mut self,
        held: Held,
        time_ms: u64,
        mut pieces: Vec<(Route, Batch)>,
    ) -> Result<Vec<Option<Frame>>, Setback> {
        let attempt = held.attempt;
        let home_at = pieces.partition_point(|(route, _)| route.group < attempt.home);
        let (home, of_home) = pieces.remove(home_at);
        self.note(format_args!("sends the commit to partition {}", home.group));
        let commit = Step::Commit {
            attempt,
            time_ms,
            locks: held.grants.iter().map(|grant| grant.position).collect(),
            pieces: pieces.iter().map(|(route, piece)| (route.group, piece.to_bytes())).collect(),
        };
        let (commit, reply) = match self.step(home, commit.with_piece(of_home)) {
            Ok((Ack { verdict: Verdict::Run, position, .. }, reply)) => (position, reply),
            Ok((Ack { position, .. }, _)) => {
                self.release(held, Some(position));
                return Err(Setback::Outdated);
            }
            Err(setback) => return Err(self.after_failed_commit(held, setback)),
        };
        let finish = Step::Finish { attempt, time_ms, commit, runner: Runner::ClientsNode };
        let finished = self.finish(&finish, &pieces).ok_or_else(|| {
            committed_but("a partition has not responded; it runs its part when it has a leader")
        })?;
        self.note(format_args!("has finished in all partitions"));
        self.table.forget_soon(attempt, finished.iter().map(|(ack, _)| ack.position));
        let mut replies = Vec::from_iter(finished.into_iter().map(|(_, reply)| reply));
        replies.insert(home_at, reply);
        Ok(replies)
    }

    /// Releases the locks only if the Commit cannot have run. Otherwise the home decides.
    fn after_failed_commit(&mut self, held: Held, setback: Setback) -> Setback {
        let failure = match setback {
            Setback::Failed(failure) => failure,
            _ => ExecuteFailure::Indefinite("the reply to its commit is lost".into()),
        };
        if !matches!(failure, ExecuteFailure::Indefinite(_)) || planted(Bug::NodeReleasesInDoubt) {
            self.release(held, None);
        }
        failure.into()
    }

    /// Sends each partition its piece. Returns `None` unless all have run by now.
    pub fn finish(
        &mut self,
        finish: &Step,
        pieces: &[(Route, Batch)],
    ) -> Option<Vec<(Ack, Option<Frame>)>> {
        let part = |(route, piece): &(Route, Batch)| (*route, finish.with_piece(piece.clone()));
        let deadline = Instant::now() + self.table.leader_wait_timeout;
        let first_tries =
            self.send(pieces.iter().map(part), Successor::Any, LeaderWait::Regardless);
        let complete = |(piece, mut sent)| {
            while matches!(sent, Err(ExecuteFailure::Overloaded(_))) && Instant::now() < deadline {
                std::thread::sleep(OVERLOAD_PAUSE);
                sent = self.send([part(piece)], Successor::Any, LeaderWait::Regardless).remove(0);
            }
            self.ack_of(sent).ok()
        };
        pieces.iter().zip(first_tries).map(complete).collect()
    }
}
