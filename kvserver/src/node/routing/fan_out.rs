//! Sends several parts in parallel: those of a pipeline, of a `KvClient`'s batch, or of a call that
//! concerns all keys.

use squall_api::partitions::Partition;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::{BatchKind, ClientSession, IsWanted, Route};

use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::routes::Routes;
use super::send::{InProgress, SendResult, Sent, Underway};
use super::table::RoutingTable;
use crate::node::parallel::in_parallel;
use crate::node::request::{NO_LEADER, Request};

/// A request for several partitions, each of which gets a part for all its keys.
pub(super) trait Scatter: Sync {
    /// Returns what a partition gets; `None` if the request does not concern it.
    fn request_for(&self, routes: &Routes, partition: &Partition) -> Option<Request>;

    /// Completes the result of a part, in the part's own task.
    fn finish(&self, _: &Part, sent: SendResult) -> SendResult {
        sent
    }
}

impl<F: Fn(&Routes, &Partition) -> Option<Request> + Sync> Scatter for F {
    fn request_for(&self, routes: &Routes, partition: &Partition) -> Option<Request> {
        self(routes, partition)
    }
}

/// What the partitions have returned for their parts of one request.
#[derive(Default)]
pub(super) struct Gathered {
    pub done: Vec<(Route, BatchOutcome)>,
    pub failures: Vec<ExecuteFailure>,
}

