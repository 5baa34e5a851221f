//! Sends several parts in parallel: those of a pipeline, of a `KvClient`'s batch, or of a call that
//! concerns all keys.

use squall_api::partitions::Partition;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::{BatchKind, IsWanted, Route};

use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::routes::Routes;
use super::send::{SendResult, Sent};
use super::table::RoutingTable;
use crate::node::parallel::in_parallel;
use crate::node::request::{Request, shortage_of};

/// Returns what a partition gets of a request; `None` if the request does not concern it.
pub(super) type RequestFor<'a> = &'a dyn Fn(&Routes, &Partition) -> Option<Request>;

/// What the partitions have returned for their parts of one request.
#[derive(Default)]
pub(super) struct Gathered {
    pub done: Vec<(Route, BatchOutcome)>,
    pub failed: Vec<(Route, ExecuteFailure)>,
}

impl Gathered {
    /// Returns the failure that matters most: a doubt first, and a shortage last.
    pub fn failure(&self) -> Option<&ExecuteFailure> {
        let rank = |failure: &&ExecuteFailure| {
            (!matches!(failure, ExecuteFailure::Indefinite(_)), shortage_of(failure).is_some())
        };
        self.failed.iter().map(|(_, failure)| failure).min_by_key(rank)
    }

    /// Returns the outcomes, if no part has failed.
    ///
    /// # Errors
    /// The failure is `Indefinite` if any part of a write has run, or may have.
    pub fn into_outcomes(
        self,
        kind: BatchKind,
    ) -> Result<Vec<(Route, BatchOutcome)>, ExecuteFailure> {
        match self.failure().cloned() {
            None => Ok(self.done),
            Some(doubt @ ExecuteFailure::Indefinite(_)) => Err(doubt),
            Some(failure) if kind == BatchKind::Read || self.done.is_empty() => Err(failure),
            Some(failure) => Err(ExecuteFailure::Indefinite(format!(
                "only some partitions have run it: {failure}"
            ))),
        }
    }
}

impl RoutingTable {
    /// Sends parts in parallel, and returns a result for each.
    pub(super) fn send_all(
        &self,
        parts: &[Part],
        numbering: &mut Numbering,
        is_wanted: IsWanted,
    ) -> Vec<SendResult> {
        // A connection holds one session at a time, so each part borrows as a copy of it. Between
        // requests, the pools keep the sessions of the connection's failed writes.
        let idle = match numbering {
            Numbering::Pooled(connection) => {
                self.reserve_session(connection);
                Some(&**connection)
            }
            Numbering::Earlier | Numbering::AsGiven => None,
        };
        in_parallel(parts.iter().collect(), is_wanted, |part, is_wanted| {
            let Some(mut copy) = idle.cloned() else {
                return self.send(part, &mut Numbering::AsGiven, is_wanted);
            };
            let result = self.send(part, &mut Numbering::Pooled(&mut copy), is_wanted);
            self.reserve_session(&mut copy);
            result
        })
    }

    /// Sends a part to each partition that has keys of the groups `among`. Those may have split
    /// since, or split now: their children then take their place. [`Route::UNSPLIT`] had all keys.
    pub(super) fn scatter(
        &self,
        among: &[Route],
        request_for: RequestFor,
        numbering: &mut Numbering,
        is_wanted: IsWanted,
    ) -> Gathered {
        let routes = self.routes();
        let heirs = among.iter().flat_map(|it| routes.heirs(it.group, self.routes_of(*it)));
        let part_for = |partition: &Partition| {
            let (request, route) =
                (request_for(routes, partition)?, routes.route_to(partition.group));
            Some(Part { request, route, successor: Successor::All })
        };
        let parts = Vec::from_iter(heirs.filter_map(part_for));
        let (mut gathered, mut divided) = (Gathered::default(), Vec::new());
        for (Part { route, .. }, result) in
            parts.iter().zip(self.send_all(&parts, numbering, is_wanted))
        {
            match result {
                Ok(Sent::Done(executed)) => gathered.done.push((*route, executed.outcome)),
                Ok(Sent::Divided) => divided.push(*route),
                Err(failure) => gathered.failed.push((*route, failure)),
            }
        }
        if !divided.is_empty() {
            // The routes are newer each time, and they have few versions.
            let Gathered { done, failed } =
                self.scatter(&divided, request_for, numbering, is_wanted);
            gathered.done.extend(done);
            gathered.failed.extend(failed);
        }
        gathered
    }
}
