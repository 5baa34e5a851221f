//! How a node reaches a partition: through its own replica while that serves, and else through the
//! other nodes. The replica manager switches between the two while requests are in progress. Only
//! the end of a replica does not wait for that task.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use squall_api::partitions::Partition;
use squall_kvserver_frontend::sync::StdMutex;
use squall_kvserver_frontend::{LeaderLoss, PerWorker};
use squall_raft::core::types::NodeId;

use super::bundles;
use super::forward::{Destination, Forwarder};
use super::replica::Replica;
use super::types::{ExecuteResult, Request};
use crate::node::remote::Remote;
use crate::node::shared::Shared;

pub(crate) struct Access {
    /// Invariant: `remote` polls unless this is `Serving`.
    own: Mutex<Own>,
    /// Invariant: empty unless `own` is `Serving` with that replica. Filled under its lock.
    copies: PerWorker<Mutex<Option<Arc<Serving>>>>,
    /// Held while `own` and `remote` change together.
    switching: StdMutex<()>,
    pub remote: Arc<Remote>,
    pub(super) forwarder: Forwarder,
}

/// One worker's reference to the serving replica. A request counts itself here, so that it writes
/// no memory of another core.
pub(super) struct Serving(pub Arc<Replica>);

/// The node's replica of the partition.
enum Own {
    None,
    /// The replica is receiving the data, and serves no client.
    Joining(Arc<Replica>),
    /// After a split it stays here, also once it has stopped.
    Serving(Arc<Replica>),
}

impl Access {
    /// `serving` must have a backlog that delivers.
    pub fn new(partition: Partition, root: Arc<Shared>, serving: Option<Arc<Replica>>) -> Self {
        let forwarder = Forwarder::new(&root.node, partition.group);
        let remote = Arc::new(Remote::new(partition, root));
        if serving.is_none() {
            remote.start(None);
        }
        let own = Mutex::new(serving.map_or(Own::None, Own::Serving));
        Self {
            own,
            copies: PerWorker::default(),
            switching: StdMutex::default(),
            remote,
            forwarder,
        }
    }

    pub fn replica(&self) -> Option<Arc<Replica>> {
        match &*self.own.lock() {
            Own::Joining(replica) | Own::Serving(replica) => Some(replica.clone()),
            Own::None => None,
        }
    }

    /// As [`Self::serving`], for a request.
    #[inline]
    pub(super) fn serving_here(&self) -> Option<Arc<Serving>> {
        let copy = self.copies.own();
        let serving = copy.lock().clone();
        serving.or_else(|| match &*self.own.lock() {
            Own::Serving(replica) => {
                Some(Arc::clone(copy.lock().insert(Arc::new(Serving(replica.clone())))))
            }
            Own::Joining(_) | Own::None => None,
        })
    }

    pub fn serving(&self) -> Option<Arc<Replica>> {
        match &*self.own.lock() {
            Own::Serving(replica) => Some(replica.clone()),
            Own::Joining(_) | Own::None => None,
        }
    }

    /// Adds a replica whose backlog delivers nothing yet. The node must have none.
    pub fn add_joining(&self, replica: Arc<Replica>) {
        let before = std::mem::replace(&mut *self.own.lock(), Own::Joining(replica));
        debug_assert!(matches!(before, Own::None));
    }

    /// Lets the joining replica serve. Returns false if that has stopped. Blocks for its applier.
    pub fn start_serving(&self) -> bool {
        let _switching = self.switching.lock();
        let Some(replica) = self.replica() else { return false };
        debug_assert!(self.serving().is_none());
        if !self.remote.start_serving(&replica.shared) {
            return false;
        }
        *self.own.lock() = Own::Serving(replica);
        // The leader's key requests and this replica's have no common order. Until now reads went
        // to the leader, whose record of them no longer arrives.
        self.remote.node.front_state.tracking.lock().invalidate_all();
        true
    }

    fn has(&self, replica: &Arc<Replica>) -> bool {
        self.replica().is_some_and(|own| Arc::ptr_eq(&own, replica))
    }

    /// Forgets a replica that has stopped, unless that was done.
    pub fn remove(&self, replica: &Arc<Replica>) {
        let _switching = self.switching.lock();
        if !self.has(replica) {
            return;
        }
        let Shared { group, partition, node, backlog, change_feed, .. } = &*replica.shared;
        if self.serving().is_some() {
            self.remote.start(Some(&replica.shared));
        }
        *self.own.lock() = Own::None;
        self.copies.iter().for_each(|copy| *copy.lock() = None);
        backlog.close();
        change_feed.close();
        let gauges = node.gauges.of(partition.group);
        gauges.past_log_syncs.fetch_add(group.log_syncs(), Relaxed);
        gauges.past_scrubs.fetch_add(group.scrubs(), Relaxed);
        gauges.past_damaged_files.fetch_add(group.damaged_files(), Relaxed);
        gauges.own.checks.skip_periodic();
    }

    /// Sends a request to the leader of a partition that no replica of this node serves.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn forward(&self, leader: NodeId, request: &Request) -> ExecuteResult {
        let Remote { node, partition, .. } = &*self.remote;
        let (term, _) = self.remote.leadership();
        let may_still_lead = &|| match self.serving() {
            Some(own) => own.shared.leader() == Some(leader),
            None => {
                let (now, current) = self.remote.leadership();
                (now <= term || current.is_none_or(|current| current == leader))
                    && self.remote.leader_loss() != Some(LeaderLoss::Lasting)
            }
        };
        let level = node.level();
        let to = Destination {
            peers: &node.peers,
            leader,
            group: partition.group,
            level,
            may_still_lead,
        };
        self.forwarder.forward(&to, request, bundles::write_bytes(request, level))
    }
}
