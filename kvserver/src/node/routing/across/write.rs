//! Commits a transaction over several partitions: Lock, Commit at the home, and Finish in the
//! others. The client gets its reply after that, so feeds, caches and `WAIT` have the whole write.

use std::time::{Duration, Instant};

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::cross::{Ack, Claim, Runner, Step, Verdict};
use squall_kvserver_frontend::Route;
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::driver::{CLOCK_DIFFERENCE_MAX, Driver, Held, LeaderWait, Setback, outcome_of};
use super::plan::Plan;
use crate::node::routing::dispatch::Dispatched;
use crate::node::routing::part::Successor;

/// Before a Finish goes to an overloaded leader again.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(10);

/// The transaction has taken place, so no other error is true.
fn committed_but(problem: &str) -> Setback {
    ExecuteFailure::Indefinite(format!("it has committed, but {problem}")).into()
}

impl Driver<'_> {
    /// Runs a client's write.
    pub fn write(&mut self, request: &Batch) -> Dispatched {
        let result = self.retry(|driver, routes| {
            let plan = Plan::new(routes, request).ok_or_else(|| Setback::indivisible(request))?;
            let pieces =
                Vec::from_iter(plan.pieces().map(|(group, it)| (routes.route_to(group), it)));
            let claims =
                pieces.iter().map(|(route, it)| (*route, Claim::of(&it.calls, it.database)));
            let held = driver.lock(&Vec::from_iter(claims), request)?;
            let items =
                |reply| if let Some(Frame::Array(items)) = reply { Some(items) } else { None };
            let replies: Option<_> = driver.commit(held, pieces)?.into_iter().map(items).collect();
            replies.and_then(|all| plan.join(all)).ok_or_else(|| committed_but("its reply is lost"))
        });
        Ok(outcome_of(result?, request))
    }

    /// Runs the piece of each partition that has a lock, and returns their replies.
    fn commit(
        &mut self,
        held: Held,
        mut pieces: Vec<(Route, Batch)>,
    ) -> Result<Vec<Option<Frame>>, Setback> {
        let time_ms = held.grants.iter().map(|grant| grant.time_ms).max().unwrap_or(0);
        // One partition whose time is far ahead must not make the keys of all others expire.
        let ahead_ms = self.table.node.clock.now_ms().map_or(0, |own| time_ms.saturating_sub(own));
        if Duration::from_millis(ahead_ms) > CLOCK_DIFFERENCE_MAX {
            self.release(held, None);
            return Err(Setback::clocks_differ());
        }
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
