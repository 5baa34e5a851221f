//! Turns the batch of a connection into parts, and their results into its outcome. `send.rs` takes
//! each part to its group.

use std::sync::Arc;
use std::time::Instant;

use squall_api::limits::Limits;
use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Footprint, Place};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::{ClientSession, IsWanted, Route};
use squall_raft::bugs::{Bug, planted};

use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::routes::{Routes, Target};
use super::send::Sent;
use super::table::RoutingTable;
use crate::node::request::{Executed, NO_LEADER, NO_SESSION, Request};

pub(super) type Dispatched = Result<BatchOutcome, ExecuteFailure>;

#[derive(Clone)]
pub(crate) struct Dispatcher {
    pub table: Arc<RoutingTable>,
    /// The configuration has a new cluster start with partitions.
    pub starts_split: bool,
    pub limits: Limits,
    /// That of the stores.
    pub hash_key: u128,
}

impl Dispatcher {
    /// Runs a batch as one request. The connection may have found its `route` already.
    #[inline]
    pub fn execute(
        &self,
        request: Request,
        route: Option<Route>,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        self.wait_for_first_split(request.received, is_wanted)?;
        let routes = self.table.routes();
        if planted(Bug::KeysNeedRoot) && routes.is_split() {
            self.table.root().shared.leader().ok_or(NO_LEADER)?;
        }
        let group = match route.filter(|route| route.version == routes.version()) {
            Some(route) => route.group,
            None => match routes.target(&request.batch) {
                Target::One(group) => group,
                Target::Shared => GroupId::ROOT,
                target if self.must_cross(target, &request) => {
                    return self.execute_across(&request, connection, is_wanted);
                }
                Target::Each(databases, merge) => {
                    return self.execute_merged(&request, databases, merge, connection, is_wanted);
                }
                // The connection's `drain_pipeline` sends the calls again.
                Target::Divided => return Ok(BatchOutcome::stopped(Vec::new(), Stop::Divided)),
                Target::Refused(footprint) => return Ok(refusal(&footprint, &request.batch)),
            },
        };
        let part = self.part(request, routes.route_to(group));
        let sent = self.table.send(&part, &mut Numbering::Pooled(connection), is_wanted)?;
        self.finish(&part, sent, connection, is_wanted)
    }

