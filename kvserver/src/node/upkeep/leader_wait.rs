//! Explains in the log why a node has no leader, and when it has one again. The upkeep runs it.
//!
//! Nodes without a leader announce their addresses to each other in every round of the upkeep. A
//! voter that sends nothing is therefore down or cut off, or follows a leader that this node
//! cannot reach. This file only logs.

use std::time::{Duration, Instant};

use squall_hook::Rounded;
use squall_raft::core::Status;
use squall_raft::core::types::NodeId;

use crate::node::shared::Shared;

/// A shorter wait is an ordinary election. A voter counts as missing after the same time.
const GRACE: Duration = Duration::from_secs(2);
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LeaderWait {
    /// `None` while the node has a leader.
    since: Option<Instant>,
    /// The latest line of this wait.
    logged: Option<Line>,
}

struct Line {
    at: Instant,
    cause: Cause,
}

#[derive(PartialEq)]
enum Cause {
    NotAdded,
    /// The node has taken part in a term, but has lost the members with its snapshot.
    MembersUnknown,
    /// No majority is left without these voters.
    Missing(Vec<NodeId>),
    /// Nodes run, but started from another state; `cluster/origin.rs` logs them with the remedy.
    Refused,
    NotElected,
}

impl LeaderWait {
    /// Logs a new cause at once, and a lasting one every `REPEAT_INTERVAL`.
    pub fn check(&mut self, shared: &Shared, raft: &Status) {
        let id = raft.id;
        if let Some(leader) = raft.leader {
            if let LeaderWait { since: Some(since), logged: Some(_) } = std::mem::take(self) {
                let waited = Rounded(since.elapsed());
                log::info!("node {id} can serve after a wait of {waited}: node {leader} leads");
            }
            return;
        }
        let waited = self.since.get_or_insert_with(Instant::now).elapsed();
        if waited < GRACE {
            return;
        }
        let cause = Cause::find(shared, raft);
        if self.is_due(&cause, waited) {
            cause.log(shared, raft, Rounded(waited));
            self.logged = Some(Line { at: Instant::now(), cause });
        }
    }

    fn is_due(&self, cause: &Cause, waited: Duration) -> bool {
        // A majority that has just returned needs time for its election.
        let is_urgent = *cause != Cause::NotElected;
        match &self.logged {
            Some(line) if is_urgent && line.cause != *cause => true,
            Some(line) => line.at.elapsed() >= REPEAT_INTERVAL,
            None => is_urgent || waited >= REPEAT_INTERVAL,
        }
    }
}

impl Cause {
    fn find(shared: &Shared, raft: &Status) -> Cause {
        let members = &raft.membership;
        let is_present = |id| id == raft.id || shared.node.clock.has_sample_within(id, GRACE);
        if !members.contains(raft.id) {
            if raft.term == 0 { Cause::NotAdded } else { Cause::MembersUnknown }
        } else if members.has_quorum(is_present) {
            Cause::NotElected
        } else if !shared.node.origins.refused().is_empty() {
            Cause::Refused
        } else {
            let is_missing = |id: &NodeId| members.is_voter(*id) && !is_present(*id);
            Cause::Missing(members.ids().filter(is_missing).collect())
        }
    }

    fn log(&self, shared: &Shared, raft: &Status, waited: Rounded) {
        let id = raft.id;
        let members = &raft.membership;
        match self {
            Cause::NotAdded => {
                log::info!("node {id} is not a member, and waits for `kvctl node add {id}`");
            }
            Cause::MembersUnknown => {
                log::info!(
                    "node {id} does not know the members, and waits for a leader to send them"
                );
            }
            Cause::Missing(missing) => {
                let with_address = |id: &NodeId| match shared.peers.address(*id) {
                    Some(address) => format!("node {id} at {}", address.rpc_endpoint()),
                    None => format!("node {id}"),
                };
                let voters = members.ids().filter(|id| members.is_voter(*id)).count();
                log::warn!(
                    "node {id} waits for a majority of the {voters} voters: no message from {}; no \
                     quorum and no leader for {waited}; if those nodes are permanently lost, see \
                     `kvctl site takeover --help`",
                    missing.iter().map(with_address).collect::<Vec<_>>().join(", ")
                );
            }
            Cause::Refused => log::warn!(
                "node {id} has had no leader for {waited}, because it refuses nodes that started \
                 from another state; see `kvctl doctor`"
            ),
            Cause::NotElected => log::warn!(
                "node {id} has had no leader for {waited}, although a majority of the voters is \
                 reachable; see the logs of the other nodes"
            ),
        }
    }
}
