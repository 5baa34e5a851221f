//! Detects failed nodes that have blocked clients; see `state_machine/waiters.rs`. The leader's
//! upkeep runs it.
//!
//! The leader keeps one call open to each such node. When a process dies, its connections close,
//! so the call fails immediately and no further element goes to its clients.

use squall_kvserver_core::state_machine;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use squall_client::execute::Request;
use squall_hook::spawn_named;
use squall_kvserver_core::command::{Batch, Owner, Waiting};
use squall_raft::core::types::Term;
use squall_rpc::Method;

use super::executor::Executor;

/// How long a node holds the open call.
const HOLD: Duration = Duration::from_millis(500);
/// How long a response may take in addition.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The monitoring fibers; each holds its `Arc` while it runs.
#[derive(Default)]
pub(super) struct Presence(BTreeMap<Owner, Weak<()>>);

impl Presence {
    /// Checks all owners once per term, then starts a monitor for each.
    pub fn check(&mut self, executor: &Executor, term: Term) {
        let state_machine::Presence { owners, checked_term, .. } = executor.gauges.presence();
        if checked_term != term && !owners.is_empty() {
            return report(
                executor,
                term,
                owners.into_iter().filter(|owner| !responds(executor, *owner, false)).collect(),
            );
        }
        self.0.retain(|_, watcher| watcher.strong_count() > 0);
        for owner in owners.into_iter().filter(|owner| *owner != executor.frontend.owner) {
            self.0.entry(owner).or_insert_with(|| {
                let (executor, alive) = (executor.clone(), Arc::new(()));
                let watcher = Arc::downgrade(&alive);
                // After a failure the next round starts another.
                spawn_named(format!("presence-{}", owner.node_id), move || {
                    while leads(&executor, term) && responds(&executor, owner, true) {}
                    report(&executor, term, vec![owner]);
                    drop(alive);
                });
                watcher
            });
        }
    }
}

fn leads(executor: &Executor, term: Term) -> bool {
    let state = executor.group.soft_state();
    state.term == term && state.leader == Some(executor.group.id())
}

fn responds(executor: &Executor, owner: Owner, holds: bool) -> bool {
    let (request, timeout) = (
        [&owner.run.to_le_bytes()[..], &[holds.into()]].concat(),
        TIMEOUT + HOLD * u32::from(holds),
    );
    let response = || {
        executor
            .peers
            .get(owner.node_id)?
            .call_while(Method::KV_PRESENCE, request.into(), timeout, 0, &|| true)
            .ok()
    };
    owner == executor.frontend.owner || response().is_some_and(|response| *response == [1])
}

/// The other side of [`responds`].
pub(super) fn respond(executor: &Executor, request: &[u8]) -> Bytes {
    let holds = request.strip_prefix(&executor.frontend.owner.run.to_le_bytes());
    if holds == Some(&[1]) {
        std::thread::sleep(HOLD);
    }
    vec![holds.is_some().into()].into()
}

fn report(executor: &Executor, term: Term, absent: Vec<Owner>) {
    if leads(executor, term) {
        // After a failure the owners are still listed, and the next round finds them.
        let _ = executor.execute_here(&Request::of(
            None,
            Batch { waiting: Waiting::Absent(absent), ..Batch::default() },
        ));
    }
}
