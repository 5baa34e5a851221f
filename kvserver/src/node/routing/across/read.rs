//! Reads several partitions at one moment, in the two rounds of `command/across/reads.rs`.
//!
//! That usually needs no entry in any log. If writes keep changing the keys between the rounds, the
//! node holds those writes back with read locks, and makes the same rounds again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Confirmation, Finding, Setup, Stamp};
use squall_kvserver_core::cross::{AttemptId, Claim, KeySet, Mode};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::Route;
use squall_resp::Frame;

use super::driver::{
    CLOCK_DIFFERENCE_MAX, Driver, LeaderWait, Setback, claims_of, own_connection, replies_of,
};
use super::plan::Plan;
use super::spread::commands_of;
use crate::node::parallel::in_parallel;
use crate::node::routing::dispatch::Dispatched;
use crate::node::routing::part::Successor;
use crate::node::routing::table::RoutingTable;

/// How often a read of named keys tries without locks. One of all keys tries once: its second round
/// is long, and any write spoils it.
const UNLOCKED_TRIES: usize = 2;
/// Under its locks only an eviction, or the end of the lease, spoils a read.
const LOCKED_TRIES: usize = 2;

/// What the first round has found.
struct Moment {
    stamps: Vec<Stamp>,
    locked_by: Option<AttemptId>,
}

impl Moment {
    fn time_ms(&self) -> u64 {
        self.stamps.iter().map(|stamp| stamp.time_ms).max().unwrap_or(0)
    }
}

fn leader_wait(locked_by: Option<AttemptId>) -> LeaderWait {
    if locked_by.is_some() { LeaderWait::Brief } else { LeaderWait::WhileWanted }
}

impl Driver<'_> {
    /// Runs a client's reads.
    pub fn read(&mut self, request: &Batch, setup: Setup) -> Dispatched {
        let result = self.retry(|driver, routes| {
            let claims = claims_of(routes, request, Mode::Read, |_| {})?;
            let no_drafts = &mut |_| unreachable!("a read that needs probes runs as a write");
            let mut plan = Plan::new(routes, request, claims[0].0.group);
            commands_of(request).try_for_each(|it| plan.add_command(it, &setup, no_drafts))?;
            plan.include(claims.iter().map(|(route, _)| route.group));
            let reads =
                Vec::from_iter(plan.reads().map(|(group, it)| (routes.route_to(group), it)));
            let (replies, time_ms) = driver.at_one_moment(&claims, |driver, moment| {
                Ok(driver.confirm(&reads, moment)?.map(|replies| (replies, moment.time_ms())))
            })?;
            plan.join(replies, &Setup { time_ms, ..setup }).ok_or_else(|| Setback::unexpected(&[]))
        });
        Ok(result?.map_or_else(|it| BatchOutcome::refused(it, request), BatchOutcome::complete))
    }

    /// Repeats both rounds until `second_round` finds the keys unchanged, and so has a result.
    fn at_one_moment<R>(
        &mut self,
        claims: &[(Route, Claim)],
        second_round: impl Fn(&mut Self, &Moment) -> Result<Option<R>, Setback>,
    ) -> Result<R, Setback> {
        let try_rounds = |driver: &mut Self, tries, locked_by| {
            for _ in 0..tries {
                let keys = claims.iter().map(|(route, claim)| (*route, &claim.keys));
                let stamps = driver.observe(keys, leader_wait(locked_by))?;
                if let Some(result) = second_round(driver, &Moment { stamps, locked_by })? {
                    return Ok(result);
                }
            }
            Err(Setback::Conflict)
        };
        let reads_all = claims.iter().any(|(_, claim)| claim.keys.has_whole());
        match try_rounds(self, if reads_all { 1 } else { UNLOCKED_TRIES }, None) {
            Err(Setback::Conflict) => {}
            result => return result,
        }
        let held = self.lock(claims, &Batch::default())?;
        self.table.node.gauges.cross.locking_reads.fetch_add(1, Relaxed);
        let result = try_rounds(self, LOCKED_TRIES, Some(held.attempt));
        self.release(held, None);
        result
    }

    /// Returns the replies of each partition, unless a key has changed.
    fn confirm(
        &mut self,
        reads: &[(Route, Batch)],
        moment @ &Moment { ref stamps, locked_by }: &Moment,
    ) -> Result<Option<Vec<Vec<Frame>>>, Setback> {
        let time_ms = moment.time_ms();
        let (table, mut pause) = (self.table, Duration::from_millis(1));
        while pause < 2 * CLOCK_DIFFERENCE_MAX {
            let batches = reads.iter().zip(stamps).map(|((route, reads), &stamp)| {
                let own = table.of(route.group).serving();
                let may_lag = !own.as_ref().unwrap_or(table.root()).shared.disks.has_quorum();
                (*route, Confirmation { stamp, time_ms, may_lag, locked_by }.before(reads.clone()))
            });
            let mut all = Vec::with_capacity(reads.len());
            for sent in self.send(batches, Successor::All, leader_wait(locked_by)) {
                let mut replies = replies_of(sent)?;
                match replies.first().and_then(Finding::of) {
                    Some(Finding::Unchanged) => all.push(replies.split_off(1)),
                    Some(Finding::Changed) => return Ok(None),
                    Some(Finding::Early) => {}
                    None => return Err(Setback::unexpected(&replies)),
                }
            }
            if all.len() == reads.len() {
                return Ok(Some(all));
            }
            std::thread::sleep(pause);
            pause *= 2;
        }
        Err(Setback::clocks_differ())
    }
}

impl RoutingTable {
    /// Returns a view of each partition, all of one moment during this call.
    ///
    /// `view_of` gets a partition and a revision. It must wait until its replica is current, and
    /// return `None` unless `KvStateMachine::is_whole_at` holds for that revision.
    pub fn views_of_one_moment<View: Send>(
        self: &Arc<Self>,
        view_of: impl Fn(GroupId, u64) -> Result<Option<View>, ExecuteFailure> + Sync,
    ) -> Result<Vec<View>, ExecuteFailure> {
        let connection = &mut own_connection();
        let result = Driver::new(self, connection, &|| true).retry(|driver, routes| {
            let claim = Claim { mode: Mode::Read, keys: KeySet::EVERYTHING };
            let claims = routes.groups().map(|group| (routes.route_to(group), claim.clone()));
            driver.at_one_moment(&Vec::from_iter(claims), |_, Moment { stamps, .. }| {
                let wanted = routes.groups().zip(stamps).collect();
                let views = in_parallel(wanted, &|| true, |(group, stamp), _| {
                    view_of(group, stamp.revision)
                });
                Ok(views.into_iter().collect::<Result<_, _>>()?)
            })
        });
        result?.map_err(|_| ExecuteFailure::Refused("a partition has refused its lock".into()))
    }
}