impl Gathered {
    /// Returns the first doubt, or else the first failure.
    pub fn failure(&self) -> Option<&ExecuteFailure> {
        self.failures.iter().min_by_key(|it| !matches!(it, ExecuteFailure::Indefinite(_)))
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

/// A part of a pipeline that needs a task of its own.
struct Waiting<'a> {
    position: usize,
    /// The copy of the connection that has the part's session.
    connection: ClientSession,
    /// Present if its first attempt has failed.
    progress: Option<Box<InProgress<'a>>>,
}

/// The two kinds of a pipeline's parts.
enum Parts<'a> {
    /// They have joined bundles. Each has its position, and its copy of the connection.
    Underway(Vec<(usize, ClientSession, Underway<'a>)>),
    Alone(Vec<Waiting<'a>>),
}

impl RoutingTable {
    /// Sends the parts of a connection's pipeline, and has `finish` complete each.
    ///
    /// The usual part joins a bundle, and the connection's own task waits for all of them. A part
    /// gets a task if it cannot join one, or if that attempt fails.
    pub(super) fn send_pipeline<R: Send>(
        &self,
        parts: &[Part],
        connection: &mut ClientSession,
        is_wanted: IsWanted,
        finish: impl Fn(&Part, SendResult, &mut ClientSession, IsWanted) -> R + Sync,
    ) -> Vec<R> {
        // As in `send_all`.
        self.reserve_session(connection);
        let finish = |position: usize, sent, copy: &mut ClientSession, is_wanted: IsWanted| {
            let result = finish(&parts[position], sent, copy, is_wanted);
            self.reserve_session(copy);
            (position, result)
        };
        let in_tasks = |waiting: Vec<Waiting>, is_wanted: IsWanted| {
            in_parallel(
                waiting,
                is_wanted,
                |Waiting { position, connection, progress }, is_wanted| {
                    let (part, mut copy) = (&parts[position], connection);
                    let sent = match progress {
                        Some(progress) => self.resume(part, *progress, &mut copy, is_wanted),
                        None => self.send(part, &mut Numbering::Pooled(&mut copy), is_wanted),
                    };
                    finish(position, sent, &mut copy, is_wanted)
                },
            )
        };

        let (mut underway, mut alone) = (Vec::with_capacity(parts.len()), Vec::new());
        for (position, part) in parts.iter().enumerate() {
            let mut copy = connection.clone();
            match self.begin(part, &mut copy) {
                Some(first) => underway.push((position, copy, first)),
                None => alone.push(Waiting { position, connection: copy, progress: None }),
            }
        }
        let complete = |parts: Parts, is_wanted: IsWanted| {
            let underway = match parts {
                Parts::Underway(underway) => underway,
                Parts::Alone(alone) => return in_tasks(alone, is_wanted),
            };
            let mut results = Vec::with_capacity(underway.len());
            let mut failed = Vec::new();
            for (position, mut copy, first) in underway {
                match self.finish_first(first, &mut copy) {
                    Ok(sent) => results.push(finish(position, Ok(sent), &mut copy, is_wanted)),
                    Err(it) => {
                        failed.push(Waiting { position, connection: copy, progress: Some(it) })
                    }
                }
            }
            results.extend(in_tasks(failed, is_wanted));
            results
        };
        let mut results = if alone.is_empty() {
            complete(Parts::Underway(underway), is_wanted)
        } else {
            // Together, so that the waits for leaders do not add up.
            let both = vec![Parts::Alone(alone), Parts::Underway(underway)];
            in_parallel(both, is_wanted, complete).into_iter().flatten().collect()
        };
        results.sort_unstable_by_key(|(position, _)| *position);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Sends the parts of `request`, each in its own task. The node numbers the writes of a
    /// `connection`.
    fn send_all(
        &self,
        request: &dyn Scatter,
        parts: &[Part],
        mut connection: Option<&mut ClientSession>,
        is_wanted: IsWanted,
    ) -> Vec<SendResult> {
        // A connection holds one session at a time, so each part borrows as a copy of it. Between
        // requests, the pools keep the sessions of the connection's failed writes.
        connection.iter_mut().for_each(|own| self.reserve_session(own));
        let idle = connection.as_deref();
        in_parallel(parts.iter().collect(), is_wanted, |part, is_wanted| {
            let mut copy = idle.cloned();
            let numbering = &mut copy.as_mut().map_or(Numbering::AsGiven, Numbering::Pooled);
            let sent = self.send(part, numbering, is_wanted);
            let result = request.finish(part, sent);
            copy.iter_mut().for_each(|own| self.reserve_session(own));
            result
        })
    }

    /// Sends a part to each partition that a request concerns. Where one splits meanwhile, its
    /// children take its place.
    pub(super) fn scatter(
        &self,
        request: &dyn Scatter,
        connection: Option<&mut ClientSession>,
        is_wanted: IsWanted,
    ) -> Gathered {
        // The root had all keys once.
        self.scatter_among(&[Route::UNSPLIT], request, connection, is_wanted)
    }

    /// As [`Self::scatter`], for the keys that the groups of `among` had.
    fn scatter_among(
        &self,
        among: &[Route],
        request: &dyn Scatter,
        mut connection: Option<&mut ClientSession>,
        is_wanted: IsWanted,
    ) -> Gathered {
        let routes = self.routes();
        let heirs = among.iter().flat_map(|it| routes.heirs(it.group, self.routes_of(*it)));
        let part_for = |partition: &Partition| {
            let (route, successor) = (routes.route_to(partition.group), Successor::All);
            Some(Part { request: request.request_for(routes, partition)?, route, successor })
        };
        let parts = Vec::from_iter(heirs.filter_map(part_for));
        // A parent has more keys than its missing children, and whole databases where they have
        // slots. So these routes may divide the request wrongly, and no part may run yet.
        let is_for_parent = |part: &&Part| routes.is_parent(&self.of(part.route.group).partition);
        if let Some(early) = parts.iter().find(is_for_parent) {
            if !self.wait_for_routes(routes.version(), early.request.received, is_wanted) {
                return Gathered { done: Vec::new(), failures: vec![NO_LEADER] };
            }
            return self.scatter_among(among, request, connection, is_wanted);
        }
        let results = self.send_all(request, &parts, connection.as_deref_mut(), is_wanted);
        let (mut gathered, mut split) = (Gathered::default(), Vec::new());
        for (Part { route, .. }, result) in parts.iter().zip(results) {
            match result {
                Ok(Sent::Done(executed)) => gathered.done.push((*route, executed.outcome)),
                Ok(Sent::NeedsRouting) => split.push(*route),
                Err(failure) => gathered.failures.push(failure),
            }
        }
        if !split.is_empty() {
            // The routes are newer each time, and they have at most one version for each group.
            let Gathered { done, failures } =
                self.scatter_among(&split, request, connection, is_wanted);
            gathered.done.extend(done);
            gathered.failures.extend(failures);
        }
        gathered
    }
}
