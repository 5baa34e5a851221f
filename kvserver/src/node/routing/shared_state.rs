//! Copies the root's users, settings and functions to the partitions.
//!
//! The node that has changed them does that before it replies, so that the reply means that every
//! partition has the change. If it fails, each partition's leader copies them from its own root.

use bytes::Bytes;
use squall_api::partitions::{DatabaseSet, GroupId};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Internal, Merge, Reach};
use squall_kvserver_frontend::{ClientSession, IsWanted};
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::dispatch::Dispatcher;
use crate::node::replica::visit;
use crate::node::request::{Replica, Request};

impl Dispatcher {
    /// Follows a request that the root has run, and waits until the partitions have its changes.
    #[inline]
    pub fn share_changes(
        &self,
        request: &Request,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        if request.is_read() || !changes_shared(&request.batch) {
            return Ok(());
        }
        self.share_if_split(connection, is_wanted)
    }

    #[cold]
    #[inline(never)]
    fn share_if_split(
        &self,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        let is_split = || self.table.routes().is_split();
        let may_be_split = is_split() || self.table.node.may_have_partitions();
        if !may_be_split || planted(Bug::SharedChangeNotAwaited) {
            return Ok(());
        }
        let root = &self.table.root().shared;
        match self.share(connection, is_wanted) {
            Err(failure) if is_split() || !root.gauges.placement().is_unsplit() => {
                let reason = format!("some partitions may lack the change so far: {failure}");
                Err(ExecuteFailure::Indefinite(reason))
            }
            _ => Ok(()),
        }
    }

    fn share(
        &self,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> Result<(), ExecuteFailure> {
        let read = Request::read(Call::internal(Internal::Shared, []));
        let replies = self.table.send_to_group(GroupId::ROOT, read, is_wanted)?.replies;
        let [Frame::Array(reply)] = &replies[..] else { return Err(unexpected(&replies)) };
        // Without a state, the root has not split: its children will inherit the change.
        let [Frame::Integer(version), Frame::Bulk(state)] = &reply[..] else { return Ok(()) };
        let write = share_request(*version as u64, state.clone());
        let outcome =
            self.execute_merged(&write, DatabaseSet::ALL, Merge::Same, connection, is_wanted)?;
        if outcome.replies == [Frame::OK] { Ok(()) } else { Err(unexpected(&outcome.replies)) }
    }
}

/// Gives a partition that this node leads the shared state of this node's root, if that is newer.
pub(crate) fn share_from_own_root(root: &Replica, partition: &Replica) {
    let version_of = |replica: &Replica| replica.shared.gauges.placement().shared_version;
    if version_of(root) <= version_of(partition) {
        return;
    }
    let Some((version, state)) = visit(&root.shared.group, |machine| {
        (machine.store().placement().shared_version, machine.store().encode_shared())
    }) else {
        return;
    };
    if let Err(failure) = partition.leader.execute(&share_request(version, state.into())) {
        log::debug!("group {} lacks shared state {version}: {failure}", partition.group_id());
    }
}

fn share_request(version: u64, state: Bytes) -> Request {
    Request::write(Call::internal(Internal::Share, [version.to_string().into(), state]))
}

#[inline]
fn changes_shared(batch: &Batch) -> bool {
    batch.all_calls().any(|call| call.spec.action.reach == Reach::Shared)
}

fn unexpected(replies: &[Frame]) -> ExecuteFailure {
    ExecuteFailure::Refused(match replies {
        [Frame::Error(text), ..] => text.to_string(),
        _ => "the reply about the shared state has an unknown form".into(),
    })
}
