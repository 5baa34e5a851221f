//! A node's replica of one group, with the two ways in which it executes a request.

use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_client::config::Settings;
use squall_client::execute::Request;
use squall_kvserver_core::command::{Batch, flag};
use squall_raft::core::types::NodeId;

use super::ExecuteResult;
use super::eviction::Evictor;
use super::failure::NO_LEADER;
use super::follower::Follower;
use super::leader::Leader;
use crate::node::shared::Shared;

pub(crate) struct Replica {
    pub shared: Arc<Shared>,
    pub leader: Leader,
    pub follower: Follower,
    /// The epoch of the seat that this replica fills.
    pub epoch: u64,
}

impl Replica {
    pub fn start(
        shared: Arc<Shared>,
        epoch: u64,
        evictor: Arc<Evictor>,
        settings: &Settings,
    ) -> Self {
        Self {
            follower: Follower::start(shared.clone(), settings.value_bytes_max),
            leader: Leader::new(shared.clone(), evictor, settings),
            shared,
            epoch,
        }
    }

    #[inline]
    pub fn group_id(&self) -> GroupId {
        self.shared.partition.group
    }

    /// Whether it has a snapshot on disk. Blocks for the disk.
    pub fn is_saved(&self) -> bool {
        self.shared.group.open_snapshot().is_ok()
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    pub(super) fn attempt(
        &self,
        leader: Option<NodeId>,
        request: &Request<Batch>,
    ) -> ExecuteResult {
        match leader {
            Some(id) if id == self.shared.id => self.leader.execute(request),
            Some(id) if request.read_only && !request.commands.has(flag::AT_LEADER) => {
                self.follower.read(id, request)
            }
            Some(id) => self.follower.forward(id, request),
            None => Err(NO_LEADER),
        }
    }
}
