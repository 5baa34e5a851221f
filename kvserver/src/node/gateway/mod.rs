//! Connects the Redis front end to the cluster. Each file implements one trait of its [`Cluster`].

mod broadcaster;
mod committed;
mod executor;
mod feeds;
mod replication;
mod routing;
mod status;

use std::sync::Arc;

use squall_kvserver_frontend::Cluster;

use self::broadcaster::NodeBroadcaster;
use self::executor::NodeExecutor;
use self::feeds::NodeFeeds;
use self::replication::NodeReplication;
pub(super) use self::status::NodeStatus;
use super::request::{Messages, SpanQueue};
use super::routing::Dispatcher;

/// `spans` is `None` unless traces are exported.
pub(super) fn connect(
    dispatcher: Dispatcher,
    spans: Option<Arc<SpanQueue>>,
    status: NodeStatus,
) -> Cluster {
    let table = dispatcher.table.clone();
    let (broadcast, messages) = (table.node.new_broadcast(), Messages::default());
    Cluster {
        executor: Arc::new(NodeExecutor { dispatcher, spans }),
        feeds: Arc::new(NodeFeeds { table: table.clone() }),
        broadcaster: Arc::new(NodeBroadcaster { broadcast, messages }),
        replication: Arc::new(NodeReplication { table: table.clone() }),
        status: Arc::new(status),
        routing: table,
    }
}
