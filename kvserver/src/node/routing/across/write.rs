//! Commits a transaction over several partitions: Lock, Commit at the home, and Finish in the
//! others. The client gets its reply after that, so feeds, caches and `WAIT` have the whole write.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, DraftRequest, Setup, flag};
use squall_kvserver_core::cross::{Ack, Mode, Runner, Step, Verdict};
use squall_kvserver_frontend::Route;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::driver::{
    CLOCK_DIFFERENCE_MAX, Driver, Held, LeaderWait, Setback, claims_of, outcome_of, replies_of,
};
use super::plan::{Plan, RunInDrafts, guards_by_group};
use crate::node::routing::dispatch::Dispatched;
use crate::node::routing::part::Successor;
use crate::node::routing::routes::Routes;

/// Before a Finish goes to an overloaded leader again.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(10);
/// A transaction that writes more asks for its locks again, with its size.
const UNEXPECTED_BYTES_MAX: u64 = 1 << 20;

/// The transaction has taken place, so no other error is true.
fn committed_but(problem: &str) -> Setback {
    ExecuteFailure::Indefinite(format!("it has committed, but {problem}")).into()
}

fn reply_of_draft(mut replies: Vec<Frame>) -> Result<(u64, Frame), Setback> {
    match replies[..] {
        [Frame::Integer(bytes), _] => Ok((bytes.unsigned_abs(), replies.remove(1))),
        [Frame::Nil, _] => Err(Setback::Outdated),
        _ => Err(Setback::unexpected(&replies)),
    }
}

impl Driver<'_> {
    /// Runs a client's write.
    pub fn write(&mut self, request: &Batch, setup: Setup) -> Dispatched {
        let result = self.retry(|driver, routes| {
            let held = driver.lock(&claims_of(routes, request, Mode::Write)?, request)?;
            let time_ms = held.grants.iter().map(|grant| grant.time_ms).max().unwrap_or(0);
            let setup = &Setup { time_ms, ..setup };
            let plan = match driver.plan(&held, routes, request, setup) {
                Ok(plan) => plan,
                Err(setback) => {
                    driver.release(held, None);
                    return Err(setback);
                }
            };
            let pieces = plan.pieces().map(|(group, it)| (routes.route_to(group), it)).collect();
            let items =
                |reply| if let Some(Frame::Array(items)) = reply { Some(items) } else { None };
            let replies: Option<_> =
                driver.commit(held, time_ms, pieces)?.into_iter().map(items).collect();
            replies
                .and_then(|all| plan.join(all, setup))
                .ok_or_else(|| committed_but("its reply is lost"))
        });
        Ok(outcome_of(result?, request))
    }

    /// Tests the watched keys, and makes the pieces.
    fn plan<'r>(
        &mut self,
        held: &Held,
        routes: &'r Routes,
        request: &'r Batch,
        setup: &Setup,
    ) -> Result<Plan<'r>, Setback> {
        let (attempt, time_ms) = (held.attempt, setup.time_ms);
        // One partition whose time is far ahead must not make the keys of all others expire.
        let ahead_ms = self.table.node.clock.now_ms().map_or(0, |own| time_ms.saturating_sub(own));
        if Duration::from_millis(ahead_ms) > CLOCK_DIFFERENCE_MAX {
            return Err(Setback::clocks_differ());
        }
        let mut counts = BTreeMap::new();
        let drafts: RunInDrafts = &mut |batches| {
            let requests = batches.into_iter().map(|(group, batch)| {
                let count = counts.entry(group).or_default();
                let request = DraftRequest { attempt, time_ms, earlier_requests: *count };
                *count += u64::from(!batch.calls[0].has_guards());
                (routes.route_to(group), request.before(batch))
            });
            let sent = self.send(requests, Successor::All, LeaderWait::Brief);
            sent.into_iter().map(|sent| reply_of_draft(replies_of(sent)?)).collect()
        };
        if drafts(guards_by_group(routes, request))?.contains(&(0, Frame::Nil)) {
            return Err(Setback::Refused(Frame::Nil));
        }
        let groups = held.routes.iter().map(|route| route.group);
        let plan = Plan::new(routes, request, groups, setup, drafts)?;
        // A single command may exceed a limit on memory, as in a whole database.
        let is_limited = request.calls[0].is_transaction() && request.has(flag::DENYOOM);
        if is_limited && plan.written_bytes() > self.expected_bytes + UNEXPECTED_BYTES_MAX {
            self.expected_bytes = plan.written_bytes();
            return Err(Setback::Outdated);
        }
        Ok(plan)
    }

    /// Runs the piece of each partition that has a lock, and returns their replies.
    fn commit(
        &mut self,
        held: Held,
        time_ms: u64,
        mut pieces: Vec<(Route, Batch)>,
    ) -> Result<Vec<Option<Frame>>, Setback> {
        let (attempt, (home, of_home)) = (held.attempt, pieces.remove(0));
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
        self.table.forget_soon(attempt, finished.iter().map(|(ack, _)| ack.position));
        Ok([reply].into_iter().chain(finished.into_iter().map(|(_, reply)| reply)).collect())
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
