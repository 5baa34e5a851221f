//! Runs batches on several partitions in parallel, with a task for each.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use squall_api::partitions::{DatabaseSet, Partition};
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Merge, Reach};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::change_feed::SlotRange;
use squall_kvserver_frontend::{ClientSession, IsWanted};
use squall_resp::Frame;

use super::dispatch::{Dispatched, Dispatcher, Pin};
use super::merge::merge_replies;
use super::routes::Routes;
use crate::node::request::NO_LEADER;

/// How often the waiting task checks whether its client has left.
const WANTED_POLL: Duration = Duration::from_millis(50);

/// Runs `work` for each item in parallel, and returns the results in their order.
///
/// Only this task may call `is_wanted`, so the others see its latest result.
pub(crate) fn in_parallel<T: Send, R: Send>(
    mut items: Vec<T>,
    is_wanted: IsWanted,
    work: impl Fn(T, IsWanted) -> R + Sync,
) -> Vec<R> {
    let Some(last) = items.pop() else { return Vec::new() };
    let (work, is_abandoned) = (&work, &AtomicBool::new(false));
    let check = || {
        is_abandoned.fetch_or(!is_wanted(), Relaxed);
        !is_abandoned.load(Relaxed)
    };
    squall_hook::scope(|scope| {
        // The channel closes when the last task ends.
        let (running, ended) = mpsc::channel::<()>();
        let spawn = |item| {
            let running = running.clone();
            scope.spawn(move || {
                let _running = running;
                work(item, &|| !is_abandoned.load(Relaxed))
            })
        };
        let tasks = Vec::from_iter(items.into_iter().map(spawn));
        drop(running);
        let of_last = work(last, &check);
        while ended.recv_timeout(WANTED_POLL) == Err(RecvTimeoutError::Timeout) {
            check();
        }
        let joined = tasks.into_iter().map(|task| task.join().expect("a request does not panic"));
        joined.chain([of_last]).collect()
    })
}

impl Dispatcher {
    /// Runs the parts of a connection's pipeline in parallel.
    pub fn execute_parts(
        &self,
        session: &mut ClientSession,
        requests: Vec<Request<Batch>>,
        is_wanted: IsWanted,
    ) -> Vec<Dispatched> {
        self.reserve(session);
        let crossings = &self.table.node.front_state.crossings;
        let idle = &*session;
        in_parallel(requests, is_wanted, |mut request, is_wanted| {
            crossings.count_batch(&request.commands);
            let session = &mut idle.clone();
            let result = self.execute_split(session, &mut request, is_wanted);
            self.reserve(session);
            result
        })
    }

    /// Runs a batch of one call on each partition of `databases`, and merges the replies.
    pub(super) fn execute_merged(
        &self,
        databases: DatabaseSet,
        merge: Merge,
        session: &mut ClientSession,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        // These look for scripts; see `scripts.rs`.
        let skips_lost = matches!(merge, Merge::Or | Merge::Found)
            && databases == DatabaseSet::ALL
            && self.table.nearest().has_leader();
        let has_database = |_: &Routes, partition: &Partition| {
            (databases.includes(partition.scope.databases())
                || partition.scope.databases().includes(databases))
                && !(skips_lost && self.table.of(partition.group).leader_loss().is_some())
        };
        self.merge_among(has_database, merge, session, request, is_wanted)
    }

    /// As [`Self::execute_merged`], on the partitions that have any of these slots.
    pub fn execute_in_slots(
        &self,
        slots: &[SlotRange],
        merge: Merge,
        session: &mut ClientSession,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        let database = request.commands.database;
        let has_slot = |_: &Routes, Partition { scope, .. }: &Partition| {
            let (first, last) = scope.slots();
            scope.has(database, first)
                && slots.iter().any(|slots| *slots.start() <= last && first <= *slots.end())
        };
        self.merge_among(has_slot, merge, session, request, is_wanted)
    }

    fn merge_among(
        &self,
        is_needed: impl Fn(&Routes, &Partition) -> bool,
        merge: Merge,
        session: &mut ClientSession,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Dispatched {
        self.reserve(session);
        let idle = &*session;
        let run = |_: &Routes, partition: &Partition, is_wanted: IsWanted| {
            let (session, pin) = (&mut idle.clone(), Some(Pin::first_of(partition)));
            let result =
                self.execute_at(partition.group, session, &mut request.clone(), pin, is_wanted);
            self.reserve(session);
            result
        };
        let outcomes = self.on_each(request, is_wanted, is_needed, run)?;
        let replies: Vec<Frame> =
            outcomes.into_iter().flat_map(|outcome| outcome.replies).collect();
        let reply = merge_replies(merge, &request.commands.calls[0], replies);
        self.check_root(&request.commands, is_wanted)?;
        Ok(BatchOutcome::complete(vec![reply]))
    }

    /// Repeats each `CHECK` of a batch in the root, whose replicas must be equal, too.
    pub(super) fn check_root(
        &self,
        batch: &Batch,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        let checks = batch.calls.iter().filter(|call| call.spec.action.reach == Reach::Group);
        let calls = Vec::from_iter(checks.cloned());
        if calls.is_empty() || !self.table.routes().is_split() {
            return Ok(());
        }
        let request = Request::of(None, Batch { calls, ..Batch::default() });
        match self.table.root_handle().route(&request, is_wanted) {
            Ok(_) => Ok(()),
            Err(failure) => {
                Err(ExecuteFailure::Indefinite(format!("the root has not run it: {failure}")))
            }
        }
    }

    /// Has `run` serve each partition that `is_needed`, in parallel. Where it returns `None`, the
    /// partition has split, and its children take its place.
    ///
    /// # Errors
    /// The first failure. It is `Indefinite` if a part of a write has run, or may have.
    pub(super) fn on_each<R: Send>(
        &self,
        request: &Request<Batch>,
        is_wanted: IsWanted,
        is_needed: impl Fn(&Routes, &Partition) -> bool,
        run: impl Fn(&Routes, &Partition, IsWanted) -> Result<Option<R>, ExecuteFailure> + Sync,
    ) -> Result<Vec<R>, ExecuteFailure> {
        let since = Instant::now();
        let mut done: Vec<(Partition, R)> = Vec::new();
        let failure = loop {
            let routes = self.table.routes();
            let is_open = |partition: &Partition| {
                is_needed(routes, partition)
                    && !done.iter().any(|(served, _)| served.scope.includes(partition.scope))
            };
            let partitions = routes.groups().map(|group| self.table.of(group).partition);
            let open = Vec::from_iter(partitions.filter(is_open));
            let results = in_parallel(open, is_wanted, |partition, is_wanted| {
                (partition, run(routes, &partition, is_wanted))
            });
            let (mut has_moved, mut failure) = (false, None);
            for (partition, result) in results {
                match result {
                    Ok(Some(served)) => done.push((partition, served)),
                    Ok(None) => has_moved = true,
                    Err(doubt @ ExecuteFailure::Indefinite(_)) => failure = Some(doubt),
                    Err(other) => failure = failure.or(Some(other)),
                }
            }
            match failure {
                Some(failure) => break failure,
                None if !has_moved => {
                    return Ok(done.into_iter().map(|(_, served)| served).collect());
                }
                None if self.table.wait_for_routes(routes, since, is_wanted) => {}
                None => break NO_LEADER,
            }
        };
        Err(match failure {
            ExecuteFailure::Indefinite(_) => failure,
            _ if request.read_only || done.is_empty() => failure,
            _ => ExecuteFailure::Indefinite(format!("only some partitions have run it: {failure}")),
        })
    }
}
