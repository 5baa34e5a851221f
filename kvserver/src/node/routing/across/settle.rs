//! The steps that no client waits for: Forget, and those that a failed node has left undone. All
//! may fail, because what remains becomes overdue, and its partition's leader tries again.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use squall_api::partitions::{GroupId, StrandedLock};
use squall_client::execute::ExecuteFailure;
use squall_hook::spawn_named;
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::cross::{AttemptId, Outbox, Overdue, Position, Runner, Step, Verdict};
use squall_kvserver_frontend::Route;

use super::driver::{Driver, LeaderWait, own_connection};
use crate::node::replica::visit;
use crate::node::routing::part::{Successor, first_place};
use crate::node::routing::table::RoutingTable;
use crate::node::shared::Shared;

/// One Forget serves the transactions of this time.
const FORGET_DELAY: Duration = Duration::from_millis(20);

impl RoutingTable {
    pub(super) fn forget_soon(
        self: &Arc<Self>,
        attempt: AttemptId,
        finishes: impl Iterator<Item = Position>,
    ) {
        if self.finished.add(attempt, finishes) {
            let table = self.clone();
            spawn_named(format!("forget-{}", self.node.id), move || table.forget_all());
        }
    }

    fn forget_all(self: &Arc<Self>) {
        std::thread::sleep(FORGET_DELAY);
        let steps = self.finished.take();
        let steps =
            steps.filter_map(|(home, it)| Some((self.route_to_known(home)?, it.to_batch())));
        let connection = &mut own_connection();
        Driver::new(self, connection, &|| true).send(steps, Successor::Any, LeaderWait::Brief);
    }

    /// Returns the route to the group that a step names or, after its split, to a descendant.
    /// `None` while this node does not know the group.
    fn route_to_known(&self, group: GroupId) -> Option<Route> {
        let planned = || {
            let map = self.root().shared.gauges.placement().map;
            let mut all = map.splits.iter().flat_map(|split| &split.children);
            all.find(|partition| partition.group == group).copied()
        };
        let partition = self.handle(group).map(|handle| handle.partition).or_else(planned)?;
        // An ancestor has a lower number, and knows nothing of the group's transactions.
        Some(self.routes().route_of(first_place(&partition))).filter(|it| it.group >= group)
    }

    /// Returns the locks at a leader that wait for a lost partition, with up to `keys_max` keys
    /// each.
    pub(in crate::node) fn stranded_locks(
        &self,
        own: &Shared,
        keys_max: usize,
    ) -> Vec<(AttemptId, StrandedLock)> {
        if own.gauges.locks() == 0 || !own.is_leader() || self.lost().next().is_none() {
            return Vec::new();
        }
        let all = visit(&own.group, move |machine| {
            Vec::from_iter(machine.participant().locks().writers().map(|(attempt, keys)| {
                (
                    attempt,
                    StrandedLock {
                        home: attempt.home,
                        keys: keys.names().take(keys_max).collect(),
                    },
                )
            }))
        });
        let is_lost = |home| {
            self.route_to_known(home).is_some_and(|it| self.of(it.group).leader_loss().is_some())
        };
        all.into_iter().flatten().filter(|(attempt, _)| is_lost(attempt.home)).collect()
    }

    /// Releases locks without their homes' decisions, which may tear their transactions.
    pub fn drop_locks(
        self: &Arc<Self>,
        group: GroupId,
        attempts: Vec<AttemptId>,
    ) -> Result<(), ExecuteFailure> {
        let (route, connection) = (self.routes().route_to(group), &mut own_connection());
        let release = |attempt| (route, Step::Release { attempt, decision: None }.to_batch());
        let mut driver = Driver::new(self, connection, &|| true);
        let sent =
            driver.send(attempts.into_iter().map(release), Successor::Any, LeaderWait::Regardless);
        sent.into_iter().try_for_each(|sent| sent.map(drop))
    }

    /// Ends an overdue lock or outbox of the partition `own`, if the others respond.
    pub fn settle(self: &Arc<Self>, own: GroupId, overdue: Overdue) {
        let connection = &mut own_connection();
        let mut driver = Driver::new(self, connection, &|| true);
        let ended = match overdue {
            Overdue::Lock(attempt) => driver.resolve(own, attempt),
            Overdue::Outbox(attempt, outbox) => driver.empty_outbox(attempt, outbox),
        };
        self.node.gauges.cross.settled.fetch_add(ended.is_some().into(), Relaxed);
    }
}

impl Driver<'_> {
    fn resolve(&mut self, own: GroupId, attempt: AttemptId) -> Option<()> {
        let home = self.table.route_to_known(attempt.home)?;
        let (ack, _) = self.step(home, Step::Resolve { attempt }.to_batch()).ok()?;
        // After a Commit, the home's leader sends the piece.
        let decision = Some((ack.verdict == Verdict::Gone).then_some(ack.position)?);
        if own != attempt.home {
            let release = Step::Release { attempt, decision };
            self.step(self.table.route_to_known(own)?, release.to_batch()).ok()?;
        }
        Some(())
    }

    fn empty_outbox(&mut self, attempt: AttemptId, outbox: Outbox) -> Option<()> {
        let Outbox { pieces, time_ms, commit, .. } = outbox;
        let pieces = pieces.iter().map(|(group, piece)| {
            self.table.route_to_known(*group).zip(Batch::decode(piece, piece))
        });
        let finish = Step::Finish { attempt, time_ms, commit, runner: Runner::Home };
        let finished = self.finish(&finish, &pieces.collect::<Option<Vec<_>>>()?)?;
        self.table.forget_soon(attempt, finished.iter().map(|(ack, _)| ack.position));
        Some(())
    }
}