    /// Runs the parts of a pipeline in parallel, and returns a result for each.
    pub fn execute_parts(
        &self,
        routed: Vec<(Request, Route)>,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Vec<Dispatched> {
        let parts =
            Vec::from_iter(routed.into_iter().map(|(request, route)| self.part(request, route)));
        self.table.send_pipeline(&parts, connection, is_wanted, |part, sent, own, is_wanted| {
            let mut sent = sent?;
            if let Sent::Done(Executed { outcome, .. }) = &mut sent
                && let Some(Stop::Strayed(_)) = outcome.stop
            {
                // It must see the earlier calls of the other parts.
                self.defer_stray(&part.request.batch, outcome);
            }
            self.finish(part, sent, own, is_wanted)
        })
    }

    /// Repeats a blocking command, or the write that settles its delivery, at the group that has
    /// its session now. `RoutingTable::send` itself repeats all other writes in doubt.
    pub fn repeat(&self, request: Request) -> Dispatched {
        // A transaction across partitions leaves its connection without a session.
        if let Some((NO_SESSION, _)) = request.session {
            return Err(ExecuteFailure::Refused(
                "the outcome of its transaction is unknown".into(),
            ));
        }
        let part = Part { request, route: Route::UNSPLIT, successor: Successor::OfKeys };
        let batch = &part.request.batch;
        Ok(match self.table.send(&part, &mut Numbering::Earlier, &|| true)? {
            Sent::Done(executed) => executed.outcome,
            Sent::NeedsRouting if batch.may_cross() && self.table.may_cross() => {
                BatchOutcome::complete(vec![batch.calls[0].scattered()])
            }
            Sent::NeedsRouting => refusal(&Footprint::of(&batch.calls, batch.database), batch),
        })
    }

    /// A batch without keys goes to the first partition of its database, or to another one while
    /// that is lost.
    #[inline]
    fn part(&self, request: Request, route: Route) -> Part {
        let routes = self.table.routes_of(route);
        match routes.is_split().then(|| self.detour(routes, &request.batch)).flatten() {
            Some(other) => Part { request, route: other, successor: Successor::Any },
            None => Part { request, route, successor: Successor::OfKeys },
        }
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn detour(&self, routes: &Routes, batch: &Batch) -> Option<Route> {
        if batch.calls.first()?.keys().next().is_some() {
            return None;
        }
        let mut groups = routes.ranges(batch.database).iter().map(|(_, it)| it.group).enumerate();
        let (at, led) = groups.find(|(_, group)| self.table.of(*group).leader_loss().is_none())?;
        let runs_anywhere = || {
            Footprint::of(&batch.calls, batch.database) == Footprint::default()
                && matches!(routes.target(batch), Target::One(_))
        };
        (at > 0 && runs_anywhere()).then(|| routes.route_to(led))
    }

    /// Returns the outcome of a part, or runs the part again if it has had no effect.
    #[inline]
    pub(super) fn finish(
        &self,
        part: &Part,
        sent: Sent,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let Sent::Done(Executed { mut outcome, times }) = sent else {
            return self.execute_again(part.request.clone(), None, connection, is_wanted);
        };
        connection.times = times;
        let Part { ref request, route, successor } = *part;
        let placed = if let Successor::OfSlot(place) = successor { Some(place) } else { None };
        if outcome.stop == Some(Stop::UnknownScript) {
            if outcome.replies.is_empty() {
                let request = self.with_sought_scripts(request, is_wanted)?;
                return self.execute_again(request, placed, connection, is_wanted);
            }
            // The connection sends the rest again, and the script comes first then.
            outcome.stop = Some(Stop::Divided);
        }
        if let Some(Stop::Strayed(place)) = outcome.stop {
            self.defer_stray(&request.batch, &mut outcome);
            if outcome.replies.is_empty() {
                return self.follow_stray(part, place, connection, is_wanted);
            }
        }
        if let Some(place) = outcome.place_of_first_key(&request.batch)
            && placed.is_none()
            && self.table.routes().is_split()
        {
            return self.execute_again(request.clone(), Some(place), connection, is_wanted);
        }
        if route.group.is_root() {
            self.share_changes(request, connection, is_wanted)?;
        }
        Ok(outcome)
    }

    /// Has the connection send a script that has left its partition again, alone.
    #[cold]
    fn defer_stray(&self, batch: &Batch, outcome: &mut BatchOutcome) {
        if let Some(script) = batch.calls.get(outcome.replies.len()) {
            self.table.strays.record(script);
        }
        outcome.stop = Some(Stop::Divided);
    }

    /// Runs the first call of a part, whose script has left its partition for `place`.
    #[cold]
    #[inline(never)]
    fn follow_stray(
        &self,
        Part { request, successor, .. }: &Part,
        place: Place,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let mut batch = Batch::clone(&request.batch);
        let has_rest = !batch.calls.split_off(1).is_empty();
        // Without declared keys, it has begun in any partition, and may need only that other one.
        let was_guess = Footprint::of(&batch.calls, batch.database) == Footprint::default()
            && !matches!(successor, Successor::OfSlot(_));
        let first = request.with_batch(batch);
        let mut outcome = match was_guess {
            true => self.execute_again(first, Some(place), connection, is_wanted)?,
            false => self.transact(&first, Some(place), connection, is_wanted)?,
        };
        outcome.stop = outcome.stop.or(has_rest.then_some(Stop::Divided));
        Ok(outcome)
    }

    /// Runs a batch with a new number: by the latest routes, or at the `place` of a script's key.
    #[cold]
    #[inline(never)]
    fn execute_again(
        &self,
        request: Request,
        place: Option<Place>,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let Some(place) = place else { return self.execute(request, None, connection, is_wanted) };
        let route = self.table.routes().route_of(place);
        let part = Part { request, route, successor: Successor::OfSlot(place) };
        let sent = self.table.send(&part, &mut Numbering::Pooled(connection), is_wanted)?;
        self.finish(&part, sent, connection, is_wanted)
    }

    #[inline]
    pub(super) fn is_before_first_split(&self) -> bool {
        self.starts_split
            && !self.table.routes().is_split()
            && self.table.root().shared.gauges.revision() == 0
    }

    /// Holds a request back until a new cluster has the partitions of its configuration. Otherwise
    /// its first commands would follow other rules than all later ones.
    #[inline]
    pub(super) fn wait_for_first_split(
        &self,
        since: Instant,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        if self.is_before_first_split() {
            // A node that joins a cluster with keys learns that no split will come.
            let keeps_waiting = || self.is_before_first_split() && is_wanted();
            self.table.wait_for_routes(Route::UNSPLIT.version, since, &keeps_waiting);
            if self.is_before_first_split() {
                return Err(NO_LEADER);
            }
        }
        Ok(())
    }
}

fn refusal(footprint: &Footprint, batch: &Batch) -> BatchOutcome {
    BatchOutcome::refused(footprint.refusal(), batch)
}
