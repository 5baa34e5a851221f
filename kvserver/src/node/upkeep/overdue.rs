//! Finds the locks and outboxes that a failed node has left in a partition, and has each settled by
//! a task of its own, so that one which needs a lost partition delays no other.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use squall_hook::spawn_named;
use squall_kvserver_core::cross::{AttemptId, Overdue};
use squall_raft::bugs::{Bug, planted};

use crate::node::replica::visit;
use crate::node::routing::RoutingTable;
use crate::node::shared::Shared;

/// The attempts that have such a task.
#[derive(Default)]
pub(super) struct Settlers(Arc<Mutex<BTreeSet<AttemptId>>>);

impl Settlers {
    /// Runs in each round of the leader's upkeep.
    pub fn start(&self, table: &Arc<RoutingTable>, shared: &Shared, now_ms: u64) {
        if !shared.gauges.has_transactions() || planted(Bug::LockNeverSettled) {
            return;
        }
        let all = visit(&shared.group, move |machine| {
            Vec::from_iter(machine.participant().overdue(now_ms))
        });
        for overdue in all.unwrap_or_default() {
            let (Overdue::Lock(attempt) | Overdue::Outbox(attempt, _)) = overdue;
            if self.0.lock().insert(attempt) {
                let (running, table, own) = (self.0.clone(), table.clone(), shared.partition.group);
                spawn_named(shared.task_name("settle"), move || {
                    table.settle(own, overdue);
                    running.lock().remove(&attempt);
                });
            }
        }
    }
}
