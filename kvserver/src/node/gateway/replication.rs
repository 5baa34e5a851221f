//! Serves `WAIT`, `FAILOVER` and `SAVE` from the groups and their leaders.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use squall_api::partitions::GroupId;
use squall_client::config::MemberAddress;
use squall_kvserver_frontend::{BackendError, EntryId, Replication, SyncedCopies};
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{Member, MembersRequest, MembersResponse};
use squall_rpc::{Method, UNTRACED, proto};

use super::committed::committed_entry;
use crate::node::cluster::MajorityCheck;
use crate::node::parallel::in_parallel;
use crate::node::request::GroupHandle;
use crate::node::routing::RoutingTable;

/// Longer than a leadership transfer takes with usual election timeouts.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct NodeReplication {
    pub table: Arc<RoutingTable>,
}

impl Replication for NodeReplication {
    fn committed_indexes(&self, groups: &[GroupId]) -> Option<Vec<EntryId>> {
        let handles = groups.iter().map(|group| self.table.of(*group)).collect();
        let entries = in_parallel(handles, &|| true, |handle, _| committed_entry(handle));
        entries.into_iter().collect()
    }

    fn synced_copies(&self, entries: &[EntryId]) -> SyncedCopies {
        let by_entry = in_parallel(entries.to_vec(), &|| true, |EntryId { group, index }, _| {
            let handle = self.table.of(group);
            let local =
                if handle.remote().is_some() { handle.leader() } else { Some(self.table.node.id) };
            let mut synced = call_leader(handle, Action::List, 0).unwrap_or_default();
            synced.retain(|member| member.matched >= index);
            let is_local = synced.iter().any(|member| Some(member.node_id) == local);
            SyncedCopies { is_local, others: synced.len() - usize::from(is_local) }
        });
        let fewest = |all: SyncedCopies, next: SyncedCopies| SyncedCopies {
            is_local: all.is_local && next.is_local,
            others: all.others.min(next.others),
        };
        by_entry.into_iter().reduce(fewest).unwrap_or_default()
    }

    fn standby_copies(&self, entries: &[EntryId]) -> usize {
        let located = |entry: &EntryId| (self.table.of(entry.group).partition, entry.index);
        let entries = Vec::from_iter(entries.iter().map(located));
        let node = &self.table.node;
        if node.sites.is_standby(node.id) { 0 } else { node.sites.standbys_with(&entries) }
    }

    fn is_spread(&self) -> bool {
        let members = self.table.node.members.get().ids().count();
        self.table
            .root()
            .shared
            .gauges
            .layout()
            .groups
            .values()
            .any(|assignments| assignments.len() < members)
    }

    fn member_addresses(&self) -> Vec<MemberAddress> {
        self.table
            .node
            .members
            .get()
            .ids()
            .filter_map(|id| self.table.node.peers.address(id))
            .collect()
    }

    fn transfer_leadership(&self, to: Option<u64>) -> Result<(), BackendError> {
        let await_leader = || self.table.root().shared.group.wait_for_leader(MEMBERS_TIMEOUT);
        await_leader().map_err(|_| BackendError::NoLeader)?;
        call_leader(self.table.root_handle(), Action::Transfer, to.unwrap_or(0))?;
        // The old leader responds when it has stepped down, which precedes the election's end.
        await_leader().map(drop).map_err(|error| BackendError::Uncertain(error.to_string()))
    }

    fn save(&self) -> Result<(), String> {
        // The root has the users, settings and functions.
        let mut own = self.table.root_and_partitions();
        own.try_for_each(|replica| replica.shared.group.take_snapshot().map(drop))
            .map_err(|error| error.to_string())
    }
}

/// Has a group's leader serve a request of `kvctl node`. Returns the members as it sees them.
fn call_leader(
    handle: &GroupHandle,
    action: Action,
    node_id: u64,
) -> Result<Vec<Member>, BackendError> {
    let request = MembersRequest { action: action.into(), node_id, ..Default::default() };
    let (node, leader) = (handle.node(), handle.leader().ok_or(BackendError::NoLeader)?);
    let response: MembersResponse = if leader == node.id {
        let own = handle.replica().ok_or(BackendError::NoLeader)?;
        own.shared.new_member_changes().serve(&request, MajorityCheck::Required)
    } else {
        let client = node.peers.client(leader).ok_or(BackendError::NoLeader)?;
        let method = Method::KV_MEMBERS.of_group(handle.group_id().into());
        let body = proto::encode(&request);
        let is_leader = || action == Action::Transfer || handle.leader() == Some(leader);
        let uncertain = |cause: &dyn Display| BackendError::Uncertain(cause.to_string());
        let body = client
            .call_while(method, body, MEMBERS_TIMEOUT, UNTRACED, &is_leader)
            .map_err(|error| uncertain(&error))?;
        proto::decode(body).map_err(|error| uncertain(&error))?
    };
    match response.error {
        Some(error) => Err(BackendError::Refused(error.message)),
        None => Ok(response.members),
    }
}
