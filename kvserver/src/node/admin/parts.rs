//! The parts of a node that its pages and reports describe.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use squall_client::config::{ClusterConfig, NodeConfig, Transition};
use squall_kvserver_frontend::FrontEnd;
use squall_rpc::RpcMetrics;

use super::history::History;
use crate::node::context::NodeContext;
use crate::node::directory::Directory;
use crate::node::partitions::Partitions;
use crate::node::replica::TraceReport;
use crate::node::request::SpanQueue;
use crate::node::routing::Dispatcher;
use crate::node::shared::Shared;

pub(crate) struct Admin {
    pub config: ClusterConfig,
    pub transition: Transition,
    /// This node's line in `config`.
    pub own_config: NodeConfig,
    pub started: Instant,
    pub node: Arc<NodeContext>,
    /// The handles of the root group's replica.
    pub root: Arc<Shared>,
    pub partitions: Arc<Partitions>,
    pub dispatcher: Dispatcher,
    pub directory: Arc<Directory>,
    pub front_end: Arc<FrontEnd>,
    /// `None` unless traces are exported.
    pub spans: Option<Arc<SpanQueue>>,
    pub rpc_metrics: Arc<RpcMetrics>,
    pub history: Arc<History>,
}

impl Admin {
    /// Returns the size of the node's own replicas from which writes fail; 0 without a limit, or
    /// with eviction.
    pub(super) fn memory_limit_bytes(&self) -> u64 {
        let table = &self.partitions.table;
        match table.root().leader.memory.refusal_bytes_min() {
            Some(_) if table.routes().is_split() => self.config.settings.memory_bytes_max,
            lowest => lowest.unwrap_or(0),
        }
    }

    /// As [`Self::memory_limit_bytes`], for the sum of all partitions.
    pub(super) fn cluster_memory_limit_bytes(&self) -> u64 {
        let evicts = self.partitions.table.root().leader.memory.eviction_order().is_some();
        if evicts { 0 } else { self.root.gauges.maxmemory_bytes() }
    }

    /// Reports a trace from the first group that knows it. Partitions precede the root.
    pub(super) fn trace(&self, id: NonZeroU64) -> TraceReport {
        let partitions = self.partitions.table.replicas().skip(1);
        let mut reports = partitions.map(|replica| replica.shared.traces.report(id));
        match (reports.find(TraceReport::has_steps), self.root.traces.report(id)) {
            (Some(report), of_root) => report.with_notes_of(of_root),
            (None, of_root) => of_root,
        }
    }

    /// Returns the space that the node may still use. Blocks for the file system.
    pub(super) fn disk_free_bytes(&self) -> Option<u64> {
        self.partitions.disk_free_bytes()
    }
}
