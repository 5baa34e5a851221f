//! A node's replica of one group, with the two ways in which it executes a request.

use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_client::config::Settings;

use super::eviction::Evictor;
use super::follower::Follower;
use super::leader::Leader;
use crate::node::shared::Shared;

pub(crate) struct Replica {
    pub shared: Arc<Shared>,
    pub leader: Arc<Leader>,
    pub follower: Arc<Follower>,
    /// The epoch of the assignment that this replica fills.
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
            follower: Arc::new(Follower::start(shared.clone(), settings.value_bytes_max)),
            leader: Arc::new(Leader::new(shared.clone(), evictor, settings)),
            shared,
            epoch,
        }
    }

    #[inline]
    pub fn group_id(&self) -> GroupId {
        self.shared.partition.group
    }

    /// Whether it has a snapshot that survives a power loss. Blocks for the disk.
    pub fn is_saved(&self) -> bool {
        self.shared.group.has_durable_snapshot()
    }
}
