//! Detects failed nodes that have blocked clients; see `state_machine/waiters/`. The leader's
//! upkeep runs it.
//!
//! The leader keeps one call open to each such node. When a process dies, its connections close,
//! so the call fails immediately and no further element goes to its clients.
//!
//! ```text
//! request    u64, little-endian: the run of the process that is sought; u8: `Wait`
//! response   u8: 1 if the node is in that run
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use squall_hook::spawn_named;
use squall_kvserver_core::command::{Batch, Owner, Waiting};
use squall_kvserver_core::state_machine::Presence;
use squall_kvserver_frontend::BatchKind;
use squall_raft::core::types::Term;
use squall_rpc::{Method, UNTRACED};

use crate::node::request::{Replica, Request};
use crate::node::shared::Shared;

/// How long a node holds the open call.
const HOLD: Duration = Duration::from_millis(500);
/// How long a response may take in addition.
const TIMEOUT: Duration = Duration::from_secs(1);
const ABSENT: u8 = 0;
const PRESENT: u8 = 1;

/// When a node that is present responds.
#[derive(Clone, Copy)]
enum Wait {
    None = 0,
    /// After [`HOLD`].
    Hold = 1,
}

pub(super) struct OwnerWatch {
    prober: Prober,
    /// The fiber that watches each owner holds the `Arc` while it runs.
    watchers: BTreeMap<Owner, Weak<()>>,
}

#[derive(Clone)]
struct Prober {
    shared: Arc<Shared>,
    replica: Arc<Replica>,
}

impl OwnerWatch {
    pub fn new(replica: Arc<Replica>) -> Self {
        let shared = replica.shared.clone();
        Self { prober: Prober { shared, replica }, watchers: BTreeMap::new() }
    }

    /// Checks all owners once per term. From the next round on, keeps a watcher for each.
    pub fn check(&mut self, term: Term) {
        let prober = &self.prober;
        let Presence { owners, checked_term, .. } = prober.shared.gauges.presence();
        if checked_term != term && !owners.is_empty() {
            let mut absent = Vec::new();
            for owner in owners {
                if !prober.is_present(owner, Wait::None) {
                    absent.push(owner);
                }
            }
            prober.report_absent(term, absent);
            return;
        }
        self.watchers.retain(|_, watcher| watcher.strong_count() > 0);
        for owner in owners {
            if owner != prober.shared.node.front_state.owner {
                self.watchers.entry(owner).or_insert_with(|| prober.spawn_watcher(owner, term));
            }
        }
    }
}

impl Prober {
    /// The watcher ends at the first failure. If the owner is still listed, the next round starts
    /// another.
    fn spawn_watcher(&self, owner: Owner, term: Term) -> Weak<()> {
        let prober = self.clone();
        let running = Arc::new(());
        let watcher = Arc::downgrade(&running);
        spawn_named(format!("presence-{}", owner.node_id), move || {
            while prober.leads(term) && prober.is_present(owner, Wait::Hold) {}
            prober.report_absent(term, vec![owner]);
            drop(running);
        });
        watcher
    }

    fn leads(&self, term: Term) -> bool {
        let state = self.shared.group.soft_state();
        state.term == term && state.leader == Some(self.shared.id)
    }

    fn is_present(&self, owner: Owner, wait: Wait) -> bool {
        if owner == self.shared.node.front_state.owner {
            return true;
        }
        let Some(client) = self.shared.node.peers.client(owner.node_id) else { return false };
        let request = [&owner.run.to_le_bytes()[..], &[wait as u8]].concat();
        let timeout = match wait {
            Wait::None => TIMEOUT,
            Wait::Hold => TIMEOUT + HOLD,
        };
        let response =
            client.call_while(Method::KV_PRESENCE, request.into(), timeout, UNTRACED, &|| true);
        response.is_ok_and(|response| *response == [PRESENT])
    }

    fn report_absent(&self, term: Term, absent: Vec<Owner>) {
        if self.leads(term) {
            let batch = Batch { waiting: Waiting::Absent(absent), ..Batch::default() };
            // After a failure the owners are still listed, and the next round finds them.
            let _ = self.replica.leader.execute(&Request::new(BatchKind::Write, batch));
        }
    }
}

/// Responds to the leader's call. Blocks for up to [`HOLD`].
pub(crate) fn serve_presence(own: Owner, request: &[u8]) -> Bytes {
    let Some(wait) = request.strip_prefix(&own.run.to_le_bytes()) else {
        return Bytes::from_static(&[ABSENT]);
    };
    if wait == [Wait::Hold as u8] {
        std::thread::sleep(HOLD);
    }
    Bytes::from_static(&[PRESENT])
}
